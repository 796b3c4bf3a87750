//! `gwctl cluster`: commands for creating, checking and changing a cluster.

mod backup;
mod form;
mod removal;
mod rotate_secrets;
pub(crate) mod status;

use std::{path::PathBuf, time::Duration};

use base::contexts::LocalSocket;
use clap::{Args, Subcommand};
use model::api::{
    CaCertificate, CreateJoinToken, DeleteJoinToken, FreezeConfig, FreezeRequest, JoinTokenRequest,
    ListJoinTokens, RaiseFeatureLevel, Reconnect, ReconnectRequest, ReconnectResult,
    TransferLeadership, TransferRequest, UnfreezeConfig,
};

use self::backup::Backup;
use crate::{
    client::{Client, local, members},
    command::rollout::ClusterGuard,
    error::CommandError,
    global::Global,
    input::parse_name,
    output::{self, time::format_expiry},
    text::{sanitize, sanitize_lines},
};

/// The commands for the cluster.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Form a new cluster with the node on this machine.
    Init(form::Init),
    /// Let the node on this machine join a cluster, and wait until it serves the config.
    Join(form::Join),
    /// Show the cluster and its members. Exits with code 5 if the cluster refuses changes.
    Status,
    /// Wait until all members are healthy and have the latest configuration.
    Wait {
        /// Fail with exit code 6 after this time, such as `5m`.
        #[arg(
            long,
            default_value = "1m",
            value_name = "DURATION",
            value_parser = model::duration::parse
        )]
        within: Duration,
    },
    /// List all members.
    Members,
    /// Write the whole state of the cluster, including secrets, to a file for `gwnode restore`.
    Backup(Backup),
    /// Remove the node on this machine from its cluster. Returns when the node may be stopped.
    Leave(LocalNode),
    /// Reconnect the node on this machine to the cluster after all members have new addresses.
    Reconnect {
        /// Peer addresses of other members. One is enough if that member knows the others.
        #[arg(required = true, value_name = "HOST:PORT")]
        addresses: Vec<String>,
        #[command(flatten)]
        local: LocalNode,
    },
    /// Remove a member permanently.
    Remove {
        /// Name or id of the node, as shown by `cluster status`.
        node: String,
    },
    /// Refuse changes to the configuration until `unfreeze`, except changes that revoke access.
    /// ACME certificates are still renewed.
    Freeze {
        /// Reason that is shown to users whose changes are refused.
        reason: String,
    },
    /// Allow changes to the configuration again.
    Unfreeze,
    /// Raise the feature level after all nodes are upgraded. The nodes can't go back to the older
    /// version afterwards.
    RaiseLevel,
    /// Set the default guard: the cluster watches each change, and reverts it if traffic becomes
    /// worse.
    #[command(before_help = "\
Examples:
  gwctl cluster guard 5m --one-node-first
  gwctl cluster guard off")]
    Guard(ClusterGuard),
    /// Rotate the CA and the cluster's other secrets, for example after a disk was stolen. This
    /// invalidates login sessions and the access tokens of token issuers. Quotas and rate limits
    /// keep their counts.
    RotateSecrets,
    /// Make another node the leader.
    Transfer {
        /// Name or id of the new leader. By default, the voter with the most recent log.
        to: Option<String>,
    },
    /// Print the CA certificate of the cluster (PEM), for curl, Prometheus and other clients of the
    /// admin API.
    Ca,
    /// Tokens with which nodes can join the cluster.
    #[command(subcommand)]
    Token(TokenCommand),
}

/// Selects the node on this machine.
#[derive(Debug, Args)]
pub(crate) struct LocalNode {
    /// Data directory of the node on this machine. It contains the socket `admin.sock` [default:
    /// PHALANX_DATA, or ./phalanx-data, or /var/lib/phalanx]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
}

impl LocalNode {
    fn socket(&self, global: &Global) -> LocalSocket {
        match &global.socket {
            Some(path) => path.clone().into(),
            None => local::find_socket(self.data.clone()),
        }
    }

    /// Returns a client for a node that is a member already. Outside its folder, the context of its
    /// join finds the node.
    fn member_client(&self, global: &Global) -> Result<Client, CommandError> {
        let is_selected = global.socket.is_some() || self.data.is_some() || local::has_data_dir();
        if !is_selected
            && let Ok(context) = global.effective_context()
            && let Some(socket) = context.socket
        {
            return global.socket_client(socket);
        }
        global.socket_client(self.socket(global))
    }
}

/// Commands for join tokens.
#[derive(Debug, Subcommand)]
pub(crate) enum TokenCommand {
    /// Create a join token, which is shown only once.
    #[command(visible_alias = "issue")]
    Create {
        /// How long the token is valid, such as `1h`.
        #[arg(long, value_name = "DURATION")]
        ttl: Option<String>,
        /// How many nodes can join with the token.
        #[arg(long)]
        uses: Option<u32>,
    },
    /// List join tokens, without their secrets.
    List,
    /// Delete a join token.
    #[command(visible_alias = "revoke")]
    Delete {
        /// Id of the token, as shown by `list`.
        id: String,
    },
}

impl Command {
    /// Runs the command.
    pub(crate) async fn run(self, global: &Global) -> Result<(), CommandError> {
        match self {
            Self::Init(init) => init.run(global).await,
            Self::Join(join) => join.run(global).await,
            Self::Status => status::run(global).await,
            Self::Wait { within } => status::wait(global, within).await,
            Self::Members => status::list_members(global).await,
            Self::Backup(backup) => backup.run(global).await,
            Self::Leave(local) => removal::leave(&local.member_client(global)?).await,
            Self::Reconnect { addresses, local } => {
                reconnect(&local.member_client(global)?, addresses).await
            }
            Self::Remove { node } => removal::remove(global, &node).await,
            Self::Freeze { reason } => freeze(&global.client()?, reason).await,
            Self::Unfreeze => unfreeze(&global.client()?).await,
            Self::RaiseLevel => raise_level(&global.client()?).await,
            Self::Guard(guard) => guard.run(global).await,
            Self::RotateSecrets => rotate_secrets::run(global).await,
            Self::Transfer { to } => transfer_leadership(&global.client()?, to).await,
            Self::Ca => print_ca(global).await,
            Self::Token(command) => command.run(global).await,
        }
    }
}

async fn reconnect(client: &Client, addresses: Vec<String>) -> Result<(), CommandError> {
    let request = ReconnectRequest { addresses };
    let ReconnectResult { reached } = client.call_with(&Reconnect {}, &request).await?;
    if reached.is_empty() {
        let hint = "check that these are addresses of peer ports (7000 by default)";
        return Err(CommandError::unavailable("no other member responds").hint(hint));
    }

    let names = client.node_names().await;
    output::write(&format!(
        "These members responded: {}. The others will receive the new addresses automatically.\n",
        names.list(&reached)
    ))
}

async fn freeze(client: &Client, reason: String) -> Result<(), CommandError> {
    let request = FreezeRequest { reason };
    client.call_with(&FreezeConfig {}, &request).await?;
    output::write("The config is frozen. To allow changes again: gwctl cluster unfreeze\n")
}

async fn unfreeze(client: &Client) -> Result<(), CommandError> {
    client.call(&UnfreezeConfig {}).await?;
    output::write("The config can be changed.\n")
}

async fn raise_level(client: &Client) -> Result<(), CommandError> {
    client.call(&RaiseFeatureLevel {}).await?;
    output::write("The cluster has the highest feature level of its version.\n")
}

async fn transfer_leadership(client: &Client, to: Option<String>) -> Result<(), CommandError> {
    let names = client.node_names().await;
    let request = TransferRequest {
        to: to.map(|to| names.id(&to)).transpose()?,
    };
    let transferred = client.call_with(&TransferLeadership {}, &request).await?;

    let leader = names.name(transferred.leader);
    output::write(&format!("The leadership was transferred to {leader}.\n"))
}

async fn print_ca(global: &Global) -> Result<(), CommandError> {
    let ca = CaCertificate {
        pem: members::fetch_ca(&global.client()?).await?,
    };
    output::print(global.output, &ca, |ca| sanitize_lines(&ca.pem))
}

impl TokenCommand {
    async fn run(self, global: &Global) -> Result<(), CommandError> {
        let client = global.client()?;
        match self {
            Self::Create { ttl, uses } => {
                let request = JoinTokenRequest { ttl, uses };
                let created = client.call_with(&CreateJoinToken {}, &request).await?;
                output::print(global.output, &created, |created| {
                    format!(
                        "id:      {}\nexpires: {}\n\n{}",
                        sanitize(&created.id),
                        format_expiry(created.expires_at_ms),
                        form::join_command(&created.address, &created.token),
                    )
                })
            }
            Self::List => {
                let tokens = client.call(&ListJoinTokens {}).await?;
                output::print(global.output, &tokens, |tokens| {
                    output::tokens::format_table(&tokens.items)
                })
            }
            Self::Delete { id } => {
                let delete = DeleteJoinToken {
                    id: parse_name(&id)?.to_string(),
                };
                client.call(&delete).await?;
                output::write(&format!("The join token {id} was deleted.\n"))
            }
        }
    }
}
