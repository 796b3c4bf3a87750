//! Checks for certificates and revocation lists that expire soon or have expired, for failed ACME
//! orders, for certificates that clients refuse, and for hosts that have lost their certificate.

use std::collections::BTreeMap;

use base::clock::Timestamp;
use gateway_proxy::{CertificateInfo, CrlInfo, Gateway, Plan};
use model::{
    Name,
    api::{FoundProblem, ProblemKind, Severity},
};

use super::{CheckContext, dependents::Dependents};
use crate::tasks::{acme, certificates::EXPIRY_WARNING_S};

/// Warn if the node certificate expires within this many milliseconds. Renewal is due much earlier.
const NODE_EXPIRY_WARNING_MS: u64 = 5 * 86_400_000;
/// A host without its certificate is a problem for this many seconds after a client has asked for
/// it.
const LOST_HOST_S: u64 = 300;
/// The maximum number of certificates that are reported.
const REPORTED_MAX: usize = 20;

pub(super) fn check(visit: &CheckContext<'_>) -> Vec<FoundProblem> {
    let config = visit.member.consensus.config().borrow().clone();
    let mut expiring = visit
        .doctor
        .expiries
        .lock()
        .expiring(&config, visit.now_ms / 1_000);
    expiring.sort_by_key(|(_, days_left)| *days_left);

    let (cluster, now_s) = (
        visit.member.consensus.cluster().borrow().clone(),
        visit.now_ms / 1_000,
    );
    let failed = cluster.orders.pending.keys().filter_map(|name| {
        let target = acme::Target::find(&config, name)?;
        let error = target.order(&cluster.orders)?.error?;
        let wait_s = target.wait_s(&cluster.orders, now_s);
        let leaf = CertificateInfo::from_chain(&config.certificates.get(name)?.spec.chain).ok()?;
        let is_valid = !acme::is_provisional(&leaf) && leaf.not_after_s > now_s;
        let problem = describe_order(name, &error, is_valid, wait_s);
        Some((
            name,
            if is_valid {
                problem
            } else {
                add_harm(visit, name, problem)
            },
        ))
    });
    let plan = visit.node.with_gateway(Gateway::plan).ok();
    let lost = plan
        .iter()
        .flat_map(|plan| plan.lost_hosts(Timestamp::from_secs(now_s.saturating_sub(LOST_HOST_S))));
    let lost = lost.map(|host| {
        let name = host.certificate;
        let next = format!("gwctl certificate set {name} --chain FILE --key FILE");
        let problem = FoundProblem::new(
            ProblemKind::CertificateEnds,
            name,
            host.message,
            "can't connect with TLS",
            next,
        );
        (
            name,
            FoundProblem {
                routes: host.routes,
                ..problem.critical()
            },
        )
    });
    let mut failed: BTreeMap<&Name, FoundProblem> = lost.chain(failed).take(REPORTED_MAX).collect();
    for (name, problem) in plan.iter().flat_map(|plan| find_refused(visit, plan)) {
        let has_expired = expiring
            .iter()
            .any(|(other, days_left)| other == name && *days_left < 0);
        if !has_expired {
            failed.entry(name).or_insert(problem);
        }
    }

    let expiring = expiring
        .into_iter()
        .filter(|(name, _)| !failed.contains_key(name));
    let expiring = expiring.map(|(name, days_left)| {
        let problem = describe(name.as_str(), days_left);
        if days_left < 0 {
            add_harm(visit, &name, problem)
        } else {
            problem
        }
    });
    let mut found: Vec<FoundProblem> = failed
        .values()
        .cloned()
        .chain(expiring)
        .take(REPORTED_MAX)
        .collect();
    let crls = plan.iter().flat_map(|plan| plan.crls());
    found.extend(
        crls.filter_map(|(name, lists)| describe_crls(name, lists, now_s))
            .take(REPORTED_MAX),
    );

    let expires_ms = visit.member.identity.certificate_expires_at_ms();
    if expires_ms < visit.now_ms + NODE_EXPIRY_WARNING_MS {
        found.push(FoundProblem::new(
            ProblemKind::CertificateEnds,
            "",
            "the node's own certificate expires soon, and could not be renewed",
            "not affected; the node loses its connection to the others when the certificate \
             expires",
            "the log of the node has the reason",
        ));
    }
    found
}

/// Finds the certificates whose handshakes fail, or whose chain has a fault. Any client can make
/// handshakes fail, so that is critical only if they worked before a change.
fn find_refused<'p>(visit: &CheckContext<'_>, plan: &'p Plan) -> BTreeMap<&'p Name, FoundProblem> {
    let now_s = visit.now_ms / 1_000;
    let mut found = BTreeMap::new();
    for served in plan.certificates() {
        let name = &served.name;
        let now = Timestamp::from_secs(now_s);
        let is_failing = served.handshakes.is_failing(now);
        let is_regression = is_failing && served.handshakes.worked_before();
        let what = match served.find_fault(now) {
            Some(fault) => format!("clients refuse certificate {name}: {fault}"),
            None if is_regression => {
                format!("most TLS handshakes fail since certificate {name} was changed")
            }
            None if is_failing => format!("most TLS handshakes with certificate {name} fail"),
            None => continue,
        };

        let next = format!(
            "check its intermediate certificates, min_version and client.ca. To replace the \
             chain: gwctl certificate set {name} --chain fullchain.pem --key FILE"
        );
        let problem = FoundProblem::new(
            ProblemKind::CertificateEnds,
            name,
            what,
            "can't connect with TLS",
            next,
        );
        let mut problem = add_harm(visit, name, problem);
        if !is_regression {
            problem.severity = Severity::Warning;
        }
        found.insert(name, problem);
        if found.len() == REPORTED_MAX {
            break;
        }
    }
    found
}

/// Adds the routes to the problem of an invalid certificate, and makes it critical if it is in use.
fn add_harm(visit: &CheckContext<'_>, name: &Name, problem: FoundProblem) -> FoundProblem {
    let Ok(plan) = visit.node.with_gateway(Gateway::plan) else {
        return problem;
    };
    let config = plan.config();
    let hosts = served_hosts(&plan, name);
    let is_default = plan.certificate_for("") == Some(name);
    let is_served = is_default || !hosts.is_empty();
    let has_certificate = |host: &String| {
        let is_below = |suffix: &str| hosts.iter().any(|served| served.ends_with(suffix));
        plan.certificate_for(host) == Some(name) || host.strip_prefix('*').is_some_and(is_below)
    };
    let routes = config.routes.iter().filter(|(_, route)| {
        is_served && (route.spec.hosts.is_empty() || route.spec.hosts.iter().any(has_certificate))
    });
    let mut routes: Vec<Name> = routes.map(|(route, _)| route.clone()).collect();

    // Upstreams present certificates to their targets.
    let upstreams = config.upstreams.iter().filter(|(_, upstream)| {
        upstream
            .spec
            .tls
            .as_ref()
            .is_some_and(|tls| tls.certificate.as_ref() == Some(name))
    });
    let upstreams: Vec<&Name> = upstreams.map(|(upstream, _)| upstream).collect();
    if !upstreams.is_empty() {
        routes.extend(Dependents::new(&visit.node.catalog, config).routes(&upstreams, &[]));
        routes.sort();
        routes.dedup();
    }
    match (is_served, routes.is_empty()) {
        (true, _) => FoundProblem {
            routes,
            ..problem.critical()
        },
        (false, false) => {
            let clients = "requests fail if the targets check the certificate".to_owned();
            FoundProblem {
                routes,
                clients,
                ..problem.critical()
            }
        }
        (false, true) => FoundProblem {
            clients: "not affected; no host uses it".to_owned(),
            ..problem
        },
    }
}

/// Returns the hosts of a certificate that no newer certificate has taken over.
fn served_hosts(plan: &Plan, name: &Name) -> Vec<String> {
    let Some(entry) = plan.config().certificates.get(name) else {
        return Vec::new();
    };
    let mut hosts = match entry.spec.hosts.is_empty() {
        true => CertificateInfo::from_chain(&entry.spec.chain)
            .map(|leaf| leaf.hosts)
            .unwrap_or_default(),
        false => entry.spec.hosts.clone(),
    };
    hosts.retain(|host| plan.certificate_for(&host.to_ascii_lowercase()) == Some(name));
    hosts
}

fn describe_order(name: &Name, error: &str, is_valid: bool, wait_s: u64) -> FoundProblem {
    let next = match wait_s.div_ceil(60) {
        0 => format!(
            "remove the cause. The cluster retries with a backoff from 5 s to 1 h. To retry now: \
             gwctl certificate renew {name}"
        ),
        minutes => {
            format!("the authority has asked for a wait. The cluster tries again in {minutes} min")
        }
    };
    FoundProblem::new(
        ProblemKind::CertificateEnds,
        name,
        format!("the order of certificate {name} has failed: {error}"),
        if is_valid {
            "not affected until the current certificate expires"
        } else {
            "reject the certificate"
        },
        next,
    )
}

/// Reports the list that expires first, of those that are due. Many lists are valid for only a
/// week, so a list is due in the last sixth of its lifetime, as an ACME certificate is.
fn describe_crls(name: &Name, lists: &[CrlInfo], now_s: u64) -> Option<FoundProblem> {
    let due = lists.iter().filter(|list| {
        let lifetime_s = list.next_update_s.saturating_sub(list.this_update_s);
        list.next_update_s <= now_s + EXPIRY_WARNING_S.min(lifetime_s / 6)
    });
    let list = due.min_by_key(|list| list.next_update_s)?;
    let when = match list
        .next_update_s
        .checked_sub(now_s)
        .map(|left_s| left_s / 86_400)
    {
        None => "has expired".to_owned(),
        Some(0) => "expires within a day".to_owned(),
        Some(days) => format!("expires within {} days", days + 1),
    };
    Some(FoundProblem::new(
        ProblemKind::CertificateEnds,
        name,
        format!(
            "the revocation list of {} in certificate {name} {when}",
            list.issuer
        ),
        "not affected; the list stays in force, but lacks newer revocations",
        format!("gwctl certificate set {name} --client-crl FILE"),
    ))
}

fn describe(name: &str, days_left: i64) -> FoundProblem {
    let (what, clients) = match days_left {
        ..0 => (
            format!("certificate {name} has expired"),
            "reject the certificate",
        ),
        0 => (
            format!("certificate {name} expires within a day"),
            "not affected yet",
        ),
        1 => (
            format!("certificate {name} expires in 1 day"),
            "not affected yet",
        ),
        days => (
            format!("certificate {name} expires in {days} days"),
            "not affected yet",
        ),
    };
    let next = format!("gwctl certificate set {name} --chain FILE --key FILE");
    FoundProblem::new(ProblemKind::CertificateEnds, name, what, clients, next)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_revocation_list_is_reported_in_the_last_sixth_of_its_lifetime() {
        let list = CrlInfo {
            issuer: "CN=ca".into(),
            revoked: 1,
            this_update_s: 0,
            next_update_s: 30 * 86_400,
        };
        let name = Name::new("a").unwrap();
        let lists = [list];
        let what =
            |day: u64| describe_crls(&name, &lists, day * 86_400 + 1).map(|problem| problem.what);
        assert_eq!(what(24), None);
        assert_eq!(
            what(25).unwrap(),
            "the revocation list of CN=ca in certificate a expires within 5 days"
        );
        assert!(what(30).unwrap().ends_with("has expired"));
    }

    #[test]
    fn a_certificate_that_has_ended_affects_clients() {
        assert_eq!(describe("a", 13).what, "certificate a expires in 13 days");
        assert_eq!(describe("a", -1).clients, "reject the certificate");
    }
}
