//! The cluster of `docker-compose.cluster.yml`: three nodes and two origins, in a compose project
//! of their own.

use std::{net::SocketAddr, process::Command};

use serde_json::Value;

use crate::{
    docker::{self, docker, must},
    gwctl::GwctlOutput,
    leftovers::{self, Guard},
    member::{is_leader, is_whole},
    until,
};

const NODES: [&str; 3] = ["node1", "node2", "node3"];

/// The containers of one compose project. Dropping this removes them with their networks and
/// volumes.
pub struct Containers {
    project: String,
    nodes: Vec<String>,
    _guard: Guard,
}

impl Containers {
    /// Starts the containers, and waits until the three nodes have formed a cluster.
    ///
    /// `$PHALANX_IMAGE` is the image, which `cargo xtask test` builds.
    pub fn up() -> Self {
        let project = leftovers::name();
        let mut containers = Self { _guard: Guard::new(&project), project, nodes: Vec::new() };
        must(containers.compose().args(["up", "-d"]));
        let id = |name: &&str| must(containers.compose().args(["ps", "-q", name]));
        containers.nodes = NODES.iter().map(id).collect();
        containers.wait_until_whole();
        containers
    }

    fn compose(&self) -> Command {
        let mut command = docker::compose(&self.project, &[]);
        // Docker chooses free ports.
        for node in ["NODE1", "NODE2", "NODE3"] {
            command.env(format!("{node}_PROXY_PORT"), "0").env(format!("{node}_ADMIN_PORT"), "0");
        }
        command
    }

    /// Returns the proxy address of a node. Its port changes when the container restarts.
    pub fn proxy(&self, index: usize) -> SocketAddr {
        let port = docker(&["port", &self.nodes[index], "8080/tcp"]);
        port.parse().unwrap_or_else(|error| panic!("{port:?}: {error}"))
    }

    /// Runs `gwctl` in the container of a node.
    pub fn gwctl(&self, index: usize, words: &[&str]) -> GwctlOutput {
        docker::gwctl(&self.nodes[index], words)
    }

    /// Returns the cluster status as this node sees it, or null if the node does not respond.
    pub fn status(&self, index: usize) -> Value {
        let output = self.gwctl(index, &["-o", "json", "cluster", "status"]);
        serde_json::from_str(&output.out).unwrap_or_default()
    }

    /// Waits until each node sees three healthy voters, and docker reports healthy containers.
    pub fn wait_until_whole(&self) {
        until("each node sees three healthy voters", || {
            (0..NODES.len()).all(|index| is_whole(&self.status(index), NODES.len())).then_some(())
        });
        until("docker reports healthy nodes", || {
            let is_healthy =
                |id: &String| docker(&["inspect", "-f", "{{.State.Health.Status}}", id]) == "healthy";
            self.nodes.iter().all(is_healthy).then_some(())
        });
    }

    /// Waits until the leader is among these nodes, and returns its index.
    pub fn leader_among(&self, indexes: &[usize]) -> usize {
        until("there is a leader", || indexes.iter().copied().find(|index| is_leader(&self.status(*index))))
    }

    /// Kills a node with SIGKILL.
    pub fn kill(&self, index: usize) {
        docker(&["kill", "-s", "KILL", &self.nodes[index]]);
    }

    /// Starts a node that was killed.
    pub fn start(&self, index: usize) {
        docker(&["start", &self.nodes[index]]);
    }

    /// Pauses a node. Its connections stay open.
    pub fn pause(&self, index: usize) {
        docker(&["pause", &self.nodes[index]]);
    }

    /// Resumes a paused node.
    pub fn resume(&self, index: usize) {
        docker(&["unpause", &self.nodes[index]]);
    }

    /// Disconnects a node from the network between the nodes. Clients and origins still reach it.
    pub fn disconnect(&self, index: usize) {
        docker(&["network", "disconnect", &self.peers(), &self.nodes[index]]);
    }

    /// Reconnects a node that was disconnected. Its IP address may change.
    pub fn reconnect(&self, index: usize) {
        let alias = format!("{}.peers", NODES[index]);
        docker(&["network", "connect", "--alias", &alias, &self.peers(), &self.nodes[index]]);
    }

    fn peers(&self) -> String {
        format!("{}_peers", self.project)
    }
}

impl Drop for Containers {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let logs = self.compose().args(["logs", "--no-color", "--tail", "60"]).output();
            let logs = logs.map(|output| output.stdout).unwrap_or_default();
            eprintln!("--- the end of the containers' logs\n{}", String::from_utf8_lossy(&logs));
        }
    }
}
