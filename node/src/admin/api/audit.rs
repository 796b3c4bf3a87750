//! The audit log: the actions of admins, and refused attempts.

use std::{sync::Arc, time::Duration};

use model::{
    Code,
    api::{AuditReport, ListAuditEvents, ListRefusals, RefusalReport, RefusedAttempt},
    cluster::ClusterChange,
    event::{Action, Event},
};

use super::history::{self, Filter};
use crate::{
    admin::server::{Answer, ApiError, Call, Context, reply},
    cluster::{handle::ClusterHandle, queries::Answers},
    node::{Node, queries::GetRefusals},
};

endpoints!(list, list_refusals);

/// The maximum of the parameter `limit`. It covers the events of all roles.
const LIMIT_MAX: usize = 100_000;
/// Time limit for writing the audit record of a read-only action.
const RECORD_TIMEOUT: Duration = Duration::from_secs(5);

async fn list(node: Arc<Node>, call: Call<ListAuditEvents>) -> Answer<AuditReport> {
    let filter = Filter::new(&call.parameters.filter, LIMIT_MAX)?;
    let past = history::read_past(&node, &call).await?;
    let items = past
        .history
        .events()
        .filter(|event| filter.matches(event.at_ms, &event.author))
        .take(filter.limit)
        .map(|event| Event::clone(event))
        .collect();
    reply::json(&AuditReport { items })
}

/// Asks all nodes for the attempts that they have refused.
async fn list_refusals(node: Arc<Node>, call: Call<ListRefusals>) -> Answer<RefusalReport> {
    let filter = Filter::new(&call.parameters.filter, LIMIT_MAX)?;
    let cluster = &*node.cluster()?;
    let Answers { answers, silent } = cluster.ask(&GetRefusals).await;

    let mut items = Vec::new();
    for (id, attempts) in answers {
        for attempt in attempts {
            if filter.matches(attempt.at_ms, &attempt.author) {
                items.push(RefusedAttempt {
                    node_id: Some(id),
                    ..attempt
                });
            }
        }
    }
    items.sort_by_key(|attempt| std::cmp::Reverse(attempt.at_ms));
    items.truncate(filter.limit);
    reply::json(&RefusalReport { items, silent })
}

/// Records a read-only action, such as a backup, in the audit log. Returns `false` if the action
/// was only logged locally, for example without a quorum. Fails if the leader rejects the token.
pub(super) async fn record(
    cluster: &ClusterHandle,
    call: &Context,
    message: String,
) -> Result<bool, ApiError> {
    let author = &call.caller.label;
    let action = Action {
        message: message.clone(),
        ..call.action.clone()
    };
    let recorded = cluster
        .consensus
        .act(
            ClusterChange::Record,
            author,
            Some(action),
            None,
            RECORD_TIMEOUT,
        )
        .await;
    match recorded {
        Ok(_) => Ok(true),
        Err(error) if error.code() == Code::Unauthenticated => Err(error.into()),
        Err(error) => {
            let request = &call.action.request;
            tracing::warn!(
                target: "audit",
                author,
                token_id = call.caller.token_id,
                request,
                what = message,
                %error,
                "only this log has the action"
            );
            Ok(false)
        }
    }
}
