//! Checks whether the targets of all upstreams work.

use std::{collections::BTreeSet, time::Duration};

use gateway_proxy::{CompiledConfig, FailingName, FailingTarget, Gateway, TargetFault};
use model::{
    Kind, Name,
    api::{FoundProblem, ProblemKind, ProblemSubject},
};

use super::{
    CheckContext,
    dependents::Dependents,
    list_names,
    revisions::{Revisions, blame, has_name},
    take_per_owner,
};
use crate::blame::have_targets_changed;

/// The maximum number of upstreams that are reported.
const UPSTREAMS_MAX: usize = 50;
/// An outage counts as lasting once requests have failed for this long. A shorter one is a burst.
const LASTING_MIN: Duration = Duration::from_secs(3);

/// The failing targets of an upstream.
struct Outage<'p> {
    upstream: &'p Name,
    failing: Vec<FailingTarget>,
    /// The number of addresses that should take requests, including the failing ones.
    total: usize,
    /// True if the upstream gets requests, and no target serves them.
    fails_all_requests: bool,
}

/// The effect of an outage on clients.
struct Effect {
    /// The description of the effect for the report.
    clients: &'static str,
    /// True if requests certainly fail.
    is_harmful: bool,
}

impl Effect {
    fn harmful(clients: &'static str) -> Self {
        Self {
            clients,
            is_harmful: true,
        }
    }

    fn tolerable(clients: &'static str) -> Self {
        Self {
            clients,
            is_harmful: false,
        }
    }
}

pub(super) fn check(context: &CheckContext<'_>) -> Vec<FoundProblem> {
    find_problems(context, |_| true)
}

/// Returns the problems of upstreams whose targets have all failed for longer than a burst.
pub(super) fn find_lasting(context: &CheckContext<'_>) -> Vec<FoundProblem> {
    find_problems(context, |outage| outage.is_lasting())
}

fn find_problems(
    context: &CheckContext<'_>,
    is_wanted: fn(&Outage<'_>) -> bool,
) -> Vec<FoundProblem> {
    let Ok(compiled) = context.node.with_gateway(Gateway::compiled_config) else {
        return Vec::new();
    };
    let outages = compiled
        .config()
        .upstreams
        .keys()
        .filter_map(|name| find_outage(&compiled, name))
        .filter(is_wanted);
    let outages = take_per_owner(outages, UPSTREAMS_MAX, compiled.config(), |outage| {
        outage.upstream.as_str()
    });
    if outages.is_empty() {
        return Vec::new();
    }

    let dependents = Dependents::new(&context.node.catalog, compiled.config());
    let revisions = Revisions::new(context);
    outages
        .iter()
        .map(|outage| diagnose(context, outage, &dependents, &revisions))
        .collect()
}

/// Returns the failing targets of an upstream, unless failing DNS names explain all of them.
fn find_outage<'p>(compiled: &CompiledConfig, name: &'p Name) -> Option<Outage<'p>> {
    let upstream = compiled.upstream(name)?;
    let failing = upstream.failing_targets();
    if failing.is_empty() {
        return None;
    }

    let total = upstream
        .endpoints
        .all()
        .iter()
        .filter(|endpoint| endpoint.weight > 0)
        .count();
    let names = upstream.failing_names();
    let is_explained = failing
        .iter()
        .all(|target| names.iter().any(|name| is_stale(target, name)));
    (!is_explained).then_some(Outage {
        upstream: name,
        failing,
        total,
        fails_all_requests: upstream.fails_all_requests(),
    })
}

/// Returns the problem of an outage, with its routes and the revisions that have caused it.
fn diagnose(
    context: &CheckContext<'_>,
    outage: &Outage<'_>,
    dependents: &Dependents<'_>,
    revisions: &Revisions,
) -> FoundProblem {
    let upstream = outage.upstream;
    let routes = dependents.routes(&[upstream], &[]);
    let is_used = !routes.is_empty() || dependents.has_tcp_route(upstream);

    // A revision is not to blame if service discovery has changed the targets since.
    let past = context.cluster.consensus.past();
    let mut culprits =
        revisions.find_by_targets(upstream, &outage.failing, outage.is_total(), &routes);
    culprits
        .retain(|culprit| !have_targets_changed(context.node, &past, upstream, culprit.revision));

    let age_ms = u64::try_from(outage.age().as_millis()).unwrap_or(u64::MAX);
    let problem = FoundProblem {
        routes,
        since_ms: context.now_ms.saturating_sub(age_ms),
        ..outage.describe(is_used)
    };
    blame(problem, culprits)
}

/// True if the target is an old, dead address of a name that can't be resolved. The name is the
/// problem then.
pub(super) fn is_stale(target: &FailingTarget, name: &FailingName) -> bool {
    target.fault == TargetFault::Unreachable && has_name(target.address(), &name.name)
}

impl Outage<'_> {
    /// True if all targets fail.
    fn is_total(&self) -> bool {
        self.failing.len() >= self.total
    }

    /// The time since the last of the targets began to fail.
    fn age(&self) -> Duration {
        self.failing
            .iter()
            .map(|target| target.failing_for)
            .min()
            .unwrap_or_default()
    }

    /// True if no target works, and requests have failed for longer than a burst.
    fn is_lasting(&self) -> bool {
        let failed_ago = self
            .failing
            .iter()
            .filter_map(|target| target.failed_ago)
            .min();
        // The time from the start of the outage to its latest failed request must reach the
        // minimum.
        self.is_total() && failed_ago.is_some_and(|ago| self.age() >= ago + LASTING_MIN)
    }

    /// Describes the outage. `is_used` says whether any route depends on the upstream.
    fn describe(&self, is_used: bool) -> FoundProblem {
        let Self {
            upstream,
            failing,
            total,
            ..
        } = self;
        let errors: BTreeSet<&str> = failing.iter().map(|target| target.error.as_str()).collect();
        let errors = errors.into_iter().collect::<Vec<_>>().join("; ");
        let subject = match total {
            1 => "the only target".to_owned(),
            _ => format!("{} of {total} targets", failing.len()),
        };
        let verb = if failing.len() == 1 { "is" } else { "are" };
        let labels: Vec<String> = failing.iter().map(|target| target.label.clone()).collect();
        let what = format!(
            "{subject} of upstream {upstream} {verb} unavailable: {} ({errors})",
            list_names(&labels)
        );

        let Effect {
            clients,
            is_harmful,
        } = self.describe_effect(is_used);
        let has_expired = failing
            .iter()
            .any(|target| target.fault == TargetFault::ExpiredCertificate);
        let advice = if has_expired {
            "renew the certificate on the target. "
        } else {
            ""
        };
        let next = format!("{advice}gwctl targets --upstream {upstream}");

        let about = ProblemSubject::object(Kind::Upstream, upstream);
        let problem = FoundProblem::new(ProblemKind::TargetsOut, about, what, clients, next);
        if is_harmful || (has_expired && is_used) {
            problem.critical()
        } else {
            problem
        }
    }

    fn describe_effect(&self, is_used: bool) -> Effect {
        if !is_used {
            return Effect::tolerable("not affected; no route uses this upstream");
        }

        let targets = || self.failing.iter();
        if !self.is_total() {
            let has_failures =
                targets().any(|target| target.fails_requests && !target.is_unhealthy);
            return Effect::tolerable(if has_failures {
                "the other targets take the requests; some fail before a target is ejected"
            } else {
                "the other targets take the requests"
            });
        }

        if targets().all(|target| target.fault != TargetFault::Response) {
            Effect::harmful("requests fail, because no target accepts connections")
        } else if self.fails_all_requests || targets().all(|target| target.fails_requests) {
            Effect::harmful("requests fail or hang at every target")
        } else {
            Effect::tolerable("no target is healthy, so the requests go to the unhealthy ones")
        }
    }
}

#[cfg(test)]
mod tests {
    use model::api::Severity;

    use super::*;

    /// Returns a target whose first and last failures were this many seconds ago.
    fn dead_target((first_s, last_s): (u64, u64)) -> FailingTarget {
        FailingTarget {
            label: "10.0.1.13:8080".into(),
            fault: TargetFault::Unreachable,
            error: "connection refused".into(),
            is_unhealthy: true,
            fails_requests: false,
            failing_for: Duration::from_secs(first_s),
            failed_ago: Some(Duration::from_secs(last_s)),
            worked_ago: None,
        }
    }

    #[test]
    fn a_burst_is_no_lasting_outage() {
        let upstream = Name::new("orders").unwrap();
        let is_lasting = |times_s: [(u64, u64); 2], total| {
            Outage {
                upstream: &upstream,
                failing: times_s.map(dead_target).into(),
                total,
                fails_all_requests: true,
            }
            .is_lasting()
        };
        assert!(is_lasting([(5, 4), (5, 0)], 2));
        assert!(!is_lasting([(5, 4), (5, 0)], 3), "a target works");
        assert!(
            !is_lasting([(9, 7), (9, 7)], 2),
            "no request has followed the burst"
        );
        assert!(
            !is_lasting([(600, 0), (2, 0)], 2),
            "one target has been dead for long"
        );
    }

    #[test]
    fn a_dead_and_a_hanging_target_are_critical_unless_clients_are_served() {
        let upstream = Name::new("orders").unwrap();
        let hanging = FailingTarget {
            fault: TargetFault::Response,
            ..dead_target((0, 0))
        };
        for (fails_all_requests, severity) in
            [(true, Severity::Critical), (false, Severity::Warning)]
        {
            let outage = Outage {
                upstream: &upstream,
                failing: vec![dead_target((0, 0)), hanging.clone()],
                total: 2,
                fails_all_requests,
            };
            assert_eq!(outage.describe(true).severity, severity);
        }
    }

    #[test]
    fn an_outage_is_critical_if_clients_are_certainly_harmed() {
        let upstream = Name::new("orders").unwrap();
        let describe = |fault, total, is_used| {
            let target = FailingTarget {
                fault,
                ..dead_target((0, 0))
            };
            Outage {
                upstream: &upstream,
                failing: vec![target],
                total,
                fails_all_requests: false,
            }
            .describe(is_used)
        };
        let one = describe(TargetFault::Unreachable, 3, true);
        assert_eq!(
            one.what,
            "1 of 3 targets of upstream orders is unavailable: 10.0.1.13:8080 (connection refused)"
        );
        assert_eq!(one.severity, Severity::Warning);

        let only = describe(TargetFault::Unreachable, 1, true);
        assert!(
            only.severity == Severity::Critical
                && only.clients.ends_with("no target accepts connections")
        );
        assert_eq!(
            describe(TargetFault::Unreachable, 1, false).severity,
            Severity::Warning
        );
        assert_eq!(
            describe(TargetFault::Response, 1, true).severity,
            Severity::Warning
        );
        assert_eq!(
            describe(TargetFault::ExpiredCertificate, 3, true).severity,
            Severity::Critical
        );
    }
}
