//! Tests joining over real TLS, with a fake Raft group.

mod admission;
mod secret;
mod unauthenticated;

use std::sync::atomic::{AtomicU64, Ordering};

use base::clock::Timestamp;
use cluster_proto::{common::KnownMember, peer::join_server::Join};
use futures::future::BoxFuture;
use model::{
    NodeId,
    cluster::{Cluster, ClusterChange, ClusterMember, ClusterOutcome, NODES_MAX, Presence, Role},
};
use raft::server_name;
use tempfile::TempDir;
use tokio::sync::watch;
use tokio_stream::{StreamExt, wrappers::TcpListenerStream};
use tonic::{service::Routes, transport::Server};

use super::*;
use crate::{
    auth_failures::AuthFailures,
    identity::{found, renew},
};

/// A Raft group with a single replica that all members of the test share.
#[derive(Clone)]
struct Shared {
    me: NodeId,
    leader: Arc<AtomicU64>,
    cluster: Arc<watch::Sender<Arc<Cluster>>>,
    identity: NodeIdentity,
}

impl Group for Shared {
    fn leader(&self) -> Option<NodeId> {
        Some(self.leader.load(Ordering::SeqCst))
            .filter(|leader| *leader != 0)
            .map(NodeId)
    }

    fn voters(&self) -> Vec<NodeId> {
        vec![NodeId(1)]
    }

    fn channel(&self, node: NodeId) -> Result<raft::Channel, raft::Error> {
        let address = self.cluster.borrow().nodes[&node].address.clone();
        let client = self.identity.peer_tls().unwrap().client;
        let name = server_name(node, &self.identity.cluster_id);
        let connector = tower::service_fn(move |_| {
            let address = address.clone();
            let connector = TlsConnector::from(client.clone());
            let name = name.clone();
            async move {
                let stream = TcpStream::connect(address).await?;
                let name = ServerName::try_from(name).map_err(std::io::Error::other)?;
                connector.connect(name, stream).await.map(TokioIo::new)
            }
        });
        let channel = Endpoint::from_static("http://member").connect_with_connector_lazy(connector);
        Ok(raft::Channel::new(tower::ServiceExt::map_err(
            channel,
            |error| raft::CallError(error.into()),
        )))
    }

    fn members(&self) -> Vec<KnownMember> {
        let member = |(id, node): (&NodeId, &ClusterMember)| KnownMember {
            node_id: id.0,
            public_key: node.public_key.clone(),
            address: node.address.clone(),
        };
        self.cluster.borrow().nodes.iter().map(member).collect()
    }

    fn propose<'a>(
        &'a self,
        change: ClusterChange,
        _: &'a str,
    ) -> BoxFuture<'a, Result<ClusterOutcome, raft::Error>> {
        Box::pin(async move {
            let mut outcome = ClusterOutcome::Done;
            self.cluster.send_modify(|cluster| {
                let index = 100 + cluster.nodes.len() as u64;
                outcome = Arc::make_mut(cluster).apply(&change, index, Timestamp::now());
            });
            Ok(outcome)
        })
    }
}

fn node_info(name: &str, listener: &TcpListener) -> NodeInfo {
    let address = listener.local_addr().unwrap().to_string();
    NodeInfo {
        name: name.to_owned(),
        advertise: address,
        admin: "127.0.0.1:9080".to_owned(),
        voting: Default::default(),
    }
}

async fn listen() -> TcpListener {
    TcpListener::bind("127.0.0.1:0").await.unwrap()
}

/// Serves a member's join service until the test ends.
fn serve(group: &Shared, listener: TcpListener) {
    let cluster = group.cluster.subscribe();
    let auth_failures = Arc::new(AuthFailures::new(&gateway_proxy::Registry::new()).unwrap());
    let joins = JoinService::new(
        group.clone(),
        group.identity.clone(),
        cluster,
        auth_failures,
        None,
    )
    .server();
    let acceptor = TlsAcceptor::from(group.identity.peer_tls().unwrap().server);
    let incoming = TcpListenerStream::new(listener).then(move |stream| {
        let acceptor = acceptor.clone();
        async move { acceptor.accept(stream?).await }
    });
    let incoming = incoming.filter(Result::is_ok);
    tokio::spawn(
        Server::builder()
            .add_routes(Routes::new(joins))
            .serve_with_incoming(incoming),
    );
}

/// A cluster with one running node.
struct Fixture {
    group: Shared,
    address: String,
    token: tokens::Join,
    data: TempDir,
}

impl Fixture {
    async fn new() -> Self {
        let data = tempfile::tempdir().unwrap();
        let listener = listen().await;
        let info = node_info("one", &listener);
        let founded = found(&DataDir::plain(data.path()), &info).unwrap();
        let mut cluster = Cluster::default();
        cluster.apply(&founded.change, 1, Timestamp::EPOCH);

        let token = tokens::Join::generate(founded.identity.ca_sha256().unwrap());
        let stored = token.stored(Timestamp::now().as_millis() + 3_600_000, 2);
        cluster.join_tokens.insert(token.id.clone(), stored);
        let (_, first) =
            tokens::verify_admin(&cluster, &founded.admin_token, Timestamp::EPOCH).unwrap();
        assert_eq!((&*first.label, first.role), ("admin", Role::Admin));

        let group = Shared {
            me: NodeId(1),
            leader: Arc::new(AtomicU64::new(1)),
            cluster: Arc::new(watch::channel(Arc::new(cluster)).0),
            identity: founded.identity,
        };
        serve(&group, listener);
        Self {
            group,
            address: info.advertise,
            token,
            data,
        }
    }

    fn before(&self) -> Arc<Cluster> {
        self.group.cluster.borrow().clone()
    }

    fn modify(&self, change: impl FnOnce(&mut Cluster)) {
        let sender = &self.group.cluster;
        sender.send_modify(|cluster| change(Arc::make_mut(cluster)));
    }

    /// Stores a token that admits this many nodes until this time.
    fn store(&self, token: &tokens::Join, expires_at_ms: u64, uses: u32) {
        self.modify(|cluster| {
            let stored = token.stored(expires_at_ms, uses);
            cluster.join_tokens.insert(token.id.clone(), stored);
        });
    }

    /// Returns another join service of the leader, which tests call without a connection.
    fn service(&self, secret: Option<tokens::JoinSecret>) -> JoinService<Shared> {
        let auth_failures = Arc::new(AuthFailures::new(&gateway_proxy::Registry::new()).unwrap());
        JoinService::new(
            self.group.clone(),
            self.group.identity.clone(),
            self.group.cluster.subscribe(),
            auth_failures,
            secret,
        )
    }
}

/// A node in no cluster, which answers the leader's call back.
struct Newcomer {
    key: Key,
    listener: TcpListener,
}

impl Newcomer {
    async fn new() -> Self {
        Self {
            key: Key::generate().unwrap(),
            listener: listen().await,
        }
    }

    fn request(&self, token: &tokens::Join) -> JoinRequest {
        let info = node_info("new", &self.listener);
        JoinRequest {
            token_id: token.id.clone(),
            token_secret: token.secret.clone(),
            ..request_without_token(&info, self.key.csr().unwrap())
        }
    }

    /// Returns the reply, or the reason for the refusal.
    async fn send(
        &self,
        service: &JoinService<Shared>,
        request: JoinRequest,
    ) -> Result<JoinReply, String> {
        let answering = serve_handshakes(&self.listener, &self.key, None).unwrap();
        let reply = tokio::select! {
            reply = Join::join(service, tonic::Request::new(request)) => reply,
            never = Box::pin(answering) => never,
        };
        reply
            .map(tonic::Response::into_inner)
            .map_err(|refusal| refusal.message().to_owned())
    }
}

#[tokio::test]
async fn retries_of_a_join_return_the_same_id_and_count_as_one_use() {
    let fixture = Fixture::new().await;
    let data = tempfile::tempdir().unwrap();
    let listener = listen().await;
    let info = node_info("two", &listener);
    let text = fixture.token.text();
    let two = join(
        &DataDir::plain(data.path()),
        &fixture.address,
        &Invitation::Token(&text),
        &info,
        &listener,
    )
    .await
    .unwrap();
    assert_eq!(two.node_id, NodeId(101));
    assert_eq!(fixture.before().join_tokens[&fixture.token.id].uses_left, 1);

    let loaded = NodeIdentity::load(&DataDir::plain(data.path()))
        .unwrap()
        .unwrap();
    assert_eq!(
        (loaded.node_id, &loaded.cluster_id),
        (two.node_id, &fixture.group.identity.cluster_id)
    );
    assert!(!data.path().join(JOINING_FILE).exists());

    // Simulates that the first answer was lost: the key is stored, but the identity is not.
    let data_dir = DataDir::plain(data.path());
    let stored = identity::read_file::<serde_json::Value>(&data_dir, identity::FILE)
        .unwrap()
        .unwrap();
    let key_pem = Secret(stored["key_pem"].as_str().unwrap().to_owned());
    identity::write_file(&data_dir, JOINING_FILE, &Joining { key_pem }).unwrap();

    let again = join(
        &DataDir::plain(data.path()),
        &fixture.address,
        &Invitation::Token(&text),
        &info,
        &listener,
    )
    .await
    .unwrap();
    assert_eq!(again.node_id, two.node_id);
    assert_eq!(fixture.before().join_tokens[&fixture.token.id].uses_left, 1);
}

#[tokio::test]
async fn a_follower_passes_a_join_on_and_a_member_renews_its_own_certificate() {
    let fixture = Fixture::new().await;
    let data = tempfile::tempdir().unwrap();
    let listener = listen().await;
    let second_info = node_info("two", &listener);
    let text = fixture.token.text();
    let two = join(
        &DataDir::plain(data.path()),
        &fixture.address,
        &Invitation::Token(&text),
        &second_info,
        &listener,
    )
    .await
    .unwrap();
    let follower = Shared {
        me: two.node_id,
        identity: two.clone(),
        ..fixture.group.clone()
    };
    serve(&follower, listener);

    let other = tempfile::tempdir().unwrap();
    let listener = listen().await;
    let third_info = node_info("three", &listener);
    let three = join(
        &DataDir::plain(other.path()),
        &second_info.advertise,
        &Invitation::Token(&text),
        &third_info,
        &listener,
    )
    .await
    .unwrap();
    assert_eq!(three.node_id, NodeId(102));
    assert!(three.node_id != follower.me);

    let cluster = follower.cluster.subscribe();
    let before = two.certificate_pem();
    renew::renew(&two, &cluster.borrow()).unwrap();
    assert_ne!(before, two.certificate_pem());
    assert_eq!(
        NodeIdentity::load(&DataDir::plain(data.path()))
            .unwrap()
            .unwrap()
            .certificate_pem(),
        two.certificate_pem()
    );

    fixture
        .group
        .propose(
            ClusterChange::Remove {
                node_id: two.node_id,
            },
            "",
        )
        .await
        .unwrap();

    let error = renew::renew(&two, &cluster.borrow()).unwrap_err();
    assert_eq!(
        (
            error.code(),
            error.to_string().contains("no longer a member")
        ),
        (Code::Denied, true),
        "{error}"
    );
}

#[tokio::test]
async fn a_dry_run_checks_the_address_and_changes_nothing() {
    let restored = Fixture::new().await;
    let old = Fixture::new().await;
    let before = restored.before();
    let text = restored.token.text();
    let closed = node_info("two", &listen().await);
    let at = |address: &str| NodeInfo {
        advertise: address.to_owned(),
        ..closed.clone()
    };
    let identity = &old.group.identity;
    for (info, expected) in [
        (closed.clone(), "can't be dialled back"),
        (at(&restored.address), "has the address"),
    ] {
        let error = dry_run(&restored.address, &text, &info, identity)
            .await
            .err()
            .unwrap();
        assert!(error.to_string().contains(expected), "{error}");
    }

    let reply = dry_run(&restored.address, &text, &at(&old.address), identity)
        .await
        .unwrap();
    assert_eq!(reply.cluster_id, restored.group.identity.cluster_id);
    assert_eq!(restored.before(), before);
}

#[tokio::test]
async fn a_join_into_a_full_cluster_evicts_a_stopped_member() {
    let fixture = Fixture::new().await;
    fixture.group.cluster.send_modify(|cluster| {
        // The oldest member is a voter, so it stays.
        let nodes = &mut Arc::make_mut(cluster).nodes;
        nodes.get_mut(&NodeId(1)).unwrap().presence = Presence::Stopped;
        for id in (10_000..).take(NODES_MAX - 1) {
            let presence = if id == 10_000 {
                Presence::Running
            } else {
                Presence::Stopped
            };
            Arc::make_mut(cluster).nodes.insert(
                NodeId(id),
                ClusterMember {
                    presence,
                    ..ClusterMember::default()
                },
            );
        }
    });

    let data = tempfile::tempdir().unwrap();
    let listener = listen().await;
    let info = node_info("two", &listener);
    let text = fixture.token.text();
    join(
        &DataDir::plain(data.path()),
        &fixture.address,
        &Invitation::Token(&text),
        &info,
        &listener,
    )
    .await
    .unwrap();
    assert_eq!(fixture.before().evicted, [NodeId(10_001)]);
}

#[tokio::test]
async fn invalid_joins_are_rejected_with_a_reason() {
    let fixture = Fixture::new().await;
    let listener = listen().await;
    let good = node_info("two", &listener);
    let elsewhere = listen().await;
    let now = Timestamp::now().as_millis();
    let used = tokens::Join {
        id: "used".to_owned(),
        ..fixture.token.clone()
    };
    let late = tokens::Join {
        id: "late".to_owned(),
        ..fixture.token.clone()
    };
    fixture.group.cluster.send_modify(|cluster| {
        let cluster = Arc::make_mut(cluster);
        cluster
            .join_tokens
            .insert("used".to_owned(), used.stored(now + 3_600_000, 0));
        cluster
            .join_tokens
            .insert("late".to_owned(), late.stored(now - 1, 1));
    });

    let unknown = tokens::Join::generate(fixture.token.ca_sha256);
    let forged = tokens::Join {
        secret: unknown.secret.clone(),
        ..fixture.token.clone()
    };
    let foreign = tokens::Join {
        ca_sha256: [9; 32],
        ..fixture.token.clone()
    };
    let at = |advertise: String| NodeInfo {
        advertise,
        ..good.clone()
    };
    let nobody = {
        let gone = listen().await;
        gone.local_addr().unwrap().to_string()
    };
    let other_server = Fixture::new().await;
    drop(elsewhere);

    let cases = [
        (unknown.text(), good.clone(), "the join token is unknown"),
        (forged.text(), good.clone(), "the join token is unknown"),
        (used.text(), good.clone(), "the join token is used up"),
        (late.text(), good.clone(), "the join token has expired"),
        (
            foreign.text(),
            good.clone(),
            "is not the token's: wrong address or someone in between",
        ),
        (
            fixture.token.text().replace('.', ","),
            good.clone(),
            "this is no join token",
        ),
        (
            format!("{}0", fixture.token.text()),
            good.clone(),
            "mistyped",
        ),
        (
            fixture.token.text(),
            at("0.0.0.0:7080".to_owned()),
            "can't be reached from other nodes",
        ),
        (
            fixture.token.text(),
            at(fixture.address.clone()),
            "has the address",
        ),
        (fixture.token.text(), at(nobody), "can't be dialled back"),
        (
            fixture.token.text(),
            at(other_server.address.clone()),
            "another node or program answers there",
        ),
    ];
    let before = fixture.before();
    for (token, info, expected) in cases {
        let data = tempfile::tempdir().unwrap();
        let error = join(
            &DataDir::plain(data.path()),
            &fixture.address,
            &Invitation::Token(&token),
            &info,
            &listener,
        )
        .await
        .err()
        .unwrap();
        assert!(
            error.to_string().contains(expected),
            "{error} (not {expected:?})"
        );
        assert!(
            NodeIdentity::load(&DataDir::plain(data.path()))
                .unwrap()
                .is_none()
        );
        assert_eq!(fixture.before(), before, "{expected}");
    }
    assert!(fixture.data.path().exists());
}

#[tokio::test]
async fn without_a_leader_or_within_a_foreign_version_nobody_joins() {
    let fixture = Fixture::new().await;
    let data = tempfile::tempdir().unwrap();
    let listener = listen().await;
    let info = node_info("two", &listener);
    fixture.group.leader.store(0, Ordering::SeqCst);

    let text = fixture.token.text();
    let error = join(
        &DataDir::plain(data.path()),
        &fixture.address,
        &Invitation::Token(&text),
        &info,
        &listener,
    )
    .await
    .err()
    .unwrap();
    assert_eq!(error.code(), Code::Unavailable);
    assert!(error.to_string().contains("no leader"), "{error}");

    fixture.group.leader.store(1, Ordering::SeqCst);
    let request = JoinRequest {
        version: "9.0.0".to_owned(),
        protocol_min: 90,
        protocol_max: 91,
        ..Default::default()
    };
    let stream = connect_with_timeout(&fixture.address, Some(fixture.token.ca_sha256))
        .await
        .unwrap();
    let error = send_request(&fixture.address, stream, request)
        .await
        .err()
        .unwrap();
    assert!(
        error
            .to_string()
            .starts_with("version 9.0.0 speaks protocols 90 to 91"),
        "{error}"
    );
}

#[test]
fn outcomes_cross_the_wire() {
    for code in [
        Code::Invalid,
        Code::Denied,
        Code::Conflict,
        Code::Unavailable,
        Code::Timeout,
    ] {
        assert_eq!(status_to_code(&status(code, "")), code);
    }
    assert_eq!(
        status_to_code(&tonic::Status::internal("")),
        Code::Unavailable
    );
}
