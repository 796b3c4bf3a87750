//! Leaves out an address that a ban refuses while other clients are served.
//!
//! One address decides no comparison, unless it has had nearly all successes of a route. But so has
//! an attacker who loads a login page for each guess. If nobody else is served, the address may be
//! a load balancer, or the only client. So it counts then, and so do several banned addresses.
//! But it is evidence against a change only if it was served before that change.

use base::clock::Timestamp;
use model::Config;
use traffic::{Failure, Regression, Responses};

/// The number of recent slices in which `doctor` looks for a ban, and for served clients.
const RECENT_SLICES: usize = 27;

/// True if a rate limit with `failures` has refused the request.
pub fn is_ban(config: &Config, failure: &Failure) -> bool {
    failure
        .rate_limit()
        .is_some_and(|policy| config.counts_failures(policy))
}

/// True if a regression is the ban of one address that was not served before `changed_at`.
pub(crate) fn is_ban_of_new_client(
    config: &Config,
    regression: &Regression,
    series: &Responses,
    changed_at: Timestamp,
) -> bool {
    if !is_ban(config, &regression.harm.failure) {
        return false;
    }

    let harmed = series.since(regression.since);
    let before = series.during(Timestamp::EPOCH..changed_at);
    harmed
        .find_only_victim(|failure| is_ban(config, failure))
        .is_some_and(|(banned, _)| !before.may_have_served(&banned))
}

/// Returns the series of a route without the only banned address, if other clients are served.
pub(crate) fn without_banned_address(config: &Config, series: Responses) -> Responses {
    let recent = series.last(RECENT_SLICES);
    match recent.find_only_victim(|failure| is_ban(config, failure)) {
        Some((banned, _)) if recent.without(&banned).serves_any() => series.without(&banned),
        _ => series,
    }
}
