//! Sums up the decisions of policies over all nodes.

use std::sync::Arc;

use model::{
    Kind,
    api::{GetPolicyStats, PolicyStatsReport},
};

use super::objects;
use crate::{
    admin::server::{Answer, ApiError, Call, reply},
    cluster::queries::Answers,
    node::{Node, queries::GetPolicyCounts},
};

endpoints!(report);

async fn report(node: Arc<Node>, call: Call<GetPolicyStats>) -> Answer<PolicyStatsReport> {
    let Call {
        context: call,
        parameters: GetPolicyStats { policy },
        ..
    } = call;
    let config = objects::config(&node, &call).await?;
    let visibility = &call.caller.visibility;
    if let Some(name) = &policy {
        ApiError::unless_visible(&config, visibility, Kind::Policy, name)?;
    }

    let cluster = &*node.cluster()?;
    let Answers { answers, silent } = cluster.ask(&GetPolicyCounts { policy }).await;
    let mut report = PolicyStatsReport {
        silent,
        ..PolicyStatsReport::default()
    };
    for (name, counts) in answers.into_values().flatten() {
        let sum = report.policies.entry(name).or_default();
        sum.admitted += counts.admitted;
        sum.refused += counts.refused;
        sum.would_refuse += counts.would_refuse;
        for (reason, count) in counts.reasons {
            *sum.reasons.entry(reason).or_default() += count;
        }
    }
    // A shared policy also counts the requests of other owners.
    report
        .policies
        .retain(|name, _| visibility.includes(name.as_str()));
    reply::json(&report)
}
