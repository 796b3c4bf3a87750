//! Forming and joining a cluster, leaving it, removing members, and moving the leadership.

use std::{sync::Arc, time::Duration};

use model::{
    NodeId,
    api::{
        FreezeConfig, InitCluster, JoinCluster, JoinRequest, JoinResult, LeaveCluster, NewCluster,
        RaiseFeatureLevel, Reconnect, ReconnectResult, RemoveMember, TransferLeadership,
        TransferResult, UnfreezeConfig,
    },
    cluster::{ClusterChange, ClusterOutcome},
    feature::supported_level,
};

use super::{
    audit,
    write::{WriteOptions, catch_up, check_still_allowed},
};
use crate::{
    admin::server::{Answer, ApiError, Call, Context, reply},
    cluster::handle::ClusterHandle,
    node::Node,
    tasks::quotas::removal,
    traffic::LostMember,
};

endpoints!(
    init,
    join,
    leave,
    remove,
    freeze,
    unfreeze,
    raise_level,
    reconnect,
    transfer
);

/// How long to wait until this node has applied a change that the leader has committed.
const APPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest reason for a freeze, in bytes.
const REASON_BYTES_MAX: usize = 300;

/// Proposes a cluster change, and waits until this node has applied it.
pub(super) async fn propose(
    cluster: &ClusterHandle,
    call: &Context,
    change: ClusterChange,
) -> Result<(), ApiError> {
    let options = WriteOptions::read(call)?;
    check_still_allowed(cluster, call)?;

    let author = &call.caller.label;
    let what = variant_name(&change);
    let action = options.action();
    let key = options.idempotency_key();
    let outcome = cluster
        .consensus
        .act(change, author, action, key, options.timeout())
        .await;
    tracing::info!(
        target: "audit",
        author,
        token_id = call.caller.token_id,
        what,
        outcome = ?outcome,
        "cluster"
    );

    outcome_to_result(outcome?)?;
    // The change is committed, so it's done even if this node takes longer to apply it.
    let _ = cluster.consensus.read_barrier(APPLY_TIMEOUT).await;
    Ok(())
}

/// Returns the type of a change for the log, such as `Freeze`.
fn variant_name(change: &ClusterChange) -> String {
    let debug = format!("{change:?}");
    debug.split(' ').next().unwrap_or_default().to_owned()
}

fn outcome_to_result(outcome: ClusterOutcome) -> Result<(), ApiError> {
    match outcome {
        ClusterOutcome::Done | ClusterOutcome::Admitted(_) | ClusterOutcome::Purged(_) => Ok(()),
        ClusterOutcome::Refused { code, reason } => Err(ApiError::from_code(code, reason)),
    }
}

async fn init(node: Arc<Node>, call: Call<InitCluster>) -> Answer<NewCluster> {
    let formed = node.form(call.body.advertise.clone()).await?;
    tracing::info!(
        target: "audit",
        author = call.caller.label,
        token_id = call.caller.token_id,
        cluster = formed.cluster_id,
        "formed"
    );
    reply::json(&formed)
}

async fn join(node: Arc<Node>, call: Call<JoinCluster>) -> Answer<JoinResult> {
    let JoinRequest {
        address,
        token,
        advertise,
    } = &call.body;
    let joined = node.join(address, token, advertise.clone()).await?;
    tracing::info!(
        target: "audit",
        author = call.caller.label,
        token_id = call.caller.token_id,
        id = %joined.node_id,
        "joined"
    );
    reply::json(&joined)
}

async fn leave(node: Arc<Node>, call: Call<LeaveCluster>) -> Answer<()> {
    let cluster = &*node.cluster()?;
    remove_member(&node, cluster, &call, cluster.identity.node_id).await
}

/// Removes a member. Repeating this has no effect.
async fn remove_member(
    node: &Node,
    cluster: &ClusterHandle,
    call: &Context,
    node_id: NodeId,
) -> Answer<()> {
    let options = WriteOptions::read(call)?;
    let has_counts = Box::pin(removal::collect_counts(cluster, node_id)).await;
    // This comes second, so that the statistics have all requests that a quota has counted.
    Box::pin(crate::traffic::hand_over_before_removal(
        &node.traffic,
        cluster,
        node_id,
    ))
    .await;
    let silence = cluster.silences()(node_id);
    let before = cluster.consensus.cluster().borrow().clone();

    let committing = commit_removal(cluster, call, &options, node_id);
    if let Err(error) = Box::pin(committing).await {
        // After a timeout, the removal may still happen.
        if !error.is_timeout() || !has_counts {
            Box::pin(removal::cancel(cluster, node_id)).await;
        }
        return Err(error);
    }
    if !has_counts {
        crate::node::crashes::record_lost(node, node_id, silence);
        if let Some(member) = before.nodes.get(&node_id) {
            let lost = LostMember::new(node_id, member);
            let report = crate::node::crashes::ReportCrashes::new(node, cluster);
            tokio::join!(Box::pin(cluster.ask(&lost)), Box::pin(cluster.ask(&report)));
        }
    }
    Ok(reply::empty())
}

async fn commit_removal(
    cluster: &ClusterHandle,
    call: &Context,
    options: &WriteOptions,
    node_id: NodeId,
) -> Result<(), ApiError> {
    // A removed node may repeat `leave`, so skip the check that would refuse it.
    let has_already_left =
        node_id == cluster.identity.node_id && cluster.consensus.was_removed_itself();
    if !has_already_left {
        check_still_allowed(cluster, call)?;
    }

    let author = &call.caller.label;
    let action = options.action();
    let key = options.idempotency_key();
    let outcome = cluster
        .consensus
        .remove(node_id, author, action, key, options.timeout())
        .await;
    tracing::info!(
        target: "audit",
        author,
        token_id = call.caller.token_id,
        what = "Remove",
        outcome = ?outcome,
        "cluster"
    );
    outcome_to_result(outcome?)
}

async fn remove(node: Arc<Node>, call: Call<RemoveMember>) -> Answer<()> {
    let cluster = &*node.cluster()?;
    remove_member(&node, cluster, &call, call.parameters.id).await
}

async fn freeze(node: Arc<Node>, call: Call<FreezeConfig>) -> Answer<()> {
    let reason = call.body.reason.clone();
    if reason.trim().is_empty()
        || reason.len() > REASON_BYTES_MAX
        || reason.chars().any(char::is_control)
    {
        return Err(ApiError::invalid("reason must be a line of 1 to 300 bytes"));
    }

    let cluster = &*node.cluster()?;
    let by = call.caller.label.clone();
    propose(cluster, &call, ClusterChange::Freeze { reason, by }).await?;
    Ok(reply::empty())
}

async fn unfreeze(node: Arc<Node>, call: Call<UnfreezeConfig>) -> Answer<()> {
    let cluster = &*node.cluster()?;
    propose(cluster, &call, ClusterChange::Unfreeze).await?;
    Ok(reply::empty())
}

async fn raise_level(node: Arc<Node>, call: Call<RaiseFeatureLevel>) -> Answer<()> {
    let cluster = &*node.cluster()?;
    let level = supported_level();
    propose(cluster, &call, ClusterChange::RaiseFeatureLevel { level }).await?;
    Ok(reply::empty())
}

async fn reconnect(node: Arc<Node>, call: Call<Reconnect>) -> Answer<ReconnectResult> {
    let cluster = &*node.cluster()?;
    let reached = cluster
        .consensus
        .reconnect(call.body.addresses.clone())
        .await?;
    tracing::info!(
        target: "audit",
        author = call.caller.label,
        token_id = call.caller.token_id,
        ?reached,
        "reconnected"
    );
    reply::json(&ReconnectResult { reached })
}

async fn transfer(node: Arc<Node>, call: Call<TransferLeadership>) -> Answer<TransferResult> {
    let options = WriteOptions::read(&call)?;
    let cluster = &*node.cluster()?;
    // A transfer is not a log entry, so the leader does not check the token.
    catch_up(cluster, &call, options.timeout()).await?;

    let leader = cluster
        .consensus
        .transfer(call.body.to, options.timeout())
        .await?;
    tracing::info!(
        target: "audit",
        author = call.caller.label,
        token_id = call.caller.token_id,
        %leader,
        "the leadership was transferred"
    );
    audit::record(cluster, &call, String::new()).await?;
    reply::json(&TransferResult { leader })
}
