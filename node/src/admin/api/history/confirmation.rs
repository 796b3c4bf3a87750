//! Confirms an open change, or a save of `gwnode serve` that ends a protection.

use std::sync::Arc;

use model::{
    Code,
    api::{ConfirmChange, Confirmed},
    cluster::{ClusterChange, Role},
};

use crate::{
    admin::{
        api::{cluster, objects},
        server::{Answer, ApiError, Call, Context, reply},
    },
    node::{Node, wait},
};

/// Has `gwnode serve` apply the save that the gate has refused, and waits for the result.
async fn confirm_save(node: &Node, call: &Context, unprotect: &str) -> Answer<Confirmed> {
    if call.caller.role < Role::Admin {
        return Err(ApiError::denied(
            "a save has the rights of an admin, so only an admin can confirm it",
        ));
    }
    let result = node.served.lock().confirm(unprotect);
    let Some(result) = result else {
        return Err(ApiError::from_code(
            Code::Conflict,
            "no save of `gwnode serve` waits for a confirmation. For other changes, add --unprotect \
             to their command",
        ));
    };
    match result.await {
        Ok(Ok(revision)) => reply::json(&Confirmed { revision }),
        Ok(Err(errors)) => Err(ApiError::invalid(errors.join("; "))),
        Err(_) => Err(ApiError::from_code(
            Code::Conflict,
            "the files were saved again, so nothing was confirmed: read the node's log",
        )),
    }
}

pub(super) async fn confirm(node: Arc<Node>, call: Call<ConfirmChange>) -> Answer<Confirmed> {
    if let Some(unprotect) = &call.common.unprotect {
        return confirm_save(&node, &call, unprotect).await;
    }
    objects::fetch_newest_config(&node, &call).await?;
    let cluster = &*node.cluster()?;
    let open = cluster.consensus.unconfirmed().map(|open| open.change);
    let open_revision = open.as_ref().map(|change| change.revision);
    let Some(revision) = call.body.revision.or(open_revision) else {
        let flag = node.served.lock().confirming_flag.clone();
        let detail = match flag {
            // The flag may name objects that a team can't see.
            Some(flag) if call.caller.visibility.is_all() => format!(
                "the last save of `gwnode serve` ends a protection or leaves a gap in one, and \
                 `gwctl doctor` shows an example. To confirm the save, run: gwctl confirm {flag}"
            ),
            _ => "no change waits for a confirmation. If one did, `gwctl audit` says how it has \
                  ended"
                .to_owned(),
        };
        return Err(ApiError::from_code(Code::Conflict, detail));
    };

    cluster::propose(cluster, &call, ClusterChange::Confirm { revision }).await?;
    // The other nodes only begin to serve a change with a first node once it is confirmed.
    if open.is_some_and(|change| change.first_node().is_some()) {
        wait::until_served(cluster).await;
    }
    reply::json(&Confirmed { revision })
}
