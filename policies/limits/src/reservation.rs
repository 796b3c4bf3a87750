//! Costs that a request holds until it ends: the permit of a concurrency limit, or an estimated
//! cost.

use std::{pin::Pin, sync::Arc, time::Duration};

use base::clock::Timestamp;
use limits::{Decision, Limiter, RESERVATION_ROUND_TIMEOUT, Receipt, Request, Waiter};
use policy::HeldResource;
use tokio::sync::oneshot;

/// How long a request waits for the other nodes. After that, the task that exchanges counts must
/// have stalled, so this node decides alone.
const WAIT_MAX: Duration = RESERVATION_ROUND_TIMEOUT.saturating_mul(4);

/// The result of [`hold`] or [`reserve`].
pub(crate) enum Reserving<T = Reserved> {
    /// This node has decided alone.
    Decided(T),
    /// This node asks the other nodes first. Dropping the future costs nothing.
    Waiting(Pin<Box<dyn Future<Output = Reserved>>>),
}

impl Reserving<Decision> {
    fn with_reservation(self, limiter: &Arc<Limiter>) -> Reserving {
        match self {
            Self::Decided(decision) => Reserving::Decided(Reserved::new(limiter, decision)),
            Self::Waiting(future) => Reserving::Waiting(future),
        }
    }
}

/// The decision about a reservation.
#[derive(Debug)]
pub(crate) struct Reserved {
    pub(crate) decision: Decision,
    /// The reservation, if the request may pass.
    pub(crate) reservation: Option<Reservation>,
}

impl Reserved {
    fn new(limiter: &Arc<Limiter>, decision: Decision) -> Self {
        let reservation = decision.admission.map(|admission| Reservation {
            limiter: limiter.clone(),
            receipt: Some(admission.receipt),
        });
        Self {
            decision,
            reservation,
        }
    }

    /// Returns the decision. The caller must then settle or refund its receipt.
    pub(crate) fn into_decision(mut self) -> Decision {
        // Without its receipt, the reservation refunds nothing when it is dropped.
        if let Some(reservation) = &mut self.reservation {
            reservation.receipt = None;
        }
        self.decision
    }
}

/// A cost that is held. Dropping it refunds the cost.
#[derive(Debug)]
pub(crate) struct Reservation {
    limiter: Arc<Limiter>,
    /// `None` once it is settled or refunded.
    receipt: Option<Receipt>,
}

impl Reservation {
    /// Replaces the estimate by the final cost, even if that exceeds the limit.
    pub(crate) fn settle(mut self, cost: u32, now: Timestamp) {
        if let Some(receipt) = self.receipt.take() {
            self.limiter.settle(receipt, cost, now);
        }
    }

    fn refund(&mut self) {
        if let Some(receipt) = self.receipt.take() {
            self.limiter.refund(receipt);
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.refund();
    }
}

impl HeldResource for Reservation {
    fn response_ends(&mut self) {
        self.refund();
    }
}

/// Passes the decision to an exchange that has waited for it.
struct WaitingExchange {
    limiter: Arc<Limiter>,
    sender: oneshot::Sender<Reserved>,
}

impl Waiter for WaitingExchange {
    fn decide(self: Box<Self>, decision: Decision) {
        // If the exchange has just ended, the reservation is dropped.
        let _ = self.sender.send(Reserved::new(&self.limiter, decision));
    }

    fn is_cancelled(&self) -> bool {
        self.sender.is_closed()
    }
}

/// Holds a permit or a provisional cost: see [`Limiter::hold`].
pub(crate) fn hold(limiter: &Arc<Limiter>, request: Request, now: Timestamp) -> Reserving {
    hold_with_receipt(limiter, request, now).with_reservation(limiter)
}

/// Like [`hold`], but the caller must settle or refund the receipt of an immediate decision.
pub(crate) fn hold_with_receipt(
    limiter: &Arc<Limiter>,
    request: Request,
    now: Timestamp,
) -> Reserving<Decision> {
    begin(limiter, request, |waiter| {
        limiter.hold(request, now, waiter)
    })
}

/// Reserves a cost that can be a large part of the limit: see [`Limiter::reserve`].
pub(crate) fn reserve(limiter: &Arc<Limiter>, request: Request, now: Timestamp) -> Reserving {
    begin(limiter, request, |waiter| {
        limiter.reserve(request, now, waiter)
    })
    .with_reservation(limiter)
}

/// Begins a reservation. `submit` passes the request to the limiter, which either decides at once,
/// or creates a waiter that gets the decision later.
fn begin(
    limiter: &Arc<Limiter>,
    request: Request,
    submit: impl FnOnce(&mut dyn FnMut() -> Box<dyn Waiter>) -> Option<Decision>,
) -> Reserving<Decision> {
    let mut receiver = None;
    let mut create_waiter = || -> Box<dyn Waiter> {
        let (sender, decided) = oneshot::channel();
        receiver = Some(decided);
        Box::new(WaitingExchange {
            limiter: limiter.clone(),
            sender,
        })
    };
    if let Some(decision) = submit(&mut create_waiter) {
        return Reserving::Decided(decision);
    }

    let limiter = limiter.clone();
    Reserving::Waiting(Box::pin(async move {
        if let Some(receiver) = receiver
            && let Ok(Ok(reserved)) = tokio::time::timeout(WAIT_MAX, receiver).await
        {
            return reserved;
        }
        Reserved::new(&limiter, limiter.hold_alone(request, Timestamp::now()))
    }))
}

#[cfg(test)]
mod tests {
    use limits::{
        Key, NodeBoot, Peers, PolicyId, Pusher, Rule, Scope, Settings, ShortNodeId, Timeframe,
    };

    use super::*;

    const NOW: Timestamp = Timestamp::from_secs(1_000);

    fn limiter() -> Arc<Limiter> {
        Limiter::new(Settings { keys: 16, seed: 0 }, || {})
    }

    /// Returns a request for the only permit of a limit.
    fn request() -> Request {
        let timeframe = Timeframe::InFlight(Scope::Cluster);
        Request {
            key: Key::MIN,
            rule: Rule::new(1, timeframe, PolicyId::default()).unwrap(),
            cost: 1,
        }
    }

    /// Returns the pusher of a node whose peer never replies.
    fn pusher(limiter: &Arc<Limiter>) -> Pusher {
        let peer = NodeBoot {
            node: ShortNodeId::from_id(2),
            started_at: NOW,
        };
        let peers = Peers {
            reachable: vec![peer],
            has_members: true,
            ..Peers::default()
        };
        let mut pusher = Pusher::new(limiter.clone());
        pusher.set_peers(peers, NOW);
        pusher
    }

    fn begin_waiting(limiter: &Arc<Limiter>) -> Pin<Box<dyn Future<Output = Reserved>>> {
        match reserve(limiter, request(), NOW) {
            Reserving::Waiting(future) => future,
            Reserving::Decided(reserved) => panic!("the peer was not asked: {reserved:?}"),
        }
    }

    #[test]
    fn a_permit_is_free_as_soon_as_the_response_ends() {
        let limiter = limiter();
        let acquire = || match hold(&limiter, request(), NOW) {
            Reserving::Decided(reserved) => reserved.reservation,
            Reserving::Waiting(_) => panic!("there is no peer"),
        };
        let mut first = acquire().unwrap();
        first.response_ends();
        let _second = acquire().unwrap();
        drop(first);
        assert!(acquire().is_none(), "a permit is released only once");
    }

    #[tokio::test]
    async fn without_a_decision_of_the_pusher_a_node_enforces_the_limit_alone() {
        let limiter = limiter();
        let mut pusher = pusher(&limiter);
        let first = begin_waiting(&limiter);
        let second = begin_waiting(&limiter);
        pusher.poll(NOW, |_| ());
        drop(pusher);

        let first = first.await;
        assert!(first.reservation.is_some());
        assert!(second.await.reservation.is_none());
    }

    #[tokio::test]
    async fn a_client_that_leaves_while_it_waits_takes_no_room() {
        let limiter = limiter();
        let mut pusher = pusher(&limiter);
        let leaving = begin_waiting(&limiter);
        let staying = begin_waiting(&limiter);
        drop(leaving);
        for now in [NOW, NOW + RESERVATION_ROUND_TIMEOUT] {
            pusher.poll(now, |_| ());
        }
        assert!(staying.await.reservation.is_some());
    }
}
