//! Reports the state of targets in the cluster, and drains them (docs/design/upstreams.md#drains).
//!
//! Every attempt counts at its target until its response, tunnel or connection ends. `gwctl` polls
//! the counts of all nodes, and the admin API does not wait for them, so that wait has no upper
//! limit. A node that does not answer counts as busy.

use std::{sync::Arc, time::Duration};

use base::command_line::shell_quote;
use model::{
    Kind, Name, Upstream,
    api::{
        DrainTarget, GetTargetHealth, TargetHealth, TargetHealthReport, UndrainResult,
        UndrainTarget,
    },
    cluster::ClusterChange,
    drain::canonical_address,
    suggest::unknown_name,
};

use super::{
    cluster::propose,
    write::{WriteOptions, catch_up},
};
use crate::{
    admin::server::{Answer, ApiError, Call, Context, reply},
    cluster::{handle::ClusterHandle, targets::FindTargets},
    node::{Node, wait},
};

endpoints!(targets, drain, undrain);

async fn targets(node: Arc<Node>, call: Call<GetTargetHealth>) -> Answer<TargetHealthReport> {
    let cluster = &*node.cluster()?;
    let GetTargetHealth { upstream, target } = call.parameters.clone();
    let visibility = call.caller.visibility.clone();
    let config = cluster.consensus.config().borrow().clone();
    if let Some(name) = &upstream {
        ApiError::unless_visible(&config, &visibility, Kind::Upstream, name)?;
    }

    let query = FindTargets {
        upstream,
        target,
        visibility,
    };
    reply::json(&query.ask_all(cluster).await)
}

async fn drain(node: Arc<Node>, call: Call<DrainTarget>) -> Answer<()> {
    let upstream = call.parameters.name.clone();
    let address = canonical_address(&call.body.target);
    let cluster = &*node.cluster()?;
    catch_up(cluster, &call, WriteOptions::read(&call)?.timeout()).await?;
    // Rejects unknown targets. A drained target may be gone by now, so a repeat skips the check.
    if !has_drain(cluster, &upstream, &address) {
        find_target(cluster, &upstream, &address).await?;
    }
    switch(cluster, &call, ClusterChange::Drain { upstream, address }).await?;
    Ok(reply::empty())
}

async fn undrain(node: Arc<Node>, call: Call<UndrainTarget>) -> Answer<UndrainResult> {
    let upstream = call.parameters.name.clone();
    let address = canonical_address(&call.body.target);
    let cluster = &*node.cluster()?;
    catch_up(cluster, &call, WriteOptions::read(&call)?.timeout()).await?;
    if has_drain(cluster, &upstream, &address) {
        switch(cluster, &call, ClusterChange::Undrain { upstream, address }).await?;
        return reply::json(&UndrainResult { was_drained: true });
    }

    // The same target may have been drained under another address. If so, name that address.
    let mut drains = find_target(cluster, &upstream, &address)
        .await?
        .into_iter()
        .filter_map(|row| row.drain);
    match drains.find(|drained_as| has_drain(cluster, &upstream, drained_as)) {
        Some(drained_as) => Err(ApiError::invalid(format!(
            "{address} was drained as {drained_as}: gwctl upstream undrain {upstream} {}",
            shell_quote(&drained_as)
        ))),
        None => reply::json(&UndrainResult { was_drained: false }),
    }
}

/// Commits the change of a drain, and waits briefly until the nodes use it. The state of the target
/// shows which of them are late.
async fn switch(
    cluster: &ClusterHandle,
    call: &Context,
    change: ClusterChange,
) -> Result<(), ApiError> {
    Box::pin(propose(cluster, call, change)).await?;
    Box::pin(wait::until_switched(cluster, Duration::ZERO)).await;
    Ok(())
}

fn has_drain(cluster: &ClusterHandle, upstream: &Name, address: &str) -> bool {
    cluster
        .consensus
        .cluster()
        .borrow()
        .switches
        .drains
        .contains(upstream, address)
}

pub(super) fn find_upstream(
    cluster: &ClusterHandle,
    name: &Name,
) -> Result<Arc<Upstream>, ApiError> {
    let config = cluster.consensus.config().borrow().clone();
    config
        .upstreams
        .get(name)
        .map(|entry| entry.spec.clone())
        .ok_or_else(|| {
            let known = config.upstreams.iter().map(|(known, _)| known.as_str());
            ApiError::not_found(unknown_name("upstream", name.as_str(), known))
        })
}

/// Returns the rows of a target. Fails unless the config or a node has the target.
async fn find_target(
    cluster: &ClusterHandle,
    upstream: &Name,
    address: &str,
) -> Result<Vec<TargetHealth>, ApiError> {
    let spec = find_upstream(cluster, upstream)?;
    let query = FindTargets::one(upstream, address);
    let rows = query.ask_all(cluster).await.items;
    let is_configured = spec
        .targets
        .iter()
        .any(|target| canonical_address(&target.label()) == address);
    if rows.is_empty() && !is_configured {
        return Err(ApiError::not_found(format!(
            "upstream {upstream} has no target {address}: `gwctl targets --upstream {upstream}` \
             lists them"
        )));
    }
    Ok(rows)
}
