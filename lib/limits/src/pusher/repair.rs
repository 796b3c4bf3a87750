//! Repairs lost pushes (docs/adr/0013).
//!
//! A node numbers its pushes, and keeps the latest ones. A receiver that sees a gap in the numbers
//! asks for the missing pushes. If the sender no longer has them, it pushes all its keys again.
//! That also informs a new node, which has missed everything. Without a loss, nothing is sent
//! twice.

use std::{
    collections::{BTreeSet, VecDeque},
    time::Duration,
};

use base::clock::micros;

use super::{Datagram, Pusher};
use crate::{
    Node, Process, Timestamp,
    wire::{Message, Position, Push},
};

/// The number of pushes that a node keeps. At the highest send rate, they cover two seconds.
const HISTORY_MAX: u64 = 4_096;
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
        let oldest = self.position.next - self.pushes.len() as u64;
        let index = usize::try_from(number.checked_sub(oldest)?).ok()?;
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
    process: Process,
    /// The number after the highest number that the peer is known to have sent.
    next: u64,
    missing: BTreeSet<u64>,
    /// When to ask for the missing pushes, if there are any.
    ask_at: Timestamp,
}

impl Gaps {
    fn new(process: Process) -> Self {
        Self {
            process,
            next: 0,
            missing: BTreeSet::new(),
            ask_at: Timestamp::EPOCH,
        }
    }

    /// Notes that the push with this number has arrived.
    pub(super) fn record_push(&mut self, number: u64, now: Timestamp) {
        self.advance_to(number.saturating_add(1), now);
        self.missing.remove(&number);
    }

    /// Notes the position that the peer has announced. Pushes before its `first` are obsolete.
    pub(super) fn record_position(&mut self, position: Position, now: Timestamp) {
        self.missing = self.missing.split_off(&position.first);
        self.next = self.next.max(position.first);
        self.advance_to(position.next, now);
    }

    /// Notes that the peer has sent all pushes before this number.
    fn advance_to(&mut self, next: u64, now: Timestamp) {
        if next <= self.next {
            return;
        }
        if self.missing.is_empty() {
            self.ask_at = now + REORDER_DELAY;
        }

        let oldest = self.missing.first().copied().unwrap_or(self.next);
        let newest_discarded = next.saturating_sub(HISTORY_MAX + 1);
        if oldest < newest_discarded {
            // One discarded push stands for all older ones: a request for it makes the peer push
            // all its keys again.
            self.missing = self.missing.split_off(&newest_discarded);
            self.missing.insert(newest_discarded);
        }
        self.missing.extend(self.next.max(newest_discarded)..next);
        self.next = next;
    }
}

impl Pusher {
    /// Returns the gaps of a peer. A new process numbers its pushes from 0 again.
    pub(super) fn gaps_of(&mut self, process: Process) -> &mut Gaps {
        let gaps = self
            .gaps
            .entry(process.node)
            .or_insert_with(|| Gaps::new(process));
        if gaps.process != process {
            *gaps = Gaps::new(process);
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
            if gaps.missing.is_empty() || !self.peers.reachable.contains(&gaps.process) {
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
    pub(super) fn resend(&mut self, to: Node, numbers: &[u64], now: Timestamp) {
        let Position { first, next } = self.history.position;
        let mut needs_position = false;
        for &number in numbers.iter().take(RESEND_BATCH_MAX) {
            if number >= next {
                continue;
            }
            if number < first {
                // All keys were pushed again since then, so the peer can stop asking.
                needs_position = true;
            } else if let Some(push) = self.history.copy_for_resend(number, now) {
                self.outbox.push(Datagram::new(Some(to), &push));
            } else {
                // The push has left the history. Pushing all keys makes all older pushes obsolete.
                self.push_all_again();
                self.history.position.first = next;
                needs_position = true;
                break;
            }
        }

        if needs_position {
            self.send_position(Some(to));
        }
    }

    /// Sends this node's position to one peer, or to all if `to` is `None`.
    fn send_position(&mut self, to: Option<Node>) {
        let message = Message::Position(self.history.position);
        self.outbox.push(Datagram::new(to, &message));
    }
}
