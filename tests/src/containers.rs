//! The cluster of `docker-compose.cluster.yml`: three nodes and two origins, in a compose project
//! of their own.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    process::Command,
};

use serde_json::Value;

use crate::{
    docker::{self, docker, must, try_run},
    floating::FloatingIpState,
    gwctl::GwctlOutput,
    leftovers::{self, Cleanup},
    member::{is_leader, is_whole},
    until, until_true,
};

const NODES: [&str; 3] = ["node1", "node2", "node3"];
/// A build would need a registry.
const UP: [&str; 3] = ["up", "--detach", "--no-build"];

/// The containers of one compose project. Dropping this removes them with their networks and
/// volumes.
pub struct Containers {
    project: String,
    nodes: Vec<String>,
    /// The third number in the addresses of the clients' network, `10.215.N.0/24`.
    net: u8,
    _cleanup: Cleanup,
}

impl Containers {
    /// Starts the containers, and waits until the three nodes have formed a cluster.
    ///
    /// `$PHALANX_IMAGE` is the image, which `cargo xtask test` builds.
    pub fn up() -> Self {
        let project = leftovers::name();
        // Processes start with different networks, to avoid conflicts.
        let net = std::process::id().to_le_bytes()[0];
        let mut containers = Self {
            _cleanup: Cleanup::new(&project),
            project,
            nodes: Vec::new(),
            net,
        };
        containers.start_in_free_network();
        containers.find_nodes();
        containers
    }

    /// Replaces all containers but keeps their volumes, and also starts the announcers.
    pub fn recreate_with_announcers(&mut self) {
        must(self.compose().args(["rm", "--stop", "--force"]));
        must(self.compose().args(["--profile", "floating-ip"]).args(UP));
        self.find_nodes();
    }

    /// Returns the user of each running container, as `UID:GID`.
    pub fn users(&self) -> Vec<String> {
        let ids = must(self.compose().args(["ps", "-q"]));
        let user = |id| docker(&["inspect", "-f", "{{.Config.User}}", id]);
        ids.lines().map(user).collect()
    }

    fn find_nodes(&mut self) {
        let id = |name: &&str| must(self.compose().args(["ps", "-q", name]));
        self.nodes = NODES.iter().map(id).collect();
        self.wait_until_whole();
    }

    fn start_in_free_network(&mut self) {
        for _ in 0..=u8::MAX {
            match try_run(self.compose().args(UP)) {
                Ok(_) => return,
                Err(why) if why.contains("overlaps") => self.net = self.net.wrapping_add(1),
                Err(why) => panic!("{why}"),
            }
        }
        panic!("all networks 10.215.N.0/24 are in use: see `docker network ls`");
    }

    fn compose(&self) -> Command {
        let mut command = docker::compose(&self.project, &[]);
        command.env("CLIENTS_NET", format!("10.215.{}", self.net));
        // Docker chooses free ports.
        for node in ["NODE1", "NODE2", "NODE3"] {
            command
                .env(format!("{node}_PROXY_PORT"), "0")
                .env(format!("{node}_ADMIN_PORT"), "0");
        }
        command
    }

    /// Returns the proxy address of a node. Its port changes when the container restarts.
    pub fn proxy(&self, index: usize) -> SocketAddr {
        let port = docker(&["port", &self.nodes[index], "8080/tcp"]);
        port.parse()
            .unwrap_or_else(|error| panic!("{port:?}: {error}"))
    }

    /// An address that the announcers allow as a floating IP.
    pub fn floating_ip(&self) -> IpAddr {
        Ipv4Addr::new(10, 215, self.net, 200).into()
    }

    /// Waits until exactly one node has the floating IP and the address answers. Returns the index
    /// of that node.
    pub fn holder(&self) -> usize {
        let pids: Vec<_> = self.nodes.iter().map(|id| docker::pid(id)).collect();
        until(
            "exactly one node has the floating IP, and the address answers",
            || FloatingIpState::observe(self.floating_ip(), &pids).serving_holder(),
        )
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
        until_true("each node sees three healthy voters", || {
            (0..NODES.len()).all(|index| is_whole(&self.status(index), NODES.len()))
        });
        until_true("docker reports healthy nodes", || {
            let is_healthy = |id: &String| {
                docker(&["inspect", "-f", "{{.State.Health.Status}}", id]) == "healthy"
            };
            self.nodes.iter().all(is_healthy)
        });
    }

    /// Waits until the leader is among these nodes, and returns its index.
    pub fn leader_among(&self, indexes: &[usize]) -> usize {
        until("there is a leader", || {
            indexes
                .iter()
                .copied()
                .find(|index| is_leader(&self.status(*index)))
        })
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
        docker(&[
            "network",
            "connect",
            "--alias",
            &alias,
            &self.peers(),
            &self.nodes[index],
        ]);
    }

    fn peers(&self) -> String {
        format!("{}_peers", self.project)
    }
}

impl Drop for Containers {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let logs = self
                .compose()
                .args(["logs", "--no-color", "--tail", "60"])
                .output();
            let logs = logs.map(|output| output.stdout).unwrap_or_default();
            eprintln!(
                "--- the end of the containers' logs\n{}",
                String::from_utf8_lossy(&logs)
            );
        }
    }
}
