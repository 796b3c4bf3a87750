//! Collects the problems that the nodes have found, and ranks them.

use std::{
    cmp::{Ordering, Reverse},
    collections::BTreeMap,
    time::Duration,
};

use base::clock::Timestamp;
use model::{
    NodeId,
    api::{FoundProblem, ProblemKind, ProblemReport},
};

use super::{CheckReport, Examine, settings::compare};
use crate::{
    cluster::{member::Member, questions::Answers},
    node::Node,
};

/// Time limit for the nodes to answer. A timeout is part of the report.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(1_500);
/// The maximum number of problems from one node. Each problem is compared with all others.
const PROBLEMS_MAX: usize = 500;

/// Asks all nodes for their problems.
pub(crate) async fn report(node: &Node, member: &Member) -> ProblemReport {
    let Answers {
        answers,
        mut silent,
    } = member.ask_within(&Examine, ANSWER_TIMEOUT).await;
    let scaled_in = member.scaled_in(node.settings.cluster_size);
    silent.retain(|id| !scaled_in.contains(id));

    let mut problems = merge(&answers);
    problems.extend(compare(&answers, Timestamp::now().as_millis(), |id| {
        member.name_of(id)
    }));
    problems.sort_by(rank);
    let checks = ProblemKind::ALL.len();
    let nodes = answers.into_keys().collect();
    ProblemReport {
        problems,
        checks,
        nodes,
        silent,
    }
}

/// Orders problems by urgency: open before ended, critical before warnings, and then by the harm to
/// clients.
fn rank(one: &FoundProblem, other: &FoundProblem) -> Ordering {
    let class = |found: &FoundProblem| (found.ended_ms.map(Reverse), found.severity);
    let harm = |found: &FoundProblem| found.impact.map_or(-1.0, |impact| impact.harmed_per_s);
    let names = (one.problem, &one.subject).cmp(&(other.problem, &other.subject));
    class(one)
        .cmp(&class(other))
        .then(harm(other).total_cmp(&harm(one)))
        .then(names)
}

/// Merges the problems of all nodes into one for each cause, with the most urgent description.
/// Problems without a subject are node-specific.
fn merge(answers: &BTreeMap<NodeId, CheckReport>) -> Vec<FoundProblem> {
    let mut all: Vec<&FoundProblem> = answers
        .values()
        .flat_map(|examined| examined.problems.iter().take(PROBLEMS_MAX))
        .collect();

    // A node may see the errors of routes before it knows their cause, which another node has
    // found.
    let lacks_cause =
        |found: &FoundProblem| found.problem == ProblemKind::ErrorsUp && found.revision.is_none();
    all.sort_by(|one, other| {
        lacks_cause(one)
            .cmp(&lacks_cause(other))
            .then_with(|| rank(one, other))
    });

    let mut merged: Vec<FoundProblem> = Vec::new();
    for problem in all {
        let is_same = |known: &&mut FoundProblem| {
            let explains = lacks_cause(problem)
                && !lacks_cause(known)
                && known.impact.is_some()
                && known.ended_ms.is_some() == problem.ended_ms.is_some()
                && problem
                    .routes
                    .iter()
                    .all(|route| known.routes.contains(route));
            let is_same_part = if problem.subject.is_empty() {
                known.what == problem.what
            } else {
                known.subject == problem.subject
            };
            explains || (known.problem == problem.problem && is_same_part)
        };
        match merged.iter_mut().find(is_same) {
            // The problem is still open on another node.
            Some(known) if known.ended_ms.is_some() != problem.ended_ms.is_some() => {}
            Some(known) => {
                known.nodes.extend(&problem.nodes);
                known.nodes.sort_unstable();
                known.nodes.dedup();
                known.since_ms = known.since_ms.min(problem.since_ms);
            }
            None => merged.push(problem.clone()),
        }
    }
    merged
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_problem_that_several_nodes_find_is_reported_once() {
        let problem = |node, since_ms, what: &str| FoundProblem {
            since_ms,
            nodes: vec![NodeId(node)],
            ..FoundProblem::new(ProblemKind::TargetsOut, "orders", what, "", "")
        };
        let examined = |problem| CheckReport {
            problems: vec![problem],
            settings: BTreeMap::new(),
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
    fn harm_to_clients_comes_first_and_ended_problems_last() {
        let problem = |kind| FoundProblem::new(kind, "", "", "", "");
        let harmful = |share, harmed_per_s| FoundProblem {
            impact: Some(model::api::Impact {
                symptom: model::rollout::Reason::Errors,
                usual: 0.0,
                share,
                peak: share,
                harmed_per_s,
            }),
            routes: vec![model::Name::new("orders").unwrap()],
            ..problem(ProblemKind::ErrorsUp).critical()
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
            problem(ProblemKind::NodeDown).critical(),
            problem(ProblemKind::TargetsOut),
            ended,
        ];
        assert!(ranked.is_sorted_by(|one, other| rank(one, other).is_lt()));
    }
}
