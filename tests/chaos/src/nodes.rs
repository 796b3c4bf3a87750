//! Controls the nodes of a cluster, which are processes or containers, and injects faults into
//! them.
//!
//! Nodes have indexes from 0, in the order in which they joined.

mod containers;
mod process;
mod processes;

use std::{
    net::{IpAddr, SocketAddr},
    path::Path,
    path::PathBuf,
    time::Instant,
};

use phalanx_tests::{
    Admin, Cluster, Member, Origin,
    links::{Links, Protocol},
    member, until,
};

use crate::compose::{Compose, NetworkMode, NodeOptions, Options};

/// How nodes are run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Platform {
    /// As processes on this machine, connected by relays.
    Processes,
    /// As containers of `docker-compose.cluster.yml`.
    Containers(NetworkMode),
}

impl Platform {
    /// Forms a cluster, with its data in these folders if there are any. `seed` decides which
    /// packets are lost and delayed on bad links.
    pub fn form(self, nodes: usize, folders: Vec<PathBuf>, seed: u64) -> Box<dyn Nodes> {
        self.form_of(self.build(), nodes, folders, seed)
    }

    /// Returns the release under test: the path of `gwnode`, or the name of an image.
    pub fn build(self) -> String {
        match self {
            Self::Processes => phalanx_tests::cluster::gwnode().display().to_string(),
            Self::Containers(_) => Options::default().image,
        }
    }

    /// Like [`Self::form`], with this release.
    pub fn form_of(
        self,
        build: String,
        nodes: usize,
        folders: Vec<PathBuf>,
        seed: u64,
    ) -> Box<dyn Nodes> {
        match self {
            Self::Processes => {
                Box::new(Cluster::form_linked_of(build.into(), nodes, folders, seed))
            }
            Self::Containers(network) => {
                let with_data = |data| NodeOptions {
                    data: Some(data),
                    ..NodeOptions::default()
                };
                let on_disks = folders.into_iter().map(with_data);

                // The same settings as for processes, so that results can be compared.
                let environment = [
                    ("PHALANX_PROMOTE_AFTER", "200ms"),
                    // docker accepts connections to a closed port, and then breaks them off. A load
                    // balancer would count that as a failed request.
                    ("PHALANX_SHUTDOWN_DELAY", "500ms"),
                ];
                let environment = environment
                    .map(|(name, value)| (name.to_owned(), value.to_owned()))
                    .into();
                let nodes_options = on_disks.enumerate().collect();
                let options = Options {
                    image: build,
                    network,
                    seed,
                    environment,
                    origins: false,
                    has_overrides: true,
                    nodes: nodes_options,
                };
                Box::new(Compose::up(nodes, options))
            }
        }
    }
}

/// The nodes of a cluster. Dropping this stops them.
pub trait Nodes {
    /// Returns the number of nodes, including removed ones.
    fn count(&self) -> usize;

    /// The node as seen by its clients.
    fn member(&self, index: usize) -> Member;

    /// The client of its admin API.
    fn admin(&self, index: usize) -> &Admin;

    /// The data directory, as this process sees it.
    fn data(&self, index: usize) -> &Path;

    /// The data directory, as the node sees it.
    fn folder(&self, index: usize) -> &Path;

    /// The log of the node.
    fn log(&self, index: usize) -> String;

    /// The address for other nodes, as `HOST:PORT`.
    fn peer(&self, index: usize) -> String;

    /// The process id, or `None` if the node is not running.
    fn pid(&self, index: usize) -> Option<u32>;

    /// The IP address at which nodes reach this process.
    fn host(&self) -> IpAddr;

    /// The relays between nodes, or `None` if they are connected directly.
    fn links(&self) -> Option<&Links>;

    /// The cluster of processes, or `None` if the nodes are containers.
    fn processes(&mut self) -> Option<&mut Cluster> {
        None
    }

    /// Starts a new node without a cluster, and returns its index.
    fn add(&mut self) -> usize;

    /// Starts a node, and waits until its admin socket responds or the process exits.
    ///
    /// # Errors
    /// Returns the exit code if the process exited.
    fn try_start(&mut self, index: usize) -> Result<(), i32>;

    /// Kills several nodes with SIGKILL at the same time.
    fn kill(&mut self, indexes: &[usize]);

    /// Requests a graceful shutdown with SIGTERM, waits for it, and returns the exit code.
    fn stop(&mut self, index: usize) -> i32;

    /// Like [`Nodes::stop`] for several nodes, at the same time if the platform can.
    fn stop_all(&mut self, indexes: &[usize]) -> Vec<i32> {
        indexes.iter().map(|index| self.stop(*index)).collect()
    }

    /// Waits until a node exits by itself, and returns the exit code.
    fn wait_for_exit(&mut self, index: usize) -> i32;

    /// Pauses a node. Its connections stay open.
    fn pause(&self, index: usize);

    /// Resumes a paused node.
    fn resume(&self, index: usize);

    /// Empties the data directory of a killed node. At its next start, the node is not in a
    /// cluster.
    fn wipe(&mut self, index: usize);

    /// The release that the node runs: the path of `gwnode`, or the name of an image.
    fn build(&self, index: usize) -> String;

    /// Changes the release of a stopped node. Takes effect at its next start.
    fn set_build(&mut self, index: usize, build: &str);

    /// Sets an environment variable of a node. Takes effect at its next start.
    fn set_variable(&mut self, index: usize, name: &str, value: &str);

    /// Cuts the link from one node to another for one protocol. The other direction stays open.
    fn cut_protocol(&self, protocol: Protocol, from: usize, to: usize);

    /// Reopens all links, and restores their quality.
    fn heal(&self);

    /// Addresses that the nodes can hold as floating IPs. Empty if the nodes have no announcers.
    fn floating_ips(&self) -> Vec<IpAddr> {
        Vec::new()
    }

    /// Cuts the link from one node to another for all protocols.
    fn cut(&self, from: usize, to: usize) {
        for protocol in Protocol::ALL {
            self.cut_protocol(protocol, from, to);
        }
    }

    /// Cuts a node off from all other nodes. Clients and this process still reach it.
    fn isolate(&self, index: usize) {
        for other in self.others(index) {
            self.cut(index, other);
            self.cut(other, index);
        }
    }

    /// Starts a node, and waits until its admin socket responds.
    fn start(&mut self, index: usize) {
        let started = self.try_start(index);
        assert!(
            started.is_ok(),
            "the node ended: {started:?}\n{}",
            self.log(index)
        );
    }

    /// Returns when the process of a running node was started.
    fn started_at(&self, index: usize) -> Instant {
        let pid = self.pid(index).expect("the node runs");
        let now = Instant::now();
        now.checked_sub(process::age(pid)).unwrap_or(now)
    }

    /// Starts several nodes, and waits until all of their admin sockets respond.
    fn start_all(&mut self, indexes: &[usize]) {
        for index in indexes {
            self.start(*index);
        }
    }

    /// The indexes of all nodes.
    fn indexes(&self) -> Vec<usize> {
        (0..self.count()).collect()
    }

    /// The indexes of all other nodes.
    fn others(&self, index: usize) -> Vec<usize> {
        (0..self.count()).filter(|other| *other != index).collect()
    }

    /// All nodes, as seen by their clients.
    fn members(&self) -> Vec<Member> {
        (0..self.count()).map(|index| self.member(index)).collect()
    }

    /// The proxy addresses of all nodes.
    fn proxies(&self) -> Vec<SocketAddr> {
        self.members().iter().map(|member| member.proxy).collect()
    }

    /// Waits until the leader is among these nodes, and returns its index.
    fn leader_among(&self, indexes: &[usize]) -> usize {
        until("there is a leader", || {
            indexes
                .iter()
                .copied()
                .find(|index| member::is_leader(&self.admin(*index).status()))
        })
    }

    /// Waits for a leader, and returns its index.
    fn leader(&self) -> usize {
        self.leader_among(&self.indexes())
    }

    /// Returns the index of a follower.
    fn follower(&self) -> usize {
        (self.leader() + 1) % self.count()
    }

    /// Returns the newest Raft term known to a node.
    fn term(&self) -> u64 {
        let terms = self
            .indexes()
            .into_iter()
            .filter_map(|index| self.admin(index).status()["term"].as_u64());
        terms.max().expect("a node is in the cluster")
    }

    /// Starts an origin, routes all requests to it, and waits until all nodes have the route.
    fn route_to_origin(&self) -> Origin {
        let origin = Origin::start_at(self.host());
        self.admin(0).route_to(&origin);
        origin
    }
}
