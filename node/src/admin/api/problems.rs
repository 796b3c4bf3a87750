//! Lists the problems of the cluster, and tests the webhooks that are notified of them.

use std::sync::Arc;

use model::{
    Kind, Visibility,
    api::{AcceptTraffic, ListProblems, ProblemReport, SinkTestResult, TestSink},
};

use super::switches::note_maintenances;
use crate::{
    admin::server::{Answer, ApiError, Call, reply},
    doctor,
    node::Node,
    notify,
};

endpoints!(list, accept, test_sink);

async fn list(node: Arc<Node>, call: Call<ListProblems>) -> Answer<ProblemReport> {
    let cluster = &*node.cluster()?;
    let visibility = &call.caller.visibility;
    let mut report = doctor::report(&node, cluster, visibility).await;
    let config = cluster.consensus.past().config;
    report.notes.extend(note_maintenances(&config, visibility));
    reply::json(&report)
}

/// Accepts the present traffic of a route as its new baseline, which closes its open problem.
async fn accept(node: Arc<Node>, call: Call<AcceptTraffic>) -> Answer<()> {
    let route = &call.parameters.route;
    let visibility = &call.caller.visibility;
    let cluster = &*node.cluster()?;
    let condition = if visibility.is_all() {
        ""
    } else {
        let config = cluster.consensus.config().borrow().clone();
        ApiError::unless_visible(&config, visibility, Kind::Route, route)?;
        " that the team can accept without the platform"
    };

    let query = doctor::AcceptWithin {
        route: route.to_string(),
        visibility: visibility.clone(),
    };
    let answers = cluster.ask(&query).await.answers;
    if !answers.into_values().any(|had_problem| had_problem) {
        return Err(ApiError::not_found(format!(
            "the traffic of route {route} has no open problem{condition}: see `gwctl doctor`"
        )));
    }
    tracing::info!(target: "audit", "the present traffic of route {route} was accepted as usual");
    Ok(reply::empty())
}

async fn test_sink(node: Arc<Node>, call: Call<TestSink>) -> Answer<SinkTestResult> {
    let name = &call.parameters.name;
    let cluster = node.cluster()?;
    let webhooks = node
        .with_gateway(gateway_proxy::Gateway::webhooks)
        .map_err(|_| ApiError::draining())?;
    let Some(webhook) = webhooks.iter().find(|webhook| webhook.name == *name) else {
        let config = node.config.borrow().clone();
        return Err(match config.sinks.get(name) {
            Some(_) => {
                ApiError::invalid(format!("this node does not serve sink {name} as a webhook"))
            }
            None => ApiError::unknown_object(&config, &Visibility::ALL, Kind::Sink, name),
        });
    };
    reply::json(&SinkTestResult {
        error: notify::send_test(&node, &cluster, webhook).await.err(),
    })
}
