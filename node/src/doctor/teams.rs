//! Decides what a team learns of a problem (docs/design/config.md#what-teams-see).
//!
//! The texts and numbers of a problem can describe any of its routes, its subject and its revision.
//! So a team gets them only if it owns all of these. Otherwise it gets a *summary*: a fixed text
//! with its own routes.
//!
//! `doctor --accept` of a team is refused if the route was judged together with those of other
//! owners.

#[cfg(test)]
mod tests;

use gateway_proxy::Reason;
use model::{
    Config, Kind, Name, Revision, Visibility,
    api::{Advice, AdviceSlot, FoundProblem, ProblemKind, ProblemSubject},
    event::Event,
};
use raft::Past;

use super::{causes, list_names};
use crate::blame::change_of;

/// How a revision relates to a team.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Authorship {
    /// Another owner has made it.
    Foreign,
    /// The team has made it.
    Own,
    /// The team has changed a match. The measured harm then includes the responses of other
    /// owners' routes, which may have got the requests.
    OwnMove,
}

impl Authorship {
    /// Looks up a revision. It counts as foreign if the history no longer has it.
    pub(super) fn find(past: &Past, visibility: &Visibility, revision: Revision) -> Self {
        if !past.is_change_of(visibility.owner(), revision) {
            return Self::Foreign;
        }
        let may_move = if past.changes_of(revision).is_ok() {
            change_of(past, revision).is_none_or(|change| change.edits_old_matches())
        } else {
            // An event outlasts the diff of its change.
            let event = past.history.event_of(revision);
            event.is_none_or(|event| may_have_changed_route(event))
        };
        if may_move { Self::OwnMove } else { Self::Own }
    }
}

/// True if an event names a route, or does not name all of its objects.
fn may_have_changed_route(event: &Event) -> bool {
    let mut kinds = event.objects.iter().map(|object| object.kind.as_str());
    event.objects_total > event.objects.len() || kinds.any(|kind| kind == Kind::Route.singular())
}

/// True if a problem began on routes with the team's prefix before the team's start, and harms none
/// of its present routes. These routes had another owner.
pub(super) fn is_inherited(
    problem: &FoundProblem,
    visibility: &Visibility,
    config: &Config,
    start_ms: u64,
) -> bool {
    let names = problem.routes.iter().map(Name::as_str);
    let own: Vec<&str> = names.filter(|route| visibility.includes(route)).collect();
    let is_harming =
        problem.ended_ms.is_none() && own.iter().any(|route| config.routes.contains_key(*route));
    problem.since_ms < start_ms && !own.is_empty() && !is_harming
}

/// Returns a problem as the team of this visibility may see it, or `None` if it does not harm the
/// team.
pub(super) fn restrict(
    mut problem: FoundProblem,
    visibility: &Visibility,
    config: &Config,
    authorship: &dyn Fn(Revision) -> Authorship,
) -> Option<FoundProblem> {
    let own_revision = problem
        .revision
        .filter(|revision| authorship(*revision) != Authorship::Foreign);
    let mut own_causes = causes::further(&problem);
    own_causes.retain(|revision| authorship(*revision) != Authorship::Foreign);
    let is_own = own_revision == problem.revision
        && problem
            .routes
            .iter()
            .all(|route| visibility.includes(route.as_str()))
        && has_own_subject(&problem, visibility, config, authorship);
    if is_own {
        adapt_advice(&mut problem.next, visibility);
        problem
            .involves
            .retain(|object| is_own_object(object, visibility));
        causes::add(&mut problem, own_causes);
        return Some(problem);
    }

    problem
        .routes
        .retain(|route| visibility.includes(route.as_str()));
    let mut summary = if problem.routes.is_empty() {
        summarize_cluster_fault(&problem)?
    } else {
        let mut summary = summarize_routes(&problem, own_revision);
        causes::add(&mut summary, own_causes);
        summary
    };
    summary.severity = problem.severity;
    summary.since_ms = problem.since_ms;
    summary.ended_ms = problem.ended_ms;
    summary.nodes = problem.nodes;
    Some(summary)
}

/// True if the subject is an object or a revision of the team. A new kind of problem has no such
/// subject until it is listed here, because its texts may describe more than the subject.
fn has_own_subject(
    problem: &FoundProblem,
    visibility: &Visibility,
    config: &Config,
    authorship: &dyn Fn(Revision) -> Authorship,
) -> bool {
    let is_for_teams = matches!(
        problem.problem,
        ProblemKind::TargetsOut
            | ProblemKind::TargetsHeld
            | ProblemKind::LimitRefuses
            | ProblemKind::RouteBypassed
            | ProblemKind::CanaryFailed
            | ProblemKind::CanaryWaits
            | ProblemKind::ErrorsUp
            | ProblemKind::UnsafeTraffic
            | ProblemKind::ConfigStuck
            | ProblemKind::FilesDamaged
    );
    if !is_for_teams {
        return false;
    }

    match &problem.about {
        ProblemSubject::Routes { names } => names.iter().all(|name| visibility.includes(name)),
        ProblemSubject::Path { path } => config.is_visible_path(visibility, path),
        ProblemSubject::Revision { revision } => authorship(*revision) == Authorship::Own,
        // A reason belongs to no owner.
        ProblemSubject::Reason { .. } => true,
        subject => is_own_object(subject, visibility),
    }
}

fn is_own_object(subject: &ProblemSubject, visibility: &Visibility) -> bool {
    matches!(subject, ProblemSubject::Object { name, .. } if visibility.includes(name))
}

/// Replaces the next step of a reason by the one for teams.
fn adapt_advice(next: &mut Advice, visibility: &Visibility) {
    next.replace(|slot| {
        let AdviceSlot::Remedy { reason: name } = slot else {
            return None;
        };
        let reason = Reason::all().find(|reason| reason.as_str() == name)?;
        Some(reason.help_for(visibility).next)
    });
}

/// Summarizes a problem whose routes are all the team's.
fn summarize_routes(problem: &FoundProblem, own_revision: Option<Revision>) -> FoundProblem {
    let (fault, command) = match problem.problem {
        ProblemKind::ErrorsUp => ("errors or latency have risen", "gwctl requests"),
        ProblemKind::LimitRefuses => ("a limit refuses most requests", "gwctl requests"),
        ProblemKind::UnsafeTraffic => ("unsafe traffic is refused", "gwctl requests"),
        ProblemKind::TargetsOut => ("targets are unavailable", "gwctl requests"),
        ProblemKind::NameUnresolved => ("the name of a target can't be resolved", "gwctl targets"),
        ProblemKind::ProviderDown => ("an identity provider fails", "gwctl requests"),
        ProblemKind::RouteBypassed => ("requests get past a protection", "gwctl route list"),
        ProblemKind::HandshakesFail | ProblemKind::CertificateEnds => {
            ("a certificate fails", "gwctl traffic")
        }
        _ => ("there is a problem", "gwctl traffic"),
    };
    let names: Vec<String> = problem.routes.iter().map(Name::to_string).collect();
    let noun = if names.len() == 1 { "route" } else { "routes" };
    let what = format!("{fault} on {noun} {}", list_names(&names));
    let clients = "requests to these routes may be affected";
    let about = ProblemSubject::None;
    let mut summary = FoundProblem::new(problem.problem, about, what, clients, command);
    summary.routes.clone_from(&problem.routes);

    match own_revision {
        Some(revision) => {
            summary.what += &format!(", just after revision {revision}");
            summary.advise_revert(". To undo the change: ", revision);
        }
        None => summary.next += ". If the cause is not in your objects, ask the platform",
    }
    summary
}

/// Summarizes a fault that can harm the clients of any owner. Returns `None` for other problems.
fn summarize_cluster_fault(problem: &FoundProblem) -> Option<FoundProblem> {
    // With a subject, some kinds are about a single object.
    let is_of_node = problem.about == ProblemSubject::None;
    let what = match problem.problem {
        ProblemKind::NoQuorum => "the cluster or one of its nodes can't store changes",
        ProblemKind::NodeDown => "a node does not answer",
        ProblemKind::NodeCrashed => "a node has crashed",
        ProblemKind::FloatingIpDown => "an address of the cluster is unavailable",
        ProblemKind::LimitsCutOff => "some nodes don't share their rate limits",
        ProblemKind::ConfigStuck if is_of_node => "a node serves an outdated config",
        ProblemKind::LimitRefuses if is_of_node => "a node refuses most new connections",
        _ => return None,
    };
    let clients = "requests to any route may be affected";
    let next = "ask the platform";
    let about = ProblemSubject::None;
    Some(FoundProblem::new(
        problem.problem,
        about,
        what,
        clients,
        next,
    ))
}
