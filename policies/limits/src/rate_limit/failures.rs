//! The field `failures`, and the checks that keep a [ban](super::ban) from banning all clients, or
//! none.

use http::StatusCode;
use model::{Violation, suggest::unknown_name};
use policy::{BuildContext, CountedFailures, Phase, Reason, Review, Violations};
use schemars::JsonSchema;
use serde::Deserialize;

use super::{LimitTimeframe, RateLimit, cost::Cost};
use crate::{partition::Property, reasons};

/// A kind of failed request.
#[derive(Deserialize, JsonSchema)]
#[serde(
    untagged,
    expecting = "must be a reason such as password_wrong, or a status from 400 to 599"
)]
#[schemars(inline)]
pub(super) enum FailureSpec {
    /// The responses with this status that the gateway has not made itself.
    Status(#[schemars(range(min = 400, max = 599))] u16),
    /// The gateway's own refusals with this reason.
    Reason(String),
}

fn find_reason(name: &str) -> Option<Reason> {
    Reason::all().find(|reason| reason.as_str() == name)
}

/// Refuses the reasons that no limit can count. [`compile`] skips an unknown reason, so that a
/// stored ban does not close its routes after the removal of a policy type.
pub(super) fn review(items: &[FailureSpec], review: &mut Review) {
    for (index, item) in items.iter().enumerate() {
        if let FailureSpec::Reason(name) = item
            && let Some(message) = find_error(name)
        {
            review.refuse(format!("failures[{index}]"), message);
        }
    }
}

/// Returns why no limit can count the reason with this name.
fn find_error(name: &str) -> Option<String> {
    let Some(reason) = find_reason(name) else {
        if name.starts_with(|first: char| first.is_ascii_digit()) {
            return Some(format!(
                "{name} is not a reason: write each status as a number, such as 401"
            ));
        }
        let known = Reason::all().map(Reason::as_str);
        return Some(unknown_name("reason", name, known));
    };

    let problem = if reason == reasons::RATE_LIMITED {
        "can't count, because a client that keeps trying would prolong its ban: remove it"
    } else if reason == Reason::NoRoute {
        "is given before any limit runs, so it would never count. To ban scanners, add a last \
         route that responds with 404, and list that status"
    } else if reason.phase() == Phase::BeforeLimits {
        "is given before any limit runs, so it would never count: remove it"
    } else {
        return None;
    };
    Some(format!("{name} {problem}"))
}

/// Makes a rate limit count only these failures.
///
/// # Errors
/// The other fields of the policy don't fit a ban, or it runs too late to see a listed reason.
pub(super) fn compile(
    mut policy: RateLimit,
    items: &[FailureSpec],
    context: BuildContext<'_>,
) -> Result<RateLimit, Vec<Violation>> {
    let mut violations = Violations::default();
    let is_shared = |property: &Property| match property {
        Property::Route => true,
        Property::Network { v4, v6 } => *v4 == 0 || *v6 == 0,
        _ => false,
    };
    if policy.by.iter().all(is_shared) {
        let message = "must tell clients apart in a limit with failures, or one client could ban \
                       all: write address";
        violations.add("by", message.to_owned());
    }
    if matches!(policy.cost, Cost::Response(_) | Cost::Body(_)) {
        let message = "can't come from the response in a limit with failures: write a number or \
                       an expression";
        violations.add("cost", message.to_owned());
    }

    let remedy = find_remedy_if_late(&policy, context);
    let mut failures = CountedFailures::default();
    for (index, item) in items.iter().enumerate() {
        match item {
            FailureSpec::Status(status) => {
                failures.statuses.extend(StatusCode::from_u16(*status).ok());
            }
            FailureSpec::Reason(name) => {
                let reason = find_reason(name);
                failures.reasons.extend(reason);
                if let Some(remedy) = remedy
                    && reason.is_some_and(|reason| reason.phase() == Phase::Access)
                {
                    let message = format!(
                        "{name} would never count, because this limit runs after authentication \
                         and authorization: {remedy}"
                    );
                    violations.add(format!("failures[{index}]"), message);
                }
            }
        }
    }

    for limit in &mut policy.limits {
        if let LimitTimeframe::Window(rule) = &mut limit.timeframe {
            *rule = rule.for_failures();
        }
    }
    policy.failures = Some(failures);
    violations.require(Some(policy))
}

/// Returns how to make the limit an early one, or `None` if it is.
fn find_remedy_if_late(policy: &RateLimit, context: BuildContext<'_>) -> Option<&'static str> {
    if context.group.is_some() {
        Some("only then is the group known, so remove this override")
    } else if !policy.declare().is_early_limit {
        Some("count by address, and read no caller, header or body in by and cost")
    } else {
        None
    }
}
