//! Finds the revisions that have introduced a failure.
//!
//! Closeness in time is not enough. A revision must have changed the failing part, and that part
//! must not have worked since. Later edits of the same object don't hide it.
//!
//! `crate::blame` starts from a revision and from harm in the traffic statistics. This module
//! starts from a failing target or provider, which may have no traffic, and compares the times of
//! its last success and first failure. So the two have different rules.

mod edits;
#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, time::Duration};

use gateway_proxy::{FailingTarget, TargetFault};
use model::{Kind, Name, Policy, Revision, Route, Upstream, api::FoundProblem};

use self::edits::{Edit, EditLog};
use super::{CheckContext, causes, dependents::calls};

/// A failure that begins later than this after a revision has another cause.
const ONSET_MAX: Duration = Duration::from_secs(600);
/// The time that a node may need to install a revision.
const INSTALL_TIME_MAX: Duration = Duration::from_secs(1);
/// The maximum distance between a revision and the first use of the settings that it has changed.
const FIRST_USE_MAX: Duration = Duration::from_secs(5);
/// The action of a revision that has added a failing target.
const ADDED_TARGET: &str = "added this target";

/// A revision that has introduced a failure.
pub(super) struct Culprit {
    pub(super) revision: Revision,
    /// What the revision did, such as "added this target".
    action: String,
}

/// Adds the advice to revert the newest culprit, and lists the others as further causes.
pub(super) fn blame(
    mut problem: FoundProblem,
    culprits: impl IntoIterator<Item = Culprit>,
) -> FoundProblem {
    let culprits: Vec<Culprit> = culprits.into_iter().collect();
    let newest = culprits.iter().max_by_key(|culprit| culprit.revision);
    if let Some(Culprit { revision, action }) = newest {
        problem.advise_revert(&format!(". Revision {revision} {action}: "), *revision);
    }
    causes::add(
        &mut problem,
        culprits.iter().map(|culprit| culprit.revision),
    );
    problem
}

/// Searches the edits of the objects that a failure involves.
pub(super) struct Revisions {
    log: EditLog,
}

impl Revisions {
    pub(super) fn new(context: &CheckContext<'_>) -> Self {
        Self {
            log: EditLog::new(context),
        }
    }

    /// Returns the revisions after which all these targets fail. `is_upstream_down` says that the
    /// upstream has no other target. `routes` are the routes that depend on the upstream.
    pub(super) fn find_by_targets(
        &self,
        upstream: &Name,
        failing: &[FailingTarget],
        is_upstream_down: bool,
        routes: &[Name],
    ) -> Vec<Culprit> {
        let onset_age = |target: &FailingTarget| target.failing_for + ONSET_MAX;
        let age_max = failing.iter().map(onset_age).max().unwrap_or_default();
        let edits = self.log.edits(Kind::Upstream, upstream, age_max);
        let mut culprits = find_harmful_edits(&edits, failing);

        if is_upstream_down {
            // No target has worked since a move, and each began to fail at most `ONSET_MAX` after
            // it.
            let ages = failing.iter().filter_map(|target| target.worked_ago);
            let ages = ages.chain(failing.iter().map(onset_age));
            let age_max = ages.min().unwrap_or_default();
            self.add_moves(&mut culprits, upstream, routes, age_max);
        }
        culprits
    }

    /// Returns the revisions that have led `routes` to a DNS name that has never had an address.
    pub(super) fn find_by_name(
        &self,
        upstream: &Name,
        name: &str,
        routes: &[Name],
    ) -> Vec<Culprit> {
        let edits = self.log.edits(Kind::Upstream, upstream, Duration::MAX);
        let added = find_start(&edits, |spec: &Upstream| {
            let mut targets = spec.targets.iter();
            targets.any(|target| has_name(&target.label(), name))
        });
        let mut culprits = Vec::from_iter(added.map(|revision| Culprit {
            revision,
            action: "added this name".to_owned(),
        }));
        self.add_moves(&mut culprits, upstream, routes, Duration::MAX);
        culprits
    }

    /// Returns the revision that gave a policy the settings with which its provider has never
    /// answered.
    pub(super) fn find_by_provider(
        &self,
        policy: &Name,
        never_answered_for: Duration,
    ) -> Option<Culprit> {
        let age_max = never_answered_for + FIRST_USE_MAX;
        let edits = self.log.edits(Kind::Policy, policy, age_max);
        let revision = find_first_use(&edits, never_answered_for)?;
        let action = format!("changed the provider of policy {policy}");
        Some(Culprit { revision, action })
    }

    /// Adds the revisions that have moved any of `routes` to the upstream, at most `age_max` ago.
    fn add_moves(
        &self,
        culprits: &mut Vec<Culprit>,
        upstream: &Name,
        routes: &[Name],
        age_max: Duration,
    ) {
        let histories = routes
            .iter()
            .map(|route| (route, self.log.edits(Kind::Route, route, age_max)));
        let broken_in = culprits.iter().map(|culprit| culprit.revision).max();
        culprits.extend(find_moves(histories, upstream, broken_in));
    }
}

/// Returns the revision since which an object has had a property without interruption.
fn find_start<T>(edits: &[Edit<T>], has_property: impl Fn(&T) -> bool) -> Option<Revision> {
    edits
        .iter()
        .take_while(|edit| has_property(&edit.after))
        .find(|edit| !has_property(&edit.before))
        .map(|edit| edit.revision)
}

/// Returns the revisions that have moved routes to the upstream. If the revision `broken_in` has
/// broken the upstream, only later moves count.
fn find_moves<'r>(
    histories: impl IntoIterator<Item = (&'r Name, Vec<Edit<Route>>)>,
    upstream: &Name,
    broken_in: Option<Revision>,
) -> Vec<Culprit> {
    let mut moved = BTreeMap::<Revision, Vec<&Name>>::new();
    for (route, edits) in histories {
        if let Some(revision) = find_start(&edits, |spec| calls(spec, upstream))
            && Some(revision) > broken_in
        {
            moved.entry(revision).or_default().push(route);
        }
    }

    let culprits = moved.into_iter().map(|(revision, routes)| {
        let action = match routes.as_slice() {
            [route] => format!("moved route {route} there"),
            _ => format!("moved {} routes there", routes.len()),
        };
        Culprit { revision, action }
    });
    culprits.collect()
}

/// Returns the edit of a policy that is closest to the first use of its provider. An edit that
/// keeps the provider does not start it again.
fn find_first_use(edits: &[Edit<Policy>], used_for: Duration) -> Option<Revision> {
    edits
        .iter()
        .filter(|edit| edit.age.abs_diff(used_for) <= FIRST_USE_MAX)
        .min_by_key(|edit| edit.age.abs_diff(used_for))
        .map(|edit| edit.revision)
}

/// Returns the edits of an upstream that have made targets fail, if they explain each target.
fn find_harmful_edits(edits: &[Edit<Upstream>], failing: &[FailingTarget]) -> Vec<Culprit> {
    let mut harms = BTreeMap::<Revision, Vec<&str>>::new();
    for target in failing {
        let Some((revision, action)) = find_harmful_edit(edits, target) else {
            return Vec::new();
        };
        harms.entry(revision).or_default().push(action);
    }

    let culprits = harms.into_iter().filter_map(|(revision, actions)| {
        let added = actions.iter().filter(|action| **action == ADDED_TARGET);
        let action = match *actions.first()? {
            ADDED_TARGET if failing.len() > 1 => match added.count() {
                count if count == failing.len() => "added these targets".to_owned(),
                count => format!("added {count} of these targets"),
            },
            action => action.to_owned(),
        };
        Some(Culprit { revision, action })
    });
    culprits.collect()
}

/// Returns the revision and the action of the newest edit that explains the failure of a target,
/// and is still in effect.
fn find_harmful_edit(
    edits: &[Edit<Upstream>],
    target: &FailingTarget,
) -> Option<(Revision, &'static str)> {
    let current = &edits.first()?.after;
    edits.iter().find_map(|edit| {
        let action = find_harm(&edit.before, &edit.after, target, edit.age)?;
        let is_in_effect = find_harm(&edit.before, current, target, edit.age) == Some(action);
        is_in_effect.then_some((edit.revision, action))
    })
}

/// True if the address of a target has this DNS name.
pub(super) fn has_name(address: &str, name: &str) -> bool {
    address
        .rsplit_once(':')
        .map_or(address, |(host, _)| host)
        .eq_ignore_ascii_case(name)
}

/// Describes how a change of an upstream, `age` ago, has made the target fail. Returns `None` if
/// the change does not explain the failure.
fn find_harm(
    before: &Upstream,
    after: &Upstream,
    target: &FailingTarget,
    age: Duration,
) -> Option<&'static str> {
    let has_worked_since = target
        .worked_ago
        .is_some_and(|ago| ago + INSTALL_TIME_MAX < age);
    let has_failed_before = target.failing_for > age + INSTALL_TIME_MAX;
    let has_failed_much_later = target.failing_for + ONSET_MAX < age;
    if has_worked_since || has_failed_before || has_failed_much_later {
        return None;
    }

    let uses_target = |spec: &Upstream| {
        let mut targets = spec.targets.iter();
        targets.any(|listed| listed.label() == target.address() && listed.weight > 0)
    };
    if !uses_target(before) {
        let is_added = uses_target(after) && target.worked_ago.is_none();
        return is_added.then_some(ADDED_TARGET);
    }

    let has_new_protocol = before.tls != after.tls
        || before.protocol != after.protocol
        || before.proxy_protocol != after.proxy_protocol;
    let fails_only_checks = target.is_unhealthy && !target.fails_requests;
    // The order matters. No setting explains the first two faults, and only TLS or the protocol
    // explains a failed handshake.
    match target.fault {
        TargetFault::Unreachable | TargetFault::ExpiredCertificate => None,
        _ if has_new_protocol => Some("changed TLS or the protocol"),
        TargetFault::Handshake => None,
        _ if fails_only_checks && before.health.active != after.health.active => {
            Some("changed the health check")
        }
        // Only a target that has worked shows that the old values were better.
        _ if target.worked_ago.is_none() => None,
        _ if before.timeout != after.timeout => Some("changed the timeouts"),
        _ if before.headers != after.headers => Some("changed the headers"),
        _ if before.health.passive != after.health.passive => {
            Some("changed what counts as a failure")
        }
        _ => None,
    }
}
