//! Heartbeats: the only datagrams of an idle node. They show that the node is alive, and carry its
//! facts until the receiver has them.
//!
//! | bytes | content |
//! |---|---|
//! | 1 | flags: bit 0 is set if the sender runs health checks |
//! | 8 | the digest of the receiver's facts that the sender has, or zeros |
//! | rest | the sender's facts, or nothing |

use std::time::{Duration, Instant};

use aws_lc_rs::digest::{SHA256, digest};

use super::facts::{self, Facts};

/// The time between two heartbeats.
pub(super) const INTERVAL: Duration = Duration::from_millis(250);
/// The time between two heartbeats while there are new facts.
const INTERVAL_MIN: Duration = Duration::from_millis(100);
/// The maximum size of encoded facts. They usually take about 600 bytes.
const FACTS_BYTES_MAX: usize = 8 << 10;
const RUNS_CHECKS: u8 = 1;

/// The first bytes of the SHA-256 of encoded facts.
type Digest = [u8; 8];

fn digest_facts(encoded: &[u8]) -> Digest {
    digest(&SHA256, encoded).as_ref().first_chunk().copied().unwrap_or_default()
}

/// A heartbeat of another member.
pub(super) struct Heartbeat {
    pub(super) runs_checks: bool,
    acknowledged: Digest,
    facts: Option<(Digest, Facts)>,
}

impl Heartbeat {
    /// Returns `None` if the body is malformed or too large.
    pub(super) fn decode(body: &[u8]) -> Option<Self> {
        let (flags, rest) = body.split_first()?;
        let (acknowledged, encoded) = rest.split_first_chunk::<8>()?;
        let facts = match encoded.len() {
            0 => None,
            1..=FACTS_BYTES_MAX => Some((digest_facts(encoded), facts::decode(encoded)?)),
            _ => return None,
        };
        Some(Self { runs_checks: flags & RUNS_CHECKS != 0, acknowledged: *acknowledged, facts })
    }
}

/// The content of the heartbeats of one boot of a member.
#[derive(Default)]
pub(super) struct Received {
    /// The counter of the newest heartbeat, or 0 before the first.
    counter: u64,
    /// The digest of this node's facts that the member has.
    acknowledged: Digest,
    facts: Option<(Digest, Facts)>,
}

impl Received {
    pub(super) fn facts(&self) -> Option<&Facts> {
        self.facts.as_ref().map(|(_, facts)| facts)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.counter == 0
    }

    /// Stores the heartbeat from the datagram with this counter, unless a later one has overtaken
    /// it.
    pub(super) fn store(&mut self, counter: u64, heartbeat: Heartbeat) {
        if counter > self.counter {
            (self.counter, self.acknowledged) = (counter, heartbeat.acknowledged);
            self.facts = heartbeat.facts.or(self.facts.take());
        }
    }
}

/// The heartbeats of this node.
pub(super) struct Heartbeats {
    facts: Vec<u8>,
    digest: Digest,
    sent_at: Option<Instant>,
    is_urgent: bool,
}

impl Heartbeats {
    pub(super) fn new(facts: &Facts) -> Self {
        let facts = facts::encode(facts);
        Self { digest: digest_facts(&facts), facts, sent_at: None, is_urgent: true }
    }

    /// Replaces the facts, and sends them soon.
    pub(super) fn announce(&mut self, facts: &Facts) {
        *self = Self { sent_at: self.sent_at, ..Self::new(facts) };
    }

    /// Brings the next heartbeats forward, because a member has just started and lacks the facts.
    pub(super) fn make_urgent(&mut self) {
        self.is_urgent = true;
    }

    /// Returns when the next heartbeats are due.
    pub(super) fn due_at(&self, now: Instant) -> Instant {
        self.sent_at.map_or(now, |at| at + if self.is_urgent { INTERVAL_MIN } else { INTERVAL })
    }

    pub(super) fn mark_sent(&mut self, now: Instant) {
        (self.sent_at, self.is_urgent) = (Some(now), false);
    }

    /// Returns the heartbeat for one member. `received` is `None` if the member is down. It then
    /// gets no facts, because it would never acknowledge them.
    pub(super) fn encode(&self, received: Option<&Received>, runs_checks: bool) -> Vec<u8> {
        let mut body = vec![if runs_checks { RUNS_CHECKS } else { 0 }];
        let known = received.and_then(|received| received.facts.as_ref());
        body.extend(known.map(|(digest, _)| *digest).unwrap_or_default());
        if received.is_some_and(|received| received.acknowledged != self.digest) {
            body.extend(&self.facts);
        }
        body
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EMPTY_BYTES: usize = 9;

    fn facts(phase: &str) -> Facts {
        Facts { phase: phase.to_owned(), ..Facts::default() }
    }

    fn deliver(body: &[u8], counter: u64, to: &mut Received) {
        to.store(counter, Heartbeat::decode(body).unwrap());
    }

    #[test]
    fn facts_are_repeated_until_they_are_acknowledged() {
        let (mut one, two) = (Heartbeats::new(&facts("starting")), Heartbeats::new(&facts("ready")));
        let (mut from_one, mut from_two) = (Received::default(), Received::default());
        for (counter, phase) in [(1, "ready"), (3, "draining")] {
            one.announce(&facts(phase));
            // The first heartbeat with the new facts is lost.
            deliver(&two.encode(Some(&from_one), true), counter, &mut from_two);
            deliver(&one.encode(Some(&from_two), true), counter, &mut from_one);
            deliver(&two.encode(Some(&from_one), true), counter + 1, &mut from_two);
            let quiet = one.encode(Some(&from_two), true);
            assert_eq!(quiet.len(), EMPTY_BYTES);
            deliver(&quiet, counter + 1, &mut from_one);
            assert_eq!(from_one.facts(), Some(&facts(phase)));
        }
        assert_eq!(one.encode(None, true).len(), EMPTY_BYTES, "a member that is down gets no facts");
    }

    #[test]
    fn a_late_heartbeat_does_not_bring_old_facts_back() {
        let mut received = Received::default();
        for (counter, phase) in [(2, "ready"), (1, "starting")] {
            let body = Heartbeats::new(&facts(phase)).encode(Some(&Received::default()), false);
            deliver(&body, counter, &mut received);
        }
        assert_eq!(received.facts(), Some(&facts("ready")));
    }

    #[test]
    fn new_facts_bring_the_next_heartbeat_forward() {
        let (mut heartbeats, now) = (Heartbeats::new(&facts("starting")), Instant::now());
        assert_eq!(heartbeats.due_at(now), now);
        heartbeats.mark_sent(now);
        assert_eq!(heartbeats.due_at(now), now + INTERVAL);
        heartbeats.announce(&facts("ready"));
        assert_eq!(heartbeats.due_at(now), now + INTERVAL_MIN);
    }

    #[test]
    fn short_and_oversized_heartbeats_are_refused() {
        assert!(Heartbeat::decode(&[0; EMPTY_BYTES - 1]).is_none());
        let mut body = vec![0; EMPTY_BYTES];
        body.extend(b"{}");
        assert!(Heartbeat::decode(&body).is_some());
        body.resize(EMPTY_BYTES + FACTS_BYTES_MAX + 1, b' ');
        assert!(Heartbeat::decode(&body).is_none());
    }
}
