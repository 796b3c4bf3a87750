//! `gwctl cluster init` and `join`. Both use the local socket of the node on this machine.

use std::time::Duration;

use base::secret::Form;
use clap::Args;
use model::{
    NodeId,
    api::{
        ClusterStatus, GetCluster, InitCluster, InitRequest, JoinCluster, JoinRequest, JoinResult,
    },
};

use super::{LocalNode, status};
use crate::{
    client::{
        self, Client, NodeNames,
        context::{Context, Contexts, path},
        members,
    },
    failure::Failure,
    global::Global,
    input::{clean_secret, secret},
    output,
    text::sanitize,
};

/// How often `join` checks whether the node has caught up.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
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
    /// How long to wait until the node is a voter or non-voter.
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
        shell_quote(&sanitize(token)),
        shell_quote(&sanitize(address)),
    );
    if client::is_loopback(address) {
        text += "Other machines can't reach this address. For them, restart this node with \
                 `--advertise ADDRESS:7000`, and create a new token.\n";
    }
    text
}

/// Quotes a word for the shell, if necessary.
fn shell_quote(word: &str) -> String {
    let is_simple = |byte: u8| byte.is_ascii_alphanumeric() || b"/._-+:@%".contains(&byte);
    if word.bytes().all(is_simple) {
        word.to_owned()
    } else {
        format!("'{}'", word.replace('\'', "'\\''"))
    }
}

impl Init {
    /// Forms the cluster and stores a context for it.
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        // Check that the contexts file is readable before forming the cluster. Otherwise, the new
        // admin token could be lost.
        let path = path()?;
        Contexts::load(&path)?;

        let request = InitRequest {
            advertise: self.advertise,
        };
        let client = self.local.client(global);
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
    /// Joins the cluster and waits until the node is a voter or non-voter.
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let client = self.local.client(global);
        let token = self.read_token()?;
        let request = JoinRequest {
            address: self.address.clone(),
            token,
            advertise: self.advertise.clone(),
        };
        let joined = client.call_with(&JoinCluster {}, &request).await?;

        let (status, id) =
            tokio::time::timeout(self.within, wait_until_caught_up(&client, &joined))
                .await
                .map_err(|_| not_caught_up(&joined))?;
        let status = status::wait_for_gossip(&client, status).await;
        self.select_context(global, &client).await;
        members::update_contexts(&client, &status).await;

        let name = NodeNames::from(&status).name(id);
        let outcome = if joined.was_member {
            "was already a member"
        } else {
            "joined"
        };
        output::print(global.output, &status, |status| {
            format!("Node {name} {outcome}.\n{}\n", status::summary(status))
        })
    }

    /// Makes plain `gwctl` use the joined cluster. The join has succeeded even if this fails.
    async fn select_context(&self, global: &Global, client: &Client) {
        let socket = self.local.socket(global);
        match members::select_local_node(client, &socket).await {
            Ok(Some(name)) => output::note(&format!("gwctl now uses this node (context {name}).")),
            Ok(None) => {}
            Err(failure) => output::warn(&[format!(
                "no context was saved ({}). Use `gwctl --socket {}`",
                failure.text,
                socket.path.display()
            )]),
        }
    }

    fn read_token(&self) -> Result<String, Failure> {
        if let Some(file) = &self.token_file {
            return secret(file, Form::Token);
        }
        let token = self.token.as_deref().unwrap_or_default();
        clean_secret("--token or PHALANX_JOIN_TOKEN", token, Form::Token)
    }
}

/// Polls the local node until it is a voter or non-voter in a cluster with a quorum. Returns the
/// last status and the id of the node.
async fn wait_until_caught_up(client: &Client, joined: &JoinResult) -> (ClusterStatus, NodeId) {
    let mut interval = tokio::time::interval(POLL_INTERVAL);
    loop {
        interval.tick().await;

        // The node has just joined and may not respond yet, so errors are ignored.
        let Ok(status) = client.call(&GetCluster {}).await else {
            continue;
        };
        if let Some(id) = final_node_id(joined, &status)
            && status.quorum
            && is_promoted(&status, id)
        {
            return (status, id);
        }
    }
}

/// Returns the id that the node has as a member. A node that joins a restored cluster restarts with
/// a new id, so this is `None` until then.
fn final_node_id(joined: &JoinResult, status: &ClusterStatus) -> Option<NodeId> {
    if joined.restarts {
        status.node_id.filter(|id| *id != joined.node_id)
    } else {
        Some(joined.node_id)
    }
}

/// True if the node is a member, and no longer a learner.
fn is_promoted(status: &ClusterStatus, id: NodeId) -> bool {
    status
        .members
        .iter()
        .any(|member| member.id == id && member.role != "learner")
}

/// Returns the error for a node that has joined, but was not ready before `--within` elapsed.
fn not_caught_up(joined: &JoinResult) -> Failure {
    if joined.restarts {
        return Failure::unknown("the node has not come back in the restored cluster yet")
            .hint("start the node if it has exited, and read its log");
    }
    Failure::unknown("the node has joined, but has not caught up yet").hint(
        "this continues in the background: `gwctl cluster status` shows the node as a learner \
         until then",
    )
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
