//! `gwctl cluster init` and `join`. Both use the local socket of the node on this machine.

use std::time::Duration;

use base::{command_line::shell_quote, secret::Form};
use clap::Args;
use model::api::{
    CheckReadiness, ClusterStatus, GetCluster, InitCluster, InitRequest, JoinCluster, JoinRequest,
    JoinResult,
};
use tokio::time::{Instant, sleep, timeout_at};

use super::{LocalNode, status};
use crate::{
    client::{
        self, Client, NodeNames,
        context::{Context, Contexts, path},
        members,
    },
    error::CommandError,
    global::Global,
    input::{clean_secret, secret},
    output,
    text::sanitize,
};

/// How often `join` checks whether the node has caught up.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a node that serves the config may need to hear all members, and to get a vote that is
/// due at once. After this time, `join` reports the current state.
const SETTLING_MAX: Duration = Duration::from_millis(1_500);
/// The name of the context that `init` stores, unless this name is taken.
const DEFAULT_CONTEXT: &str = "default";

/// Forms a cluster with the node on this machine.
#[derive(Debug, Args)]
pub(crate) struct Init {
    #[command(flatten)]
    local: LocalNode,
    /// `host:port` at which other nodes can reach this node. Overrides the node's setting.
    #[arg(long, value_name = "HOST:PORT")]
    advertise: Option<String>,
}

/// Lets the node on this machine join a cluster.
#[derive(Debug, Args)]
pub(crate) struct Join {
    /// `host:port` of the peer port of any member.
    address: String,
    /// A join token. Other users can see it in the process list: prefer --token-file.
    #[arg(
        long,
        env = "PHALANX_JOIN_TOKEN",
        hide_env_values = true,
        required_unless_present = "token_file"
    )]
    token: Option<String>,
    /// File with a join token, or `-` for a line of standard input.
    #[arg(long, value_name = "FILE|-")]
    token_file: Option<String>,
    #[command(flatten)]
    local: LocalNode,
    /// `host:port` at which other nodes can reach this node. Overrides the node's setting.
    #[arg(long, value_name = "HOST:PORT")]
    advertise: Option<String>,
    /// Also wait until the node votes, or the cluster has chosen it as a non-voter.
    #[arg(long)]
    wait_for_vote: bool,
    /// How long to wait after the cluster has admitted the node.
    #[arg(
        long,
        default_value = "2m",
        value_name = "DURATION",
        value_parser = model::duration::parse
    )]
    within: Duration,
}

/// Returns the command with which another node can join. `echo` is built into the shell, so the
/// token does not appear in the process list. If gwctl runs under sudo, the command uses sudo too.
pub(super) fn join_command(address: &str, token: &str) -> String {
    let is_under_sudo = std::env::var_os("SUDO_USER").is_some_and(|user| !user.is_empty());
    let sudo = if is_under_sudo { "sudo " } else { "" };
    let conditions = if is_under_sudo {
        ""
    } else {
        " as the same user and in the same folder"
    };
    let mut text = format!(
        "On a new machine, start gwnode, and then run{conditions}:\n\n\
         echo {} | {sudo}gwctl cluster join {} --token-file -\n\n\
         If you have chosen a data directory for the new node, add `--data DIR`.\n",
        shell_quote(sanitize(token)),
        shell_quote(sanitize(address)),
    );
    if client::is_loopback(address) {
        text += "Other machines can't reach this address. For them, restart this node with \
                 `--advertise ADDRESS:7000`, and create a new token.\n";
    }
    text
}

impl Init {
    /// Forms the cluster and stores a context for it.
    pub(crate) async fn run(self, global: &Global) -> Result<(), CommandError> {
        // Check that the contexts file is readable before forming the cluster. Otherwise, the new
        // admin token could be lost.
        let path = path()?;
        Contexts::load(&path)?;

        let request = InitRequest {
            advertise: self.advertise,
        };
        let client = Client::socket(self.local.socket(global), global.timeout);
        let formed = client.call_with(&InitCluster {}, &request).await?;

        // Load the file again, because other commands may have changed it in the meantime.
        let mut contexts = Contexts::load(&path)?;
        let name = match &global.context {
            Some(name) => name.clone(),
            None if contexts.contexts.contains_key(DEFAULT_CONTEXT) => formed.cluster_id.clone(),
            None => DEFAULT_CONTEXT.to_owned(),
        };
        let context = Context {
            addresses: vec![formed.admin.clone()],
            token: formed.admin_token.clone(),
            ca: formed.ca_certificate.clone(),
            socket: None,
        };
        contexts.contexts.insert(name.clone(), context);
        contexts.current = Some(name.clone());

        // A failed save is not fatal: a container may have no home directory, and uses the socket.
        let saved_as = match contexts.save(&path) {
            Ok(()) => name,
            Err(error) => format!("not saved: {error}"),
        };

        let names = client.node_names().await;
        output::print(global.output, &formed, |formed| {
            format!(
                "Cluster {} was created with node {}.\nAdmin token (only shown once): {}\n\
                 Context: {}\n\n{}",
                sanitize(&formed.cluster_id),
                names.name(formed.node_id),
                sanitize(&formed.admin_token),
                sanitize(&saved_as),
                join_command(&formed.join_address, &formed.join_token),
            )
        })
    }
}

impl Join {
    /// Joins the cluster and waits until the node serves the config.
    pub(crate) async fn run(self, global: &Global) -> Result<(), CommandError> {
        let client = Client::socket(self.local.socket(global), global.timeout);
        let token = self.read_token()?;
        let request = JoinRequest {
            address: self.address.clone(),
            token,
            advertise: self.advertise.clone(),
        };
        let step = format!("Joining through {}", sanitize(&self.address));
        let admission = client.call_with(&JoinCluster {}, &request);
        let joined = output::step(&step, Box::pin(admission)).await?;

        let deadline = Instant::now() + self.within;
        let serving = Box::pin(wait_until_serving(&client, &joined, deadline));
        let mut status = output::step("Loading the config of the cluster", serving).await?;
        self.select_context(global, &client).await;
        members::update_contexts(&client, &status).await;

        if self.wait_for_vote {
            let voting = Box::pin(wait_for_vote(&client, deadline));
            status = output::step("Waiting for a vote", voting).await?;
        }
        output::print(global.output, &status, |status| {
            format_join(&joined, status)
        })
    }

    /// Makes plain `gwctl` use the joined cluster. The join has succeeded even if this fails.
    async fn select_context(&self, global: &Global, client: &Client) {
        let socket = self.local.socket(global);
        match members::select_local_node(client, &socket).await {
            Ok(Some(name)) => output::note(&format!("gwctl now uses this node (context {name}).")),
            Ok(None) => {}
            Err(error) => output::warn(&[format!(
                "no context was saved ({}). Use `gwctl --socket {}`",
                error.text,
                shell_quote(&socket.path)
            )]),
        }
    }

    fn read_token(&self) -> Result<String, CommandError> {
        if let Some(file) = &self.token_file {
            return secret(file, Form::Token);
        }
        let token = self.token.as_deref().unwrap_or_default();
        clean_secret("--token or PHALANX_JOIN_TOKEN", token, Form::Token)
    }
}

/// Polls the local node until it is ready, and its status meets the condition. Returns `None` at
/// the deadline.
async fn poll_status(
    client: &Client,
    deadline: Instant,
    condition: impl Fn(&ClusterStatus) -> bool,
) -> Option<ClusterStatus> {
    let polling = async {
        loop {
            // The node may restart or not respond yet, so errors are ignored.
            if client.call(&CheckReadiness {}).await.is_ok()
                && let Ok(status) = client.call(&GetCluster {}).await
                && condition(&status)
            {
                return status;
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    timeout_at(deadline, polling).await.ok()
}

async fn wait_until_serving(
    client: &Client,
    joined: &JoinResult,
    deadline: Instant,
) -> Result<ClusterStatus, CommandError> {
    let Some(serving) = poll_status(client, deadline, |status| is_serving(joined, status)).await
    else {
        let readiness = client.call(&CheckReadiness {}).await;
        let reasons = readiness.err().map(|error| error.text);
        return Err(not_caught_up(joined).with_lines(Vec::from_iter(reasons)));
    };
    let settled = poll_status(client, Instant::now() + SETTLING_MAX, is_settled).await;
    match settled {
        Some(status) => Ok(status),
        None => Ok(client.call(&GetCluster {}).await.unwrap_or(serving)),
    }
}

async fn wait_for_vote(client: &Client, deadline: Instant) -> Result<ClusterStatus, CommandError> {
    let status = poll_status(client, deadline, has_final_role).await;
    status.ok_or_else(|| {
        CommandError::unknown("the node serves the config, but does not vote yet")
            .hint("`gwctl cluster status` shows the node as a learner until it votes")
    })
}

/// True if a majority has confirmed that the node serves the newest config.
fn is_serving(joined: &JoinResult, status: &ClusterStatus) -> bool {
    // A node that joins a restored cluster restarts with a new id.
    let awaits_restart = joined.restarts && status.node_id == Some(joined.node_id);
    !awaits_restart && status.quorum && status.confirmed_ms.is_some()
}

/// True if the node has heard all members, and no vote is due at once. The third member gets one,
/// and a user may stop another node as soon as `join` returns.
fn is_settled(status: &ClusterStatus) -> bool {
    let is_vote_due = status.members.len() == 3 && !has_final_role(status);
    !is_vote_due && status.expected_members().all(status::is_healthy)
}

/// True if the responding node is a member, and no longer a learner.
fn has_final_role(status: &ClusterStatus) -> bool {
    status::responder(status).is_some_and(|member| member.role != "learner")
}

fn format_join(joined: &JoinResult, status: &ClusterStatus) -> String {
    let name = NodeNames::from(status).name(status.node_id.unwrap_or(joined.node_id));
    let outcome = if joined.was_member {
        "was already a member"
    } else {
        "joined"
    };
    let vote = match status::responder(status).map(|member| member.role.as_str()) {
        Some("leader" | "voter") => "It votes.",
        Some("non-voter") => "It does not vote: the cluster has chosen it as a non-voter.",
        _ => "It does not vote yet. To wait for that: gwctl cluster wait",
    };
    let mut summary = status::summary(status);
    if !status.expected_members().all(status::is_healthy) {
        summary += "\nIf `gwctl cluster status` keeps showing this, check that all nodes run, and \
                    reach each other's peer port by TCP and UDP.";
    }
    format!("Node {name} {outcome}, and serves the config.\n{vote}\n{summary}\n")
}

/// Returns the error for a node that has joined, but was not ready before `--within` elapsed.
fn not_caught_up(joined: &JoinResult) -> CommandError {
    if joined.restarts {
        return CommandError::unknown("the node has not come back in the restored cluster yet")
            .hint("start the node if it has exited, and read its log");
    }
    CommandError::unknown("the node has joined, but does not serve the config yet")
        .hint("this continues in the background: read the node's log, or repeat this command")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_join_command_is_quoted_for_the_shell() {
        let command = join_command("[fd00::1]:7000", "gwj1.a");
        let line = "echo gwj1.a | gwctl cluster join '[fd00::1]:7000' --token-file -\n";
        assert!(command.replace("sudo ", "").contains(line), "{command}");
    }

    #[test]
    fn a_join_command_with_a_loopback_address_says_how_to_open_the_node() {
        assert!(join_command("127.0.0.1:7000", "gwj1.a").contains("--advertise"));
        assert!(!join_command("10.0.0.1:7000", "gwj1.a").contains("--advertise"));
    }
}
