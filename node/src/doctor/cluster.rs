//! Collects the problems that the nodes have found, and ranks them.

use std::{
    cmp::{Ordering, Reverse},
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use base::clock::Timestamp;
use model::{
    NodeId, Revision, Visibility,
    api::{AdviceSlot, FoundProblem, ProblemKind, ProblemReport, ProblemSubject},
    feature::supported_level,
    gate::{self, Intent},
};
use raft::Past;

use super::{
    CheckReport, Examine, causes, list_names,
    settings::compare,
    teams::{self, Authorship},
};
use crate::{
    blame,
    cluster::{handle::ClusterHandle, queries::Answers},
    node::Node,
};

/// Time limit for the nodes to answer. A timeout is part of the report.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(1_500);

/// Asks all nodes for their problems, and returns those that a caller with this visibility may see.
pub(crate) async fn report(
    node: &Node,
    cluster: &ClusterHandle,
    visibility: &Visibility,
) -> ProblemReport {
    let Answers {
        mut answers,
        mut silent,
    } = cluster.ask_within(&Examine, ANSWER_TIMEOUT).await;
    let scaled_in = cluster.scaled_in(node.settings.cluster_size);
    silent.retain(|id| !scaled_in.contains(id));

    // This comes before the merge, which would mix the problems of several owners.
    if !visibility.is_all() {
        restrict_to_team(&mut answers, cluster, visibility);
    }

    let mut problems = merge(&answers);
    let past = cluster.consensus.past();
    // A later change of the same objects hides that a guard has reverted a revision.
    let is_undone =
        |revision| past.is_undone(revision) || blame::is_reverted_by_guard(&past, revision);
    for problem in &mut problems {
        causes::mention(problem, is_undone, |revision| {
            past.history.can_undo(revision)
        });
        withdraw_revert(problem, is_undone);
    }
    complete_reverts(node, &past, visibility, &mut problems).await;
    for problem in &mut problems {
        problem.next.finish();
    }

    let mut notes = Vec::from_iter(note_pending_check(&answers));
    notes.extend(note_unjudged_routes(&answers, visibility));
    if visibility.is_all() {
        let now_ms = Timestamp::now().as_millis();
        problems.extend(compare(&answers, now_ms, |id| cluster.name_of(id)));
        notes.extend(advise_higher_level(cluster));
    }
    problems.sort_by(compare_urgency);

    ProblemReport {
        problems,
        checks: ProblemKind::ALL.len(),
        nodes: answers.into_keys().collect(),
        silent,
        notes,
    }
}

/// Replaces the problems of each node by those that a team may see.
fn restrict_to_team(
    answers: &mut BTreeMap<NodeId, CheckReport>,
    cluster: &ClusterHandle,
    visibility: &Visibility,
) {
    let past = cluster.consensus.past();
    let authorship = |revision: Revision| Authorship::find(&past, visibility, revision);
    let state = cluster.consensus.cluster().borrow().clone();
    let start_ms = state.visible_from_s(visibility) * 1_000;
    for report in answers.values_mut() {
        report.problems = std::mem::take(&mut report.problems)
            .into_iter()
            .filter(|problem| !teams::is_inherited(problem, visibility, &past.config, start_ms))
            .filter_map(|problem| teams::restrict(problem, visibility, &past.config, &authorship))
            .collect();
    }
}

/// Replaces the advice to revert a revision that is already undone. A problem can outlast its
/// revision, and is still listed after its end.
fn withdraw_revert(problem: &mut FoundProblem, is_undone: impl Fn(Revision) -> bool) {
    if let Some(revision) = problem.revision
        && is_undone(revision)
    {
        replace_revert(problem, &format!("revision {revision} is already undone"));
    }
}

/// Replaces the command that reverts the problem's revision.
fn replace_revert(problem: &mut FoundProblem, text: &str) {
    problem
        .next
        .replace(|slot| (*slot == AdviceSlot::Revert).then(|| text.to_owned()));
}

/// Adds `--unprotect` to each advice to revert a revision that has added a protection.
async fn complete_reverts(
    node: &Node,
    past: &Past,
    visibility: &Visibility,
    problems: &mut [FoundProblem],
) {
    let mut revisions: BTreeSet<Revision> = problems
        .iter()
        .filter_map(|problem| problem.revision)
        .collect();
    // The revert of the open change needs no confirmation.
    let open = past.history.unconfirmed().map(|change| change.revision);
    revisions.retain(|revision| Some(*revision) != open && !past.is_undone(*revision));

    for revision in revisions {
        let Ok(ops) = past.revert(revision) else {
            continue;
        };
        let undone = revision..revision.next();
        let losses = node
            .preview_gate(visibility, &past.config, &ops, undone, Intent::default())
            .await;
        let Some(flag) = losses.and_then(|losses| gate::flag(&losses.unprotect)) else {
            continue;
        };
        let command = format!("gwctl revert {revision} ") + &flag;
        for problem in problems
            .iter_mut()
            .filter(|problem| problem.revision == Some(revision))
        {
            replace_revert(problem, &command);
        }
    }
}

/// Says that problems may be missing, if no node has finished its check of the stored objects.
fn note_pending_check(answers: &BTreeMap<NodeId, CheckReport>) -> Option<String> {
    let is_pending = !answers.is_empty() && answers.values().all(|report| report.is_incomplete);
    is_pending.then(|| {
        "The check of the stored config still runs, so refused objects may be missing. Run \
         `gwctl doctor` again in a few seconds"
            .to_owned()
    })
}

/// Names the visible routes that may have a problem, but that a node had no room to judge.
fn note_unjudged_routes(
    answers: &BTreeMap<NodeId, CheckReport>,
    visibility: &Visibility,
) -> Option<String> {
    let routes: BTreeSet<&String> = answers
        .values()
        .flat_map(|report| &report.unjudged_routes)
        .filter(|route| visibility.includes(route))
        .collect();
    if routes.is_empty() {
        return None;
    }

    let names: Vec<String> = routes.into_iter().cloned().collect();
    Some(format!(
        "Routes that are not listed may have more errors than usual: {}. Run `gwctl traffic`",
        list_names(&names)
    ))
}

/// Says how to raise the feature level, if all members support a higher one. This is no problem,
/// because an operator may keep the level in order to go back.
fn advise_higher_level(cluster: &ClusterHandle) -> Option<String> {
    let cluster_state = cluster.consensus.cluster().borrow().clone();
    let used = cluster_state.feature_level.level;
    let supported = supported_level();
    let is_supported_by_all = cluster_state
        .nodes
        .keys()
        .all(|id| cluster.consensus.feature_level(*id) >= Some(supported));
    if used >= supported || !is_supported_by_all {
        return None;
    }

    Some(format!(
        "The cluster has feature level {used}, and all nodes support level {supported}. Until it \
         is raised, new features need all nodes running. If you won't go back to the older \
         version: gwctl cluster raise-level"
    ))
}

/// Orders problems by urgency: open before ended, critical before warnings, and then by the harm to
/// clients.
fn compare_urgency(left: &FoundProblem, right: &FoundProblem) -> Ordering {
    // `None`, an open problem, sorts first. The most recently ended problem follows.
    let class = |problem: &FoundProblem| (problem.ended_ms.map(Reverse), problem.severity);
    // A problem without a measured impact ranks below any rate, including 0.
    let harm = |problem: &FoundProblem| problem.impact.map_or(-1.0, |impact| impact.harmed_per_s);

    let by_class = class(left).cmp(&class(right));
    let by_harm = harm(right).total_cmp(&harm(left));
    let by_name = (left.problem, &left.subject).cmp(&(right.problem, &right.subject));
    by_class.then(by_harm).then(by_name)
}

/// Merges the problems of all nodes into one for each cause, with the most urgent description.
/// Problems without a subject are node-specific.
fn merge(answers: &BTreeMap<NodeId, CheckReport>) -> Vec<FoundProblem> {
    let mut problems: Vec<&FoundProblem> = answers
        .values()
        .flat_map(|report| &report.problems)
        .collect();

    // Unexplained errors go last, so that they can be merged into a cause that another node has
    // already found.
    problems.sort_by(|left, right| {
        lacks_cause(left)
            .cmp(&lacks_cause(right))
            .then_with(|| compare_urgency(left, right))
    });

    let mut merged: Vec<FoundProblem> = Vec::new();
    let mut positions = BTreeMap::new();
    for problem in problems {
        let duplicate = positions.get(&identity(problem)).copied();
        // Only the errors of a limited number of routes need this search.
        let cause = if lacks_cause(problem) {
            merged.iter().position(|listed| explains(listed, problem))
        } else {
            None
        };
        let position = duplicate.into_iter().chain(cause).min();
        match position.map(|position| &mut merged[position]) {
            // One node reports the problem as ended, and another as open. The open one ranks
            // higher, so it is already listed.
            Some(listed) if listed.ended_ms.is_some() != problem.ended_ms.is_some() => {}
            Some(listed) => {
                listed.nodes.extend(&problem.nodes);
                listed.nodes.sort_unstable();
                listed.nodes.dedup();
                listed.since_ms = listed.since_ms.min(problem.since_ms);
            }
            None => {
                positions.insert(identity(problem), merged.len());
                merged.push(problem.clone());
            }
        }
    }
    merged
}

/// True for errors of routes that the reporting node can't explain.
fn lacks_cause(problem: &FoundProblem) -> bool {
    problem.problem == ProblemKind::ErrorsUp && problem.revision.is_none()
}

/// True if `cause` accounts for the unexplained errors `effect` on all their routes.
fn explains(cause: &FoundProblem, effect: &FoundProblem) -> bool {
    if lacks_cause(cause) || cause.impact.is_none() {
        return false;
    }
    let covers_routes = effect
        .routes
        .iter()
        .all(|route| cause.routes.contains(route));
    covers_routes
        && cause.consumer == effect.consumer
        && cause.ended_ms.is_some() == effect.ended_ms.is_some()
}

/// Returns what all reports of the same problem share, in any release. Without a subject, that is
/// their text.
fn identity(problem: &FoundProblem) -> (ProblemKind, &str) {
    let text = if problem.about == ProblemSubject::None {
        &problem.what
    } else {
        &problem.subject
    };
    (problem.problem, text)
}

#[cfg(test)]
mod tests {
    use model::{Kind, Name};

    use super::*;

    fn without_subject(kind: ProblemKind) -> FoundProblem {
        FoundProblem::new(kind, ProblemSubject::None, "", "", "")
    }

    #[test]
    fn only_a_revision_in_effect_is_to_be_reverted() {
        let mut problem = without_subject(ProblemKind::ErrorsUp);
        problem.advise_revert("To undo it: ", Revision(10));
        withdraw_revert(&mut problem, |_| false);
        assert_eq!(problem.next.as_str(), "To undo it: gwctl revert 10");
        withdraw_revert(&mut problem, |_| true);
        assert_eq!(
            problem.next.as_str(),
            "To undo it: revision 10 is already undone"
        );
    }

    #[test]
    fn a_problem_that_a_member_of_0_4_0_also_finds_is_the_same_problem() {
        let revision = Revision(7);
        let about = ProblemSubject::Revision { revision };
        let mut ours = FoundProblem::new(ProblemKind::ErrorsUp, about, "", "", "Look");
        ours.advise_revert(". To undo it: ", revision);
        ours.next += ". Or wait";
        let report = CheckReport {
            problems: vec![ours],
            ..CheckReport::default()
        };
        let mut json = serde_json::to_value(&report).unwrap();
        let fields = json["problems"][0].as_object_mut().unwrap();
        fields.retain(|name, _| name != "about" && name != "next_parts");
        assert_eq!(fields["subject"], "revision 7");
        assert_eq!(fields["next"], "Look. To undo it: gwctl revert 7. Or wait");

        let theirs: CheckReport = serde_json::from_value(json).unwrap();
        assert_eq!(theirs.problems[0].about, report.problems[0].about);
        let mut merged = merge(&BTreeMap::from([(NodeId(1), theirs), (NodeId(2), report)]));
        assert_eq!(merged.len(), 1);
        withdraw_revert(&mut merged[0], |_| true);
        assert_eq!(
            merged[0].next.as_str(),
            "Look. To undo it: revision 7 is already undone. Or wait"
        );
    }

    #[test]
    fn a_problem_that_several_nodes_find_is_reported_once() {
        let about = ProblemSubject::object(Kind::Upstream, "orders");
        let problem = |node, since_ms, what: &str| FoundProblem {
            since_ms,
            nodes: vec![NodeId(node)],
            ..FoundProblem::new(ProblemKind::TargetsOut, about.clone(), what, "", "")
        };
        let examined = |problem| CheckReport {
            problems: vec![problem],
            ..CheckReport::default()
        };
        let answers = BTreeMap::from([
            (NodeId(1), examined(problem(1, 9, "1 of 3"))),
            (NodeId(2), examined(problem(2, 7, "1 of 3"))),
            (NodeId(3), examined(problem(3, 8, "2 of 3"))),
        ]);
        let merged = merge(&answers);
        assert_eq!(merged.len(), 1);
        assert_eq!((merged[0].since_ms, merged[0].nodes.len()), (7, 3));
    }

    #[test]
    fn the_problem_of_one_consumer_explains_no_other() {
        let unexplained = |consumer: &str| FoundProblem {
            consumer: Name::new(consumer).ok(),
            ..without_subject(ProblemKind::ErrorsUp)
        };
        let cause = FoundProblem {
            revision: Some(Revision(7)),
            impact: Some(model::api::Impact {
                symptom: model::rollout::Reason::ClientErrors,
                usual: 0.0,
                share: 1.0,
                peak: 1.0,
                harmed_per_s: 1.0,
            }),
            ..unexplained("acme")
        };
        for (consumer, expected) in [("acme", true), ("bolt", false), ("", false)] {
            assert_eq!(explains(&cause, &unexplained(consumer)), expected);
        }
    }

    #[test]
    fn a_note_says_if_no_node_has_checked_the_stored_objects() {
        for (states, has_note) in [([true, true], true), ([true, false], false)] {
            let reports = states.map(|is_incomplete| CheckReport {
                is_incomplete,
                ..CheckReport::default()
            });
            let answers = [NodeId(1), NodeId(2)].into_iter().zip(reports).collect();
            assert_eq!(note_pending_check(&answers).is_some(), has_note);
        }
    }

    #[test]
    fn a_note_names_only_the_unjudged_routes_that_the_caller_may_see() {
        let report = CheckReport {
            unjudged_routes: ["pay.cards", "shop"].map(String::from).into(),
            ..CheckReport::default()
        };
        let answers = BTreeMap::from([(NodeId(1), report)]);
        let note = |team| note_unjudged_routes(&answers, &Visibility::new(Name::new(team).ok()));
        let complete = note_unjudged_routes(&answers, &Visibility::ALL).unwrap();
        assert!(complete.contains(": pay.cards, shop. "), "{complete}");
        assert!(note("pay").unwrap().contains(": pay.cards. "));
        assert_eq!(note("web"), None);
    }

    #[test]
    fn harm_to_clients_comes_first_and_ended_problems_last() {
        let harmful = |share, harmed_per_s| FoundProblem {
            impact: Some(model::api::Impact {
                symptom: model::rollout::Reason::Errors,
                usual: 0.0,
                share,
                peak: share,
                harmed_per_s,
            }),
            routes: vec![Name::new("orders").unwrap()],
            ..without_subject(ProblemKind::ErrorsUp).critical()
        };
        let busy = harmful(0.4, 200.0);
        let quiet = harmful(1.0, 1.0);
        let ended = FoundProblem {
            ended_ms: Some(1),
            ..busy.clone()
        };
        let ranked = [
            busy,
            quiet,
            without_subject(ProblemKind::NodeDown).critical(),
            without_subject(ProblemKind::TargetsOut),
            ended,
        ];
        assert!(ranked.is_sorted_by(|one, other| compare_urgency(one, other).is_lt()));
    }
}
