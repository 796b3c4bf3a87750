//! Validates the canary of a route.

use super::{Violations, balance};
use crate::Route;

pub(super) fn check(route: &Route, violations: &mut Violations) {
    let Some(canary) = &route.canary else { return };
    match &route.upstream {
        None => violations.add(
            "canary",
            "needs a stable version: set upstream, or remove canary",
        ),
        Some(stable) if *stable == canary.upstream => violations.add(
            "canary.upstream",
            format!("{stable} is already the route's upstream: name another one, or remove canary"),
        ),
        Some(_) => {}
    }

    let steps = &canary.steps;
    let has_wrong_end = steps.last().is_some_and(|last| *last != 100);
    let is_rising = steps.is_sorted_by(|a, b| a < b);
    if has_wrong_end || !is_rising {
        violations.add(
            "canary.steps",
            "must be rising percentages that end with 100, as [5, 25, 50, 100]",
        );
    }
    if let Some(key) = &canary.by {
        balance::check_key("canary.by", key, violations);
    }
}
