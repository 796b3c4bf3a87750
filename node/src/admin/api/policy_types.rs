//! Serves the operations that policy types declare.

use std::sync::Arc;

use futures::future::BoxFuture;
use model::{
    Code, Purge, Visibility,
    api::{Declaration, PurgeResult},
    cluster::{ClusterChange, ClusterOutcome, Role},
};
use policy::admin::{self, AdminCaller, Failure};

use super::write::{self, WriteOptions};
use crate::{
    admin::server::{ApiError, Context, Endpoint, Reply, reply},
    node::{Node, wait::Goal},
};

/// Fails if a policy type declares an operation that another one already handles.
pub(super) fn check_unique(endpoints: &[Endpoint]) -> anyhow::Result<()> {
    let declarations = endpoints
        .iter()
        .map(|endpoint| &endpoint.signature.declaration);
    for (index, Declaration { method, path, .. }) in declarations.clone().enumerate() {
        let mut earlier = declarations.clone().take(index);
        let is_taken = earlier
            .any(|operation| operation.method == method && operation.match_path(path).is_some());
        anyhow::ensure!(
            !is_taken,
            "the admin API has {method} {path} twice; give the operation of the policy type \
             another path"
        );
    }
    Ok(())
}

/// Returns the endpoint that runs the handler of a policy type.
pub(super) fn adapt(admin::Endpoint { signature, start }: admin::Endpoint) -> Endpoint {
    Endpoint::untyped(
        signature,
        Box::new(move |node, context, parameters, body| {
            let caller = Caller {
                node: node.clone(),
                context,
            };
            let response = start(node.clone(), Box::new(caller), parameters, body)?;
            Ok(Box::pin(async move {
                // Fails before the handler runs if this node is in no cluster.
                node.cluster()?;
                Ok(Reply::raw(reply::full_body(response.await?)))
            }))
        }),
    )
}

/// The caller of an operation, as the handler of a policy type sees it.
struct Caller {
    node: Arc<Node>,
    context: Context,
}

impl AdminCaller for Caller {
    fn role(&self) -> Role {
        self.context.caller.role
    }

    fn visibility(&self) -> &Visibility {
        &self.context.caller.visibility
    }

    fn purge(&self, purges: Vec<Purge>) -> BoxFuture<'_, Result<PurgeResult, Failure>> {
        Box::pin(async move { Ok(purge(&self.node, &self.context, purges).await?) })
    }
}

async fn purge(node: &Node, call: &Context, purges: Vec<Purge>) -> Result<PurgeResult, ApiError> {
    if call.caller.role < Role::Operator {
        return Err(ApiError::denied(
            "purging needs the role operator; nothing was purged",
        ));
    }

    let options = WriteOptions::read(call)?;
    let cluster = &*node.cluster()?;
    write::check_still_allowed(cluster, call)?;
    options.check(cluster)?;

    let author = &call.caller.label;
    let count = purges.len();
    let change = ClusterChange::Purge { purges };
    let purged = cluster
        .consensus
        .act(change, author, options.action(), None, options.timeout())
        .await;
    tracing::info!(
        target: "audit",
        author,
        token_id = call.caller.token_id,
        count,
        outcome = ?purged,
        "purged"
    );

    let number = match purged? {
        ClusterOutcome::Purged(number) => number,
        ClusterOutcome::Refused { code, reason } => return Err(ApiError::from_code(code, reason)),
        ClusterOutcome::Done | ClusterOutcome::Admitted(_) => {
            return Err(ApiError::from_code(
                Code::Internal,
                "the purge has no number",
            ));
        }
    };
    let lagging = write::wait_for(node, cluster, &options, Goal::Purged(number)).await;
    Ok(PurgeResult { number, lagging })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_types_may_not_declare_the_same_operation() {
        let catalog = policies_standard::standard();
        let twice: Vec<_> = catalog
            .endpoints()
            .chain(catalog.endpoints())
            .map(adapt)
            .collect();
        assert!(check_unique(&twice[..twice.len() / 2]).is_ok());
        assert!(
            check_unique(&twice)
                .unwrap_err()
                .to_string()
                .contains("GET /v1/cache twice")
        );
    }
}
