//! The admin operation that adds up the counters of all nodes.

use std::{convert::Infallible, sync::Arc};

use model::{Code, Name, NodeId};
use policy::{
    PolicyType,
    admin::{Call, Failure},
    cluster::queries::{Answers, PeerQuery},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{WebhookSignature, deliveries::Deliveries};

model::operations! {
    /// Show how many webhooks a policy has accepted and refused.
    GetDeliveries {
        /// The name of the policy.
        pub policy: Name,
    }: GET "/v1/webhooks/{policy}", Viewer => 200 DeliveryReport;
}

/// The webhooks that the nodes have checked since their start.
#[derive(Debug, Serialize, JsonSchema)]
pub struct DeliveryReport {
    /// The number of webhooks with a valid signature.
    pub accepted: u64,
    /// The number of webhooks with a missing or invalid signature.
    pub refused: u64,
    /// Nodes that did not answer.
    pub silent: Vec<NodeId>,
}

/// Asks a node for the counters of a policy.
#[derive(Serialize, Deserialize)]
pub(crate) struct CountDeliveries {
    policy: Name,
}

impl PeerQuery for CountDeliveries {
    const NAME: &'static str = "webhook_deliveries";
    type Answer = Counts;
}

/// The counters of one node.
#[derive(Serialize, Deserialize)]
pub(crate) struct Counts {
    accepted: u64,
    refused: u64,
}

/// Answers the query on each node.
pub(crate) async fn count_on_node(
    state: Arc<Deliveries>,
    query: CountDeliveries,
) -> Result<Counts, Infallible> {
    let counters = state.counters(&query.policy);
    Ok(Counts {
        accepted: counters.accepted.get(),
        refused: counters.refused.get(),
    })
}

/// Handles the operation on the node that has received it.
pub(crate) async fn get_deliveries(call: Call<GetDeliveries>) -> Result<DeliveryReport, Failure> {
    let policy = call.parameters.policy;
    let config = call.cluster.config();
    let entry = config.policies.get(&policy);
    if entry.is_none_or(|entry| entry.spec.kind != WebhookSignature::NAME) {
        let detail = format!(
            "there is no policy {policy} of the type {}",
            WebhookSignature::NAME
        );
        return Err(Failure::new(Code::NotFound, detail));
    }

    let Answers { answers, silent } = call.cluster.ask_all(&CountDeliveries { policy }).await;
    Ok(DeliveryReport {
        accepted: answers.values().map(|counts| counts.accepted).sum(),
        refused: answers.values().map(|counts| counts.refused).sum(),
        silent,
    })
}
