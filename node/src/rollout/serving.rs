//! Gives the data plane its config. That is the committed config, except while another node serves
//! a change first.

use std::{sync::Arc, time::Duration};

use model::{Config, Revision, usage::NodeProcess};
use raft::Past;

use super::{Rollouts, measurements};
use crate::node::{Node, Phase};

/// How often a first node checks itself.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// A first node gives up if a worker is stuck for this time.
const STALL_MAX: Duration = Duration::from_secs(5);
/// A first node gives up if no quorum has confirmed its config for this time.
const CONFIRMATION_AGE_MAX: Duration = Duration::from_secs(10);

/// Publishes a config for the data plane after each change, and begins the measurements of rollouts
/// before.
pub(crate) async fn serve(rollouts: Arc<Rollouts>, node: Arc<Node>) {
    let mut past = rollouts.past.clone();
    loop {
        let now = past.borrow_and_update().clone();
        let first = own_first_phase(&rollouts, &node, &now);
        let handles = (rollouts.clone(), node.clone());
        // On a blocking thread, because it may parse the old version of each changed object.
        let preparing = panics::spawn_blocking(move || {
            let config = now.served_by(first.map(|(_, me)| me));
            // A bug must not keep the config from the data plane.
            drop(panics::catch(|| {
                measurements::follow(&handles.0, &handles.1, &now, &config)
            }));
            config
        });
        let Ok(config) = preparing.await else { return };
        rollouts.served.send_replace(Arc::new(config));

        let failure = async {
            let Some((revision, _)) = first else {
                return std::future::pending().await;
            };
            (revision, wait_for_fault(&node).await)
        };
        tokio::select! {
            changed = past.changed() => if changed.is_err() { return },
            (revision, fault) = failure => {
                tracing::warn!(
                    %revision,
                    "this node serves the old config again, because it {fault}"
                );
                rollouts.local.lock().fault = Some((revision, fault));
            }
        }
    }
}

/// Returns the open change and this process, if this process is its first node and has not failed.
fn own_first_phase(
    rollouts: &Rollouts,
    node: &Node,
    past: &Past,
) -> Option<(Revision, NodeProcess)> {
    let open = past.history.unconfirmed()?;
    let me = open.first_node().filter(|first| {
        node.member
            .get()
            .is_some_and(|member| member.process() == *first)
    })?;
    let has_failed = rollouts
        .local
        .lock()
        .fault
        .as_ref()
        .is_some_and(|(revision, _)| *revision == open.revision);
    (!has_failed).then_some((open.revision, me))
}

/// Waits until this node is unfit to go first, and returns the end of a sentence that begins with
/// its name.
async fn wait_for_fault(node: &Node) -> String {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let state = node.with_gateway(|gateway| {
            (
                gateway.installed().borrow().error.is_some(),
                gateway.longest_stall(),
            )
        });
        let fault = match state {
            Ok((true, _)) => "can't install the config",
            Ok((_, stall)) if stall >= STALL_MAX => "has a stuck worker",
            Ok(_)
                if node
                    .freshness
                    .age()
                    .is_some_and(|age| age >= CONFIRMATION_AGE_MAX) =>
            {
                "had no quorum for 10s"
            }
            Ok(_) if node.phase() != Phase::Draining => continue,
            Ok(_) | Err(_) => "is shutting down",
        };
        return fault.to_owned();
    }
}

/// True if a served config has the changes of this revision.
pub(super) fn includes(config: &Config, revision: Revision) -> bool {
    config.revision >= revision && config.held_back != Some(revision)
}
