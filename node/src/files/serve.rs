//! `gwnode serve`: a cluster of one node that follows files.
//!
//! `gwctl` gets the context `serve`, with a new token at each start. The context is removed at the
//! end, unless the cluster has grown.

use std::{path::Path, sync::Arc, time::Duration};

use anyhow::{anyhow, bail, ensure};
use base::{
    command_line::shell_quote,
    contexts::{self, Context},
};
use gateway_proxy::{Catalog, Gateway};
use journal::DataDir;
use model::{
    Config, Op, Revision,
    cluster::{Cluster, ClusterChange, Role},
    document::Document,
};

use super::{
    Files,
    follow::follow,
    ownership::{self, LastSave},
};
use crate::{
    cluster::handle::ClusterHandle,
    identity::NodeIdentity,
    node::{Node, served::Served},
    os::context::Installed,
    settings::{Bootstrap, RawSettings, Settings},
    tokens,
};

/// The target of the log lines of `serve`.
pub(super) const LOG_TARGET: &str = "serve";
/// The default of the setting `log`: the lines of `serve`, and all warnings.
const DEFAULT_LOG_FILTER: &str = "warn,serve=info";
/// The name of gwctl's context.
const CONTEXT: &str = "serve";
/// The label of the context's admin token. Each start replaces the token.
const TOKEN_LABEL: &str = "serve-context";
/// The time limit to commit each change of an admin token.
const TOKEN_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a starting node checks whether it can change the config.
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Checks the settings, with the defaults of `serve`.
pub(crate) fn settings(raw: RawSettings) -> anyhow::Result<Settings> {
    // No other node can join without an address, so the port need not be open to the network.
    let raw = if raw.has("advertise") {
        raw
    } else {
        raw.or("peer", "127.0.0.1:7000")
    };
    let mut settings = raw
        .or("bootstrap", "init")
        .or("log", DEFAULT_LOG_FILTER)
        .check()?;
    ensure!(
        settings.bootstrap == Bootstrap::Init,
        "serve forms a cluster by itself: leave out the setting bootstrap, or use `gwnode run`"
    );
    settings
        .advertise
        .get_or_insert_with(|| format!("127.0.0.1:{}", settings.peer.port()));
    Ok(settings)
}

/// True if reading `folder` would also read the data directory. Hidden directories are skipped.
pub(super) fn includes_data_dir(folder: &Path, data: &DataDir) -> bool {
    let data_dir = std::fs::canonicalize(data.path()).or_else(|_| std::path::absolute(data.path()));
    let Ok(data_dir) = data_dir else {
        return false;
    };
    let Ok(folder) = std::fs::canonicalize(folder) else {
        return false;
    };
    let Ok(relative) = data_dir.strip_prefix(folder) else {
        return false;
    };
    let is_hidden = relative
        .iter()
        .any(|name| name.as_encoded_bytes().starts_with(b"."));
    !is_hidden
}

impl Files {
    /// Fails if the files can't be followed, or if they have errors at the first start. Later, the
    /// node has a config that it can serve instead.
    pub(crate) fn check_before_start(
        &self,
        data: &DataDir,
        catalog: &Catalog,
    ) -> anyhow::Result<()> {
        for path in &self.paths() {
            let is_stream =
                std::fs::metadata(path).is_ok_and(|file| !file.is_file() && !file.is_dir());
            ensure!(
                path != "-" && !is_stream,
                "{path}: serve reads its files again, so it can't use a pipe"
            );
            ensure!(
                !includes_data_dir(Path::new(path), data),
                "{path}: this folder contains the data directory {}, whose files are no \
                 documents. Name the files, or choose another directory with --data",
                data.path().display()
            );
        }

        if NodeIdentity::load(data)?.is_none() {
            let errors = self.check(catalog).errors;
            ensure!(
                errors.is_empty(),
                "{} can't be served:\n  {}",
                self.name(),
                errors.join("\n  ")
            );
        }
        Ok(())
    }

    /// Returns the state of a node that starts. The state does not depend on the content of the
    /// files, which may be broken.
    pub(crate) fn load_state(&self, data: &DataDir) -> Served {
        let objects = ownership::load(data).unwrap_or_default();
        Served {
            is_starting: true,
            was_never_applied: objects.is_empty() && LastSave::load(data).digest.is_empty(),
            name: self.name(),
            objects,
            ..Served::default()
        }
    }

    /// Fails if the files may be older than the config: if the cluster has other members, or if
    /// they would change an object of a cluster that has not followed files.
    pub(crate) fn check_cluster(
        &self,
        data: &DataDir,
        cluster: &Cluster,
        config: &Config,
        catalog: &Catalog,
    ) -> anyhow::Result<()> {
        const ADVICE: &str = "Start it with `gwnode run`, and change the config with `gwctl apply`";
        let file_names = self.name();
        let node_count = cluster.nodes.len();
        ensure!(
            node_count <= 1,
            "this node is in a cluster of {node_count} nodes, whose config {file_names} must \
             not overwrite. {ADVICE}"
        );

        // There is nothing to overwrite if the config is new, or has come from files before.
        if config.revision == Revision::default() || ownership::load(data).is_some() {
            return Ok(());
        }

        let merged = self.read().map_err(|errors| anyhow!(errors.join("\n  ")))?;
        let text = merged.json.unwrap_or_default();
        let (document, _violations) = Document::read_leniently(&text, config, catalog);
        let ops = document.change(config).ops;
        let overwritten = ops
            .iter()
            .map(Op::target)
            .find(|(kind, name)| config.get(*kind, name).is_some());
        match overwritten {
            Some((kind, object)) => bail!(
                "{} has a config that is not from files, and {file_names} would overwrite its \
                 {kind} {object}. {ADVICE}. Or serve the output of `gwctl export`, or choose \
                 another directory with --data",
                data.path().display()
            ),
            None => Ok(()),
        }
    }
}

/// Follows the files from the time that the node leads its cluster, until another node joins.
pub(crate) async fn run((node, files): (Arc<Node>, Files)) {
    let cluster = wait_until_writable(&node).await;
    let context = Box::pin(install_context(&node, &cluster)).await;
    match &context {
        Ok(_) => {
            tracing::info!(
                target: LOG_TARGET,
                "gwctl uses this node while it runs (context {CONTEXT})"
            )
        }
        Err(error) => tracing::info!(
            target: LOG_TARGET,
            "gwctl gets no context ({error:#}). Use `gwctl --socket {}`",
            shell_quote(node.socket_path())
        ),
    }

    Box::pin(follow(&node, &cluster, &files)).await;
    *node.served.lock() = Served::default();
    if let Err(error) = ownership::remove(&node.data) {
        tracing::warn!(%error, "the list of the objects from the files was not cleared");
    }
    tracing::warn!(
        target: LOG_TARGET,
        "another node has joined, so {} is no longer followed. Change the config with `gwctl \
         apply`, and start this node with `gwnode run` from now on",
        files.name()
    );

    // The cluster outlives this command, so gwctl's context must not be removed at exit.
    if let Ok(context) = context {
        context.keep();
    }
}

/// Waits until the cluster is formed and has a leader.
async fn wait_until_writable(node: &Node) -> Arc<ClusterHandle> {
    loop {
        if let Some(cluster) = node.cluster.get()
            && cluster.consensus.status().leader.is_some()
            && cluster.consensus.cluster().borrow().founding.is_some()
        {
            return cluster;
        }
        tokio::time::sleep(LEADER_POLL_INTERVAL).await;
    }
}

/// Makes this node the current context of gwctl, with a new admin token.
async fn install_context(node: &Node, cluster: &ClusterHandle) -> anyhow::Result<Installed> {
    let token = tokens::Admin::generate();
    let addresses = vec![node.settings.admin_advertise.clone()];
    let context = Context {
        addresses,
        token: token.text(),
        ca: cluster.identity.ca_pem(),
        socket: None,
    };
    let installed = Installed::new(&contexts::path()?, CONTEXT, context)?;

    let stored = token.stored(Role::Admin, TOKEN_LABEL.to_owned(), None);
    let mut changes = vec![ClusterChange::PutAdminToken {
        id: token.id.clone(),
        token: stored,
    }];
    let cluster_state = cluster.consensus.cluster().borrow().clone();
    for (id, existing) in &cluster_state.admin_tokens {
        if existing.label == TOKEN_LABEL {
            changes.push(ClusterChange::DeleteAdminToken { id: id.clone() });
        }
    }

    for change in changes {
        cluster
            .consensus
            .cluster_change(change, CONTEXT, None, TOKEN_TIMEOUT)
            .await?;
    }
    Ok(installed)
}

/// Says where the node listens, and what to do next.
pub(super) fn log_start(node: &Node, files: &Files) {
    let describe_addresses = |gateway: &Gateway| {
        let plain = gateway
            .addresses()
            .iter()
            .map(|address| format!("http://{address}"));
        let tls = gateway
            .addresses_tls()
            .iter()
            .map(|address| format!("https://{address}"));
        plain.chain(tls).collect::<Vec<_>>().join(" and ")
    };
    if let Ok(addresses) = node.with_gateway(describe_addresses) {
        tracing::info!(
            target: LOG_TARGET,
            "Listening on {addresses}. Each save of {} is applied",
            files.name()
        );
        tracing::info!(target: LOG_TARGET, "To open the web console: gwctl console");
    }
}
