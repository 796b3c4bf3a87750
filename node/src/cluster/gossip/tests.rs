use std::{collections::BTreeMap, time::Duration};

use base::clock::Timestamp;
use journal::DataDir;
use model::{
    Revision,
    cluster::{ClusterChange, ClusterMember, MemberSecrets},
};
use tempfile::TempDir;

use super::{
    content::Start,
    forge::{Delta, DigestEntry},
    seal::{Keyring, Kind, Sealer},
    *,
};
use crate::tokens;

fn node(address: SocketAddr) -> ClusterMember {
    ClusterMember {
        name: String::new(),
        // With a name, the test includes a look-up. This one needs no /etc/hosts.
        address: address.to_string().replace("127.0.0.1", "localhost"),
        admin: String::new(),
        public_key: String::new(),
        version: String::new(),
        ..Default::default()
    }
}

fn metadata(phase: &str) -> NodeMetadata {
    NodeMetadata {
        phase: phase.to_owned(),
        installed: Revision(7),
        ..NodeMetadata::default()
    }
}

/// Starts of nodes, which members of the test ask for here instead of over TLS.
type Boots = Arc<Mutex<BTreeMap<NodeId, LocalBoot>>>;

struct Ring {
    cluster: watch::Sender<Arc<Cluster>>,
    gossips: Vec<Gossip>,
    data: Vec<TempDir>,
    boots: Boots,
}

impl Ring {
    /// Three nodes that gossip.
    async fn new() -> Self {
        Self::with_attacker(false).await.0
    }

    /// Nodes 1 and 2 gossip, and the test controls node 3.
    async fn attacked() -> (Self, Attacker) {
        let (ring, socket) = Self::with_attacker(true).await;
        let socket = socket.unwrap();
        let boot = LocalBoot::new(Timestamp::now().as_millis());
        ring.boots.lock().insert(NodeId(3), boot.clone());

        let keyring = Keyring::new("c", &ring.cluster.borrow().gossip_keys);
        let start = Start {
            node: NodeId(3),
            started_ms: boot.boot.started_ms,
        };
        (
            ring,
            Attacker {
                socket,
                keyring,
                start,
                sealer: Sealer::new(Kind::Gossip, NodeId(3), boot),
            },
        )
    }

    async fn with_attacker(is_attacked: bool) -> (Self, Option<UdpSocket>) {
        let mut sockets = Vec::new();
        let mut cluster = Cluster {
            gossip_keys: vec![tokens::gossip_key(1)],
            ..Cluster::default()
        };
        for id in 1..=3 {
            let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
            cluster
                .nodes
                .insert(NodeId(id), node(socket.local_addr().unwrap()));
            sockets.push((NodeId(id), socket));
        }

        let (cluster, _) = watch::channel(Arc::new(cluster));
        let mut ring = Self {
            cluster,
            gossips: Vec::new(),
            data: Vec::new(),
            boots: Boots::default(),
        };
        let attacker = is_attacked
            .then(|| sockets.pop())
            .flatten()
            .map(|(_, socket)| socket);
        for (id, socket) in sockets {
            ring.data.push(tempfile::tempdir().unwrap());
            let gossip = ring.start(id, ring.data.len() - 1, socket).await;
            ring.gossips.push(gossip);
        }
        (ring, attacker)
    }

    async fn start(&self, id: NodeId, data: usize, socket: UdpSocket) -> Gossip {
        let boot = record_start(&DataDir::plain(self.data[data].path())).unwrap();
        self.boots.lock().insert(id, boot.clone());
        let boots = self.boots.clone();
        let ask: SessionQuery = Arc::new(move |node| {
            let session = boots.lock().get(&node).map(|boot| boot.session(id));
            Box::pin(async move { session.context("it is not there") })
        });
        let watch = self.cluster.subscribe();
        let registry = Registry::new();
        let protocols = Protocols {
            counters: Counters::for_tests(&registry),
            health: HealthGossip::without_targets(&registry),
            floating: Arc::default(),
        };
        let removed = RemovedSenderLog::new(|_| false);
        let parts = GossipParts {
            node_id: id,
            cluster_id: "c",
            boot,
            ask,
            removed_senders: removed,
            socket,
            cluster: watch,
            metadata: metadata("starting"),
            protocols,
        };
        Gossip::start(parts, &registry).await.unwrap()
    }

    /// Checks that nodes 1 and 2 still run and receive each other's new metadata.
    async fn still_works(&self) {
        let one = &self.gossips[0];
        let two = &self.gossips[1];
        one.announce(metadata("ready"));
        two.announce(metadata("draining"));
        until("the metadata of node 2", || hears(one, 2, "draining")).await;
        until("the metadata of node 1", || hears(two, 1, "ready")).await;
        assert_eq!(
            (&*one.failed().borrow(), &*two.failed().borrow()),
            (&None, &None)
        );
    }
}

/// Node 3, which has the gossip key and its own secrets.
struct Attacker {
    socket: UdpSocket,
    keyring: Keyring,
    start: Start,
    sealer: Sealer,
}

impl Attacker {
    async fn send(&mut self, to: &Gossip, message: &[u8]) {
        let datagram = self.sealer.seal(&self.keyring, NodeId(1), message).unwrap();
        self.socket.send_to(&datagram, to.address()).await.unwrap();
    }

    /// Sends initial messages until the receiver accepts one. Then it has the secret of node 3.
    async fn is_heard(&mut self, by: &Gossip) {
        let is_heard = || {
            by.peers()
                .iter()
                .any(|peer| peer.node_id == NodeId(3) && peer.last_contact.is_some())
        };
        while !is_heard() {
            self.send(by, &forge::syn("c", &[])).await;
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

async fn until(what: &str, condition: impl Fn() -> bool) {
    let waiting = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), waiting)
        .await
        .unwrap_or_else(|_| panic!("never came: {what}"));
}

fn hears(gossip: &Gossip, node: u64, phase: &str) -> bool {
    let heard = |peer: &PeerInfo| {
        peer.health == Health::Healthy
            && peer
                .metadata
                .as_ref()
                .is_some_and(|metadata| metadata.phase == phase)
    };
    gossip
        .peers()
        .iter()
        .any(|peer| peer.node_id == NodeId(node) && heard(peer))
}

fn health(gossip: &Gossip, node: u64) -> Option<Health> {
    gossip
        .peers()
        .iter()
        .find(|peer| peer.node_id == NodeId(node))
        .map(|peer| peer.health)
}

fn dropped(gossip: &Gossip, reason: &str) -> u64 {
    gossip
        .dropped()
        .iter()
        .find(|(word, _)| *word == reason)
        .unwrap()
        .1
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_exchange_metadata_and_notice_a_missing_node() {
    let mut ring = Ring::new().await;
    for (at, gossip) in ring.gossips.iter().enumerate() {
        for other in (0..3).filter(|other| *other != at) {
            until("everyone's first metadata", || {
                hears(gossip, other as u64 + 1, "starting")
            })
            .await;
        }
        assert_eq!(gossip.peers().len(), 2);
        assert_eq!(
            gossip.peers()[0].metadata.as_ref().unwrap().installed,
            Revision(7)
        );
    }

    ring.gossips[0].announce(metadata("ready"));
    for gossip in &ring.gossips[1..] {
        until("changed metadata", || hears(gossip, 1, "ready")).await;
    }

    let third = ring.gossips.pop().unwrap();
    let address = third.address();
    third.leave().await;
    drop(third);
    until("the third to be missed", || {
        health(&ring.gossips[0], 3) != Some(Health::Healthy)
    })
    .await;
    assert_eq!(health(&ring.gossips[0], 2), Some(Health::Healthy));

    let socket = UdpSocket::bind(address).await.unwrap();
    let third = ring.start(NodeId(3), 2, socket).await;
    until("the third to be back", || {
        hears(&ring.gossips[0], 3, "starting")
    })
    .await;
    until("the third to hear", || hears(&third, 1, "ready")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_use_a_new_key_and_ignore_a_removed_node() {
    let ring = Ring::new().await;
    until("each other", || hears(&ring.gossips[0], 3, "starting")).await;
    ring.cluster.send_modify(|cluster| {
        let cluster = Arc::make_mut(cluster);
        cluster.apply(
            &ClusterChange::Remove { node_id: NodeId(3) },
            10,
            Timestamp::EPOCH,
        );
        let gossip = tokens::gossip_key(2).secret;
        let tickets = tokens::gossip_key(2).secret;
        let secrets = MemberSecrets { gossip, tickets };
        cluster.apply(
            &ClusterChange::Release {
                node_ids: vec![NodeId(3)],
                secrets,
            },
            11,
            Timestamp::EPOCH,
        );
    });

    ring.gossips[1].announce(metadata("ready"));
    until("metadata under the new key", || {
        hears(&ring.gossips[0], 2, "ready")
    })
    .await;
    until("the removed node to be forgotten", || {
        health(&ring.gossips[0], 3).is_none()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unsealed_datagrams_are_dropped_and_counted() {
    let ring = Ring::new().await;
    let outsider = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let gossip = &ring.gossips[0];
    outsider.send_to(b"hello", gossip.address()).await.unwrap();
    outsider
        .send_to(&[0; 1200], gossip.address())
        .await
        .unwrap();
    until("both to be counted", || dropped(gossip, "unsealed") == 2).await;
    until("the others all the same", || {
        hears(gossip, 2, "starting") && hears(gossip, 3, "starting")
    })
    .await;
    assert_eq!(dropped(gossip, "forged"), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_invents_nodes_changes_nothing() {
    let (ring, mut attacker) = Ring::attacked().await;
    let one = &ring.gossips[0];
    attacker.is_heard(one).await;
    // chitchat ends the process once it knows 1,140 nodes.
    for datagram in 0..17_u64 {
        let invented = |node| DigestEntry {
            start: Start {
                node: NodeId(1_000 + datagram * 70 + node),
                started_ms: 1,
            },
            heartbeat: 1,
            version: 1,
        };
        attacker
            .send(
                one,
                &forge::syn("c", &(0..70).map(invented).collect::<Vec<_>>()),
            )
            .await;
    }
    ring.still_works().await;
    assert_eq!(one.peers().len(), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_datagram_that_unpacks_to_142_megabytes_is_dropped() {
    let (ring, mut attacker) = Ring::attacked().await;
    let one = &ring.gossips[0];
    attacker.is_heard(one).await;
    let block = zstd::bulk::compress(&[0; 65_000], 0).unwrap();
    let mut message = forge::ack(&Delta::default());
    message.pop();
    while message.len() < 64_000 {
        message.push(1);
        message.extend(u16::try_from(block.len()).unwrap().to_le_bytes());
        message.extend(&block);
    }
    message.push(0);
    attacker.send(one, &message).await;
    until("it to be dropped", || dropped(one, "message") == 1).await;
    ring.still_works().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forged_start_does_not_silence_the_real_node() {
    let (ring, attacker) = Ring::attacked().await;
    let one = &ring.gossips[0];
    until("node 2", || hears(one, 2, "starting")).await;
    let later = LocalBoot::new(Timestamp::now().as_millis() + 3_600_000);
    let mut forger = Sealer::new(Kind::Gossip, NodeId(2), later);
    let before = dropped(one, "boot");
    let datagram = forger
        .seal(&attacker.keyring, NodeId(1), &forge::syn("c", &[]))
        .unwrap();
    attacker
        .socket
        .send_to(&datagram, one.address())
        .await
        .unwrap();
    until("it to be dropped", || dropped(one, "boot") > before).await;
    ring.still_works().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_can_not_change_metadata_of_others() {
    let (ring, mut attacker) = Ring::attacked().await;
    let one = &ring.gossips[0];
    until("node 2", || hears(one, 2, "starting")).await;
    attacker.is_heard(one).await;

    let start = |node| Start {
        node,
        started_ms: ring.boots.lock()[&node].boot.started_ms,
    };
    let me = start(NodeId(1));
    let two = start(NodeId(2));
    // The highest heartbeat and version would make chitchat ignore every later one. Of this node
    // itself, the next change of a fact would end the process.
    let known = |start| DigestEntry {
        start,
        heartbeat: u64::MAX,
        version: u64::MAX,
    };
    let delta = Delta::default()
        .node(two, 0)
        .fact("phase", "forged", u64::MAX, 0)
        .node(me, 0)
        .fact("phase", "forged", u64::MAX, 0)
        .node(attacker.start, 0)
        .fact("phase", "ready", u64::MAX, 0)
        .max_version(1);
    attacker
        .send(
            one,
            &forge::syn_ack(&[known(two), known(me), known(attacker.start)], &delta),
        )
        .await;

    let phase = |node| {
        let peers = one.peers();
        let peer = peers.iter().find(|peer| peer.node_id == node)?;
        peer.metadata
            .as_ref()
            .map(|metadata| metadata.phase.clone())
    };
    until("what node 3 says of itself", || {
        phase(NodeId(3)).as_deref() == Some("ready")
    })
    .await;
    assert_eq!(phase(NodeId(2)).as_deref(), Some("starting"));
    ring.still_works().await;
}

#[tokio::test(start_paused = true)]
async fn a_member_may_need_many_slow_round_trips_to_confirm_its_boot() {
    let ask: SessionQuery = Arc::new(|node| {
        Box::pin(async move {
            tokio::time::sleep(Duration::from_secs(8)).await;
            Ok::<_, anyhow::Error>(LocalBoot::new(1).session(node))
        })
    });
    let mut confirmations = confirm::Confirmations::new(ask);
    confirmations.request(NodeId(2));
    assert!(
        tokio::time::timeout(Duration::from_secs(9), confirmations.next())
            .await
            .is_ok()
    );
}

#[test]
fn start_times_increase_even_if_the_clock_goes_back() {
    let data = tempfile::tempdir().unwrap();
    let ahead = Timestamp::now().as_millis() + 3_600_000;
    identity::write_file(&DataDir::plain(data.path()), "boot.json", &ahead).unwrap();
    assert_eq!(
        store_boot_time_ms(&DataDir::plain(data.path())).unwrap(),
        ahead + 1
    );
    std::fs::write(data.path().join("boot.json"), "?").unwrap();
    assert!(store_boot_time_ms(&DataDir::plain(data.path())).unwrap() < ahead);
}
