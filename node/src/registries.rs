//! Connects the crate `discovery` with the node (docs/design/upstreams.md#registries).

pub(crate) mod controller;
mod edit;
pub(crate) mod setting;

use std::sync::Arc;

use discovery::Clients;
use gateway_proxy::Gateway;

use crate::node::Node;

/// Asks the registries for the targets of this node. Needs no quorum.
pub(crate) async fn follow(node: Arc<Node>) {
    let Ok(sources) = node.with_gateway(Gateway::sources) else {
        return;
    };
    let clients = Clients {
        config: node.config.clone(),
        sources,
        connector: node.settings.options.connector(),
        failures: node.registry_failures.clone(),
    };
    clients.run().await;
}
