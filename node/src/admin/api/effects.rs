//! Finds the effects of a change on the requests of all nodes, and the data plane's warnings.

use std::{ops::Range, sync::Arc, time::Duration};

use base::clock::Timestamp;
use gateway_check::Effects;
use gateway_proxy::{CompiledConfig, Gateway, MatchedNames, RecentRequest};
use model::{
    Config, Kind, Op, Revision, Visibility,
    api::{LossKind, Unprotected, WriteResult},
};

use super::{
    warnings::{WARNINGS_MAX, routing_ops},
    write::read_intent,
};
use crate::{
    admin::server::{ApiError, Context},
    node::{Node, queries::GetRecentRequests},
};

/// How long a plan waits for the requests of other nodes. Late nodes are left out.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the effects on requests if `ops` were applied to `config`. Fails while another node
/// serves a change first, because only that node may compile the change. `undone` has the
/// revisions that `ops` revert or roll back.
pub(crate) async fn find(
    node: &Node,
    visibility: &Visibility,
    config: &Config,
    ops: &[Op],
    undone: Range<Revision>,
) -> Result<Effects, ApiError> {
    let ops = routing_ops(ops);
    if ops.is_empty() {
        return Ok(Effects::default());
    }
    let after = config.with_ops(&ops);
    let after = after.into_committed(config, &ops, &undone, Timestamp::now());
    let mut requests = Vec::new();
    let needs_requests = ops.iter().any(affects_requests);
    if needs_requests && let Some(cluster) = node.cluster.get() {
        let query = GetRecentRequests(MatchedNames::new(&[config, &after]));
        let answers = cluster.ask_within(&query, ANSWER_TIMEOUT).await.answers;
        requests.extend(answers.into_values().flatten());
    }

    let compiled = node
        .with_gateway(Gateway::compiled_config)
        .map_err(|_| ApiError::draining())?;
    if let Some(revision) = compiled.config().held_back {
        if !needs_requests {
            return Ok(Effects::default());
        }
        if !visibility.is_all() {
            let detail = "the platform tries a change on one node: try again when it has ended";
            return Err(raft::Error::Unconfirmed(detail.to_owned()).into());
        }
        let detail = format!(
            "revision {revision} is on one node first, and only that node can preview a change. \
             Ask that node, or wait: see `gwctl rollout status`"
        );
        return Err(raft::Error::Unconfirmed(detail).into());
    }

    let configs = [config.clone(), after].map(Arc::new);
    Ok(compute(compiled, visibility, configs, ops, requests).await)
}

/// Returns the effects of the [`routing_ops`] that were applied to `before`, and have created
/// `revision`. It does not look for reroutes.
pub(super) async fn find_applied(
    node: &Node,
    visibility: &Visibility,
    before: Arc<Config>,
    ops: Vec<Op>,
    undone: Range<Revision>,
    revision: Revision,
) -> Option<Effects> {
    let compiled = node.with_gateway(Gateway::compiled_config).ok()?;
    if ops.is_empty() || compiled.config().held_back.is_some() {
        return None;
    }

    // The committed config saves parsing the change again, unless it has other changes too.
    let committed = node
        .cluster
        .get()
        .map(|cluster| cluster.consensus.config().borrow().clone());
    let new = match committed {
        Some(config) if config.revision == revision && revision == before.revision.next() => config,
        _ => {
            let after = before.with_ops(&ops);
            Arc::new(after.into_committed(&before, &ops, &undone, Timestamp::now()))
        }
    };

    // Most writes remove no protection, and must not wait for the requests of other nodes.
    let effects = compute(
        compiled,
        visibility,
        [before.clone(), new],
        ops.clone(),
        Vec::new(),
    )
    .await;
    if effects.unprotected.is_empty() {
        return Some(effects);
    }
    Some(
        find(node, visibility, &before, &ops, undone)
            .await
            .unwrap_or(effects),
    )
}

/// Adds to the result of a dry run what the write would have to confirm.
pub(super) async fn add_confirmation(
    node: &Node,
    call: &Context,
    config: &Config,
    ops: &[Op],
    undone: Range<Revision>,
    prunes_all: bool,
    planned: &mut WriteResult,
) {
    let intent = read_intent(call, prunes_all);
    let Some(losses) = node
        .preview_gate(&call.caller.visibility, config, ops, undone, intent)
        .await
    else {
        return;
    };

    // `unprotected` already describes the losses of routes.
    let others = losses
        .violations
        .iter()
        .filter(|loss| !loss.path.starts_with("routes."));
    let mut warnings: Vec<String> = others.map(ToString::to_string).collect();
    if losses.unprotect.is_empty() {
        warnings.push(format!(
            "only the platform can confirm this change: {losses}"
        ));
    }
    planned.warnings.splice(..0, warnings);
    planned.unprotect = losses.unprotect;
}

/// Runs [`gateway_check::effects`] on a thread of its own.
async fn compute(
    compiled: Arc<CompiledConfig>,
    visibility: &Visibility,
    [before, after]: [Arc<Config>; 2],
    ops: Vec<Op>,
    requests: Vec<RecentRequest>,
) -> Effects {
    let visibility = visibility.clone();
    let first_name = ops.first().map(Op::name);
    let unknown = first_name.map(|name| Unprotected::new(name, name, LossKind::Unknown));
    let finding = panics::spawn_blocking(move || {
        gateway_check::effects(&compiled, &visibility, &before, &after, &ops, &requests)
    });

    // After a panic, a pipeline must not take an empty list for safety.
    let mut effects = finding.await.unwrap_or_else(|_| Effects {
        unprotected: Vec::from_iter(unknown),
        warnings: vec!["a bug has ended the preview of this change: please report it".to_owned()],
        ..Effects::default()
    });
    effects.warnings.truncate(WARNINGS_MAX);
    effects
}

fn affects_requests(op: &Op) -> bool {
    matches!(
        op.kind(),
        Kind::Route | Kind::Policy | Kind::Requirement | Kind::Team | Kind::Schema
    )
}
