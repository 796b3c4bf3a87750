//! Finds recent requests, on all nodes, that would match another route after a planned change.

use std::time::Duration;

use gateway::{Gateway, MatchedNames, RecentRequest};
use model::{Change, Config, Kind, Op, api::Reroute};

use crate::node::{Node, questions::GetRecentRequests};

/// How long a plan waits for the requests of other nodes. Late nodes are left out.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the recent requests that would get another route if `ops` were applied to `config`.
pub(super) async fn find(node: &Node, config: &Config, ops: Vec<Op>) -> Vec<Reroute> {
    if !ops.iter().any(|op| op.target().0 == Kind::Route) {
        return Vec::new();
    }
    let mut after = config.clone();
    after.apply(&Change { base: config.revision, ops });
    let names = MatchedNames::new(&[config, &after]);
    let requests: Vec<RecentRequest> = {
        let member = node.member.read().await;
        let Some(member) = &*member else { return Vec::new() };
        let question = GetRecentRequests(names);
        let asked = member.ask_within(&question, ANSWER_TIMEOUT);
        asked.await.answers.into_values().flatten().collect()
    };
    match node.with_gateway(Gateway::plan) {
        Ok(plan) if !requests.is_empty() => plan.reroutes(config, &after, &requests),
        _ => Vec::new(),
    }
}
