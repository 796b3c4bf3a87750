//! Turns incidents into problems, one for each cause. An incident is a rise of bad responses on
//! some routes. Its *dependency* is a problem from another check that explains it, such as targets
//! that are down.

use std::collections::{BTreeMap, BTreeSet};

use base::clock::Timestamp;
use gateway_proxy::{Catalog, Reason};
use model::{
    Config, Dependencies, Kind, Name,
    api::{Advice, AdviceSlot, FoundProblem, Impact, ProblemKind, ProblemSubject, Severity},
    credential::hide_in_urls,
};
use serde_json::Value;
use traffic::{Failure, Harm, Symptom};
use verdict::{Change, describe_effect, describe_symptom, percent};

use super::{Incident, Incidents, steps::has_failed_steps};
use crate::doctor::{causes, list_names};

/// A warning that was known this long before a regression does not explain it.
const WARNING_AGE_MAX_MS: u64 = 30_000;
/// The lower bound for rates and shares that would otherwise cause a division by zero.
const EPSILON: f64 = 0.01;

/// Adds the incidents to the problems that the checks have found. An incident becomes a problem
/// of its own only if none of these explains it.
pub(in crate::doctor) fn add_problems(incidents: &mut Incidents, problems: &mut Vec<FoundProblem>) {
    let mut by_cause = BTreeMap::<_, Vec<&Incident>>::new();
    for incident in incidents
        .0
        .iter_mut()
        .filter(|incident| !incident.is_accepted)
    {
        if incident.is_open()
            && let Some(dependency) = find_dependency(incident, problems)
        {
            incident.dependency = Some(dependency.clone());
        }
        let has_ended = incident.regression.ended_at.is_some();
        by_cause
            .entry((cause(incident), has_ended))
            .or_default()
            .push(incident);
    }

    // Open incidents come before ended incidents of the same cause.
    for (((kind, subject), has_ended), mut incidents) in by_cause {
        // The first incident becomes the example: the most harmful one, but preferably not a
        // failed step, which does not show its cause, nor the incident of one consumer. The
        // second sort relies on being stable.
        incidents.sort_by(|left, right| right.harmed_per_s.total_cmp(&left.harmed_per_s));
        incidents.sort_by_key(|incident| {
            (
                incident.harm().consumer.is_some(),
                has_failed_steps(incident),
            )
        });
        let Some(problem) = describe(&incidents) else {
            continue;
        };

        let listed = problems
            .iter_mut()
            .find(|listed| listed.problem == kind && listed.about == subject);
        match listed {
            // An ended incident must not replace a problem that is still open.
            Some(_) if has_ended => {}
            Some(listed) => *listed = problem,
            None => problems.push(problem),
        }
    }
}

/// Returns the problem that explains the incident.
fn find_dependency<'a>(
    incident: &Incident,
    problems: &'a [FoundProblem],
) -> Option<&'a FoundProblem> {
    if !matches!(incident.harm().symptom, Symptom::Errors | Symptom::Slow) {
        return None;
    }
    problems
        .iter()
        .filter(|problem| is_explained_by(incident, problem))
        .min_by_key(|problem| (problem.severity, problem.problem))
}

fn is_explained_by(incident: &Incident, problem: &FoundProblem) -> bool {
    // Refusals are client errors, whatever their status. A bypass causes no errors, and its
    // text would reach a team without the route of the other owner.
    if matches!(
        problem.problem,
        ProblemKind::LimitRefuses | ProblemKind::UnsafeTraffic | ProblemKind::RouteBypassed
    ) {
        return false;
    }

    let is_new = problem.since_ms + WARNING_AGE_MAX_MS >= incident.regression.since.as_millis();
    // The measured harm includes the receivers, which the team of the problem may not see.
    let is_affected = |route: &String| problem.routes.iter().any(|name| name.as_str() == route);
    (problem.severity == Severity::Critical || is_new)
        && incident.group.all_routes().all(is_affected)
}

/// Returns the impact on the incident's own routes.
fn own_impact(incident: &Incident) -> Impact {
    let Incident {
        regression,
        own_usual,
        harmed_per_s,
        ..
    } = incident;
    let pooled_usual = regression.harm.usual;

    // The regression's shares may be pooled with requests that have no route. These add no
    // successes, so the success rate falls by the same factor with and without them.
    let unpool = |share: f64| match *own_usual {
        Some(usual) => {
            let success_rate = (1.0 - usual) * (1.0 - share) / (1.0 - pooled_usual).max(EPSILON);
            (1.0 - success_rate).max(0.0)
        }
        None => share,
    };
    let (symptom, _) = describe_symptom(regression.harm.symptom);
    Impact {
        symptom,
        usual: own_usual.unwrap_or(pooled_usual),
        share: unpool(regression.harm.share),
        peak: unpool(regression.peak()),
        harmed_per_s: *harmed_per_s,
    }
}

/// Returns the kind and the subject of the incident's problem.
fn cause(incident: &Incident) -> (ProblemKind, ProblemSubject) {
    if let Some(dependency) = &incident.dependency {
        return (dependency.problem, dependency.about.clone());
    }

    let harm = incident.harm();
    let subject = if let Some(change) = &incident.change {
        ProblemSubject::Revision {
            revision: change.revision,
        }
    } else if let Some(node) = &incident.only_node {
        ProblemSubject::NamedNode { name: node.clone() }
    } else if let Some(consumer) = &harm.consumer {
        ProblemSubject::object(Kind::Consumer, consumer)
    } else if let Some(policy) = &harm.failure.policy {
        ProblemSubject::object(Kind::Policy, policy)
    } else if let Some(upstream) = &harm.failure.upstream {
        ProblemSubject::object(Kind::Upstream, upstream)
    } else {
        ProblemSubject::routes(&incident.group.routes)
    };
    (ProblemKind::ErrorsUp, subject)
}

/// Describes the incidents of one cause. The first is the example for all.
fn describe(incidents: &[&Incident]) -> Option<FoundProblem> {
    let example = *incidents.first()?;
    let mut routes: Vec<Name> = Vec::new();
    for route in incidents
        .iter()
        .flat_map(|incident| incident.harmed_routes())
    {
        if let Ok(route) = Name::new(route)
            && !routes.contains(&route)
        {
            routes.push(route);
        }
    }

    // If whole routes are harmed, the incidents of single consumers don't count.
    let is_of_consumers = example.harm().consumer.is_some();
    let counted: Vec<&Incident> = incidents
        .iter()
        .copied()
        .filter(|incident| incident.harm().consumer.is_some() == is_of_consumers)
        .filter(|incident| !is_counted_elsewhere(incident, incidents))
        .collect();
    let consumers: BTreeSet<&str> = counted
        .iter()
        .filter_map(|incident| incident.harm().consumer.as_deref())
        .collect();
    let consumer = consumers.first().copied().filter(|_| consumers.len() == 1);

    let impact = combine_impacts(&counted)?;
    let (route, other_routes) = routes.split_first()?;
    let rise = describe_rise(example, route, other_routes.len(), consumers.len(), &impact);
    let mut problem = match &example.dependency {
        Some(dependency) => FoundProblem {
            clients: rise + &name_outliers(example).unwrap_or_default(),
            ..dependency.clone()
        },
        None => describe_unexplained(example, route, consumer, &rise),
    };

    add_blame(&mut problem, incidents, example.dependency.is_some());

    if example.is_from_canary {
        problem.next += &format!(
            ". If `gwctl rollout status` shows that the stable version works, return to it: gwctl \
             rollout abort {route}"
        );
    }

    let since = incidents
        .iter()
        .map(|incident| incident.regression.since)
        .min()?;
    let ended_at = incidents
        .iter()
        .filter_map(|incident| incident.regression.ended_at)
        .max();
    if !incidents.iter().all(|incident| incident.harm().is_minor) {
        problem.severity = Severity::Critical;
    }
    Some(FoundProblem {
        since_ms: since.as_millis(),
        ended_ms: ended_at.map(Timestamp::as_millis),
        routes,
        impact: Some(impact),
        consumer: consumer.and_then(|name| Name::new(name).ok()),
        ..problem
    })
}

/// Adds the revisions that the incidents blame. `is_dependency` says that the problem is from
/// another check, whose text does not name them.
fn add_blame(problem: &mut FoundProblem, incidents: &[&Incident], is_dependency: bool) {
    // If that check has found a revision, a harmless edit may only have come at the same time. Then
    // a change must have led the requests to the failure.
    let is_explained = problem.revision.is_some();
    let mut changes: Vec<&Change> = Vec::new();
    for incident in incidents {
        let Some(change) = incident.change.as_deref() else {
            continue;
        };
        let mut routes = incident.group.all_routes();
        let has_led_there = incident.harm().failure.is_unreachable
            || routes.any(|route| change.moves.sources_of(route).next().is_some());
        if !is_explained || has_led_there {
            changes.push(change);
        }
    }

    let revertible = changes.iter().filter(|change| change.can_revert);
    if !is_explained && let Some(newest) = revertible.max_by_key(|change| change.revision) {
        if is_dependency {
            problem.what += &format!(", just after {}", name_revision(newest));
        }
        problem.advise_revert(". To undo it: ", newest.revision);
    }
    if is_dependency {
        causes::add(problem, changes.iter().map(|change| change.revision));
    }
}

/// True if the incident concerns a receiver, whose requests another incident counts too.
fn is_counted_elsewhere(incident: &Incident, incidents: &[&Incident]) -> bool {
    let group = &incident.group;
    let includes = |other: &&Incident| {
        let receivers = &other.group.receivers;
        other.harm().consumer == incident.harm().consumer
            && other.harm().symptom == incident.harm().symptom
            && group.all_routes().all(|route| receivers.contains(route))
    };
    incidents.iter().any(includes)
}

/// Returns the total impact. Each incident counts by its rate of requests.
fn combine_impacts(incidents: &[&Incident]) -> Option<Impact> {
    let impacts: Vec<Impact> = incidents
        .iter()
        .map(|incident| own_impact(incident))
        .collect();
    Some(Impact {
        symptom: impacts.first()?.symptom,
        usual: weighted_mean(&impacts, |impact| impact.usual),
        share: weighted_mean(&impacts, |impact| impact.share),
        peak: weighted_mean(&impacts, |impact| impact.peak),
        harmed_per_s: impacts.iter().map(|impact| impact.harmed_per_s).sum(),
    })
}

/// Returns the mean of one share of the impacts, weighted by their request rates.
fn weighted_mean(impacts: &[Impact], share: fn(&Impact) -> f64) -> f64 {
    let mut sum = 0.0;
    let mut total_weight = 0.0;
    for impact in impacts {
        // Estimates the request rate: the harmed requests, divided by their share of all requests.
        let weight = impact.harmed_per_s.max(EPSILON) / (impact.peak - impact.usual).max(EPSILON);
        sum += share(impact) * weight;
        total_weight += weight;
    }
    sum / total_weight
}

/// Returns a sentence such as `shop and 1 other route: errors (500) rose from 0 % to 40 %`.
fn describe_rise(
    example: &Incident,
    route: &Name,
    other_routes: usize,
    consumers: usize,
    impact: &Impact,
) -> String {
    let routes = match other_routes {
        0 => route.to_string(),
        1 => format!("{route} and 1 other route"),
        count => format!("{route} and {count} other routes"),
    };
    let symptom = name_symptom(example.harm());
    let shares = format!("from {} to {}", percent(impact.usual), percent(impact.peak));
    let rise = match &example.harm().consumer {
        Some(_) if consumers > 1 => {
            format!("{consumers} consumers on {routes}: {symptom} rose {shares} of their requests")
        }
        Some(name) => {
            format!("consumer {name} on {routes}: {symptom} rose {shares} of its requests")
        }
        None => format!("{routes}: {symptom} rose {shares}"),
    };
    match &example.only_node {
        Some(node) => format!("{rise}, only on node {node}"),
        None => rise,
    }
}

/// Describes an incident that no other problem explains. `consumer` is set if no other is harmed.
fn describe_unexplained(
    incident: &Incident,
    route: &Name,
    consumer: Option<&str>,
    rise: &str,
) -> FoundProblem {
    let Harm {
        symptom, failure, ..
    } = incident.harm();
    let targets = name_outliers(incident);
    let what = if let Some(change) = &incident.change {
        let targets = targets.unwrap_or_default();
        format!("{rise}, just after {}{targets}", name_revision(change))
    } else {
        let source = targets.unwrap_or_else(|| name_source(incident));
        format!("{rise}{source}. No revision has caused this")
    };

    let clients = describe_effect(*symptom, failure);
    let mut next = Advice::from(suggest_command(incident, route) + ". ");

    // If the gateway has given a reason for the responses, add the help text of that reason.
    let mut clients = match consumer {
        Some(name) => format!("only consumer {name} is affected: its {clients}"),
        None => clients.to_owned(),
    };
    if *symptom != Symptom::Slow
        && let Some(name) = failure.reason.as_deref()
        && let Some(reason) = Reason::all().find(|reason| reason.as_str() == name)
    {
        let help = reason.help();
        clients = format!("{clients}. {}", help.meaning.trim_end_matches('.'));
        let reason = help.reason;
        next.push_slot(AdviceSlot::Remedy { reason }, &help.next);
        next += " ";
    }

    next += &format!("If this is intended: gwctl doctor --accept {route}");
    let (_, subject) = cause(incident);
    let mut problem = FoundProblem::new(ProblemKind::ErrorsUp, subject, what, clients, next);
    if let Some(policy) = &failure.policy {
        problem.involve(Kind::Policy, policy);
    }
    for upstream in failure.upstream.iter().chain(&incident.slow_upstream) {
        problem.involve(Kind::Upstream, upstream);
    }
    problem
}

/// Returns the command that is most likely to show the cause of an incident.
fn suggest_command(incident: &Incident, route: &Name) -> String {
    let harm = incident.harm();
    if let Some(change) = &incident.change {
        return format!("gwctl history {}", change.revision);
    }
    if let Some(consumer) = &harm.consumer {
        return format!("gwctl requests --consumer {consumer}");
    }
    if harm.symptom != Symptom::Slow {
        return format!("gwctl requests --route {route}");
    }
    match &harm.failure.policy {
        Some(policy) => format!("gwctl policy get {policy}"),
        None => format!("gwctl traffic --route {route} --by target"),
    }
}

/// Adds the details of the failure's policy, unless they are known. That policy can change, and the
/// owner of the new one may be unable to read the old one.
pub(super) fn add_details(incident: &mut Incident, find: impl FnOnce(&Harm) -> String) {
    let harm = &incident.regression.harm;
    if let Some(policy) = harm.failure.policy.clone() {
        incident.details.entry(policy).or_insert_with(|| find(harm));
    }
}

/// Names the servers of the harm's policy, and the expired keys of its consumer, as the end of a
/// sentence.
pub(super) fn details(config: &Config, catalog: &Catalog, harm: &Harm, now_s: u64) -> String {
    let Some(Ok(policy)) = harm.failure.policy.as_deref().map(Name::new) else {
        return String::new();
    };

    // The team of a consumer gets these details, and can't read a policy of the platform.
    if let Some(consumer) = harm.consumer.as_deref()
        && !config
            .owner(consumer)
            .visibility()
            .includes(policy.as_str())
    {
        return String::new();
    }

    let used = Dependencies::new(config, catalog).used_by(Kind::Policy, &policy);
    let upstreams = used
        .iter()
        .filter(|(kind, _)| *kind == Kind::Upstream)
        .map(|(_, name)| format!("upstream {name}"));
    let mut names: Vec<String> = upstreams.chain(name_provider(config, &policy)).collect();

    if let Some(consumer) = harm.consumer.as_deref()
        && harm.failure.status == Some(401)
        && let Ok(consumer) = Name::new(consumer)
    {
        let keys = config.keys.of_consumer(&consumer);
        let expired = keys.filter(|key| key.is_expired(Timestamp::from_secs(now_s)));
        names.extend(expired.map(|key| format!("expired key {}", key.id())));
    }

    if names.is_empty() {
        String::new()
    } else {
        format!(" ({})", list_names(&names))
    }
}

/// Names the identity provider of a policy, if it has one.
fn name_provider(config: &Config, policy: &Name) -> Option<String> {
    let object = config.get(Kind::Policy, policy)?;
    let spec: Value = serde_json::from_slice(&object.doc).ok()?;
    let issuer = spec.get("issuer")?.as_str()?;
    Some(format!("provider {}", hide_in_urls(issuer)))
}

/// Names the bad responses, for example `refusals (401 key_missing)`.
fn name_symptom(harm: &Harm) -> String {
    let Failure { status, reason, .. } = &harm.failure;
    let kind = match (harm.symptom, reason) {
        (Symptom::Slow, _) => return "slow responses".to_owned(),
        _ if harm.failure.is_abandoned() => return "requests that clients abandon".to_owned(),
        (Symptom::Errors, _) => "errors",
        (Symptom::ClientErrors, Some(_)) => "refusals",
        (Symptom::ClientErrors, None) => "client errors",
        (Symptom::Redirects, _) if status.is_none() => "preflights",
        (Symptom::Redirects, _) => "redirects",
    };

    match (status, reason) {
        (Some(status), Some(reason)) => format!("{kind} ({status} {reason})"),
        (Some(status), None) => format!("{kind} ({status})"),
        (None, Some(reason)) => format!("{kind} ({reason})"),
        (None, None) => kind.to_owned(),
    }
}

/// Names the targets from which the bad responses come, as the end of a sentence.
fn name_outliers(incident: &Incident) -> Option<String> {
    let only_targets = &incident.only_targets;
    if only_targets.is_empty() {
        return None;
    }

    let upstream = incident.harm().failure.upstream.as_ref()?;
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
fn name_source(incident: &Incident) -> String {
    let harm = incident.harm();
    let source = if let Some(policy) = &harm.failure.policy {
        let details = incident.details.get(policy).map_or("", String::as_str);
        format!(": they come from policy {policy}{details}")
    } else if let Some(upstream) = &harm.failure.upstream {
        describe_upstream_fault(upstream, harm)
    } else {
        String::new()
    };

    match &incident.slow_upstream {
        Some(upstream) => format!("{source}, and the targets of upstream {upstream} are slow"),
        None => source,
    }
}

fn describe_upstream_fault(upstream: &str, harm: &Harm) -> String {
    if harm.symptom == Symptom::Slow {
        return format!(": the targets of upstream {upstream} are slow");
    }
    let Some(reason) = harm.failure.reason.as_deref() else {
        return format!(": they come from the targets of upstream {upstream}");
    };

    if harm.failure.is_abandoned() {
        format!(": targets of upstream {upstream} don't respond in time")
    } else if reason == Reason::NoTarget.as_str() {
        format!(": upstream {upstream} has no available target")
    } else if reason == Reason::Overflow.as_str() {
        format!(": upstream {upstream} has reached its `limits`")
    } else {
        format!(": requests to the targets of upstream {upstream} fail")
    }
}

fn name_revision(change: &Change) -> String {
    let Change {
        revision,
        author,
        message,
        ..
    } = change;
    let message = if message.is_empty() {
        String::new()
    } else {
        format!(" (\"{message}\")")
    };
    format!("revision {revision} by {author}{message}")
}
