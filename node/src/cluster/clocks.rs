//! Decides which time this node uses, from the clocks of the voters
//! (docs/design/consensus.md#clocks).
//!
//! The *running time* is the time that this process currently uses. It follows the system clock
//! while most voters agree with that clock, and the median of their clocks otherwise. All readings
//! are offsets from the running time. A *step* is a jump of more than [`TOLERANCE_MS`].
//!
//! A majority of wrong clocks outvotes a right one. If all clocks are set, nodes follow within
//! about a second. Until its first comparison, a node uses its system clock. If all nodes restart
//! every hour, nothing is deleted by age, but the limits of size still apply.
//!
//! - Why not the leader's clock: it can be the wrong one.
//! - Why not the clocks of all members: new machines could outvote the voters.
//! - Why not check only before a deletion: a node with a wrong clock would count in another period,
//!   with a second quota.
//! - Why not stop at a large offset: a wrong clock would become an outage.
//!
//! Limits, quotas, expiry dates, statistics and the audit log use the running time. The node's own
//! log, the `Date` header and the check of other servers' TLS certificates use the system clock. So
//! does a node that is alone.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    time::{Duration, Instant},
};

use base::clock;
use model::NodeId;
use serde::{Deserialize, Serialize};

use super::queries::{PeerQuery, Responders};

/// Two clocks agree if they differ by at most this many milliseconds. A measurement can be wrong by
/// half of its round trip, which is at most a second.
pub(crate) const TOLERANCE_MS: u64 = 3_000;
/// Smaller differences to the clocks of other members may be errors of the measurement.
const NOISE_MS: u64 = 500;
/// How long a node keeps a time that no clock supports, before it uses its system clock.
const HOLDOVER: Duration = Duration::from_secs(60);
/// How long the time must run without a step before data is deleted by it.
const SETTLE_TIME: Duration = Duration::from_secs(3_600);
/// The running time as a reading: its offset from itself.
const RUNNING_TIME_MS: i64 = 0;

/// How far the clocks of other members are ahead, in milliseconds.
pub(crate) type ClockOffsets = BTreeMap<NodeId, i64>;

/// Asks for the system clock of a node, in milliseconds since the Unix epoch.
#[derive(Serialize, Deserialize)]
pub(crate) struct GetClock;

impl PeerQuery for GetClock {
    const NAME: &'static str = "clock";
    type Answer = u64;
}

/// Adds the responder for [`GetClock`].
pub(crate) fn add_responders(responders: &mut Responders) {
    responders.add(&(), |(), GetClock| async {
        Ok::<_, Infallible>(clock::millis(clock::system_time()))
    });
}

/// The result of the last comparison of the clocks.
#[derive(Debug, Clone, Default)]
pub(crate) struct Clocks {
    /// The clocks of the members that have answered, relative to this node's system clock.
    pub(crate) offsets: ClockOffsets,
    /// False until the first comparison.
    pub(crate) is_compared: bool,
    /// How often the time of this process has changed by more than [`TOLERANCE_MS`].
    pub(crate) steps: u32,
    /// True if most answering voters agree with the time, and at least two.
    pub(crate) is_confirmed: bool,
    /// True if the time has run for an hour without a step, and is confirmed or undisputed. Old
    /// data is deleted only then.
    pub(crate) is_settled: bool,
}

impl Clocks {
    /// True if the time is good enough to treat a period as ended.
    pub(crate) fn is_reliable(&self) -> bool {
        self.is_confirmed || self.is_settled
    }
}

/// The clocks relative to the time that this process uses, in milliseconds.
pub(crate) struct Readings {
    /// This node's system clock.
    pub(crate) own_ms: i64,
    /// The system clocks of the members that have answered.
    pub(crate) others: ClockOffsets,
    /// True if this node has a vote.
    pub(crate) is_voter: bool,
    /// True if the cluster has only one voter. All nodes then follow its clock.
    pub(crate) has_one_voter: bool,
}

/// The clock that the time of this process must follow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Source {
    /// This node's system clock.
    System,
    /// The running time, moved forward by this many milliseconds.
    Running(i64),
}

/// The state of earlier clock comparisons.
pub(crate) struct Timekeeper {
    steps: u32,
    stepped_at: Instant,
    /// When a clock last agreed with the time.
    supported_at: Instant,
}

impl Timekeeper {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            steps: 0,
            stepped_at: now,
            supported_at: now,
        }
    }

    /// Returns which clock to follow from now on, and how far it can be trusted.
    pub(crate) fn decide(&mut self, readings: &Readings, now: Instant) -> (Source, Clocks) {
        let Readings {
            own_ms,
            ref others,
            is_voter,
            has_one_voter,
        } = *readings;

        // A non-voter's own clock only counts to confirm a single voter, so it can't outvote
        // anyone.
        let own_vote_ms = (is_voter || others.len() < 2).then_some(own_ms);
        let majority_ms = majority(others.values().copied().chain(own_vote_ms).collect());
        let only_voter_ms = if !has_one_voter {
            None
        } else if is_voter {
            Some(own_ms)
        } else {
            others.values().next().copied()
        };

        let is_supported = others.values().any(|ms| agree(*ms, RUNNING_TIME_MS));
        let source = match only_voter_ms.or(majority_ms) {
            Some(ms) if agree(ms, own_ms) => Source::System,
            Some(ms) if ms.unsigned_abs() > NOISE_MS => Source::Running(ms),
            Some(_) => Source::Running(0),
            None if agree(own_ms, RUNNING_TIME_MS) => Source::System,
            // The system clock has jumped, and no majority can say whether it is right.
            None if is_supported || now < self.supported_at + HOLDOVER => Source::Running(0),
            None => Source::System,
        };
        if majority_ms.is_some() || is_supported || source == Source::System {
            self.supported_at = now;
        }

        let step_ms = match source {
            Source::System => own_ms,
            Source::Running(ms) => ms,
        };
        if !agree(step_ms, RUNNING_TIME_MS) {
            self.steps = self.steps.wrapping_add(1);
            self.stepped_at = now;
        }

        let is_confirmed = majority_ms.is_some();
        let is_undisputed = others.is_empty() && source == Source::System;
        let clocks = Clocks {
            offsets: others
                .iter()
                .map(|(node, ms)| (*node, ms.saturating_sub(own_ms)))
                .collect(),
            is_compared: true,
            steps: self.steps,
            is_confirmed,
            is_settled: (is_confirmed || is_undisputed) && now >= self.stepped_at + SETTLE_TIME,
        };
        (source, clocks)
    }
}

fn agree(one_ms: i64, other_ms: i64) -> bool {
    one_ms.abs_diff(other_ms) <= TOLERANCE_MS
}

/// Returns the median of the clocks if more than half of them agree with it, and at least two.
fn majority(mut clocks_ms: Vec<i64>) -> Option<i64> {
    clocks_ms.sort_unstable();
    let median_ms = *clocks_ms.get(clocks_ms.len() / 2)?;
    let agreeing = clocks_ms.iter().filter(|ms| agree(**ms, median_ms)).count();
    (agreeing >= 2 && 2 * agreeing > clocks_ms.len()).then_some(median_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: i64 = 3_600_000;

    fn readings(own_ms: i64, others: &[i64]) -> Readings {
        let others = (2..).map(NodeId).zip(others.iter().copied()).collect();
        Readings {
            own_ms,
            others,
            is_voter: true,
            has_one_voter: false,
        }
    }

    #[test]
    fn the_clock_of_a_follower_outvotes_no_voter() {
        for (is_voter, has_one_voter, others, expected, is_confirmed) in [
            (
                false,
                false,
                &[HOUR_MS, HOUR_MS, 0][..],
                Source::Running(HOUR_MS),
                true,
            ),
            (false, true, &[HOUR_MS], Source::Running(HOUR_MS), false),
            (true, true, &[HOUR_MS], Source::System, false),
            (true, true, &[0], Source::System, true),
            // The other voters are down, so this one may be wrong.
            (false, false, &[HOUR_MS], Source::System, false),
        ] {
            let now = Instant::now();
            let readings = Readings {
                is_voter,
                has_one_voter,
                ..readings(0, others)
            };
            let (source, clocks) = Timekeeper::new(now).decide(&readings, now);
            assert_eq!(
                (source, clocks.is_confirmed),
                (expected, is_confirmed),
                "{is_voter} {others:?}"
            );
        }
    }

    #[test]
    fn the_time_follows_most_clocks() {
        for (own_ms, others, expected, is_confirmed) in [
            (0, &[20, -30][..], Source::System, true),
            // Another clock is wrong.
            (0, &[9 * HOUR_MS, 10], Source::System, true),
            (0, &[i64::MIN, 10], Source::System, true),
            // This clock has jumped, or was wrong from the start.
            (9 * HOUR_MS, &[20, -30], Source::Running(0), true),
            (0, &[-HOUR_MS, -HOUR_MS], Source::Running(-HOUR_MS), true),
            // All clocks were set, or the machine was suspended.
            (HOUR_MS, &[HOUR_MS, HOUR_MS], Source::System, true),
            // Of two clocks, the one that has not jumped is used.
            (HOUR_MS, &[0], Source::Running(0), false),
            (0, &[HOUR_MS], Source::System, false),
            (0, &[HOUR_MS, -HOUR_MS], Source::System, false),
        ] {
            let now = Instant::now();
            let (source, clocks) = Timekeeper::new(now).decide(&readings(own_ms, others), now);
            assert_eq!(
                (source, clocks.is_confirmed),
                (expected, is_confirmed),
                "{own_ms} {others:?}"
            );
        }
    }

    #[test]
    fn an_isolated_node_follows_a_jump_late_and_a_single_node_at_once() {
        let now = Instant::now();
        let mut keeper = Timekeeper::new(now);
        let jumped = readings(HOUR_MS, &[]);
        assert_eq!(
            keeper.decide(&jumped, now + HOLDOVER / 2).0,
            Source::Running(0)
        );
        assert_eq!(keeper.decide(&jumped, now + HOLDOVER).0, Source::System);
        let alone = Readings {
            has_one_voter: true,
            ..jumped
        };
        assert_eq!(Timekeeper::new(now).decide(&alone, now).0, Source::System);
    }

    #[test]
    fn the_time_settles_an_hour_after_its_last_step_unless_it_is_disputed() {
        let now = Instant::now();
        let mut keeper = Timekeeper::new(now);
        let mut is_settled = |own_ms, others: &[i64], hours: u32| {
            keeper
                .decide(&readings(own_ms, others), now + SETTLE_TIME * hours)
                .1
                .is_settled
        };
        assert!(!is_settled(0, &[0, 0], 0) && is_settled(0, &[0, 0], 1));
        assert!(
            is_settled(HOUR_MS, &[0, 0], 1),
            "one wrong clock is outvoted"
        );
        assert!(!is_settled(0, &[HOUR_MS], 1));
        assert!(
            !is_settled(HOUR_MS, &[HOUR_MS, HOUR_MS], 1),
            "all clocks may be wrong"
        );
        assert!(is_settled(0, &[], 2));
    }
}
