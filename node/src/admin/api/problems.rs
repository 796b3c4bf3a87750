//! Lists the problems of the cluster, and tests the webhooks that are notified of them.

use std::sync::Arc;

use model::{
    Kind, Name, Scope,
    api::{AcceptTraffic, ListProblems, ProblemReport, SinkTestResult, TestSink},
};

use crate::{
    admin::server::{Answer, Call, Refusal, reply},
    cluster::member::Member,
    doctor,
    node::Node,
    notify,
};

endpoints!(list, accept, test_sink);

async fn list(node: Arc<Node>, call: Call<ListProblems>) -> Answer<ProblemReport> {
    let member = &*node.member()?;
    reply::json(&doctor::report(&node, member, &call.caller.scope).await)
}

/// Accepts the present traffic of a route as its new baseline, which closes its open problem.
async fn accept(node: Arc<Node>, call: Call<AcceptTraffic>) -> Answer<()> {
    let route = &call.parameters.route;
    let scope = &call.caller.scope;
    let member = &*node.member()?;
    if !scope.is_all() {
        Box::pin(check_harms_only_team(&node, member, scope, route)).await?;
    }

    let answers = member.ask(&doctor::Accept(route.to_string())).await.answers;
    if !answers.into_values().any(|had_problem| had_problem) {
        return Err(Refusal::not_found(format!(
            "the traffic of route {route} has no open problem: see `gwctl doctor`"
        )));
    }
    tracing::info!(target: "audit", "the present traffic of route {route} was accepted as usual");
    Ok(reply::empty())
}

/// Fails unless the route is in the scope, and its problems harm no route outside. Accepting a
/// problem can end it for all of its routes.
async fn check_harms_only_team(
    node: &Node,
    member: &Member,
    scope: &Scope,
    route: &Name,
) -> Result<(), Refusal> {
    let config = member.consensus.config().borrow().clone();
    Refusal::unless_visible(&config, scope, Kind::Route, route)?;

    for problem in doctor::report(node, member, &Scope::ALL).await.problems {
        let is_open_incident = problem.impact.is_some() && problem.ended_ms.is_none();
        let harms_others = problem
            .routes
            .iter()
            .any(|name| !scope.includes(name.as_str()));
        if is_open_incident && harms_others && problem.routes.contains(route) {
            return Err(Refusal::denied(format!(
                "the problem of route {route} also concerns other owners: ask the platform"
            )));
        }
    }
    Ok(())
}

async fn test_sink(node: Arc<Node>, call: Call<TestSink>) -> Answer<SinkTestResult> {
    let name = &call.parameters.name;
    let member = node.member()?;
    let webhooks = node
        .with_gateway(gateway_proxy::Gateway::webhooks)
        .map_err(|_| Refusal::draining())?;
    let Some(webhook) = webhooks.iter().find(|webhook| webhook.name == *name) else {
        let config = node.config.borrow().clone();
        return Err(match config.sinks.get(name) {
            Some(_) => {
                Refusal::invalid(format!("this node does not serve sink {name} as a webhook"))
            }
            None => Refusal::unknown_object(&config, &Scope::ALL, Kind::Sink, name),
        });
    };
    reply::json(&SinkTestResult {
        error: notify::send_test(&node, &member, webhook).await.err(),
    })
}
