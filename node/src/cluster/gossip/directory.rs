//! Tracks the members, their addresses and the gossip keys as they change.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
    time::Duration,
};

use arc_swap::ArcSwap;
use model::{NodeId, cluster::Cluster};
use parking_lot::Mutex;
use resolver::Resolver;
use tokio::{sync::watch, time::sleep};

use super::{seal::Keyring, transport::Members};

/// How often the DNS names of the members are resolved.
const LOOK_UP_INTERVAL: Duration = Duration::from_secs(5);

/// Updates [`Members`] after changes in the cluster or in DNS.
pub(super) struct Directory {
    node_id: NodeId,
    cluster_id: String,
    /// The address of the local socket. Members need addresses of the same family.
    local: SocketAddr,
    cluster: watch::Receiver<Arc<Cluster>>,
    pub(super) members: Arc<ArcSwap<Members>>,
    /// The members whose last look-up has failed.
    unresolved: Mutex<BTreeSet<NodeId>>,
}

impl Directory {
    pub(super) fn new(
        node_id: NodeId,
        cluster_id: &str,
        local: SocketAddr,
        cluster: watch::Receiver<Arc<Cluster>>,
    ) -> Self {
        let members = Members {
            keyring: Keyring::new(cluster_id, &[]),
            version: 0,
            addresses: BTreeMap::new(),
        };
        let members = Arc::new(ArcSwap::from_pointee(members));
        Self {
            node_id,
            cluster_id: cluster_id.to_owned(),
            local,
            cluster,
            members,
            unresolved: Mutex::default(),
        }
    }

    /// Keeps the members up to date. Never returns.
    pub(super) async fn keep_updated(&self) {
        let mut changes = self.cluster.clone();
        loop {
            let cluster = changes.borrow_and_update().clone();
            tokio::select! {
                // The state machine ends when this node stops. Then nothing changes any more.
                Ok(()) = changes.changed() => {}
                () = self.follow(&cluster) => {}
            }
        }
    }

    /// Publishes these members at once, and then their addresses as DNS returns them. Never
    /// returns.
    async fn follow(&self, cluster: &Cluster) {
        let before = self.members.load_full();
        let mut addresses = BTreeMap::new();
        for (id, node) in &cluster.nodes {
            let literal = node.address.parse::<SocketAddr>().ok();
            let previous = before.addresses.get(id).copied().flatten();
            // A member with a DNS name keeps its last address until the name is resolved again.
            addresses.insert(*id, literal.or(previous));
        }
        self.publish(cluster, addresses);

        let mut look_ups = Vec::new();
        for (id, node) in &cluster.nodes {
            if *id != self.node_id && node.address.parse::<SocketAddr>().is_err() {
                look_ups.push(self.keep_resolved(cluster, *id, &node.address));
            }
        }
        futures::future::join_all(look_ups).await;
        std::future::pending().await
    }

    /// Resolves the name of one member at intervals. Only the resolver limits the time of a
    /// look-up, because a slow one delays nothing else.
    async fn keep_resolved(&self, cluster: &Cluster, id: NodeId, name: &str) {
        let is_usable = |address: &SocketAddr| address.is_ipv4() == self.local.is_ipv4();
        loop {
            let address = self.resolve(id, name).await.into_iter().find(is_usable);
            let mut addresses = self.members.load().addresses.clone();
            if address.is_some() && addresses.get(&id) != Some(&address) {
                addresses.insert(id, address);
                self.publish(cluster, addresses);
            }
            sleep(LOOK_UP_INTERVAL).await;
        }
    }

    /// Returns the addresses of a member. Logs the first of a series of failures.
    async fn resolve(&self, node: NodeId, address: &str) -> Vec<SocketAddr> {
        let resolved = Resolver::system().resolve(address).await;

        let mut unresolved = self.unresolved.lock();
        match resolved {
            Ok(addresses) => {
                let has_recovered = unresolved.remove(&node);
                if has_recovered {
                    tracing::info!(%node, address, "a member's name can be resolved again");
                }
                addresses
            }
            Err(error) => {
                let is_first_failure = unresolved.insert(node);
                if is_first_failure {
                    tracing::warn!(
                        %node,
                        address,
                        %error,
                        "can't resolve a member's name: check the DNS"
                    );
                }
                Vec::new()
            }
        }
    }

    fn publish(&self, cluster: &Cluster, addresses: BTreeMap<NodeId, Option<SocketAddr>>) {
        let version = self.members.load().version + 1;
        let keyring = Keyring::new(&self.cluster_id, &cluster.gossip_keys);
        self.members.store(Arc::new(Members {
            keyring,
            version,
            addresses,
        }));
    }
}
