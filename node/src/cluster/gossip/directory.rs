//! Tracks the members, their addresses and the gossip keys as they change.

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use model::{NodeId, cluster::Cluster};
use tokio::{net::lookup_host, sync::watch, time::timeout};

use super::{seal::Keyring, transport::Members};

/// How often the DNS names of the members are resolved.
const LOOK_UP_INTERVAL: Duration = Duration::from_secs(5);
/// The time limit for a look-up.
const LOOK_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// Updates [`Members`] after changes in the cluster or in DNS.
pub(super) struct Directory {
    node_id: NodeId,
    cluster_id: String,
    /// The address of the local socket. Members need addresses of the same family.
    local: SocketAddr,
    cluster: watch::Receiver<Arc<Cluster>>,
    pub(super) members: Arc<ArcSwap<Members>>,
}

impl Directory {
    pub(super) fn new(
        node_id: NodeId,
        cluster_id: &str,
        local: SocketAddr,
        cluster: watch::Receiver<Arc<Cluster>>,
    ) -> Self {
        let members =
            Members { keyring: Keyring::new(cluster_id, &[]), version: 0, addresses: BTreeMap::new() };
        let members = Arc::new(ArcSwap::from_pointee(members));
        Self { node_id, cluster_id: cluster_id.to_owned(), local, cluster, members }
    }

    /// Keeps the members up to date. Never returns.
    pub(super) async fn keep_updated<R>(&mut self) -> R {
        loop {
            self.refresh().await;
            let wait = timeout(LOOK_UP_INTERVAL, self.cluster.changed()).await;
            if wait.is_ok_and(|changed| changed.is_err()) {
                // The state machine has ended because this node is stopping, so nothing changes any
                // more.
                std::future::pending::<()>().await;
            }
        }
    }

    async fn refresh(&mut self) {
        let cluster = self.cluster.borrow_and_update().clone();
        let before = self.members.load_full();
        // The list of members is updated before their names are looked up, so that a slow look-up
        // does not delay a removal.
        let known = |node: &NodeId| before.addresses.get(node).copied().flatten();
        let parsed =
            cluster.nodes.iter().map(|(id, node)| (*id, node.address.parse().ok().or_else(|| known(id))));
        self.publish(&cluster, parsed.collect());
        let names = cluster.nodes.iter().filter(|(_, node)| node.address.parse::<SocketAddr>().is_err());
        let local = self.local;
        let look_ups = names.filter(|(id, _)| **id != self.node_id).map(|(id, node)| async move {
            let mut found = timeout(LOOK_UP_TIMEOUT, lookup_host(&node.address)).await.ok()?.ok()?;
            Some((*id, found.find(|address| address.is_ipv4() == local.is_ipv4())?))
        });
        let found = futures::future::join_all(look_ups).await;
        let mut addresses = self.members.load().addresses.clone();
        addresses.extend(found.into_iter().flatten().map(|(id, address)| (id, Some(address))));
        self.publish(&cluster, addresses);
    }

    fn publish(&self, cluster: &Cluster, addresses: BTreeMap<NodeId, Option<SocketAddr>>) {
        let version = self.members.load().version + 1;
        let keyring = Keyring::new(&self.cluster_id, &cluster.gossip_keys);
        self.members.store(Arc::new(Members { keyring, version, addresses }));
    }
}
