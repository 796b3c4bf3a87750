//! Decides whether a target is healthy, from this node's health checks and the results of other
//! nodes.
//!
//! A healthy result from another node is trusted. Changing the health status always takes a local
//! check, but another node's result stands in for the further consecutive checks. So a node that
//! alone has lost its connection to a target can't mark it unhealthy for the others.

use std::time::Duration;

use gateway_core::support::timer::CoarseInstant;
use model::upstream::Active;
use smallvec::SmallVec;

use crate::endpoint::state::NodeResult;

/// The maximum number of other nodes whose results are kept for a target.
const RESULTS_MAX: usize = 16;
/// The time allowed for a result to travel between nodes.
const TRANSIT_MARGIN: Duration = Duration::from_millis(500);

/// The combined results of the other nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OtherNodes {
    /// There are no recent results.
    Unknown,
    /// All recent results are good.
    Healthy,
    /// At least one recent result is bad.
    Unhealthy,
}

/// The recent health check results of a target.
#[derive(Debug, Default)]
pub(super) struct CheckHistory {
    streak: Streak,
    results: SmallVec<NodeResult, 2>,
}

/// The outcome of the latest local check, and how many consecutive checks had that outcome.
#[derive(Debug, Default)]
struct Streak {
    has_passed: bool,
    count: u32,
}

impl Streak {
    /// Returns the length of the streak if it has this outcome, or else 0.
    fn count_of(&self, has_passed: bool) -> u32 {
        if self.has_passed == has_passed {
            self.count
        } else {
            0
        }
    }
}

/// Returns how long another node's result is valid: long enough to tolerate one lost message.
pub(crate) fn result_ttl(active: &Active) -> Duration {
    active.interval * 5 / 2 + active.timeout + TRANSIT_MARGIN
}

impl CheckHistory {
    /// Removes the results of other nodes.
    pub(super) fn forget_others(&mut self) {
        self.results.clear();
    }

    /// Returns the valid results of other nodes.
    pub(super) fn results(
        &self,
        active: &Active,
        now: CoarseInstant,
    ) -> impl Iterator<Item = &NodeResult> {
        let result_ttl = result_ttl(active);
        self.results
            .iter()
            .filter(move |result| now.since(result.at) <= result_ttl)
    }

    /// Returns the combined results of the other nodes.
    pub(super) fn others(&self, active: &Active, now: CoarseInstant) -> OtherNodes {
        let mut combined = OtherNodes::Unknown;
        for result in self.results(active, now) {
            if !result.is_healthy {
                return OtherNodes::Unhealthy;
            }
            combined = OtherNodes::Healthy;
        }
        combined
    }

    /// Records a check by this node. Returns `true` if the target is unhealthy after it.
    pub(super) fn record_own(
        &mut self,
        active: &Active,
        was_unhealthy: bool,
        has_passed: bool,
    ) -> bool {
        let count = self.streak.count_of(has_passed).saturating_add(1);
        self.streak = Streak { has_passed, count };
        // `active.healthy` and `active.unhealthy` are the numbers of checks in a row that change
        // the status.
        if has_passed {
            was_unhealthy && count < active.healthy
        } else {
            was_unhealthy || count >= active.unhealthy
        }
    }

    /// Records a result of another node. Returns `true` if this node should check the target soon,
    /// because the result contradicts its current state.
    pub(super) fn receive(
        &mut self,
        active: &Active,
        is_unhealthy_here: bool,
        result: NodeResult,
    ) -> bool {
        let result_ttl = result_ttl(active);
        let is_valid = |old: &NodeResult| result.at.since(old.at) <= result_ttl;
        let previous_report = match self.results.iter_mut().find(|old| old.by == result.by) {
            Some(old) => {
                let previous_report = is_valid(old).then_some(old.is_healthy);
                *old = result;
                previous_report
            }
            None => {
                self.results.retain(|old| is_valid(old));
                if self.results.len() >= RESULTS_MAX {
                    return false;
                }
                self.results.push(result);
                None
            }
        };

        // Only a changed result counts. Otherwise, while two nodes disagree about a target, the
        // repeated reports would let every single local failure flip its status.
        let contradicts_own_status = result.is_healthy == is_unhealthy_here;
        if !contradicts_own_status || previous_report == Some(result.is_healthy) {
            return false;
        }

        // The result stands in for all but the last of the consecutive checks.
        let has_passed = result.is_healthy;
        let threshold = if has_passed {
            active.healthy
        } else {
            active.unhealthy
        };
        let count = self
            .streak
            .count_of(has_passed)
            .max(threshold.saturating_sub(1));
        self.streak = Streak { has_passed, count };
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn active() -> Active {
        Active {
            healthy: 2,
            unhealthy: 3,
            ..Active::default()
        }
    }

    fn time(millis: u64) -> CoarseInstant {
        CoarseInstant::from_millis(millis)
    }

    fn result(by: u64, is_healthy: bool, at: CoarseInstant) -> NodeResult {
        NodeResult { by, is_healthy, at }
    }

    #[test]
    fn several_equal_results_in_a_row_change_the_health() {
        let active = active();
        let mut history = CheckHistory::default();
        let mut unhealthy = false;
        let mut after = |good: bool| {
            unhealthy = history.record_own(&active, unhealthy, good);
            unhealthy
        };
        let results = [
            false, false, true, false, false, false, true, false, true, true, true,
        ];
        let wanted = [
            false, false, false, false, false, true, true, true, true, false, false,
        ];
        assert_eq!(results.map(&mut after), wanted);
    }

    #[test]
    fn a_result_of_another_node_needs_one_own_check_to_confirm_it() {
        let active = active();
        let mut history = CheckHistory::default();
        assert!(
            !history.receive(&active, false, result(2, true, time(1))),
            "it changes nothing"
        );
        assert!(history.receive(&active, false, result(2, false, time(2))));
        assert!(
            history.record_own(&active, false, false),
            "one failed check here is enough"
        );
        assert!(history.receive(&active, true, result(2, true, time(3))));
        assert!(
            !history.record_own(&active, true, true),
            "and one successful check"
        );
    }

    #[test]
    fn a_node_that_alone_can_t_reach_a_target_does_not_make_it_unavailable_for_others() {
        let active = active();
        let mut history = CheckHistory::default();
        assert!(history.receive(&active, false, result(2, false, time(1))));
        assert!(
            !history.record_own(&active, false, true),
            "this node reaches the target"
        );
        // Repeated reports of the same result change nothing, so this node still needs all failures
        // in a row.
        assert!(!history.receive(&active, false, result(2, false, time(2))));
        let after = [false, false].map(|good| history.record_own(&active, false, good));
        assert_eq!(after, [false, false]);
        assert_eq!(history.others(&active, time(2)), OtherNodes::Unhealthy);
        assert!(history.record_own(&active, false, false));
    }

    #[test]
    fn a_repeated_result_counts_again_after_the_old_one_has_expired() {
        let active = active();
        let mut history = CheckHistory::default();
        assert!(history.receive(&active, false, result(2, false, time(1))));
        assert!(history.receive(
            &active,
            false,
            result(2, false, time(2) + result_ttl(&active))
        ));
    }

    #[test]
    fn results_expire_and_one_bad_result_outweighs_good_ones() {
        let active = active();
        let mut history = CheckHistory::default();
        assert_eq!(history.others(&active, time(1)), OtherNodes::Unknown);
        history.receive(&active, false, result(2, true, time(100)));
        history.receive(&active, false, result(3, false, time(200)));
        assert_eq!(history.others(&active, time(200)), OtherNodes::Unhealthy);

        history.receive(&active, false, result(3, true, time(300)));
        assert_eq!(history.others(&active, time(300)), OtherNodes::Healthy);
        assert_eq!(
            history.others(&active, time(300) + result_ttl(&active)),
            OtherNodes::Healthy
        );
        assert_eq!(
            history.others(&active, time(301) + result_ttl(&active)),
            OtherNodes::Unknown
        );
    }

    #[test]
    fn the_number_of_results_is_limited_and_expired_ones_make_room() {
        let active = active();
        let mut history = CheckHistory::default();
        for by in 0..100 {
            history.receive(&active, false, result(by, true, time(1)));
        }
        assert_eq!(history.results.len(), RESULTS_MAX);
        history.receive(
            &active,
            false,
            result(100, true, time(2) + result_ttl(&active)),
        );
        assert_eq!(history.results.len(), 1);
    }
}
