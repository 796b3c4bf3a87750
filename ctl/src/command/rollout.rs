//! `gwctl rollout` and `gwctl cluster guard`: guarded changes and canaries.
//!
//! A guard watches the traffic after a change, and reverts the change if errors increase.

pub(super) mod format;
pub(super) mod verdict;

use clap::{Args, Subcommand};
use model::{
    Name,
    api::{
        AbortCanary, CanaryStatus, CommonParameters, DeleteDefaultGuard, GetRollouts, GuardChoice,
        NoBody, Operation, PromoteCanary, RestartCanary, SetDefaultGuard,
    },
    rollout::DefaultGuard,
};

use crate::{client::Call, error::CommandError, global::Global, output};

/// The examples in the help of `gwctl rollout`.
pub(crate) const EXAMPLES: &str = "\
Examples:
  gwctl route set orders --canary orders-v2
  gwctl route set orders --canary orders-v2 --set canary.steps=10,50,100 --set canary.every=5m
  gwctl rollout status
  gwctl rollout promote orders
  gwctl rollout abort orders -m \"wrong prices\"
  gwctl route set orders --upstream orders-v2 --remove canary    # finishes the canary";

/// The commands for rollouts.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Show the open change, all canaries and the default guard.
    #[command(before_help = "Examples:\n  gwctl rollout status\n  gwctl rollout status -o json")]
    Status,
    /// Move the canary of a route to its next step now.
    #[command(before_help = "Examples:\n  gwctl rollout promote orders")]
    Promote(CanaryAction),
    /// Send no more requests to the canary of a route, even if it has passed.
    #[command(before_help = "Examples:\n  gwctl rollout abort orders -m \"wrong prices\"")]
    Abort(CanaryAction),
    /// Return the canary of a route to its first step.
    #[command(before_help = "Examples:\n  gwctl rollout restart orders")]
    Restart(CanaryAction),
}

impl Command {
    /// Runs the command.
    pub(crate) async fn run(self, global: &Global) -> Result<(), CommandError> {
        let call = match self {
            Self::Status => {
                let client = global.client()?;
                let status = client.call(&GetRollouts {}).await?;
                // A team can't see the platform's change, so "No open change" could be wrong.
                if client.acts_as_team().await? {
                    return output::print(global.output, &status, |status| {
                        format::describe_canaries(&status.canaries)
                    });
                }
                return output::print(global.output, &status, format::status);
            }
            Self::Promote(action) => action.into_call(|route| PromoteCanary { route }),
            Self::Abort(action) => action.into_call(|route| AbortCanary { route }),
            Self::Restart(action) => action.into_call(|route| RestartCanary { route }),
        };
        let canary = global.client()?.send(call).await?;
        output::warn(canary.note.as_slice());
        output::print(global.output, &canary, |canary| {
            format::canary_states(std::slice::from_ref(canary))
        })
    }
}

/// The options of the commands that change a canary.
#[derive(Debug, Args)]
pub(crate) struct CanaryAction {
    /// Name of the route.
    route: Name,
    /// Reason for the change, which is kept in the audit log.
    #[arg(short, long, value_name = "TEXT")]
    message: Option<String>,
}

impl CanaryAction {
    fn into_call<O>(self, operation: impl FnOnce(Name) -> O) -> Call<CanaryStatus>
    where
        O: Operation<Body = NoBody, Response = CanaryStatus>,
    {
        let common = CommonParameters {
            message: self.message,
            ..CommonParameters::default()
        };
        Call::new(&operation(self.route), &NoBody, &common)
    }
}

/// The options of `gwctl cluster guard`.
#[derive(Debug, Args)]
pub(crate) struct ClusterGuard {
    /// How long the cluster watches each change, from 10s to 1h. `off` ends the default.
    #[arg(value_name = "DURATION|off")]
    guard: GuardChoice,
    /// Serve each change on one node for this time, and then on all nodes for the same time.
    #[arg(long)]
    one_node_first: bool,
    /// Reason for the change, which is kept in the audit log.
    #[arg(short, long, value_name = "TEXT")]
    message: Option<String>,
}

impl ClusterGuard {
    /// Runs the command.
    pub(crate) async fn run(self, global: &Global) -> Result<(), CommandError> {
        let Self {
            guard,
            one_node_first,
            message,
        } = self;
        let common = CommonParameters {
            message,
            ..CommonParameters::default()
        };
        let default = match guard {
            GuardChoice::For(duration) => Some(DefaultGuard {
                duration,
                one_node_first,
            }),
            GuardChoice::Off if one_node_first => {
                return Err(CommandError::usage(
                    "--one-node-first can't be combined with `off`",
                ));
            }
            GuardChoice::Off => None,
        };

        let call = match &default {
            Some(default) => Call::new(&SetDefaultGuard {}, default, &common),
            None => Call::new(&DeleteDefaultGuard {}, &NoBody, &common),
        };
        global.client()?.send(call).await?;
        output::print(global.output, &default, |default| {
            format::default_guard(*default)
        })
    }
}
