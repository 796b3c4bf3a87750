//! Forming and joining a cluster, leaving it, removing members, and moving the leadership.

use std::{sync::Arc, time::Duration};

use http::StatusCode;
use model::{
    NodeId,
    api::{FreezeRequest, InitRequest, JoinRequest, ReconnectRequest, ReconnectResult, TransferRequest},
    cluster::{ClusterChange, ClusterOutcome},
};

use crate::{
    admin::{
        Answer, Call, audit,
        reply::{self, Refusal},
        write::{WriteOptions, catch_up, check_still_allowed},
    },
    cluster::member::Member,
    node::Node,
};

/// How long to wait until this node has applied a change that the leader has committed.
const APPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest reason for a freeze, in bytes.
const REASON_BYTES_MAX: usize = 300;

/// Makes a change to the cluster. The next request to this node sees it.
pub(super) async fn propose(member: &Member, call: &Call, change: ClusterChange) -> Result<(), Refusal> {
    let options = WriteOptions::read(call)?;
    check_still_allowed(member, call)?;
    let author = &call.caller.label;
    let what = format!("{change:?}").split(' ').next().unwrap_or_default().to_owned();
    let (action, key) = (options.action(), options.idempotency_key());
    let outcome = member.consensus.act(change, author, action, key, options.timeout()).await;
    tracing::info!(target: "audit", author, token_id = call.caller.token_id, what, outcome = ?outcome, "cluster");
    outcome_to_result(outcome?)?;
    // The change is committed, so it's done even if this node takes longer to apply it.
    let _ = member.consensus.read_barrier(APPLY_TIMEOUT).await;
    Ok(())
}

fn outcome_to_result(outcome: ClusterOutcome) -> Result<(), Refusal> {
    match outcome {
        ClusterOutcome::Done | ClusterOutcome::Admitted(_) | ClusterOutcome::Purged(_) => Ok(()),
        ClusterOutcome::Refused { code, reason } => Err(Refusal::of_code(code, reason)),
    }
}

/// `POST /v1/cluster/init`
pub(super) async fn init(node: Arc<Node>, call: Call) -> Answer {
    let request: InitRequest = call.json()?;
    let formed = node.form(request.advertise).await?;
    tracing::info!(target: "audit", author = call.caller.label, token_id = call.caller.token_id, cluster = formed.cluster_id, "formed");
    reply::json(StatusCode::CREATED, &formed)
}

/// `POST /v1/cluster/join`
pub(super) async fn join(node: Arc<Node>, call: Call) -> Answer {
    let request: JoinRequest = call.json()?;
    let joined = node.join(&request.address, &request.token, request.advertise).await?;
    tracing::info!(target: "audit", author = call.caller.label, token_id = call.caller.token_id, id = %joined.node_id, "joined");
    reply::json(StatusCode::CREATED, &joined)
}

/// `POST /v1/cluster/leave`: the answering node leaves.
pub(super) async fn leave(node: Arc<Node>, call: Call) -> Answer {
    let member = node.member.read().await;
    let member = member.as_ref().ok_or_else(Refusal::not_in_cluster)?;
    remove_member(&node, member, &call, member.identity.node_id).await
}

/// Removes a member. Repeating this has no effect.
async fn remove_member(node: &Node, member: &Member, call: &Call, node_id: NodeId) -> Answer {
    let options = WriteOptions::read(call)?;
    crate::traffic::hand_over_before_removal(&node.traffic, member, node_id).await;
    // A removed node may repeat `leave`, so skip the check that would refuse it.
    if node_id != member.identity.node_id || !member.consensus.was_removed_itself() {
        check_still_allowed(member, call)?;
    }
    let (author, action, key) = (&call.caller.label, options.action(), options.idempotency_key());
    let outcome = member.consensus.remove(node_id, author, action, key, options.timeout()).await;
    tracing::info!(target: "audit", author, token_id = call.caller.token_id, what = "Remove", outcome = ?outcome, "cluster");
    outcome_to_result(outcome?)?;
    reply::done()
}

/// `DELETE /v1/cluster/members/ID`
pub(super) async fn remove(node: Arc<Node>, call: Call) -> Answer {
    let member = node.member.read().await;
    let member = member.as_ref().ok_or_else(Refusal::not_in_cluster)?;
    let id = call.arguments.first().and_then(|id| id.parse().ok()).map(NodeId);
    let node_id = id.ok_or_else(|| Refusal::invalid("a node's id is a number"))?;
    remove_member(&node, member, &call, node_id).await
}

/// `PUT /v1/cluster/freeze`
pub(super) async fn freeze(node: Arc<Node>, call: Call) -> Answer {
    let FreezeRequest { reason } = call.json()?;
    if reason.trim().is_empty() || reason.len() > REASON_BYTES_MAX || reason.chars().any(char::is_control) {
        return Err(Refusal::invalid("reason must be a line of 1 to 300 bytes"));
    }
    let member = node.member.read().await;
    let member = member.as_ref().ok_or_else(Refusal::not_in_cluster)?;
    let by = call.caller.label.clone();
    propose(member, &call, ClusterChange::Freeze { reason, by }).await?;
    reply::done()
}

/// `DELETE /v1/cluster/freeze`
pub(super) async fn unfreeze(node: Arc<Node>, call: Call) -> Answer {
    let member = node.member.read().await;
    let member = member.as_ref().ok_or_else(Refusal::not_in_cluster)?;
    propose(member, &call, ClusterChange::Unfreeze).await?;
    reply::done()
}

/// `POST /v1/cluster/reconnect`: looks for the other members at new addresses.
pub(super) async fn reconnect(node: Arc<Node>, call: Call) -> Answer {
    let request: ReconnectRequest = call.json()?;
    let member = node.member.read().await;
    let member = member.as_ref().ok_or_else(Refusal::not_in_cluster)?;
    let reached = member.consensus.reconnect(request.addresses).await?;
    tracing::info!(target: "audit", author = call.caller.label, token_id = call.caller.token_id, ?reached, "reconnected");
    reply::json(StatusCode::OK, &ReconnectResult { reached })
}

/// `POST /v1/cluster/transfer`
pub(super) async fn transfer(node: Arc<Node>, call: Call) -> Answer {
    let request: TransferRequest = call.json()?;
    let options = WriteOptions::read(&call)?;
    let member = node.member.read().await;
    let member = member.as_ref().ok_or_else(Refusal::not_in_cluster)?;
    // A transfer is not a log entry, so the leader does not check the token.
    catch_up(member, &call, options.timeout()).await?;
    let leader = member.consensus.transfer(request.to, options.timeout()).await?;
    tracing::info!(target: "audit", author = call.caller.label, token_id = call.caller.token_id, %leader, "the leadership was transferred");
    audit::record(member, &call, String::new()).await?;
    reply::json(StatusCode::OK, &serde_json::json!({ "leader": leader }))
}
