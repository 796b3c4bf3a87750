//! Checks whether the data plane uses the newest config.

use std::time::{Duration, Instant};

use model::{
    Revision,
    api::{FoundProblem, ProblemKind},
};

use super::{CheckContext, Doctor};
use crate::{
    cluster::handle::ClusterHandle,
    node::{Node, served::Served},
};

/// How long a node may take to use a new revision.
const LAG_MAX: Duration = Duration::from_secs(10);

/// Tracks how long the node has been behind the newest revision.
#[derive(Debug, Default)]
pub(super) struct Lag(Option<PendingRevision>);

/// A revision that the node does not use yet.
#[derive(Debug, Clone, Copy)]
struct PendingRevision {
    revision: Revision,
    noticed_at: Instant,
}

impl Lag {
    /// Records the installed and the newest revision. If the node lags too far behind, returns when
    /// the lag began.
    fn update(&mut self, installed: Revision, newest: Revision, now: Instant) -> Option<Instant> {
        if self.0.is_some_and(|pending| installed >= pending.revision) {
            self.0 = None;
        }
        if self.0.is_none() && installed < newest {
            self.0 = Some(PendingRevision {
                revision: newest,
                noticed_at: now,
            });
        }

        self.0
            .map(|pending| pending.noticed_at)
            .filter(|since| now.duration_since(*since) >= LAG_MAX)
    }
}

/// Records which revision the node uses now. Returns the newest one if the node is too far behind.
pub(super) fn track_lag(doctor: &Doctor, node: &Node, cluster: &ClusterHandle) -> Option<Revision> {
    let newest = cluster.newest_revision();
    let installed = *node.installed.borrow();
    let mut lag = doctor.lag.lock();
    lag.update(installed, newest, Instant::now())
        .map(|_| newest)
}

pub(super) fn check(context: &CheckContext<'_>) -> Vec<FoundProblem> {
    let overdue_revision = track_lag(context.doctor, context.node, context.cluster);
    let installed = *context.node.installed.borrow();

    let (what, next) = match (panic_location(context.node), overdue_revision) {
        (Some(location), _) => (
            format!(
                "the node serves clients with revision {installed}, because installing a newer \
                 one has panicked at {location}"
            ),
            format!(
                "undo the change after {installed} in `gwctl history`, and please report the bug. \
                 Don't restart the node until then: it would start without routes"
            ),
        ),
        (None, Some(newest)) => (
            format!(
                "the node serves clients with revision {installed}, and the newest is {newest}"
            ),
            format!(
                "`gwctl cluster status` or the log of the node has the reason. `gwctl history` \
                 shows the changes after {installed}"
            ),
        ),
        (None, None) => return Vec::new(),
    };
    let clients = "are served with an outdated config by this node";
    vec![FoundProblem::new(
        ProblemKind::ConfigStuck,
        "",
        what,
        clients,
        next,
    )]
}

/// Reports the errors of the files that `gwnode serve` follows.
pub(super) fn check_served_files(context: &CheckContext<'_>) -> Vec<FoundProblem> {
    let served = context.node.served.lock();
    let Served { name, errors, .. } = &*served;
    let Some(first) = errors.first() else {
        return Vec::new();
    };
    let what = format!("the last save of {name} is not applied: {first}");
    let next = "fix this and the other errors that `gwnode serve` has printed";
    vec![FoundProblem::new(
        ProblemKind::FileBroken,
        name,
        what,
        "are served with the last good config",
        next,
    )]
}

/// Returns where the installation of the newest config has panicked, if it has.
fn panic_location(node: &Node) -> Option<String> {
    let installed = node.with_gateway(gateway_proxy::Gateway::installed).ok()?;
    installed.borrow().panic_location.clone()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_node_that_stays_behind_has_a_problem() {
        let mut lag = Lag::default();
        let start = Instant::now();
        let mut update = |installed, newest, after_s| {
            let now = start + Duration::from_secs(after_s);
            lag.update(Revision(installed), Revision(newest), now)
                .is_some()
        };
        assert!(!update(1, 2, 0) && !update(1, 3, 9));
        assert!(update(1, 3, 10));
        // It has reached the revision that it lacked first, and is only a little behind new ones.
        assert!(!update(2, 9, 11) && !update(8, 10, 20) && !update(9, 11, 21));
    }
}
