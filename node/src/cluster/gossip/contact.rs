//! The failure detector: decides from the arrival times of datagrams whether a member is alive.
//!
//! Only the gaps between datagrams count, so the round trip plays no part. The timeout follows the
//! longest recent gap. It is short on a good link, and grows on a link that loses or holds back
//! datagrams.
//!
//! The timeout is four times the longest gap of the last 30 to 60 s, at least 1 s and at most 5 s.
//! A longer gap was an outage, and does not count. After the timeout, a member no longer shares
//! rate limits. So for up to a minute after a loss or a stall, noticing a partition takes up to 5
//! s.
//!
//! Why not a fixed timeout: four heartbeats fail about every two minutes on a link that loses a
//! fifth of its datagrams. A long timeout would delay `on_partition: deny` on every network.
//!
//! A node that starts counts all members as reachable for 1 s. That lasts up to 5 s while datagrams
//! arrive that it can't read yet, because fetching their secret takes several round trips.

use std::{
    net::SocketAddr,
    time::{Duration, Instant},
};

use super::seal::Boot;
use crate::cluster::counters::{PEER_TIMEOUT, PEER_TIMEOUT_MAX};

/// The time between two heartbeats.
pub(super) const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(250);
/// The timeout is this many times the longest recent gap.
const GAP_FACTOR: u32 = 4;
/// A gap is remembered during the period in which it was measured, and during the next one.
const PERIOD: Duration = Duration::from_secs(30);
/// A member that was silent for this long is down.
const DOWN_AFTER: Duration = Duration::from_secs(10);
/// How long DNS caches may answer with the old IP address of a member that has restarted.
const STALE_DNS_MAX: Duration = Duration::from_secs(120);

/// The health of a member, as this node sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Health {
    /// Its messages arrive as often as expected.
    Healthy,
    /// Its messages are late, but one arrived within the last 10 seconds.
    Suspect,
    /// No message arrived within the last 10 seconds.
    Down,
}

impl Health {
    /// True if a message of the member arrived within the last 10 seconds.
    pub(crate) fn is_reachable(self) -> bool {
        self != Self::Down
    }
}

/// What the failure detector knows about one boot of a member. Only valid datagrams count.
pub(super) struct Contact {
    pub(super) boot: Boot,
    /// When the first datagram of this boot arrived.
    first_heard_at: Instant,
    /// When the last datagram arrived, or a hub last vouched for the member.
    pub(super) heard_at: Instant,
    /// When the last datagram arrived.
    pub(super) direct_at: Instant,
    /// True if the last heartbeat said that the member runs health checks.
    pub(super) runs_checks: bool,
    /// The last source address, which is the fallback while the member's name does not resolve.
    pub(super) from: SocketAddr,
    /// The longest gap in the current period.
    longest_gap: Duration,
    /// The longest gap in the previous period.
    previous_longest_gap: Duration,
    period_began_at: Instant,
}

impl Contact {
    pub(super) fn new(boot: Boot, from: SocketAddr, now: Instant) -> Self {
        Self {
            boot,
            first_heard_at: now,
            heard_at: now,
            direct_at: now,
            runs_checks: false,
            from,
            longest_gap: Duration::ZERO,
            previous_longest_gap: Duration::ZERO,
            period_began_at: now,
        }
    }

    /// Records a valid datagram.
    pub(super) fn record(&mut self, boot: Boot, from: SocketAddr, now: Instant) {
        if boot != self.boot {
            *self = Self::new(boot, from, now);
        }
        self.direct_at = now;
        self.from = from;
        self.hear(now);
    }

    /// Records a sign of life: a datagram of the member, or of a hub that vouches for it.
    pub(super) fn hear(&mut self, now: Instant) {
        if now.saturating_duration_since(self.period_began_at) >= PERIOD {
            self.previous_longest_gap = self.longest_gap;
            self.longest_gap = Duration::ZERO;
            self.period_began_at = now;
        }

        // A longer gap was an outage, which says nothing about the link while it works.
        let gap = now.saturating_duration_since(self.heard_at);
        if gap < PEER_TIMEOUT_MAX {
            self.longest_gap = self.longest_gap.max(gap);
        }
        self.heard_at = now;
    }

    /// Returns the source address of a member that has restarted lately, if its IP address differs
    /// from `looked_up`. The DNS may then be outdated.
    pub(super) fn new_address(&self, looked_up: SocketAddr, now: Instant) -> Option<SocketAddr> {
        let is_new_boot = now.saturating_duration_since(self.first_heard_at) < STALE_DNS_MAX;
        let has_other_ip = self.from.ip().to_canonical() != looked_up.ip().to_canonical();
        (is_new_boot && has_other_ip).then_some(self.from)
    }

    /// Returns how long the member may be silent before it counts as unreachable.
    pub(super) fn timeout(&self) -> Duration {
        let gap = self.longest_gap.max(self.previous_longest_gap);
        (gap * GAP_FACTOR).clamp(PEER_TIMEOUT, PEER_TIMEOUT_MAX)
    }

    pub(super) fn health(&self, now: Instant) -> Health {
        match now.saturating_duration_since(self.heard_at) {
            silence if silence < self.timeout() => Health::Healthy,
            silence if silence < DOWN_AFTER => Health::Suspect,
            _ => Health::Down,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{HEARTBEAT_INTERVAL as INTERVAL, *};

    const BOOT: Boot = Boot {
        started_ms: 1,
        nonce: 1,
    };

    fn contact() -> Contact {
        Contact::new(BOOT, SocketAddr::from(([127, 0, 0, 1], 1)), Instant::now())
    }

    fn hear_after(contact: &mut Contact, gap: Duration) {
        contact.record(BOOT, contact.from, contact.heard_at + gap);
    }

    #[test]
    fn a_source_address_that_differs_from_the_dns_counts_only_after_a_restart() {
        let contact = contact();
        let now = contact.heard_at;
        let outdated = SocketAddr::from(([10, 0, 0, 1], 1));
        assert_eq!(contact.new_address(outdated, now), Some(contact.from));
        assert_eq!(contact.new_address(outdated, now + STALE_DNS_MAX), None);

        let other_port = SocketAddr::new(contact.from.ip(), 2);
        assert_eq!(contact.new_address(other_port, now), None);
    }

    #[test]
    fn on_a_good_link_a_silent_member_is_suspect_after_a_second_and_down_after_ten() {
        let mut contact = contact();
        for _ in 0..100 {
            hear_after(&mut contact, INTERVAL);
        }
        let health = |ms| contact.health(contact.heard_at + Duration::from_millis(ms));
        let expected = [
            Health::Healthy,
            Health::Suspect,
            Health::Suspect,
            Health::Down,
        ];
        assert_eq!([999, 1_000, 9_999, 10_000].map(health), expected);
    }

    #[test]
    fn a_link_that_loses_a_quarter_of_the_heartbeats_for_an_hour_causes_no_suspicion() {
        let mut contact = contact();
        let mut random = 1_u64;
        let start = contact.heard_at;
        for beat in 1..=14_400_u32 {
            // The linear congruential generator of Knuth's MMIX.
            random = random
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            let now = start + INTERVAL * beat;
            assert_eq!(contact.health(now), Health::Healthy, "at heartbeat {beat}");
            if random >> 62 != 0 {
                contact.record(BOOT, contact.from, now);
            }
        }
    }

    #[test]
    fn the_timeout_is_bounded_and_returns_to_a_second_within_a_minute() {
        let mut contact = contact();
        hear_after(&mut contact, Duration::from_secs(3));
        assert_eq!(contact.timeout(), PEER_TIMEOUT_MAX);
        for _ in 0..240 {
            hear_after(&mut contact, INTERVAL);
        }
        assert_eq!(contact.timeout(), PEER_TIMEOUT);
    }

    #[test]
    fn an_outage_or_a_restart_does_not_lengthen_the_timeout() {
        let mut contact = contact();
        hear_after(&mut contact, PEER_TIMEOUT_MAX);
        assert_eq!(contact.timeout(), PEER_TIMEOUT);
        contact.record(
            Boot {
                started_ms: 2,
                nonce: 2,
            },
            contact.from,
            contact.heard_at + Duration::from_secs(3),
        );
        assert_eq!(contact.timeout(), PEER_TIMEOUT);
    }
}
