//! Rollouts: their status, the steps of canaries, and the default guard.

use std::sync::Arc;

use model::{
    Code, Kind, Name,
    api::{
        AbortCanary, CanaryStatus, DeleteDefaultGuard, GetRollouts, PromoteCanary, RestartCanary,
        RolloutStatus, SetDefaultGuard,
    },
    cluster::ClusterChange,
    duration,
    rollout::{CanaryProgress, CanaryState, DefaultGuard, Reason, check_guard_duration},
};

use super::{cluster, objects};
use crate::{
    admin::server::{Answer, ApiError, Call, Context, reply},
    node::{Node, wait},
    rollout,
};

endpoints!(status, promote, abort, restart, set_default, delete_default);

/// Maximum number of retries after the leader has moved the same canary.
const RETRIES: usize = 4;

async fn status(node: Arc<Node>, call: Call<GetRollouts>) -> Answer<RolloutStatus> {
    let cluster = &*node.cluster()?;
    let visibility = &call.caller.visibility;
    let (change, mut canaries) = rollout::status(cluster).await;
    canaries.retain(|canary| visibility.includes(canary.route.as_str()));

    // Only the changes of the platform have guards.
    let default_guard = cluster.consensus.cluster().borrow().default_guard;
    reply::json(&RolloutStatus {
        change: change.filter(|_| visibility.is_all()),
        canaries,
        default_guard: default_guard.filter(|_| visibility.is_all()),
    })
}

async fn promote(node: Arc<Node>, call: Call<PromoteCanary>) -> Answer<CanaryStatus> {
    let route = &call.parameters.route;
    let promote = |progress: CanaryProgress| match progress.state() {
        CanaryState::Running => Ok(CanaryProgress {
            step: progress.step + 1,
            ..progress
        }),
        CanaryState::Passed => Err(format!("the canary of route {route} has already passed")),
        CanaryState::Failed => Err(format!(
            "the canary of route {route} has failed. To try again: gwctl rollout restart {route}"
        )),
    };
    // No retry: the leader may just have taken the same step.
    let retries = 0;
    move_canary(&node, call.context, route, retries, promote).await
}

async fn abort(node: Arc<Node>, call: Call<AbortCanary>) -> Answer<CanaryStatus> {
    let abort = |progress: CanaryProgress| {
        Ok(CanaryProgress {
            failure: progress.failure.or(Some(Reason::Person)),
            ..progress
        })
    };
    move_canary(&node, call.context, &call.parameters.route, RETRIES, abort).await
}

async fn restart(node: Arc<Node>, call: Call<RestartCanary>) -> Answer<CanaryStatus> {
    let restart = |old: CanaryProgress| {
        Ok(CanaryProgress {
            version: old.version,
            ..CanaryProgress::start(&old.spec)
        })
    };
    move_canary(
        &node,
        call.context,
        &call.parameters.route,
        RETRIES,
        restart,
    )
    .await
}

/// Commits the progress that `change` returns, and waits briefly until all nodes use it.
async fn move_canary(
    node: &Node,
    mut call: Context,
    route: &Name,
    mut retries: usize,
    change: impl Fn(CanaryProgress) -> Result<CanaryProgress, String>,
) -> Answer<CanaryStatus> {
    loop {
        let config = objects::fetch_newest_config(node, &call).await?;
        ApiError::unless_visible(&config, &call.caller.visibility, Kind::Route, route)?;
        let cluster = &*node.cluster()?;
        let Some(progress) = rollout::next_step(cluster, &config, route).await else {
            return Err(ApiError::not_found(format!("route {route} has no canary")));
        };

        let progress =
            change(progress).map_err(|detail| ApiError::from_code(Code::Conflict, detail))?;
        let status = progress.status(route);
        let has_failed = progress.failure.is_some();
        let proposal = ClusterChange::SetCanary {
            route: route.clone(),
            progress: Box::new(progress),
        };
        match cluster::propose(cluster, &call, proposal).await {
            Ok(()) => {
                wait::until_served(cluster).await;
                let note = if has_failed {
                    rollout::warn_of_abort(node, route).await
                } else {
                    None
                };
                return reply::json(&CanaryStatus { note, ..status });
            }
            Err(error) if error.is_conflict() && retries > 0 => {
                retries -= 1;
                // With the same idempotency key, the retry would get the stored conflict again.
                call.headers.remove("idempotency-key");
            }
            Err(error) => return Err(error),
        }
    }
}

async fn set_default(node: Arc<Node>, call: Call<SetDefaultGuard>) -> Answer<()> {
    check_guard_duration(call.body.duration).map_err(ApiError::invalid)?;
    change_default(&node, call.context, Some(call.body)).await
}

async fn delete_default(node: Arc<Node>, call: Call<DeleteDefaultGuard>) -> Answer<()> {
    change_default(&node, call.context, None).await
}

async fn change_default(node: &Node, mut call: Context, guard: Option<DefaultGuard>) -> Answer<()> {
    call.action.message = match guard {
        None => "no default guard".to_owned(),
        Some(guard) => {
            let order = if guard.one_node_first {
                ", on one node first"
            } else {
                ""
            };
            format!(
                "guard all changes for {}{order}",
                duration::format(guard.duration)
            )
        }
    };

    let cluster = &*node.cluster()?;
    cluster::propose(cluster, &call, ClusterChange::SetDefaultGuard { guard }).await?;
    // Each node applies the default to the writes that it receives, so all nodes must know it.
    wait::until_served(cluster).await;
    Ok(reply::empty())
}
