//! The options of commands that change the config, and the report of their result.
//!
//! Every change has [`WriteOptions`]. Changes that can be undone also have [`GuardOptions`], with
//! which the cluster reverts them automatically: if the traffic gets worse while a *guard* watches
//! it, or if the user doesn't confirm them in time.

use std::time::Duration;

use clap::Args;
use model::{
    api::{CommonParameters, GuardChoice, WriteResult},
    duration,
};

use crate::{
    client,
    command::rollout::verdict,
    error::{CommandError, check_lagging},
    global::Global,
    output::{self, changes},
};

/// Options of all commands that change the config.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct WriteOptions {
    /// Reason for the change, which is kept in the audit log.
    #[arg(short, long, value_name = "TEXT")]
    pub(crate) message: Option<String>,
    /// Wait until all nodes, a majority of them or one node (by its name) use the change.
    #[arg(long, value_name = "all|quorum|NODE")]
    wait: Option<String>,
}

impl WriteOptions {
    /// Returns the options as parameters of a request.
    pub(crate) fn parameters(&self, global: &Global) -> CommonParameters {
        // While the node waits for other nodes, it must time out before gwctl does. Its response
        // then names the lagging nodes.
        let timeout = self
            .wait
            .is_some()
            .then(|| client::node_timeout(global.timeout));
        CommonParameters {
            message: self.message.clone(),
            // `self.wait` may name a node. `Cli::run` has resolved that name to an id.
            wait: global.wait_for,
            timeout,
            ..CommonParameters::default()
        }
    }
}

/// The option that confirms the end of a protection.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct Unprotect {
    /// Confirm that this change ends the protection of a route, or that routes lose a policy.
    /// Without it, such a change is refused, and the error has the names.
    #[arg(long, value_name = "ROUTE|POLICY", value_delimiter = ',')]
    unprotect: Vec<String>,
}

impl Unprotect {
    /// Returns the value of the parameter `unprotect`.
    pub(crate) fn parameter(&self) -> Option<String> {
        unprotect_parameter(&self.unprotect)
    }
}

/// Returns the value of the parameter `unprotect` that confirms these names.
pub(crate) fn unprotect_parameter(names: &[String]) -> Option<String> {
    (!names.is_empty()).then(|| names.join(","))
}

/// The options for changes that the cluster may revert.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct GuardOptions {
    #[command(flatten)]
    unprotect: Unprotect,
    /// Revert the change unless `gwctl confirm` is run within this time, such as `5m`.
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    confirm_within: Option<Duration>,
    /// Watch the traffic for this time (10s to 1h), and revert the change if it becomes worse. The
    /// exit code is then 9, or 10 if the harmful change must stay. `off` skips the cluster's default guard.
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
    // The API takes the name of a node, or `true` to let the cluster choose one.
    one_node_first: Option<String>,
    /// Do not wait for the verdict of the guard.
    #[arg(long)]
    detach: bool,
}

impl GuardOptions {
    /// Returns the request parameters for both sets of options.
    pub(crate) fn parameters(
        &self,
        write_options: &WriteOptions,
        global: &Global,
    ) -> CommonParameters {
        CommonParameters {
            confirm_within: self.confirm_within,
            guard: self.guard,
            one_node_first: self.one_node_first.clone(),
            unprotect: self.unprotect.parameter(),
            ..write_options.parameters(global)
        }
    }

    /// Prints the changes of a write request. Then waits until their guard keeps or reverts them,
    /// or reminds the user to confirm them. Fails if they were reverted, or if some nodes lag
    /// behind.
    pub(crate) async fn report(
        &self,
        global: &Global,
        applied: &WriteResult,
    ) -> Result<(), CommandError> {
        // The cluster's default guard can apply even without `--guard`, so go by the response.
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
                "it passes the guard, or the old targets are gone"
            } else {
                "the old targets are gone"
            };
            output::note(&format!(
                "This change is reverted in {within}, unless {condition}. To keep it: gwctl confirm"
            ));
        }
        check_lagging(&applied.lagging)
    }
}

/// Prints the changes of a write request that can't have a guard. Fails if some nodes did not
/// install them in time.
pub(crate) async fn report(global: &Global, applied: &WriteResult) -> Result<(), CommandError> {
    GuardOptions::default().report(global, applied).await
}
