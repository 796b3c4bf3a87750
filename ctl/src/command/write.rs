//! The options of commands that change the config, and the report of their result.

use std::time::Duration;

use clap::Args;
use model::{
    api::{CommonParameters, GuardChoice, WriteResult},
    duration,
};

use crate::{
    client,
    command::rollout::verdict,
    failure::{Failure, check_lagging},
    global::Global,
    output::{self, changes},
};

/// Options of all commands that change the config.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct Wait {
    /// Reason for the change, which is kept in the audit log.
    #[arg(short, long, value_name = "TEXT")]
    pub(crate) message: Option<String>,
    /// Wait until all nodes, a majority of them or one node (by its name) use the change.
    #[arg(long, value_name = "all|quorum|NODE")]
    wait: Option<String>,
}

impl Wait {
    /// Returns the options as parameters of a request.
    pub(crate) fn parameters(&self, global: &Global) -> CommonParameters {
        let timeout = self
            .wait
            .is_some()
            .then(|| client::node_timeout(global.timeout));
        CommonParameters {
            message: self.message.clone(),
            wait: global.wait_for,
            timeout,
            ..CommonParameters::default()
        }
    }
}

/// The options for changes that the cluster may revert.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct Confirm {
    /// Revert the change unless `gwctl confirm` is run within this time, such as `5m`.
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    confirm_within: Option<Duration>,
    /// Watch the traffic for this time (10s to 1h), and revert the change if it becomes worse. The
    /// exit code is then 9. `off` skips the cluster's default guard.
    #[arg(long, value_name = "DURATION|off")]
    guard: Option<GuardChoice>,
    /// Guard the change on one node, and then on all. By default, the node with the most requests.
    /// To name a node, write `=`, as in `--one-node-first=gw-2`.
    #[arg(
        long,
        value_name = "NODE",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "true"
    )]
    one_node_first: Option<String>,
    /// Do not wait for the verdict of the guard.
    #[arg(long)]
    detach: bool,
}

impl Confirm {
    /// True if the change goes to one node before the others.
    pub(crate) fn is_one_node_first(&self) -> bool {
        self.one_node_first.is_some()
    }

    /// Returns the request parameters for these options and for `wait`.
    pub(crate) fn parameters(&self, wait: &Wait, global: &Global) -> CommonParameters {
        CommonParameters {
            confirm_within: self.confirm_within,
            guard: self.guard,
            one_node_first: self.one_node_first.clone(),
            ..wait.parameters(global)
        }
    }

    /// Prints the changes of a write request. Then waits for the verdict of their guard, or reminds
    /// the user to confirm them.
    pub(crate) async fn report(
        &self,
        global: &Global,
        applied: &WriteResult,
    ) -> Result<(), Failure> {
        if applied.guarded && !self.detach {
            let needs_confirmation = self.confirm_within.is_some();
            return Box::pin(verdict::report(global, applied, needs_confirmation)).await;
        }

        changes::print_result(global.output, applied)?;
        if applied.guarded {
            let hint = verdict::follow_hint(applied.revision);
            output::note(&format!("This change is guarded: {hint}"));
        }
        if applied.changed
            && let Some(within) = self.confirm_within
        {
            let within = duration::format(within);
            let condition = if applied.guarded {
                ", unless it passes the guard"
            } else {
                ""
            };
            output::note(&format!(
                "This change is reverted in {within}{condition}. To keep it: gwctl confirm"
            ));
        }
        check_lagging(&applied.lagging)
    }
}

/// Prints the changes of a write request that can't have a guard. Fails if some nodes did not
/// install them in time.
pub(crate) async fn report(global: &Global, applied: &WriteResult) -> Result<(), Failure> {
    Confirm::default().report(global, applied).await
}
