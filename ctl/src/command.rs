//! All commands. Each has its own module.

pub(crate) mod apply;
pub(crate) mod audit;
mod browser;
pub(crate) mod cache;
pub(crate) mod certificate;
pub(crate) mod changes;
pub(crate) mod cluster;
pub(crate) mod console;
pub(crate) mod consumer;
pub(crate) mod context;
pub(crate) mod doctor;
pub(crate) mod explain;
pub(crate) mod export;
pub(crate) mod files;
pub(crate) mod floating_ip;
pub(crate) mod group;
pub(crate) mod history;
pub(crate) mod import;
pub(crate) mod issuer;
pub(crate) mod key;
pub(crate) mod limits;
pub(crate) mod login;
pub(crate) mod object;
pub(crate) mod policy;
pub(crate) mod registry;
pub(crate) mod request;
pub(crate) mod requirement;
mod reset;
pub(crate) mod revocation;
pub(crate) mod rollout;
pub(crate) mod route;
pub(crate) mod rule_set;
pub(crate) mod schema;
pub(crate) mod secret;
pub(crate) mod sink;
pub(crate) mod sso;
pub(crate) mod tap;
pub(crate) mod targets;
pub(crate) mod tcp_route;
pub(crate) mod token;
pub(crate) mod top;
pub(crate) mod traffic;
pub(crate) mod trial;
pub(crate) mod undo;
pub(crate) mod upstream;
pub(crate) mod usage;
pub(crate) mod waf;

use std::time::Duration;

use clap::Args;
use model::{
    api::{CommonParameters, GuardChoice, WriteResult},
    duration,
};

use self::rollout::verdict;
pub(crate) use crate::input::{read, secret};
use crate::{client, failure::Failure, global::Global, output};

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
            .as_ref()
            .map(|_| client::node_timeout(global.timeout));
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
    #[arg(long, value_name = "NODE", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    one_node_first: Option<String>,
    /// Do not wait for the verdict of the guard.
    #[arg(long)]
    detach: bool,
}

impl Confirm {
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
            return Box::pin(verdict::report(
                global,
                applied,
                self.confirm_within.is_some(),
            ))
            .await;
        }

        changes::print_result(global, applied)?;
        if applied.guarded {
            output::note(&format!(
                "This change is guarded: {}",
                verdict::follow_hint(applied.revision)
            ));
        }
        if let Some(within) = self
            .confirm_within
            .filter(|_| applied.changed)
            .map(duration::format)
        {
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

/// Fails if some nodes did not install the change in time.
pub(crate) fn check_lagging(nodes: &[model::NodeId]) -> Result<(), Failure> {
    if nodes.is_empty() {
        return Ok(());
    }
    Err(
        Failure::unknown("the change was made, but not installed in time")
            .on_nodes(nodes)
            .hint(
                "these nodes install it as soon as they can; `gwctl cluster wait` waits for them",
            ),
    )
}
