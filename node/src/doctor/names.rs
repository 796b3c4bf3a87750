//! Checks whether the DNS names of targets can be resolved.

use std::{cmp::Reverse, collections::BTreeMap};

use base::clock::Timestamp;
use gateway_proxy::{CompiledConfig, FailingName, Gateway, LookupFailure};
use model::{
    Kind, Name,
    api::{FoundProblem, ProblemKind, ProblemSubject},
};
use traffic::{History, Symptom};

use super::{
    CheckContext,
    dependents::Dependents,
    list_names,
    revisions::{Revisions, blame, has_name},
    take_per_owner,
    targets::is_stale,
};

/// The subject of the problem for all names that fail because of the name server. No DNS name has
/// a space.
const NAME_SERVER: &str = "name server";
/// The maximum number of problems that are reported.
const REPORTED_MAX: usize = 50;
/// The time in which the errors of upstreams are compared, in seconds.
const RECENT_S: u64 = 60;

/// A failing name in one upstream.
struct NameUsage<'p> {
    upstream: &'p Name,
    name: FailingName,
    /// True if the name has no address, or only dead ones.
    lacks_live_address: bool,
    /// True if the upstream has no working target.
    is_upstream_down: bool,
}

pub(super) fn check(context: &CheckContext<'_>) -> Vec<FoundProblem> {
    let Ok(compiled) = context.node.with_gateway(Gateway::compiled_config) else {
        return Vec::new();
    };
    let mut by_subject = find_failing_names(&compiled);
    if by_subject.is_empty() {
        return Vec::new();
    }

    let errors = count_errors(&context.node.traffic.history(), context.now_ms / 1_000);
    for uses in by_subject.values_mut() {
        sort_by_harm(uses, &errors);
    }

    let dependents = Dependents::new(&context.node.catalog, compiled.config());
    let revisions = Revisions::new(context);
    let reported = take_per_owner(by_subject, REPORTED_MAX, compiled.config(), |(_, uses)| {
        uses.first().map_or("", |usage| usage.upstream.as_str())
    });
    reported
        .iter()
        .filter_map(|(subject, uses)| diagnose(subject, uses, &dependents, &revisions))
        .collect()
}

/// Returns the uses of failing names, by the subject of their problem.
fn find_failing_names(compiled: &CompiledConfig) -> BTreeMap<String, Vec<NameUsage<'_>>> {
    let mut by_subject: BTreeMap<String, Vec<NameUsage<'_>>> = BTreeMap::new();
    let upstream_names = compiled.config().upstreams.keys();
    for upstream in upstream_names.filter_map(|name| compiled.upstream(name)) {
        for name in upstream.failing_names() {
            let gets_requests = upstream
                .spec
                .targets
                .iter()
                .any(|target| target.weight > 0 && has_name(&target.label(), &name.name));
            if !gets_requests {
                continue;
            }

            let failing = upstream.failing_targets();
            let lacks_live_address =
                !name.has_addresses || failing.iter().any(|target| is_stale(target, &name));
            let endpoint_count = upstream
                .endpoints
                .all()
                .iter()
                .filter(|endpoint| endpoint.weight > 0)
                .count();
            let subject = match name.failure {
                LookupFailure::NoAddress | LookupFailure::NoHostAddress(_) => name.name.clone(),
                LookupFailure::Server(_) => NAME_SERVER.to_owned(),
            };
            let is_upstream_down = lacks_live_address && failing.len() >= endpoint_count;
            by_subject.entry(subject).or_default().push(NameUsage {
                upstream: &upstream.name,
                name,
                lacks_live_address,
                is_upstream_down,
            });
        }
    }
    by_subject
}

/// Returns the problem of one subject, with its routes and the revisions that have caused it.
fn diagnose(
    subject: &str,
    uses: &[NameUsage<'_>],
    dependents: &Dependents<'_>,
    revisions: &Revisions,
) -> Option<FoundProblem> {
    // While the known addresses work, the name can't be the cause of a route's errors.
    let degraded_upstreams: Vec<&Name> = uses
        .iter()
        .filter(|usage| usage.lacks_live_address)
        .map(|usage| usage.upstream)
        .collect();
    let down_upstreams: Vec<&Name> = uses
        .iter()
        .filter(|usage| usage.is_upstream_down)
        .map(|usage| usage.upstream)
        .collect();
    let is_harmful = !dependents.routes(&down_upstreams, &[]).is_empty()
        || down_upstreams
            .iter()
            .any(|upstream| dependents.has_tcp_route(upstream));

    let routes = dependents.routes(&degraded_upstreams, &[]);
    // A revision is only blamed for a name that a single upstream uses, and that has never
    // resolved.
    let culprits = match uses {
        [NameUsage { upstream, name, .. }]
            if !name.has_addresses && !matches!(name.failure, LookupFailure::Server(_)) =>
        {
            revisions.find_by_name(upstream, &name.name, &routes)
        }
        _ => Vec::new(),
    };
    let problem = describe(subject, uses, is_harmful)?;
    Some(blame(FoundProblem { routes, ..problem }, culprits))
}

/// Returns the number of recent errors by upstream.
fn count_errors(history: &History, now_s: u64) -> BTreeMap<String, u64> {
    let times = Timestamp::range_from_secs(now_s.saturating_sub(RECENT_S)..now_s);
    let mut errors = BTreeMap::<String, u64>::new();
    for route in history.routes(times.start) {
        let Some(series) = history.series(route) else {
            continue;
        };
        let failed = series.during(times.clone()).with_symptom(Symptom::Errors);
        for (failure, count) in failed.failures() {
            if let Some(upstream) = &failure.upstream {
                *errors.entry(upstream.to_string()).or_default() += u64::from(count);
            }
        }
    }
    errors
}

/// Puts the upstreams first whose requests fail for lack of an address.
fn sort_by_harm(uses: &mut [NameUsage<'_>], errors: &BTreeMap<String, u64>) {
    uses.sort_by_key(|usage| {
        let error_count = errors.get(usage.upstream.as_str()).copied().unwrap_or(0);
        Reverse((
            usage.lacks_live_address,
            error_count,
            usage.is_upstream_down,
        ))
    });
}

fn describe(subject: &str, uses: &[NameUsage<'_>], is_harmful: bool) -> Option<FoundProblem> {
    let NameUsage {
        upstream,
        name: FailingName { name, failure, .. },
        ..
    } = uses.first()?;
    let (what, next) = match failure {
        LookupFailure::NoAddress => (
            format!("the DNS name {name} of upstream {upstream} has no address"),
            format!("add the DNS record, or correct the target: gwctl upstream edit {upstream}"),
        ),
        LookupFailure::NoHostAddress(host) => (
            format!("the host {host} of {name} of upstream {upstream} has no address"),
            "add a DNS record for the host, or correct the SRV record".to_owned(),
        ),
        LookupFailure::Server(error) => {
            let names: Vec<String> = uses
                .iter()
                .map(|usage| format!("{} of upstream {}", usage.name.name, usage.upstream))
                .collect();
            (
                format!("the name server fails ({error}) for {}", list_names(&names)),
                "check the name servers in the setting dns_servers, or else in /etc/resolv.conf"
                    .to_owned(),
            )
        }
    };

    let clients = if is_harmful {
        "requests fail, because no target has a working address"
    } else if uses.iter().any(|usage| usage.is_upstream_down) {
        "not affected; no route uses the upstream"
    } else if uses.iter().any(|usage| usage.lacks_live_address) {
        "not affected; the other targets take the requests"
    } else {
        "not affected while the known addresses work"
    };

    let about = ProblemSubject::external(subject);
    let mut problem = FoundProblem::new(ProblemKind::NameUnresolved, about, what, clients, next);
    for usage in uses {
        problem.involve(Kind::Upstream, usage.upstream);
    }
    Some(if is_harmful {
        problem.critical()
    } else {
        problem
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn upstreams_whose_requests_fail_are_named_first() {
        let upstreams = [
            ("cached", false),
            ("idle", true),
            ("pay", true),
            ("shop", true),
        ]
        .map(|(name, lacks_live_address)| (Name::new(name).unwrap(), lacks_live_address));
        let mut uses = upstreams.each_ref().map(|(upstream, lacks_live_address)| {
            let failure = LookupFailure::Server("no answer".into());
            let name = FailingName {
                name: format!("{upstream}.test"),
                failure,
                has_addresses: !lacks_live_address,
            };
            NameUsage {
                upstream,
                name,
                lacks_live_address: *lacks_live_address,
                is_upstream_down: *lacks_live_address,
            }
        });
        sort_by_harm(
            &mut uses,
            &BTreeMap::from([("pay".to_owned(), 5), ("shop".to_owned(), 90)]),
        );
        assert_eq!(
            describe(NAME_SERVER, &uses, true).unwrap().what,
            "the name server fails (no answer) for shop.test of upstream shop, pay.test of \
             upstream pay, idle.test of upstream idle and 1 more"
        );
    }
}
