//! Finds the requests, on all nodes, that would match another route after a planned change, or that
//! would lose a protection.

use std::{sync::Arc, time::Duration};

use gateway_proxy::{Effects, Gateway, MatchedNames, RecentRequest};
use model::{Config, Kind, Op, Revision, Scope, api::Unprotected};

use crate::{
    admin::server::Refusal,
    node::{Node, questions::GetRecentRequests},
};

/// How long a plan waits for the requests of other nodes. Late nodes are left out.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the effects on requests if `ops` were applied to `config`. Fails while another node
/// serves a change first, because only that node may compile the change.
pub(crate) async fn find(
    node: &Node,
    scope: &Scope,
    config: &Config,
    ops: Vec<Op>,
) -> Result<Effects, Refusal> {
    if !ops.iter().any(affects_requests) {
        return Ok(Effects::default());
    }
    let after = config.with_ops(&ops);
    let names = MatchedNames::new(&[config, &after]);
    let Some(member) = node.member.get() else {
        return Ok(Effects::default());
    };

    let answers = member
        .ask_within(&GetRecentRequests(names), ANSWER_TIMEOUT)
        .await
        .answers;
    let requests: Vec<RecentRequest> = answers.into_values().flatten().collect();
    let plan = node
        .with_gateway(Gateway::plan)
        .map_err(|_| Refusal::draining())?;
    if let Some(revision) = plan.config().held_back {
        if !scope.is_all() {
            let detail = "the platform tries a change on one node: try again when it has ended";
            return Err(raft::Error::Unconfirmed(detail.to_owned()).into());
        }
        let detail = format!(
            "revision {revision} is on one node first, and only that node can preview a change. \
             Ask that node, or wait: see `gwctl rollout status`"
        );
        return Err(raft::Error::Unconfirmed(detail).into());
    }

    Ok(plan.effects_in(scope, config, &after, &requests))
}

/// Returns the requests that have lost a protection by `ops`, which were applied to `before` and
/// have created `revision`.
pub(super) async fn find_unprotected(
    node: &Node,
    scope: &Scope,
    before: Arc<Config>,
    ops: Vec<Op>,
    revision: Revision,
) -> Vec<Unprotected> {
    let can_lose_protection = !before.policies.is_empty()
        && !before.routes.is_empty()
        && ops.iter().any(affects_requests);
    if !can_lose_protection {
        return Vec::new();
    }
    let Ok(plan) = node.with_gateway(Gateway::plan) else {
        return Vec::new();
    };

    // The committed config saves parsing the change again, unless it has other changes too.
    let committed = node
        .member
        .get()
        .map(|member| member.consensus.config().borrow().clone());
    let new = match committed {
        Some(config) if config.revision == revision && revision == before.revision.next() => config,
        _ => Arc::new(before.with_ops(&ops)),
    };
    let old = before.clone();
    let local_scope = scope.clone();

    // Most writes remove no protection, and must not wait for other nodes. So the others are only
    // asked if this node's own recent requests show a loss.
    let requests = node
        .traffic
        .samples
        .recent_requests(&MatchedNames::new(&[&*old, &*new]));
    let finding = panics::spawn_blocking(move || {
        plan.effects_in(&local_scope, &old, &new, &requests)
            .unprotected
    });
    let local = finding.await.unwrap_or_default();
    if local.is_empty() {
        return local;
    }
    find(node, scope, &before, ops)
        .await
        .map_or(local, |effects| effects.unprotected)
}

fn affects_requests(op: &Op) -> bool {
    matches!(
        op.kind(),
        Kind::Route | Kind::Policy | Kind::Requirement | Kind::Team
    )
}
