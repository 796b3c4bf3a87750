//! Reports the health of the targets as this node sees it, with the reason for each ejection.

use std::sync::Arc;

use model::api::{GetTargetHealth, TargetHealthReport};

use crate::{
    admin::server::{Answer, Call, Refusal, reply},
    node::Node,
};

endpoints!(targets);

async fn targets(node: Arc<Node>, call: Call<GetTargetHealth>) -> Answer<TargetHealthReport> {
    let health = node.with_gateway(|gateway| gateway.targets(call.parameters.upstream.as_ref()));
    reply::json(&health.map_err(|_| Refusal::invalid("this node is stopping and no longer serves clients"))?)
}
