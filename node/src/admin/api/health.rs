//! Reports which targets this node uses, and why it does not use the others.

use std::sync::{Arc, PoisonError};

use model::api::{GetTargetHealth, TargetHealthReport};

use crate::{
    admin::server::{Answer, Call, Refusal, reply},
    node::Node,
};

endpoints!(targets);

async fn targets(node: Arc<Node>, call: Call<GetTargetHealth>) -> Answer<TargetHealthReport> {
    let health = {
        let gateway = node.gateway.lock().unwrap_or_else(PoisonError::into_inner);
        gateway.as_ref().map(|gateway| gateway.targets(call.parameters.upstream.as_ref()))
    };
    let health =
        health.ok_or_else(|| Refusal::invalid("this node is stopping and no longer serves clients"))?;
    reply::json(&health)
}
