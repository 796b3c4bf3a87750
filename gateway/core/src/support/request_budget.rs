//! The budget of memory and file descriptors for open requests
//! (docs/design/http.md#request-budget).
//!
//! An HTTP/2 connection carries many requests, so the limits for connections don't bound their
//! cost. The only request of a connection is always admitted, as in HTTP/1.1.
//! Otherwise, a load balancer that is not a trusted proxy would get the share of one network.
//!
//! - With a fixed quarter for each network, four networks could take everything. Instead, a part of
//!   the budget is *open*, and a network can get a third of that part. Beyond that, it gets more
//!   only while it holds at most 1/128 of the free rest (`Permit::grow_fairly`).
//! - The open part is a half for new requests and descriptors. It is five eighths for buffers, so
//!   that open requests can continue when new ones are refused.
//! - The growth of a window is reserved in advance, so a client that stops reading is not reset for
//!   it. Reservations grow only within the first quarter of the budget, so they displace no
//!   request. If slow clients hold them all, other downloads keep the configured window.
//! - Only HTTP/1.1 connections to targets cost a descriptor, since HTTP/2 connections have a fixed
//!   limit. The charge comes before connecting, because many streams may connect at once.
//! - A stream above the budget gets `REFUSED_STREAM`, which is cheap, and lets the client repeat
//!   any method. A missing descriptor gives 503, because policies have already run.
//!
//! The charges are estimates. Connections that policies open for their own calls are not counted.
//!
//! A request is charged for the memory that it holds. If a growing buffer finds the budget used up,
//! its stream is reset, because flow control can't take back a window. So a burst of streams can be
//! admitted with empty buffers, and break off later.
//!
//! Why not reserve the worst case: the windows cost about 512 KiB for each idle stream, so 512 MiB
//! would allow only 1,000 streams.
//!
//! Why not defaults that ignore the machine's memory: they would let an attack end a small
//! container, or would waste a large machine.
//!
//! A request costs 16 KiB, its headers, and buffered body data: about 300 KiB for a stalled
//! download.

use std::{net::IpAddr, rc::Rc, sync::Arc};

use base::budget::{Permit, ResourceBudget};

use super::limits::Limits;

/// The memory of an open request without its head and its bodies.
const REQUEST_BYTES: usize = 16 * 1024;
/// The part of a buffer that [`REQUEST_BYTES`] includes.
const SMALL_BUFFER_BYTES: usize = 4 * 1024;
/// The part of a buffer that is not charged to the only request of a connection.
const CONNECTION_BUFFER_BYTES: usize = 96 * 1024;

/// The budget of a node. Clones share it.
#[derive(Debug, Clone)]
pub struct RequestBudget {
    memory: Arc<ResourceBudget>,
    descriptors: Arc<ResourceBudget>,
}

impl RequestBudget {
    /// Creates the budget from `request_memory` and the descriptors of the data plane.
    pub fn new(limits: &Limits) -> Self {
        let descriptors = usize::try_from(limits.descriptors_end).unwrap_or(0);
        // There is no fixed limit per network: `grow_fairly` shares the budgets.
        let per_network_max = usize::MAX;
        Self {
            memory: ResourceBudget::new(limits.request_memory, per_network_max),
            descriptors: ResourceBudget::new(descriptors, per_network_max),
        }
    }

    /// Returns the memory that is charged now, in bytes.
    pub fn used_bytes(&self) -> usize {
        self.memory.used()
    }
}

/// The budget has nothing left for this client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OverBudget;

/// Charges the costs of one request to the network of its client.
#[derive(Debug, Clone)]
pub struct Account {
    budget: Rc<RequestBudget>,
    client: Option<IpAddr>,
    is_alone: bool,
}

impl Account {
    /// `client` is `None` for an address that many clients share, such as a trusted proxy.
    /// `is_alone` is true if the client's connection has no other request.
    pub fn new(budget: &Rc<RequestBudget>, client: Option<IpAddr>, is_alone: bool) -> Self {
        Self {
            budget: budget.clone(),
            client,
            is_alone,
        }
    }

    /// Reserves the memory of a new request whose head has this size. The only request of a
    /// connection needs no permit.
    ///
    /// # Errors
    ///
    /// Fails if the budget, or the share of the client's network, is used up.
    pub fn admit(&self, head_bytes: usize) -> Result<Option<Permit>, OverBudget> {
        self.reserve(&self.budget.memory, REQUEST_BYTES + head_bytes)
    }

    /// Reserves the descriptor of an HTTP/1.1 connection to a target.
    ///
    /// # Errors
    ///
    /// Fails like [`admit`](Self::admit).
    pub fn reserve_descriptor(&self) -> Result<Option<Permit>, OverBudget> {
        self.reserve(&self.budget.descriptors, 1)
    }

    fn reserve(
        &self,
        budget: &Arc<ResourceBudget>,
        amount: usize,
    ) -> Result<Option<Permit>, OverBudget> {
        if self.is_alone {
            return Ok(None);
        }

        // Once half of the budget is used, only networks that hold little get more. Buffers have a
        // higher threshold, so that the open requests can go on.
        let threshold = budget.max() / 2;
        let mut permit = budget.empty_permit(self.client);
        if permit.grow_fairly(amount, threshold) {
            Ok(Some(permit))
        } else {
            Err(OverBudget)
        }
    }
}

/// The charge for a buffer of body data that waits for its receiver.
#[derive(Debug)]
pub(crate) struct BufferCharge {
    account: Account,
    permit: Option<Permit>,
    /// Memory that is charged in advance, also while the buffer is empty. Boxed because it is rare.
    reservation: Option<Box<Permit>>,
}

impl BufferCharge {
    pub(crate) fn new(account: Account) -> Self {
        Self {
            account,
            permit: None,
            reservation: None,
        }
    }

    /// Raises the reservation towards `wanted` bytes, and returns its size.
    ///
    /// A reservation only makes a transfer faster, so it must not displace requests. It grows only
    /// within the first quarter of the budget, and a third of that for a network. It takes at most
    /// half of the room there, which leaves some for the next one.
    pub(crate) fn reserve(&mut self, wanted: usize) -> usize {
        let account = &self.account;
        let memory = &account.budget.memory;
        let reservation = self
            .reservation
            .get_or_insert_with(|| Box::new(memory.empty_permit(account.client)));
        let reserved = reservation.amount();

        let open_part = memory.max() / 4;
        let mut room = open_part.saturating_sub(memory.used());
        if account.client.is_some() {
            room = room.min((open_part / 3).saturating_sub(reservation.held_by_network()));
        }

        let allowed = wanted.min((reserved + room) / 2);
        if allowed > reserved && reservation.grow(allowed - reserved) {
            allowed
        } else {
            reserved
        }
    }

    /// Raises the charge to cover a buffer of this size.
    pub(crate) fn cover(&mut self, bytes: usize) -> Result<(), OverBudget> {
        let account = &self.account;
        let exempt_bytes = if account.is_alone {
            CONNECTION_BUFFER_BYTES
        } else {
            SMALL_BUFFER_BYTES
        };
        let charged = self.permit.as_ref().map_or(0, Permit::amount);
        let reserved = self.reservation.as_deref().map_or(0, Permit::amount);
        let missing = bytes.saturating_sub(exempt_bytes + charged + reserved);
        if missing == 0 {
            return Ok(());
        }

        let memory = &account.budget.memory;
        // Five eighths: higher than the threshold for new requests, so that open requests can go
        // on.
        let threshold = memory.max() / 8 * 5;
        let permit = self
            .permit
            .get_or_insert_with(|| memory.empty_permit(account.client));
        if permit.grow_fairly(missing, threshold) {
            Ok(())
        } else {
            Err(OverBudget)
        }
    }

    /// Ends the charge, because the buffer is empty. The reservation stays.
    pub(crate) fn release(&mut self) {
        self.permit = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    fn budget() -> Rc<RequestBudget> {
        let limits = Limits {
            request_memory: 512 * MIB,
            descriptors_end: 824,
            ..Limits::default()
        };
        Rc::new(RequestBudget::new(&limits))
    }

    fn account(budget: &Rc<RequestBudget>, network: u8) -> Account {
        Account::new(budget, Some([192, 0, 2, network].into()), false)
    }

    #[test]
    fn one_network_gets_a_sixth_of_the_descriptors_and_the_only_request_of_a_connection_needs_none()
    {
        let budget = budget();
        let held: Vec<_> =
            std::iter::from_fn(|| account(&budget, 1).reserve_descriptor().ok()).collect();
        assert_eq!(held.len(), 137);
        let alone = Account {
            is_alone: true,
            ..account(&budget, 1)
        };
        assert!(alone.reserve_descriptor().unwrap().is_none());
    }

    #[test]
    fn reservations_take_at_most_a_quarter_of_the_memory_and_cover_their_buffers() {
        let budget = budget();
        let mut first = BufferCharge::new(account(&budget, 0));
        assert_eq!(first.reserve(16 * MIB), 16 * MIB);
        assert_eq!(first.cover(16 * MIB), Ok(()));
        first.release();
        assert_eq!(budget.used_bytes(), 16 * MIB);

        let mut held = vec![first];
        for network in 0..100 {
            for _ in 0..20 {
                let mut buffer = BufferCharge::new(account(&budget, network));
                buffer.reserve(16 * MIB);
                held.push(buffer);
            }
            let limit = if network == 0 { 43 * MIB } else { 128 * MIB };
            assert!(budget.used_bytes() <= limit, "{}", budget.used_bytes());
        }
        assert!(account(&budget, 0).admit(0).is_ok());

        drop(held);
        assert_eq!(budget.used_bytes(), 0);
    }

    #[test]
    fn a_hundred_networks_that_take_all_they_can_leave_room_for_others() {
        let budget = budget();
        let mut held = Vec::new();
        for network in 0..100 {
            while let Ok(request) = account(&budget, network).admit(0) {
                let mut buffer = BufferCharge::new(account(&budget, network));
                let _ = buffer.cover(256 * 1024);
                held.push((request, buffer));
            }
        }
        assert!(
            (256 * MIB..480 * MIB).contains(&budget.used_bytes()),
            "{}",
            budget.used_bytes()
        );

        // A network may share its counter with another one.
        let admitted = (100..110).filter(|network| account(&budget, *network).admit(0).is_ok());
        assert!(admitted.count() >= 5);
        drop(held);
        assert_eq!(budget.used_bytes(), 0);
    }

    #[test]
    fn buffers_can_still_grow_when_new_requests_are_refused() {
        let budget = budget();
        let _held: Vec<_> = std::iter::from_fn(|| account(&budget, 1).admit(0).ok()).collect();
        let mut buffer = BufferCharge::new(account(&budget, 1));
        assert_eq!(buffer.cover(25 * MIB), Ok(()));
        assert_eq!(buffer.cover(26 * MIB), Err(OverBudget));
        buffer.release();
        assert_eq!(buffer.cover(MIB), Ok(()));
    }
}
