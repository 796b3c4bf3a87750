//! A cluster of `gwnode` processes.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::Command,
    sync::LazyLock,
};

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::{
    Admin, Origin,
    invariant::{Restored, State},
    links::Links,
    member::{Member, is_leader},
    node::Node,
    until, until_true,
};

/// Returns the path of `gwnode`, which has `gwctl` next to it. This is `$PHALANX_GWNODE`, which
/// `cargo xtask` sets. Without it, the first call builds both programs, so that no test uses an old
/// build.
pub fn gwnode() -> PathBuf {
    static PATH: LazyLock<PathBuf> = LazyLock::new(|| {
        std::env::var_os("PHALANX_GWNODE").map_or_else(build_programs, PathBuf::from)
    });
    PATH.clone()
}

/// Builds `gwnode` and `gwctl` with the profile of this program, and returns the path of `gwnode`.
fn build_programs() -> PathBuf {
    let program = std::env::current_exe().expect("the path of this program");
    let mut folders = program.ancestors();
    let folder = folders
        .find(|folder| folder.ends_with("debug") || folder.ends_with("release"))
        .expect("the program is below target/PROFILE");
    let mut build = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));

    // With the whole workspace, dependencies get the features of the demo, and are not built again.
    build.args(["build", "--workspace", "--bin", "gwnode", "--bin", "gwctl"]);

    build.args(folder.ends_with("release").then_some("--release"));
    build.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/.."));
    assert!(
        build.status().expect("cargo runs").success(),
        "gwnode does not build"
    );
    folder.join("gwnode")
}

/// Returns a command that runs the `gwctl` next to this `gwnode` with this context file.
fn gwctl_command(gwnode: &Path, contexts: &Path) -> Command {
    let mut command = Command::new(gwnode.with_file_name("gwctl"));
    command.env("PHALANX_CONTEXT", contexts);
    command
}

/// Runs `gwctl`, and returns its output.
fn run_gwctl(gwnode: &Path, contexts: &Path, arguments: &[&str]) -> String {
    let ran = gwctl_command(gwnode, contexts)
        .args(arguments)
        .output()
        .expect("gwctl runs");
    let output = String::from_utf8_lossy(&ran.stdout).into_owned();
    assert!(
        ran.status.success(),
        "{arguments:?}: {output}{}",
        String::from_utf8_lossy(&ran.stderr)
    );
    output
}

/// Backs up the cluster of this node, and restores the backup as a temporary cluster with one node.
/// The original cluster keeps running. Returns the state before and after.
pub fn back_up_and_restore(admin: &Admin) -> Restored {
    let dir = TempDir::new().expect("a temporary directory");
    let file = dir.path().join("backup");
    let socket = admin.socket().display().to_string();
    let words = [
        "--socket",
        &socket,
        "cluster",
        "backup",
        "--no-encryption",
        &file.display().to_string(),
    ];
    let before = until("the config does not change during the backup", || {
        let before = State::read(admin);
        let _ = std::fs::remove_file(&file);
        run_gwctl(&gwnode(), &dir.path().join("contexts.toml"), &words);
        (State::read(admin).config == before.config).then_some(before)
    });
    let restored = Cluster::restored(&file);
    until_true("the restored node leads", || restored.admin(0).is_ready());
    Restored {
        before,
        after: State::read(restored.admin(0)),
    }
}

/// A cluster of `gwnode` processes.
pub struct Cluster {
    /// The nodes, in the order in which they joined.
    pub nodes: Vec<Node>,
    /// The response to the request that formed the cluster. It contains the CA certificate and the
    /// first admin token.
    pub formed: Value,
    links: Option<Links>,
    /// Data directories chosen by the caller, in the order in which nodes use them.
    folders: Vec<PathBuf>,
    program: PathBuf,
    /// Environment variables of new nodes.
    pub environment: BTreeMap<String, String>,
    dir: TempDir,
}

impl Cluster {
    /// Returns the nodes in the order in which they joined.
    pub fn members(&self) -> Vec<Member> {
        let member = |(index, node): (usize, &Node)| Member {
            name: format!("node{}", index + 1),
            admin: node.admin.clone(),
            proxy: node.proxy,
        };
        self.nodes.iter().enumerate().map(member).collect()
    }

    /// Forms a cluster with `count` nodes, and waits until all of them have their roles.
    pub fn form(count: usize) -> Self {
        Self::form_by(count, None, Vec::new())
    }

    /// Forms a cluster whose nodes can be isolated, because they reach each other only through
    /// relays.
    pub fn form_linked(count: usize) -> Self {
        Self::form_by(count, Some(Links::new(0)), Vec::new())
    }

    /// Like [`Cluster::form_linked`], with the data of the nodes in these folders. `seed` decides
    /// which packets the relays drop and delay.
    pub fn form_linked_in(count: usize, folders: Vec<PathBuf>, seed: u64) -> Self {
        Self::form_by(count, Some(Links::new(seed)), folders)
    }

    /// Like [`Self::form_linked_in`], with nodes that run this `gwnode`.
    pub fn form_linked_of(
        program: PathBuf,
        count: usize,
        folders: Vec<PathBuf>,
        seed: u64,
    ) -> Self {
        Self::empty(program, BTreeMap::new(), Some(Links::new(seed)), folders).grow(count)
    }

    /// Forms a cluster of nodes that run this `gwnode` with these environment variables.
    pub fn form_of(program: PathBuf, environment: BTreeMap<String, String>, count: usize) -> Self {
        Self::empty(program, environment, None, Vec::new()).grow(count)
    }

    /// Forms a cluster whose nodes have the names `node1`, `node2` and so on. In other clusters,
    /// all nodes have the name of the host.
    pub fn form_named(
        count: usize,
        environment: BTreeMap<String, String>,
        links: Option<Links>,
    ) -> Self {
        let mut cluster = Self::empty(gwnode(), environment, links, Vec::new());
        cluster
            .environment
            .insert("PHALANX_NAME".to_owned(), "node1".to_owned());
        let mut cluster = cluster.grow(1);
        for number in 2..=count {
            cluster
                .environment
                .insert("PHALANX_NAME".to_owned(), format!("node{number}"));
            cluster.join();
        }
        cluster
    }

    fn form_by(count: usize, links: Option<Links>, folders: Vec<PathBuf>) -> Self {
        Self::empty(gwnode(), BTreeMap::new(), links, folders).grow(count)
    }

    fn empty(
        program: PathBuf,
        environment: BTreeMap<String, String>,
        links: Option<Links>,
        folders: Vec<PathBuf>,
    ) -> Self {
        let dir = TempDir::new().expect("a temporary directory");
        Self {
            nodes: Vec::new(),
            formed: Value::Null,
            links,
            folders,
            program,
            environment,
            dir,
        }
    }

    /// Forms the cluster with its first `count` nodes.
    fn grow(mut self, count: usize) -> Self {
        let cluster = &mut self;
        cluster.formed = cluster
            .add()
            .admin
            .must("POST", "/v1/cluster/init", &json!({}));
        for _ in 1..count {
            cluster.join();
        }
        self
    }

    /// Restores a cluster with one node from a backup, or from the data directory of a member.
    pub fn restored(source: &Path) -> Self {
        Self::restored_with(source, &[])
    }

    /// Like [`Cluster::restored`], with more options for `gwnode restore`, such as the key of an
    /// encrypted backup.
    pub fn restored_with(source: &Path, options: &[&str]) -> Self {
        let program = gwnode();
        let dir = TempDir::new().expect("a temporary directory");
        let mut node = Node::new(&program, dir.path().join("node1"), None);
        let restored = node.restore_with(source, options);
        assert!(
            restored.status.success(),
            "{}",
            String::from_utf8_lossy(&restored.stderr)
        );

        node.start();
        let nodes = vec![node];
        let folders = Vec::new();
        let environment = BTreeMap::new();
        Self {
            nodes,
            formed: Value::Null,
            links: None,
            folders,
            program,
            environment,
            dir,
        }
    }

    /// Starts one more node, which is not in a cluster yet.
    pub fn add(&mut self) -> &mut Node {
        let default = || {
            self.dir
                .path()
                .join(format!("node{}", self.nodes.len() + 1))
        };
        let data = self
            .folders
            .get(self.nodes.len())
            .cloned()
            .unwrap_or_else(default);
        let mut node = Node::new(&self.program, data, self.links.as_ref());
        node.environment.clone_from(&self.environment);
        node.start();
        self.nodes.push(node);
        self.nodes.last_mut().expect("the node was just added")
    }

    /// Gives each node the addresses of the next node. They take effect when a node starts again.
    /// Not for nodes with links.
    pub fn rotate_addresses(&mut self) {
        let first = self.nodes[0].addresses();
        for index in 0..self.nodes.len() {
            let next = self.nodes.get(index + 1).map_or(first, Node::addresses);
            self.nodes[index].set_addresses(next);
        }
    }

    /// The relays between the nodes. The cluster must have been formed with links.
    pub fn links(&self) -> &Links {
        self.links
            .as_ref()
            .expect("the cluster was formed with links")
    }

    /// Cuts a node off from all other nodes. Clients and the test still reach it.
    pub fn isolate(&self, index: usize) {
        for other in self.others(index) {
            self.cut(index, other);
            self.cut(other, index);
        }
    }

    /// Blocks traffic in one direction, from one node to another.
    pub fn cut(&self, from: usize, to: usize) {
        self.links().cut(from, to);
    }

    /// Reconnects all nodes.
    pub fn heal(&self) {
        self.links().heal();
    }

    /// Creates a join token for one node, on the first node.
    pub fn token(&self) -> String {
        let made = self.nodes[0]
            .admin
            .must("POST", "/v1/cluster/tokens", &json!({}));
        made["token"].as_str().expect("a token").to_owned()
    }

    /// Adds a node to the cluster, waits until it has its role, and returns its id.
    pub fn join(&mut self) -> u64 {
        let token = self.token();
        let address = self.nodes[0].peer.to_string();
        let joined = self.add().admin.must(
            "POST",
            "/v1/cluster/join",
            &json!({"address": address, "token": token}),
        );
        let id = joined["node_id"].as_u64().expect("an id");
        until(
            "all nodes see the new node as a healthy voter or non-voter",
            || {
                let seen = |node: &Node| {
                    let status = node.admin.status();
                    let members = status["members"].as_array()?;
                    let added = members.iter().find(|member| member["id"] == id)?;
                    let count = |role: &str| {
                        members
                            .iter()
                            .filter(|member| member["role"] == role)
                            .count()
                    };
                    let is_settled = added["health"] == "healthy" && count("learner") == 0;
                    // The cluster tolerates fewer failures while its voters change.
                    (is_settled && status["tolerates"] == count("voter") / 2).then_some(())
                };
                self.nodes.iter().map(seen).collect::<Option<Vec<()>>>()
            },
        );
        id
    }

    /// Routes all requests to this origin, and waits until all nodes have the route. The change is
    /// made on this node.
    pub fn route_to(&self, origin: &Origin, index: usize) {
        self.nodes[index].admin.route_to(origin);
    }

    /// The admin API of a node.
    pub fn admin(&self, index: usize) -> &Admin {
        &self.nodes[index].admin
    }

    /// The indexes of all other nodes.
    pub fn others(&self, index: usize) -> Vec<usize> {
        (0..self.nodes.len())
            .filter(|other| *other != index)
            .collect()
    }

    /// The proxy addresses of these nodes.
    pub fn proxies(&self, indexes: &[usize]) -> Vec<SocketAddr> {
        indexes
            .iter()
            .map(|index| self.nodes[*index].proxy)
            .collect()
    }

    /// Returns a command that runs `gwctl`.
    pub fn gwctl_command(&self) -> Command {
        gwctl_command(&self.program, &self.dir.path().join("contexts.toml"))
    }

    /// Runs `gwctl`, which must succeed, and returns its output.
    pub fn gwctl(&self, arguments: &[&str]) -> String {
        run_gwctl(
            &self.program,
            &self.dir.path().join("contexts.toml"),
            arguments,
        )
    }

    /// Waits until the leader is among these nodes, and returns its index.
    pub fn leader_among(&self, indexes: &[usize]) -> usize {
        until("there is a leader", || {
            indexes
                .iter()
                .copied()
                .find(|index| is_leader(&self.nodes[*index].admin.status()))
        })
    }

    /// Returns the newest Raft term known to a node.
    pub fn term(&self) -> u64 {
        let terms = self
            .nodes
            .iter()
            .filter_map(|node| node.admin.status()["term"].as_u64());
        terms.max().expect("a node is in the cluster")
    }

    /// Returns the index of the leader.
    pub fn leader(&self) -> usize {
        self.leader_among(&(0..self.nodes.len()).collect::<Vec<_>>())
    }
}
