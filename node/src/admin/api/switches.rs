//! Lists all switches, and changes blocks and maintenances (docs/reference/switches.md).
//!
//! The node that gets a request checks it against the newest state. Like a drain, the change is no
//! edit of the config, so nothing holds it up.

mod blocks;
mod maintenance;

use std::sync::Arc;

use base::clock::Timestamp;
use model::{
    Config, Visibility,
    api::{ListSwitches, ListedDrain, NamedSwitch, SwitchList, SwitchResult},
    block::is_blocked,
    cluster::ClusterChange,
    switch::{Cause, Network, REASON_BYTES_MAX, SwitchChange},
};

pub(super) use self::maintenance::note_maintenances;
use self::{
    blocks::{add_blocks, delete_blocks},
    maintenance::{start_maintenance, stop_maintenance},
};
use super::{cluster::propose, objects, write::WriteOptions};
use crate::{
    admin::server::{Answer, ApiError, Call, Context, reply},
    node::{Node, wait},
};

endpoints!(
    list,
    add_blocks,
    delete_blocks,
    start_maintenance,
    stop_maintenance
);

async fn list(node: Arc<Node>, call: Call<ListSwitches>) -> Answer<SwitchList> {
    let config = objects::config(&node, &call).await?;
    let visibility = &call.caller.visibility;
    reply::json(&list_visible(&config, visibility, Timestamp::now()))
}

fn list_visible(config: &Config, visibility: &Visibility, now: Timestamp) -> SwitchList {
    let mut list = SwitchList::default();
    for (upstream, target) in config.switches.drains.iter() {
        if visibility.includes(upstream.as_str()) {
            list.drains.push(ListedDrain {
                upstream: upstream.clone(),
                target: target.clone(),
            });
        }
    }
    if visibility.is_all() {
        list.blocks = blocks::list(&config.switches.blocks, now);
    }

    for (name, entry) in &config.consumers {
        if entry.spec.disabled && visibility.includes(name.as_str()) && is_blocked(config, name) {
            list.consumers.push(name.clone());
        }
    }
    list.maintenances = maintenance::list(config, visibility);
    list
}

/// Returns the caller, and the message of the request as the reason.
fn read_cause(call: &Context) -> Result<Cause, ApiError> {
    let reason = call.common.message.clone().unwrap_or_default();
    if reason.len() > REASON_BYTES_MAX {
        return Err(ApiError::invalid(format!(
            "the message of a switch may have at most {REASON_BYTES_MAX} bytes; this one has {}",
            reason.len()
        )));
    }
    Ok(Cause {
        by: call.caller.label.clone(),
        reason,
    })
}

/// Parses the networks of a field, and leaves out repetitions.
fn parse_networks(
    field: &str,
    texts: &[String],
    count_max: usize,
) -> Result<Vec<Network>, ApiError> {
    if texts.len() > count_max {
        return Err(ApiError::invalid(format!(
            "{field} may have at most {count_max} items; it has {}. For more, use an address list \
             in an `ip` policy",
            texts.len()
        )));
    }

    let mut networks = Vec::new();
    for text in texts {
        networks.push(text.parse::<Network>().map_err(ApiError::invalid)?);
    }
    networks.sort_unstable();
    networks.dedup();
    Ok(networks)
}

/// Commits a change, if there is one, and responds once the nodes use the newest switches.
async fn commit(
    node: &Node,
    call: &Context,
    change: Option<SwitchChange>,
    items: Vec<NamedSwitch>,
    mut warnings: Vec<String>,
) -> Answer<SwitchResult> {
    let cluster = &*node.cluster()?;
    let timeout = WriteOptions::read(call)?.timeout();
    if let Some(change) = change {
        Box::pin(propose(cluster, call, ClusterChange::Switch { change })).await?;
    }

    let late = Box::pin(wait::until_switched(cluster, timeout)).await;
    for id in late.unreachable {
        let name = cluster.name_of(id);
        warnings.push(format!(
            "node {name} does not answer, and gets the change when it is back"
        ));
    }
    reply::json(&SwitchResult {
        items,
        warnings,
        lagging: late.lagging,
    })
}
