//! Runs the cluster of `docker-compose.cluster.yml` in containers, with three or more nodes, and
//! injects faults.
//!
//! Nodes have indexes from 0: `node1` has the index 0. Their data directories and admin sockets are
//! on this machine. Everything is removed when the [`Compose`] is dropped or its process ends for
//! any reason.

mod announcer;
mod membership;
mod network;
mod node;
mod project;

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    path::PathBuf,
};

use phalanx_tests::{
    Admin, Member,
    docker::{docker, must},
    leftovers::{self, Cleanup},
    links::Links,
    member::{is_leader, is_whole},
    until, until_true,
};
use serde_json::{Map, Value, json};

pub use self::network::NetworkMode;
use self::project::Project;

/// Options of the cluster.
#[derive(Debug, Clone)]
pub struct Options {
    /// The image of the nodes and origins. The default is `$PHALANX_IMAGE`, or `phalanx:dev`.
    pub image: String,
    /// How nodes reach each other.
    pub network: NetworkMode,
    /// The seed that decides which packets are lost or delayed.
    pub seed: u64,
    /// Environment variables of all nodes, such as `PHALANX_LOG`.
    pub environment: BTreeMap<String, String>,
    /// Whether to start the two origins.
    pub origins: bool,
    /// Options of single nodes, by index.
    pub nodes: BTreeMap<usize, NodeOptions>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            image: std::env::var("PHALANX_IMAGE").unwrap_or_else(|_| "phalanx:dev".to_owned()),
            network: NetworkMode::default(),
            seed: 0,
            environment: BTreeMap::new(),
            origins: true,
            nodes: BTreeMap::new(),
        }
    }
}

/// Options of one node.
#[derive(Debug, Clone, Default)]
pub struct NodeOptions {
    /// The image, if it differs from the cluster's image.
    pub image: Option<String>,
    /// The data directory. It must be visible to docker and writable for the user of this process.
    /// The default is a folder that is removed with the cluster.
    pub data: Option<PathBuf>,
    /// Additional environment variables.
    pub environment: BTreeMap<String, String>,
    /// Starts the node without a cluster: it waits for a request to join one.
    pub joins_manually: bool,
    /// More fields of its service in the compose file, such as `cpus` or `ulimits`.
    pub service: Map<String, Value>,
}

struct Node {
    member: Member,
    /// The id of its container.
    id: String,
    /// Whether the node was removed from the cluster.
    is_removed: bool,
}

/// The cluster, and optionally two origins, which its nodes know as `origin1` and `origin2`.
pub struct Compose {
    network: NetworkMode,
    links: Option<Links>,
    cuts: network::Cuts,
    nodes: Vec<Node>,
    project: Project,
    /// Must be dropped last.
    _cleanup: Cleanup,
}

impl Compose {
    /// Starts a cluster with at least three nodes, and waits until all of them have their roles.
    pub fn up(nodes: usize, mut options: Options) -> Self {
        assert!(nodes >= 3, "the compose file has three nodes");
        Self::sweep();
        let mut project = Project::new(&options);
        let cleanup = Cleanup::new(&project.name);
        for index in 0..nodes {
            let join = project.plans.first().map(|first| first.advertise.clone());
            project.plan(
                options.network,
                options.nodes.remove(&index).unwrap_or_default(),
                join,
            );
        }

        project.create();
        let links = (options.network == NetworkMode::Relayed).then(|| Links::new(options.seed));
        let network = options.network;
        let cuts = network::Cuts::default();
        let mut compose = Self {
            network,
            links,
            cuts,
            nodes: Vec::new(),
            project,
            _cleanup: cleanup,
        };
        for index in 0..nodes {
            compose.relay(index);
            let id = compose.project.id(&compose.project.plans[index].name);
            compose.add_container(index, id);
        }
        must(
            compose
                .project
                .compose()
                .args(["up", "-d", "--no-recreate", "--no-deps", "--no-build"])
                .args(compose.project.services()),
        );
        compose.start_announcers(&compose.indexes());
        compose.wait_until_whole();
        compose
    }

    /// Removes the remains of clusters whose processes have ended. Returns the names of their
    /// compose projects.
    pub fn sweep() -> Vec<String> {
        leftovers::sweep().into_iter().collect()
    }

    /// Starts the relay to this node. Must be called in the order of the indexes.
    fn relay(&self, index: usize) {
        if let Some(links) = &self.links {
            let advertise = &self.project.plans[index].advertise;
            let relay = advertise.parse().expect("an address of this machine");
            links.add_relay(relay, self.project.address(index), None);
        }
    }

    /// Adds the container of this node. Must be called in the order of the indexes.
    fn add_container(&mut self, index: usize, id: String) {
        let plan = &self.project.plans[index];
        let member = Member {
            name: plan.name.clone(),
            admin: Admin::at(&plan.data),
            proxy: plan.proxy,
        };
        self.nodes.push(Node {
            member,
            id,
            is_removed: false,
        });
        self.create_announcer(index);
    }

    /// Returns the number of nodes, including removed ones.
    pub fn count(&self) -> usize {
        self.nodes.len()
    }

    /// The nodes in the cluster, ordered by index.
    pub fn members(&self) -> Vec<Member> {
        self.indexes()
            .into_iter()
            .map(|index| self.member(index).clone())
            .collect()
    }

    /// The indexes of the nodes in the cluster.
    pub fn indexes(&self) -> Vec<usize> {
        (0..self.nodes.len())
            .filter(|index| !self.nodes[*index].is_removed)
            .collect()
    }

    /// The indexes of all other nodes in the cluster.
    pub fn others(&self, excluded: &[usize]) -> Vec<usize> {
        self.indexes()
            .into_iter()
            .filter(|index| !excluded.contains(index))
            .collect()
    }

    /// Waits for a leader, and returns its index.
    pub fn leader(&self) -> usize {
        until("there is a leader", || self.find_leader(&self.indexes()))
    }

    /// Returns the index of the leader if it is among these nodes. If several nodes claim to lead,
    /// the one with the highest term is the leader.
    pub fn find_leader(&self, indexes: &[usize]) -> Option<usize> {
        let leaders = indexes.iter().filter_map(|index| {
            let status = self.member(*index).admin.status();
            is_leader(&status).then(|| (status["term"].as_u64(), *index))
        });
        leaders.max().map(|(_, index)| index)
    }

    /// Waits until each node sees that all nodes are healthy.
    pub fn wait_until_whole(&self) {
        let indexes = self.indexes();
        until_true("each node sees that all nodes are healthy", || {
            let whole =
                |index: &usize| is_whole(&self.member(*index).admin.status(), indexes.len());
            indexes.iter().all(whole)
        });
    }

    /// The IP address at which nodes reach this process, on the network of clients and origins.
    pub fn host(&self) -> IpAddr {
        let network = format!("{}_clients", self.project.name);
        let gateway = docker(&[
            "network",
            "inspect",
            "-f",
            "{{(index .IPAM.Config 0).Gateway}}",
            &network,
        ]);
        gateway
            .parse()
            .unwrap_or_else(|error| panic!("{gateway:?}: {error}"))
    }

    /// Routes all requests to both origins, and waits until all nodes have the route.
    pub fn route_to_origins(&self) {
        let targets = [
            json!({"address": "origin1:8080"}),
            json!({"address": "origin2:8080"}),
        ];
        let document = json!({
            "version": 1,
            "upstreams": {"origins": {"targets": targets}},
            "routes": {"all": {"upstream": "origins"}},
        });
        let body = json!({"document": document.to_string()});
        let applied = self
            .member(self.leader())
            .admin
            .must("POST", "/v1/apply?wait=all", &body);
        assert_eq!(applied["lagging"], Value::Null, "{applied}");
    }

    /// The proxy addresses of these nodes.
    pub fn proxies(&self, indexes: &[usize]) -> Vec<SocketAddr> {
        indexes
            .iter()
            .map(|index| self.member(*index).proxy)
            .collect()
    }
}

impl Drop for Compose {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for index in 0..self.nodes.len() {
                let log = self.logs(index);
                let lines: Vec<&str> = log.lines().collect();
                let last = &lines[lines.len().saturating_sub(40)..];
                eprintln!(
                    "--- the end of the log of {}\n{}",
                    self.member(index).name,
                    last.join("\n")
                );
            }
        }
    }
}
