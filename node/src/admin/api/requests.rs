//! Finds recent failed and refused requests on all nodes.

use std::{cmp::Reverse, sync::Arc};

use gateway_proxy::Reason;
use model::{
    Config, StatusPattern, Visibility,
    api::{
        FailedRequest, FailedRequests, GetFailedRequest, Items, ListFailedRequests, ListReasons,
        ReasonHelp,
    },
    document,
};

use crate::{
    admin::server::{Answer, ApiError, Call, reply},
    cluster::queries::Answers,
    node::{Node, queries::GetFailures},
};

endpoints!(list, get, reasons);

/// The maximum length of a filter, in bytes. No name or id is longer.
const FILTER_BYTES_MAX: usize = 256;
/// The cause that a team gets if a shared or required policy has refused its request.
const FOREIGN_CAUSE: &str = "the policy belongs to the platform: for its rules, ask the platform";

async fn list(node: Arc<Node>, call: Call<ListFailedRequests>) -> Answer<FailedRequests> {
    reply::json(&find(&node, &call.caller.visibility, call.parameters.clone()).await?)
}

async fn get(node: Arc<Node>, call: Call<GetFailedRequest>) -> Answer<FailedRequests> {
    let id = &call.parameters.id;
    let filter = ListFailedRequests {
        id: Some(id.clone()),
        ..Default::default()
    };
    let report = find(&node, &call.caller.visibility, filter).await?;
    if !report.items.is_empty() {
        return reply::json(&report);
    }

    let cluster = node.cluster()?;
    let silent: Vec<String> = report
        .silent
        .iter()
        .map(|id| cluster.name_of(*id))
        .collect();
    let summary = if silent.is_empty() {
        format!("no node has the request {id}")
    } else {
        format!(
            "the request {id} was not found, but it may be on a node that did not answer: {}",
            silent.join(", ")
        )
    };
    Err(ApiError::not_found(format!(
        "{summary}. Nodes keep only failed and refused requests, about 30,000 each, until they \
         restart. They know the id of a client only if a request-id policy accepts it"
    )))
}

async fn reasons(_: Arc<Node>, call: Call<ListReasons>) -> Answer<Items<ReasonHelp>> {
    let visibility = &call.caller.visibility;
    reply::json(&Items {
        items: Reason::all()
            .map(|reason| reason.help_for(visibility))
            .collect(),
    })
}

/// Asks all nodes, and merges their answers.
async fn find(
    node: &Node,
    visibility: &Visibility,
    filter: ListFailedRequests,
) -> Result<FailedRequests, ApiError> {
    check(&filter)?;
    let items_max = filter.items_max();
    let query = GetFailures {
        filter,
        visibility: visibility.clone(),
    };
    let cluster = &*node.cluster()?;
    let Answers { answers, silent } = cluster.ask(&query).await;

    let config = cluster.consensus.config().borrow().clone();
    let mut items = Vec::new();
    for (node_id, requests) in answers {
        for mut request in requests {
            if predates_team(&request, &config, visibility) {
                continue;
            }
            // The cause describes the rules of the policy, which a team may be unable to read.
            let policy = request.policy.as_deref();
            if policy.is_some_and(|policy| !visibility.includes(policy)) {
                request.cause = Some(FOREIGN_CAUSE.to_owned());
            }
            items.push(FailedRequest { node_id, ..request });
        }
    }
    items.sort_by_key(|request| Reverse(request.at_ms));
    items.truncate(items_max);
    Ok(FailedRequests { items, silent })
}

/// True if the request was served before the caller's team was created. Its route then had another
/// owner, despite its prefix.
fn predates_team(request: &FailedRequest, config: &Config, visibility: &Visibility) -> bool {
    let Some(name) = visibility.team() else {
        return false;
    };
    config
        .teams
        .get(name)
        .is_none_or(|team| request.revision < team.created)
}

/// Refuses filters that no request can match, because an empty list would suggest that all is well.
fn check(filter: &ListFailedRequests) -> Result<(), ApiError> {
    let ListFailedRequests {
        id,
        route,
        consumer,
        reason,
        status,
        ..
    } = filter;
    let mut texts = [id, route, consumer, reason, status].into_iter().flatten();
    if texts.any(|text| text.len() > FILTER_BYTES_MAX) {
        return Err(ApiError::invalid(format!(
            "an id or a name has at most {FILTER_BYTES_MAX} bytes"
        )));
    }

    if let Some(status) = status
        && StatusPattern::parse(status).is_none()
    {
        return Err(ApiError::invalid(
            "status must be a status such as 429, or a class such as 5xx",
        ));
    }

    let known: Vec<&str> = Reason::all()
        .map(Reason::as_str)
        .chain([traffic::TARGET_ERROR])
        .collect();
    match reason.as_deref().filter(|reason| !known.contains(reason)) {
        Some(reason) => Err(ApiError::invalid(format!(
            "the reason {}",
            document::unknown_word(reason, &known)
        ))),
        None => Ok(()),
    }
}
