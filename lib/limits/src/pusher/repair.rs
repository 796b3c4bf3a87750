//! Repairs lost pushes (docs/design/limits.md#countdown-push).
//!
//! A node numbers its pushes, and keeps the latest ones. A receiver that sees a gap in the numbers
//! asks for the missing pushes. If they are many, or the sender no longer has them, the receiver
//! reports a [`Lag`] instead. Datagrams have no flow control, so a large repair by datagrams would
//! cause the next loss. The kept pushes take up to 5 MB.

use std::{
    collections::{BTreeSet, VecDeque},
    time::Duration,
};

use base::clock::micros;

use super::{Datagram, Lag, Pusher};
use crate::{
    NodeBoot, ShortNodeId, Timestamp,
    wire::{Message, Position, Push},
};

/// The number of pushes that a node keeps. At the highest send rate, they cover two seconds.
const HISTORY_MAX: u64 = 4_096;
/// The maximum number of missing pushes for which a receiver asks. They have up to 600 kB.
const MISSING_MAX: u64 = 512;
/// A receiver can't see that the last push was lost. So a node announces its position this long
/// after its last push.
const ANNOUNCEMENT_DELAYS: [Duration; 3] = [
    Duration::from_millis(100),
    Duration::from_millis(500),
    Duration::from_millis(2_500),
];
/// How long a receiver waits for a push that may only have been overtaken.
const REORDER_DELAY: Duration = Duration::from_millis(3);
/// The time between two requests for missing pushes.
const RESEND_REQUEST_INTERVAL: Duration = Duration::from_millis(25);
/// The maximum number of pushes for which one request asks. They must fit into a socket's buffer.
const RESEND_BATCH_MAX: usize = 32;

/// The latest pushes of this node.
#[derive(Debug, Default)]
pub(super) struct History {
    position: Position,
    /// Oldest first. The last one has the number before [`Position::next`].
    pushes: VecDeque<SentPush>,
    /// When the position is still to be announced, latest first.
    announce_at: Vec<Timestamp>,
}

#[derive(Debug)]
struct SentPush {
    /// The encoded message, which takes the least memory.
    body: Vec<u8>,
    sent_at: Timestamp,
}

impl History {
    pub(super) fn position(&self) -> Position {
        self.position
    }

    /// Keeps the push with the next number.
    pub(super) fn record(&mut self, body: Vec<u8>, now: Timestamp) {
        if self.pushes.len() as u64 == HISTORY_MAX {
            self.pushes.pop_front();
            self.position.first += 1;
        }
        self.pushes.push_back(SentPush { body, sent_at: now });
        self.position.next += 1;
        self.announce_position(now);
    }

    /// Schedules the announcements of the position, unless nothing was ever pushed.
    pub(super) fn announce_position(&mut self, now: Timestamp) {
        if self.position.next > 0 {
            self.announce_at.clear();
            self.announce_at
                .extend(ANNOUNCEMENT_DELAYS.iter().rev().map(|delay| now + *delay));
        }
    }

    /// Returns a copy of a push to send now, or `None` if it is no longer kept.
    fn copy_for_resend(&self, number: u64, now: Timestamp) -> Option<Message> {
        let index = usize::try_from(number.checked_sub(self.position.first)?).ok()?;
        let sent = self.pushes.get(index)?;
        let Ok(Message::Push(push)) = Message::decode(&sent.body) else {
            return None;
        };
        Some(Message::Push(Push {
            resent_after_us: micros(now.since(sent.sent_at)),
            ..push
        }))
    }
}

/// The pushes of one peer that have not arrived.
#[derive(Debug)]
pub(super) struct Gaps {
    boot: NodeBoot,
    /// The number after the highest number that the peer is known to have sent.
    next: u64,
    missing: BTreeSet<u64>,
    /// True if missing pushes were given up, and the lag is not reported yet.
    has_lag: bool,
    /// When to ask for the missing pushes, if there are any.
    ask_at: Timestamp,
}

impl Gaps {
    fn new(boot: NodeBoot) -> Self {
        Self {
            boot,
            next: 0,
            missing: BTreeSet::new(),
            has_lag: false,
            ask_at: Timestamp::EPOCH,
        }
    }

    /// Notes that the push with this number has arrived.
    pub(super) fn record_push(&mut self, number: u64, now: Timestamp) {
        self.advance_to(number.saturating_add(1), now);
        self.missing.remove(&number);
    }

    /// Notes the position that the peer has announced.
    pub(super) fn record_position(&mut self, position: Position, now: Timestamp) {
        self.advance_to(position.next, now);
        if self
            .missing
            .first()
            .is_some_and(|oldest| *oldest < position.first)
        {
            self.give_up();
        }
    }

    /// Notes that the peer has sent all pushes before this number.
    fn advance_to(&mut self, next: u64, now: Timestamp) {
        if next <= self.next {
            return;
        }
        if self.missing.is_empty() {
            self.ask_at = now + REORDER_DELAY;
        }

        if next - self.next > MISSING_MAX.saturating_sub(self.missing.len() as u64) {
            self.give_up();
        } else {
            self.missing.extend(self.next..next);
        }
        self.next = next;
    }

    fn give_up(&mut self) {
        self.missing.clear();
        self.has_lag = true;
    }
}

impl Pusher {
    /// Returns the gaps of a peer. A new process numbers its pushes from 0 again.
    pub(super) fn gaps_of(&mut self, boot: NodeBoot) -> &mut Gaps {
        let gaps = self
            .gaps
            .entry(boot.node)
            .or_insert_with(|| Gaps::new(boot));
        if gaps.boot != boot {
            *gaps = Gaps::new(boot);
        }
        gaps
    }

    /// Asks for missing pushes, and announces this node's position. Returns when more is due.
    pub(super) fn repair(&mut self, now: Timestamp) -> Option<Timestamp> {
        let due_announcement = self.history.announce_at.pop_if(|at| *at <= now);
        if due_announcement.is_some() {
            self.send_position(None);
        }

        let mut due_at = self.history.announce_at.last().copied();
        for (node, gaps) in &mut self.gaps {
            let has_work = gaps.has_lag || !gaps.missing.is_empty();
            if !has_work || !self.peers.reachable.contains(&gaps.boot) {
                continue;
            }
            if std::mem::take(&mut gaps.has_lag) {
                // The snapshot also covers the pushes that were missed since then.
                gaps.missing.clear();
                self.lags.push(Lag::Gap(gaps.boot, gaps.next));
                continue;
            }

            if gaps.ask_at <= now {
                let numbers = gaps
                    .missing
                    .iter()
                    .copied()
                    .take(RESEND_BATCH_MAX)
                    .collect();
                self.outbox
                    .push(Datagram::new(Some(*node), &Message::Resend(numbers)));
                gaps.ask_at = now + RESEND_REQUEST_INTERVAL;
            }
            due_at = Some(due_at.map_or(gaps.ask_at, |at| at.min(gaps.ask_at)));
        }
        due_at
    }

    /// Answers a peer that has missed the pushes with these numbers.
    pub(super) fn resend(&mut self, to: ShortNodeId, numbers: &[u64], now: Timestamp) {
        for &number in numbers.iter().take(RESEND_BATCH_MAX) {
            let Some(push) = self.history.copy_for_resend(number, now) else {
                // The position shows the peer that the push is gone.
                return self.send_position(Some(to));
            };
            self.outbox.push(Datagram::new(Some(to), &push));
        }
    }

    /// Sends this node's position to one peer, or to all if `to` is `None`.
    fn send_position(&mut self, to: Option<ShortNodeId>) {
        let message = Message::Position(self.history.position);
        self.outbox.push(Datagram::new(to, &message));
    }
}
