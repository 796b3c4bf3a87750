//! Collects the problems that the nodes have found.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use base::clock;
use model::{
    NodeId,
    api::{FoundProblem, ListProblems, ProblemKind, ProblemReport},
};

use crate::{
    admin::server::{Answer, Call, reply},
    cluster::questions::Answers,
    doctor::{self, CheckReport, Examine},
    node::Node,
};

endpoints!(list);

/// Time limit for the nodes to answer. A timeout is part of the report.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(1_500);
/// The maximum number of problems from one node. Each problem is compared with all others.
const PROBLEMS_MAX: usize = 500;

async fn list(node: Arc<Node>, _: Call<ListProblems>) -> Answer<ProblemReport> {
    let member = &*node.member().await?;
    let Answers { answers, mut silent } = member.ask_within(&Examine, ANSWER_TIMEOUT).await;
    let scaled_in = member.scaled_in(node.settings.cluster_size);
    silent.retain(|id| !scaled_in.contains(id));
    let mut problems = merge(&answers);
    problems.extend(doctor::compare(&answers, clock::unix_ms(), |id| member.name_of(id)));
    problems.sort_by(|a, b| (a.problem, &a.subject).cmp(&(b.problem, &b.subject)));
    let (checks, nodes) = (ProblemKind::ALL.len(), answers.into_keys().collect());
    reply::json(&ProblemReport { problems, checks, nodes, silent })
}

/// Merges identical problems from several nodes. Problems without a subject are node-specific.
fn merge(answers: &BTreeMap<NodeId, CheckReport>) -> Vec<FoundProblem> {
    let mut merged: Vec<FoundProblem> = Vec::new();
    for problem in answers.values().flat_map(|examined| examined.problems.iter().take(PROBLEMS_MAX)) {
        let is_same = |known: &&mut FoundProblem| {
            known.problem == problem.problem && known.subject == problem.subject && known.what == problem.what
        };
        match merged.iter_mut().find(is_same) {
            Some(known) => {
                known.nodes.extend(&problem.nodes);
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
        let examined = |problem| CheckReport { problems: vec![problem], settings: BTreeMap::new() };
        let answers = BTreeMap::from([
            (NodeId(1), examined(problem(1, 9, "1 of 3"))),
            (NodeId(2), examined(problem(2, 7, "1 of 3"))),
            (NodeId(3), examined(problem(3, 8, "2 of 3"))),
        ]);
        let merged = merge(&answers);
        assert_eq!(merged.len(), 2);
        assert_eq!((merged[0].since_ms, &merged[0].nodes[..]), (7, &[NodeId(1), NodeId(2)][..]));
    }
}
