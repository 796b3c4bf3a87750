//! Decrypts the datagrams of members. Each datagram is accepted only once.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use aws_lc_rs::aead::LessSafeKey;
use model::NodeId;

use super::{
    seal::{Boot, DropReason, HEAD_BYTES, Head, Keyring, Kind, Session},
    window::Window,
};

/// The burst: after an idle period, a member may send this much time's worth of datagrams at once.
const BURST: Duration = Duration::from_secs(1);

/// Decrypts the datagrams of members that have confirmed their current boot. It tracks one boot per
/// member.
///
/// The replay state is not persisted, so after a restart, datagrams for the previous process can be
/// replayed once. That is harmless: gossip versions and counters only grow, and a node verifies
/// target failures itself.
#[derive(Default)]
pub struct Opener {
    senders: HashMap<NodeId, Sender>,
}

/// A decrypted datagram.
#[derive(Debug)]
pub struct Opened<'d> {
    pub kind: Kind,
    pub from: NodeId,
    pub boot: Boot,
    pub body: &'d [u8],
}

impl Opener {
    /// Drops former members and all derived keys, since the gossip keys may have changed.
    pub fn rekey(&mut self, is_member: impl Fn(NodeId) -> bool) {
        self.senders.retain(|node, _| is_member(*node));
        let inboxes = self
            .senders
            .values_mut()
            .flat_map(|sender| &mut sender.inboxes);
        for inbox in inboxes {
            inbox.keys.clear();
        }
    }

    /// Stores the session that a member confirmed.
    pub fn confirm(&mut self, node: NodeId, session: Session) {
        // A repeated confirmation must not reset the replay windows.
        if let Some(sender) = self.senders.get(&node)
            && sender.session == session
        {
            return;
        }

        let inboxes = Default::default();
        self.senders.insert(node, Sender { session, inboxes });
    }

    /// Decrypts a datagram, and returns its sender and body.
    ///
    /// # Errors
    /// [`DropReason::Boot`] if the member named in the header must first confirm its boot.
    pub fn open<'d>(
        &mut self,
        keyring: &Keyring,
        datagram: &'d mut [u8],
        is_member: impl Fn(NodeId) -> bool,
        now: Instant,
    ) -> Result<Opened<'d>, DropReason> {
        let head = Head::read(datagram, keyring)?;
        if !is_member(head.node) {
            return Err(DropReason::NotMember);
        }

        let sender = self
            .senders
            .get_mut(&head.node)
            .filter(|sender| sender.session.boot == head.boot)
            .ok_or(DropReason::Boot)?;
        let length = sender.open(keyring, &head, datagram, now)?;
        let body = &datagram[HEAD_BYTES..HEAD_BYTES + length];
        Ok(Opened {
            kind: head.kind,
            from: head.node,
            boot: head.boot,
            body,
        })
    }
}

struct Sender {
    session: Session,
    /// One inbox for each kind, in the order of [`Kind::ALL`].
    inboxes: [Inbox; Kind::ALL.len()],
}

/// The datagrams of one kind from one sender.
#[derive(Default)]
struct Inbox {
    /// The derived keys, each with the id of its gossip key.
    keys: Vec<(u8, LessSafeKey)>,
    window: Window,
    /// The theoretical arrival time. It advances by the interval of the kind with each datagram
    /// (generic cell rate algorithm, ITU-T I.371).
    next_arrival: Option<Instant>,
}

impl Sender {
    /// Decrypts the body in place, and returns its length.
    fn open(
        &mut self,
        keyring: &Keyring,
        head: &Head,
        datagram: &mut [u8],
        now: Instant,
    ) -> Result<usize, DropReason> {
        let index = Kind::ALL
            .iter()
            .position(|kind| *kind == head.kind)
            .ok_or(DropReason::Version)?;
        let inbox = &mut self.inboxes[index];
        inbox.window.check(head.counter)?;

        // Derives the key on first use.
        if !inbox.keys.iter().any(|(id, _)| *id == head.key_id) {
            let key = keyring
                .derive(head.kind, head.key_id, head.node, &self.session)
                .ok_or(DropReason::Key)?;
            inbox.keys.push((head.key_id, key));
        }
        let (_, key) = inbox
            .keys
            .iter()
            .find(|(id, _)| *id == head.key_id)
            .ok_or(DropReason::Key)?;
        let length = head.open(key, datagram)?;

        // Only authentic datagrams may move the window, or count against the sender's rate.
        inbox.window.accept(head.counter);
        inbox.check_rate(interval(head.kind), now)?;
        Ok(length)
    }
}

impl Inbox {
    /// Refuses the datagram if the sender exceeds its rate limit.
    fn check_rate(&mut self, interval: Duration, now: Instant) -> Result<(), DropReason> {
        let next_arrival = self
            .next_arrival
            .map_or(now, |next_arrival| next_arrival.max(now));
        if next_arrival > now + BURST {
            return Err(DropReason::Busy);
        }
        self.next_arrival = Some(next_arrival + interval);
        Ok(())
    }
}

/// Returns the minimum average interval between the datagrams of one sender. This allows several
/// times the normal send rate.
fn interval(kind: Kind) -> Duration {
    match kind {
        Kind::Gossip | Kind::Health | Kind::Heartbeat => Duration::from_millis(1),
        Kind::Counters => Duration::from_micros(100),
    }
}

#[cfg(test)]
#[path = "open_tests.rs"]
mod tests;
