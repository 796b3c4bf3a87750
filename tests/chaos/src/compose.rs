//! Runs the cluster of `docker-compose.cluster.yml` in containers, with three or more nodes, and
//! injects faults.
//!
//! Nodes have indexes from 0: `node1` has the index 0. By default, their data directories and admin
//! sockets are on this machine. Everything is removed when the [`Compose`] is dropped or its
//! process ends for any reason.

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
use self::project::{Project, UP};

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
    /// Whether these options override the compose file. See [`Compose::up_unchanged`].
    pub has_overrides: bool,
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
            has_overrides: true,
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
        if options.has_overrides {
            compose.project.start();
        }
        compose.start_announcers(&compose.indexes());
        compose.wait_until_whole();
        compose
    }

    /// Starts the compose file as users do. Only the image, the ports and the clients' network
    /// differ, through the variables of the file.
    ///
    /// The data directories are volumes, so only [`Self::gwctl`] reaches the admin API. Nodes can't
    /// be added or changed, and only [`Self::disconnect`] cuts their links.
    pub fn up_unchanged() -> Self {
        let options = Options {
            network: NetworkMode::Direct,
            has_overrides: false,
            ..Options::default()
        };
        Self::up(3, options)
    }

    /// Replaces all containers of an unchanged compose file, and also starts its announcers. The
    /// volumes stay.
    pub fn recreate_with_announcers(&mut self) {
        must(self.project.compose().args(["rm", "--stop", "--force"]));
        let profile = ["--profile", "floating-ip"];
        must(self.project.compose().args(profile).args(UP));
        for node in &mut self.nodes {
            node.id = self.project.id(&node.member.name);
        }
        self.wait_until_whole();
    }

    /// Returns the user of each running container, as `UID:GID`.
    pub fn users(&self) -> Vec<String> {
        let ids = must(self.project.compose().args(["ps", "-q"]));
        let user = |id| docker(&["inspect", "-f", "{{.Config.User}}", id]);
        ids.lines().map(user).collect()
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
            let status = self.status(*index);
            is_leader(&status).then(|| (status["term"].as_u64(), *index))
        });
        leaders.max().map(|(_, index)| index)
    }

    /// Waits until each node sees that all nodes are healthy.
    pub fn wait_until_whole(&self) {
        let indexes = self.indexes();
        until_true("each node sees that all nodes are healthy", || {
            let whole = |index: &usize| is_whole(&self.status(*index), indexes.len());
            indexes.iter().all(whole)
        });
        // With overrides, docker checks the health only once an hour.
        if !self.project.has_overrides {
            until_true("docker reports healthy nodes", || {
                let health = |index| self.inspect(index, "{{.State.Health.Status}}");
                indexes.iter().all(|index| health(*index) == "healthy")
            });
        }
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
