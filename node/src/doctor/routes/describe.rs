//! Turns incidents into problems, one for each cause.

use std::collections::BTreeMap;

use base::clock::Timestamp;
use gateway_proxy::{Catalog, Reason};
use model::{
    Config, Dependencies, Kind, Name,
    api::{FoundProblem, Impact, ProblemKind, Severity},
    credential::hide_in_urls,
};
use serde_json::Value;
use traffic::{Failure, Harm, Symptom};

use super::{Incident, Incidents};
use crate::{
    blame::{Change, describe_symptom},
    doctor::list_names,
};

/// A warning that was known this long before a regression does not explain it.
const WARNING_AGE_MAX_MS: u64 = 30_000;

impl Incidents {
    /// Adds the incidents to the problems that the checks have found. An incident becomes a problem
    /// of its own only if none of these explains it.
    pub(in crate::doctor) fn add_to(&mut self, found: &mut Vec<FoundProblem>) {
        let mut by_cause = BTreeMap::<_, Vec<&Incident>>::new();
        for incident in self.0.iter_mut().filter(|incident| !incident.is_accepted) {
            if incident.regression.ended_at.is_none()
                && let Some(dependency) = incident.find_dependency(found)
            {
                incident.dependency = Some(dependency.clone());
            }
            by_cause
                .entry((incident.cause(), incident.regression.ended_at.is_some()))
                .or_default()
                .push(incident);
        }
        // Open incidents come before ended incidents of the same cause.
        for (((kind, subject), has_ended), mut incidents) in by_cause {
            incidents.sort_by(|one, other| other.harmed_per_s.total_cmp(&one.harmed_per_s));
            incidents.sort_by_key(|incident| incident.has_failed_steps());
            let Some(problem) = describe(&incidents) else {
                continue;
            };
            match found
                .iter_mut()
                .find(|known| (known.problem, &known.subject) == (kind, &subject))
            {
                Some(_) if has_ended => {}
                Some(known) => *known = problem,
                None => found.push(problem),
            }
        }
    }
}

impl Incident {
    /// Returns the problem that explains the incident.
    fn find_dependency<'a>(&self, found: &'a [FoundProblem]) -> Option<&'a FoundProblem> {
        let explains = |problem: &&FoundProblem| {
            let is_new = problem.since_ms + WARNING_AGE_MAX_MS >= self.regression.since.as_millis();
            matches!(self.harm().symptom, Symptom::Errors | Symptom::Slow)
                // The refusals of a limit are client errors, whatever their status.
                && problem.problem != ProblemKind::LimitRefuses
                && (problem.severity == Severity::Critical || is_new)
                && self.row.routes.iter().all(|route| problem.routes.iter().any(|own| own.as_str() == route))
        };
        found
            .iter()
            .filter(explains)
            .min_by_key(|problem| (problem.severity, problem.problem))
    }

    /// Returns the impact on the incident's own routes.
    fn impact(&self) -> Impact {
        let Self {
            regression,
            own_usual,
            harmed_per_s,
            ..
        } = self;
        let pooled = regression.harm.usual;

        // Only the row's own routes add successes, so their share falls by the same factor in both
        // sums.
        let own = |share: f64| match *own_usual {
            Some(usual) => {
                (1.0 - (1.0 - usual) * (1.0 - share) / (1.0 - pooled).max(0.01)).max(0.0)
            }
            None => share,
        };
        Impact {
            symptom: describe_symptom(regression.harm.symptom).0,
            usual: own_usual.unwrap_or(pooled),
            share: own(regression.harm.share),
            peak: own(regression.peak()),
            harmed_per_s: *harmed_per_s,
        }
    }

    /// Returns the kind and the subject of the incident's problem.
    fn cause(&self) -> (ProblemKind, String) {
        let Harm {
            consumer, failure, ..
        } = self.harm();
        let subject = match (&self.dependency, &self.change, &self.only_node) {
            (Some(dependency), ..) => return (dependency.problem, dependency.subject.clone()),
            (_, Some(change), _) => format!("revision {}", change.revision),
            (.., Some(node)) => format!("node {node}"),
            _ => match (consumer, &failure.policy, &failure.upstream) {
                (Some(consumer), ..) => format!("consumer {consumer}"),
                (_, Some(policy), _) => format!("policy {policy}"),
                (.., Some(upstream)) => format!("upstream {upstream}"),
                _ => format!("route {}", self.row.routes.join(", ")),
            },
        };
        (ProblemKind::ErrorsUp, subject)
    }
}

/// Describes the incidents of one cause. The first is the example for all.
fn describe(incidents: &[&Incident]) -> Option<FoundProblem> {
    let first = *incidents.first()?;
    let mut routes: Vec<Name> = Vec::new();
    for route in incidents.iter().flat_map(|incident| &incident.row.routes) {
        routes.extend(
            Name::new(route)
                .ok()
                .filter(|route| !routes.contains(route)),
        );
    }

    let impacts: Vec<Impact> = incidents.iter().map(|incident| incident.impact()).collect();
    // Each incident counts by its rate of requests.
    let weight = |one: &Impact| one.harmed_per_s.max(0.01) / (one.peak - one.usual).max(0.01);
    let mean = |share: fn(&Impact) -> f64| {
        let sum: f64 = impacts.iter().map(|one| share(one) * weight(one)).sum();
        sum / impacts.iter().map(weight).sum::<f64>()
    };
    let impact = Impact {
        symptom: impacts.first()?.symptom,
        usual: mean(|one| one.usual),
        share: mean(|one| one.share),
        peak: mean(|one| one.peak),
        harmed_per_s: impacts.iter().map(|one| one.harmed_per_s).sum(),
    };
    let route = routes.first()?;
    let which = match routes.len() - 1 {
        0 => route.to_string(),
        1 => format!("{route} and 1 other route"),
        others => format!("{route} and {others} other routes"),
    };
    let rise = format!(
        "{which}: {} rose from {} to {}",
        symptom(first.harm()),
        percent(impact.usual),
        percent(impact.peak)
    );
    let rise = rise
        + &first
            .only_node
            .as_ref()
            .map(|node| format!(", only on node {node}"))
            .unwrap_or_default();
    let mut problem = match &first.dependency {
        Some(dependency) => FoundProblem {
            clients: rise,
            ..dependency.clone()
        },
        None => describe_own(first, route, &rise),
    };

    // The check of a broken dependency has better evidence about revisions than their time.
    let is_explained = problem.revision.is_some() || problem.severity == Severity::Critical;
    if let Some(change) = first
        .change
        .as_ref()
        .filter(|change| change.can_revert && !is_explained)
    {
        if first.dependency.is_some() {
            problem.what += &format!(", just after {}", revision(change));
        }
        problem.next += &format!(". To undo it: gwctl revert {}", change.revision);
        problem.revision = Some(change.revision);
    }

    if first.is_of_canary {
        problem.next += &format!(". To return to the stable version: gwctl rollout abort {route}");
    }
    let regressions = || incidents.iter().map(|incident| &incident.regression);
    Some(FoundProblem {
        since_ms: regressions()
            .map(|regression| regression.since)
            .min()?
            .as_millis(),
        ended_ms: regressions()
            .filter_map(|regression| regression.ended_at)
            .max()
            .map(Timestamp::as_millis),
        routes,
        impact: Some(impact),
        ..problem.critical()
    })
}

/// Describes an incident that no other problem explains.
fn describe_own(incident: &Incident, route: &Name, rise: &str) -> FoundProblem {
    let Harm {
        symptom,
        failure,
        consumer,
        ..
    } = incident.harm();
    let source = outliers(incident).unwrap_or_else(|| source(incident));
    let what = match &incident.change {
        Some(change) => {
            format!(
                "{rise}, just after {}{}",
                revision(change),
                outliers(incident).unwrap_or_default()
            )
        }
        None => format!("{rise}{source}. No revision has caused this"),
    };
    let clients = match symptom {
        Symptom::Errors => "requests fail",
        Symptom::ClientErrors => "requests that succeeded before get a 4xx status",
        Symptom::Redirects => {
            "requests that succeeded before only get a redirect, or end after their preflight"
        }
        Symptom::Slow => "requests take much longer",
    };
    let next = match (&incident.change, consumer, &failure.policy) {
        (Some(change), ..) => format!("gwctl diff {}", change.revision),
        (_, Some(consumer), _) => format!("gwctl requests --consumer {consumer}"),
        (.., Some(policy)) if *symptom == Symptom::Slow => format!("gwctl policy get {policy}"),
        _ if *symptom == Symptom::Slow => format!("gwctl traffic --route {route} --by target"),
        _ => format!("gwctl requests --route {route}"),
    };
    let reason = failure
        .reason
        .as_deref()
        .filter(|_| *symptom != Symptom::Slow);
    let (clients, advice) = match Reason::all()
        .find(|known| Some(known.as_str()) == reason)
        .map(Reason::help)
    {
        Some(help) => (
            format!("{clients}. {}", help.meaning.trim_end_matches('.')),
            help.next + " ",
        ),
        None => (clients.to_owned(), String::new()),
    };
    let next = format!("{next}. {advice}If this is intended: gwctl doctor --accept {route}");
    FoundProblem::new(
        ProblemKind::ErrorsUp,
        incident.cause().1,
        what,
        clients,
        next,
    )
}

/// Names the servers of the harm's policy, and the expired keys of its consumer, as the end of a
/// sentence.
pub(super) fn details(config: &Config, catalog: &Catalog, harm: &Harm, now_s: u64) -> String {
    let Some(policy) = harm
        .failure
        .policy
        .as_deref()
        .and_then(|name| Name::new(name).ok())
    else {
        return String::new();
    };

    let used = Dependencies::new(config, catalog).used_by(Kind::Policy, &policy);
    let upstreams = used
        .iter()
        .filter(|(kind, _)| *kind == Kind::Upstream)
        .map(|(_, name)| format!("upstream {name}"));
    let spec = config
        .get(Kind::Policy, &policy)
        .and_then(|object| serde_json::from_slice::<Value>(&object.doc).ok());
    let issuer = spec.and_then(|spec| {
        Some(format!(
            "provider {}",
            hide_in_urls(spec.get("issuer")?.as_str()?)
        ))
    });
    let mut names: Vec<String> = upstreams.chain(issuer).collect();
    if let Some(consumer) = harm
        .consumer
        .as_deref()
        .filter(|_| harm.failure.status == Some(401))
    {
        let expired = config.keys.iter().filter(|key| {
            key.consumer.as_str() == consumer && key.is_expired(Timestamp::from_secs(now_s))
        });
        names.extend(expired.map(|key| format!("expired key {}", key.id())));
    }

    if names.is_empty() {
        String::new()
    } else {
        format!(" ({})", list_names(&names))
    }
}

/// Formats a share from 0 to 1.
pub(crate) fn percent(share: f64) -> String {
    if (0.0005..0.1).contains(&share) {
        format!("{:.1} %", share * 100.0)
    } else {
        format!("{:.0} %", share * 100.0)
    }
}

pub(super) fn is_abandoned(reason: Option<&str>) -> bool {
    reason == Some(Reason::ClientGone.as_str())
}

/// Names the bad responses, for example `refusals (401 key_missing)`.
fn symptom(
    Harm {
        symptom,
        failure: Failure { status, reason, .. },
        consumer,
        ..
    }: &Harm,
) -> String {
    let kind = match (symptom, reason) {
        (Symptom::Slow, _) => return "slow responses".to_owned(),
        _ if is_abandoned(reason.as_deref()) => return "requests that clients abandon".to_owned(),
        (Symptom::Errors, _) => "errors",
        (Symptom::ClientErrors, Some(_)) => "refusals",
        (Symptom::ClientErrors, None) => "client errors",
        (Symptom::Redirects, _) if status.is_none() => "preflights",
        (Symptom::Redirects, _) => "redirects",
    };
    let consumer = consumer
        .as_ref()
        .map(|name| format!(" of consumer {name}"))
        .unwrap_or_default();
    match (status, reason) {
        (Some(status), Some(reason)) => format!("{kind} ({status} {reason}){consumer}"),
        (Some(status), None) => format!("{kind} ({status})"),
        (None, Some(reason)) => format!("{kind} ({reason}){consumer}"),
        (None, None) => kind.to_owned(),
    }
}

/// Names the targets from which the bad responses come, as the end of a sentence.
fn outliers(
    Incident {
        only_targets,
        regression,
        ..
    }: &Incident,
) -> Option<String> {
    let upstream = regression
        .harm
        .failure
        .upstream
        .as_ref()
        .filter(|_| !only_targets.is_empty())?;
    let noun = if only_targets.len() == 1 {
        "target"
    } else {
        "targets"
    };
    Some(format!(
        ": they come from {noun} {} of upstream {upstream}",
        list_names(only_targets)
    ))
}

/// Says where the bad responses come from, as the end of a sentence.
fn source(
    incident @ Incident {
        details,
        slow_upstream,
        ..
    }: &Incident,
) -> String {
    let Harm {
        symptom, failure, ..
    } = incident.harm();
    let source = match (
        &failure.policy,
        &failure.upstream,
        failure.reason.as_deref(),
    ) {
        (Some(policy), ..) => format!(": they come from policy {policy}{details}"),
        (_, None, _) => String::new(),
        (_, Some(upstream), _) if *symptom == Symptom::Slow => {
            format!(": the targets of upstream {upstream} are slow")
        }
        (_, Some(upstream), reason) if is_abandoned(reason) => {
            format!(": targets of upstream {upstream} don't respond in time")
        }
        (_, Some(upstream), Some(reason)) if reason == Reason::NoTarget.as_str() => {
            format!(": upstream {upstream} has no available target")
        }
        (_, Some(upstream), Some(reason)) if reason == Reason::Overflow.as_str() => {
            format!(": upstream {upstream} has reached its `limits`")
        }
        (_, Some(upstream), Some(_)) => {
            format!(": requests to the targets of upstream {upstream} fail")
        }
        (_, Some(upstream), None) => format!(": they come from the targets of upstream {upstream}"),
    };
    let slow = slow_upstream
        .as_ref()
        .map(|upstream| format!(", and the targets of upstream {upstream} are slow"));
    source + &slow.unwrap_or_default()
}

fn revision(
    Change {
        revision,
        author,
        message,
        ..
    }: &Change,
) -> String {
    let message = if message.is_empty() {
        String::new()
    } else {
        format!(" (\"{message}\")")
    };
    format!("revision {revision} by {author}{message}")
}
