//! Tests joining with real Raft and gossip.

use base::clock::Timestamp;
use gateway_proxy::Registry;
use model::{
    Change, Config, NodeId, Violation,
    cluster::{ClusterChange, ClusterOutcome},
};
use raft::{Admission, Consensus, Settings, Storage};
use tempfile::TempDir;
use tokio::net::UdpSocket;
use tokio_util::sync::CancellationToken;

use super::*;
use crate::{
    auth_failures::AuthFailures,
    cluster::{
        gossip::{self, Gossip, Health, LocalBoot, NodeMetadata, RemovedSenderLog},
        handle, peer_service, queries,
    },
    identity::renew,
};

/// Admits every change without checking it.
struct AdmitAll;

impl Admission for AdmitAll {
    fn check(&self, config: &Config, change: &Change) -> Result<Config, Vec<Violation>> {
        Ok(config.with_ops(&change.ops))
    }
}

struct Member {
    identity: NodeIdentity,
    consensus: Consensus,
    gossip: Gossip,
    boot: LocalBoot,
    _data: TempDir,
}

/// Binds a port that is free for both TCP and UDP.
async fn bind_peer_port() -> (TcpListener, UdpSocket, NodeInfo) {
    loop {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        if let Ok(socket) = UdpSocket::bind(address).await {
            let admin = "127.0.0.1:1".to_owned();
            return (
                listener,
                socket,
                NodeInfo {
                    name: String::new(),
                    advertise: address.to_string(),
                    admin,
                    voting: Default::default(),
                },
            );
        }
    }
}

async fn start(
    identity: NodeIdentity,
    data: TempDir,
    listener: TcpListener,
    socket: UdpSocket,
) -> Member {
    let storage = Storage::open(&DataDir::plain(data.path())).unwrap();
    let settings = Settings {
        promote_after: Duration::from_millis(100),
        ..Settings::default()
    };
    let tls = identity.peer_tls().unwrap();
    let raft_identity = identity.raft_identity(String::new());
    let members = (*identity.members).clone();
    let consensus = Consensus::start(
        storage,
        raft_identity,
        &tls,
        members,
        Arc::new(AdmitAll),
        settings,
    )
    .await
    .unwrap();

    let boot = gossip::record_start(&DataDir::plain(data.path())).unwrap();
    let auth_failures = Arc::new(AuthFailures::new(&gateway_proxy::Registry::new()).unwrap());
    let responders = queries::Responders::default();
    let routes = peer_service::routes(
        &consensus,
        &identity,
        boot.clone(),
        responders,
        auth_failures,
        None,
    );
    let serving = consensus.clone();
    tokio::spawn(async move {
        serving
            .serve(
                listener,
                &tls,
                routes,
                Arc::new(|_, _| {}),
                CancellationToken::new(),
            )
            .await
    });

    let metadata = NodeMetadata {
        phase: "ready".to_owned(),
        ..NodeMetadata::default()
    };
    let cluster = consensus.cluster();
    let node_id = identity.node_id;
    let cluster_id = identity.cluster_id.clone();
    let registry = Registry::new();
    let protocols = gossip::Protocols {
        counters: crate::cluster::counters::Counters::for_tests(&registry),
        health: crate::cluster::health_gossip::HealthGossip::without_targets(&registry),
        floating: Arc::default(),
    };
    let ask = handle::session_query(&consensus, &boot);
    let removed = RemovedSenderLog::new(|_| false);
    let parts = gossip::GossipParts {
        node_id,
        cluster_id: &cluster_id,
        boot: boot.clone(),
        ask,
        removed_senders: removed,
        socket,
        cluster,
        metadata,
        protocols,
    };
    let gossip = Gossip::start(parts, &registry).await.unwrap();
    Member {
        identity,
        consensus,
        gossip,
        boot,
        _data: data,
    }
}

async fn wait_until(what: &str, condition: impl Fn() -> bool) {
    let waiting = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(Duration::from_secs(60), waiting)
        .await
        .unwrap_or_else(|_| panic!("never came: {what}"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_join_by_any_member_and_become_voters_that_gossip() {
    let (listener, socket, info) = bind_peer_port().await;
    let data = tempfile::tempdir().unwrap();
    let founded = identity::found(&DataDir::plain(data.path()), &info).unwrap();
    founded.identity.store().unwrap();
    let founder = start(founded.identity, data, listener, socket).await;
    founder
        .consensus
        .form(&info.advertise, founded.change)
        .await
        .unwrap();

    let token = tokens::Join::generate(founder.identity.ca_sha256().unwrap());
    let stored = token.stored(Timestamp::now().as_millis() + 3_600_000, 2);
    let change = ClusterChange::PutJoinToken {
        id: token.id.clone(),
        token: stored,
    };
    assert_eq!(
        founder.consensus.propose(change, "test").await.unwrap(),
        ClusterOutcome::Done
    );

    let mut members = vec![founder];
    let mut address = info.advertise;
    for _ in 0..2 {
        let (listener, socket, info) = bind_peer_port().await;
        let data = tempfile::tempdir().unwrap();
        let joined = join(
            &DataDir::plain(data.path()),
            &address,
            &Invitation::Token(&token.text()),
            &info,
            &listener,
        )
        .await
        .unwrap();
        let member = start(joined, data, listener, socket).await;

        // The next node joins through this one, once it knows the leader.
        wait_until("the leader", || {
            member.consensus.status().leader == Some(NodeId(1))
        })
        .await;
        wait_until("the cluster", || {
            member.consensus.cluster().borrow().founding.is_some()
        })
        .await;
        address = info.advertise;
        members.push(member);
    }

    for member in &members {
        wait_until("three voters", || {
            member.consensus.status().voters.len() == 3
        })
        .await;
        let healthy = || {
            member
                .gossip
                .peers()
                .iter()
                .filter(|peer| peer.health == Health::Healthy)
                .count()
        };
        wait_until("two healthy peers", || healthy() == 2).await;
    }

    let leader = &members[0];
    let last = &members[2];
    let before = last.identity.certificate_pem();
    renew::renew(&last.identity, &last.consensus.cluster().borrow()).unwrap();
    assert_ne!(before, last.identity.certificate_pem());

    let session =
        peer_service::confirm_start(&leader.consensus, last.identity.node_id, &leader.boot).await;
    assert!(session.unwrap().boot == last.boot.boot());
}
