//! Groups of nodes with real TLS, real sockets and real storage.

#![allow(clippy::unwrap_used, reason = "a test that can not go on has failed")]

use std::{
    collections::{BTreeSet, HashMap},
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use cluster_proto::forward::{ClusterChangeRequest, forward_client::ForwardClient};
use model::{
    Change, Code, Config, Feature, Kind, Name, NodeId, Op, Outcome, Revision, Violation,
    cluster::{
        AdminToken, ClusterChange, ClusterOutcome, Founding, GossipKey, JoinToken, Node, Role, Secret,
    },
    feature::FEATURE_LEVEL,
};
use raft::{
    Admission, Consensus, Edit, Error, Expect, Identity, OnRefusal, PeerId, PeerTls, PublicKeys, Settings,
    Storage, server_name,
};
use rcgen::{CertificateParams, Issuer, KeyPair, PublicKeyData};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use tokio::{
    io::AsyncReadExt,
    net::{TcpSocket, TcpStream},
};
use tokio_util::sync::CancellationToken;

const CLUSTER: &str = "0123456789abcdef";
const LONG: Duration = Duration::from_secs(30);

struct Ca {
    certificate: CertificateDer<'static>,
    issuer: Issuer<'static, KeyPair>,
    /// The key of each node, by its data folder.
    keys: Mutex<HashMap<PathBuf, Arc<KeyPair>>>,
}

/// The digest that identifies this key among the members.
fn public_key(key: &KeyPair) -> String {
    let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, &key.subject_public_key_info());
    digest.as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

impl Ca {
    fn new() -> Self {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let certificate = params.self_signed(&key).unwrap().der().clone();
        Self { certificate, issuer: Issuer::new(params, key), keys: Mutex::default() }
    }

    /// The key of the node with this data folder.
    fn key(&self, dir: &Path) -> Arc<KeyPair> {
        let mut keys = self.keys.lock().unwrap();
        keys.entry(dir.to_owned()).or_insert_with(|| Arc::new(KeyPair::generate().unwrap())).clone()
    }

    /// TLS settings with this key and a certificate that names node `id`.
    fn tls(&self, id: u64, key: &KeyPair) -> PeerTls {
        let params = CertificateParams::new(vec![server_name(NodeId(id), CLUSTER)]).unwrap();
        let certificate = vec![params.signed_by(key, &self.issuer).unwrap().der().clone()];
        let key = || PrivateKeyDer::Pkcs8(key.serialize_der().into());
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let mut roots = rustls::RootCertStore::empty();
        roots.add(self.certificate.clone()).unwrap();
        let roots = Arc::new(roots);
        let verifier =
            rustls::server::WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone())
                .allow_unauthenticated()
                .build()
                .unwrap();
        let server = rustls::ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .unwrap()
            .with_client_cert_verifier(verifier)
            .with_single_cert(certificate.clone(), key())
            .unwrap();
        let client = rustls::ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])
            .unwrap()
            .with_root_certificates(roots)
            .with_client_auth_cert(certificate, key())
            .unwrap();
        PeerTls { server: Arc::new(server), client: Arc::new(client) }
    }
}

/// Rejects objects with "bad" in their name.
struct NoBadNames;

impl Admission for NoBadNames {
    fn check(&self, _: &Config, change: &Change) -> Vec<Violation> {
        let bad = change.ops.iter().filter(|op| op.target().1.as_str().contains("bad"));
        bad.map(|op| Violation { path: op.target().1.to_string(), message: "is bad".into() }).collect()
    }
}

fn settings() -> Settings {
    Settings {
        heartbeat: Duration::from_millis(50),
        // Most tests expect that the leader stays, also if the machine stalls for a moment.
        election_min: Duration::from_millis(1_000),
        election_max: Duration::from_millis(1_500),
        promote_after: Duration::from_millis(100),
        ..Settings::default()
    }
}

struct Running {
    id: u64,
    consensus: Consensus,
    key: Arc<KeyPair>,
    address: SocketAddr,
    /// The number of calls that were rejected because of their caller.
    refused: Arc<AtomicUsize>,
    stop: CancellationToken,
    serving: tokio::task::JoinHandle<Result<(), Error>>,
}

impl Running {
    async fn start(ca: &Ca, id: u64, dir: &Path, address: Option<SocketAddr>, settings: Settings) -> Self {
        Self::start_new(ca, id, dir, address, PublicKeys::new(), settings).await
    }

    /// Starts a node that has just joined a cluster with these members.
    async fn start_new(
        ca: &Ca,
        id: u64,
        dir: &Path,
        address: Option<SocketAddr>,
        members: PublicKeys,
        settings: Settings,
    ) -> Self {
        let listener =
            tokio::net::TcpListener::bind(address.unwrap_or("127.0.0.1:0".parse().unwrap())).await.unwrap();
        let address = listener.local_addr().unwrap();
        let identity = Identity {
            node_id: NodeId(id),
            cluster_id: CLUSTER.into(),
            epoch: 1,
            address: address.to_string(),
        };
        let key = ca.key(dir);
        let (storage, tls) = (Storage::open(dir).unwrap(), ca.tls(id, &key));
        let consensus =
            Consensus::start(storage, identity, &tls, members, Arc::new(NoBadNames), settings).await.unwrap();
        let stop = CancellationToken::new();
        let (served, stopping) = (consensus.clone(), stop.clone());
        let refused = Arc::new(AtomicUsize::new(0));
        let count = refused.clone();
        let on_refusal: OnRefusal = Arc::new(move |_, _| {
            count.fetch_add(1, Ordering::SeqCst);
        });
        let serving = tokio::spawn(async move {
            served.serve(listener, &tls, tonic::service::Routes::default(), on_refusal, stopping).await
        });
        Self { id, consensus, key, address, refused, stop, serving }
    }

    async fn stop(self) {
        self.consensus.shutdown().await.unwrap();
        self.stop.cancel();
        self.serving.await.unwrap().unwrap();
    }

    async fn until(&self, what: &str, condition: impl Fn(&raft::Status) -> bool) {
        let waiting = async {
            let mut ticks = tokio::time::interval(Duration::from_millis(10));
            while !condition(&self.consensus.status()) {
                ticks.tick().await;
            }
        };
        let waited = tokio::time::timeout(LONG, waiting).await;
        assert!(waited.is_ok(), "{what}: {:?}", self.consensus.status());
    }

    async fn until_revision(&self, revision: Revision) {
        let mut config = self.consensus.config();
        let reached = config.wait_for(|config| config.revision >= revision);
        tokio::time::timeout(LONG, reached).await.expect("the revision arrives").unwrap();
    }
}

fn node(address: SocketAddr, key: &KeyPair) -> Node {
    Node {
        name: address.to_string(),
        address: address.to_string(),
        admin: String::new(),
        public_key: public_key(key),
        version: "0".into(),
        joined_at_ms: 0,
    }
}

async fn form(founder: &Running) {
    let change = ClusterChange::Form {
        founding: Founding {
            cluster_id: CLUSTER.into(),
            epoch: 1,
            ca_certificate: String::new(),
            ca_key: Secret(String::new()),
            pepper: Secret("ab".repeat(32)),
            pepper_number: 0,
        },
        node_id: NodeId(1),
        node: node(founder.address, &founder.key),
        admin_token_id: "a".into(),
        admin_token: AdminToken {
            digest: String::new(),
            role: Role::Admin,
            label: "first".into(),
            expires_at_ms: None,
        },
        gossip_key: GossipKey { id: 1, secret: Secret("cd".repeat(32)) },
    };
    founder.consensus.form(&founder.address.to_string(), change).await.unwrap();
    let token =
        JoinToken { digest: "d".into(), expires_at_ms: u64::MAX, uses_left: 100, used_by: BTreeSet::new() };
    let change = ClusterChange::PutJoinToken { id: "j".into(), token };
    let outcome = founder.consensus.cluster_change(change, "test", None, LONG).await.unwrap();
    assert_eq!(outcome, ClusterOutcome::Done);
}

/// Makes the node with this address and key a member, and returns its id.
async fn admit(through: &Running, address: SocketAddr, key: &KeyPair) -> NodeId {
    let node = node(address, key);
    let (token_id, token_digest) = ("j".into(), "d".into());
    let admit = ClusterChange::Admit { token_id, token_digest, node, feature_level: FEATURE_LEVEL };
    let outcome = through.consensus.cluster_change(admit.clone(), "test", None, LONG).await.unwrap();
    let ClusterOutcome::Admitted(id) = outcome else { panic!("{outcome:?}") };
    // A retry returns the same id.
    assert_eq!(through.consensus.cluster_change(admit, "test", None, LONG).await.unwrap(), outcome);
    id
}

/// Admits a node, starts it with its new id, and waits until it has a vote.
async fn join(ca: &Ca, through: &Running, dir: &Path) -> Running {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    drop(listener);
    let id = admit(through, address, &ca.key(dir)).await;
    let members = through.consensus.known_members().into_iter();
    let members = members.map(|member| (NodeId(member.node_id), member.public_key)).collect();
    let running = Running::start_new(ca, id.0, dir, Some(address), members, settings()).await;
    let has_vote = |status: &raft::Status| matches!(&status.voter_sets[..], [voters] if voters.contains(&id));
    // Each node updates its status by itself, so the leader's status can be the older one.
    for node in [&running, through] {
        node.until("the new node has a vote", has_vote).await;
    }
    running
}

fn put(name: &str) -> Op {
    let doc = br#"{"targets":[{"address":"127.0.0.1:1"}]}"#;
    Op::Put { kind: Kind::Upstream, name: Name::new(name).unwrap(), doc: Arc::from(&doc[..]) }
}

fn edit(name: &str) -> Edit {
    Edit { ops: vec![put(name)], author: "test".into(), ..Edit::default() }
}

fn applied(outcome: Result<Outcome, Error>) -> Revision {
    match outcome {
        Ok(Outcome::Applied(revision)) => revision,
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_nodes_form_write_anywhere_and_survive_their_leader() {
    let (ca, dirs) = (Ca::new(), [(); 3].map(|()| tempfile::tempdir().unwrap()));
    let first = Running::start(&ca, 1, dirs[0].path(), None, settings()).await;
    form(&first).await;
    let second = join(&ca, &first, dirs[1].path()).await;
    let third = join(&ca, &second, dirs[2].path()).await;

    // A linearizable read on one follower sees a write through another.
    let revision = applied(third.consensus.change(edit("orders"), LONG).await);
    second.consensus.read_barrier(LONG).await.unwrap();
    assert!(second.consensus.config().borrow().upstreams.contains_key("orders"));
    assert_eq!(second.consensus.config().borrow().cluster_secrets.as_ref().unwrap().pepper, [0xab; 32]);

    // The leader returns violations and failed expectations, and changes nothing.
    let invalid = third.consensus.change(edit("bad-one"), LONG).await;
    assert!(matches!(&invalid, Err(Error::Invalid(violations)) if violations.len() == 1), "{invalid:?}");
    let expect = vec![Expect { kind: Kind::Upstream, name: Name::new("orders").unwrap(), changed: None }];
    let conflict = second.consensus.change(Edit { expect, ..edit("orders") }, LONG).await;
    assert!(matches!(conflict, Err(Error::Conflict { current, .. }) if current == revision), "{conflict:?}");

    // A second edit with the same idempotency key returns the same outcome and is not applied
    // again.
    let keyed = Edit { idempotency_key: Some("k".into()), ..edit("once") };
    let once = applied(first.consensus.change(keyed.clone(), LONG).await);
    assert_eq!(applied(third.consensus.change(keyed, LONG).await), once);

    // Concurrent edits of different objects do not conflict.
    let edits = (0..64).map(|n| {
        let consensus = [&first, &second, &third][n % 3].consensus.clone();
        async move { applied(consensus.change(edit(&format!("u{n}")), LONG).await) }
    });
    let mut revisions = futures::future::join_all(edits).await;
    revisions.sort_unstable();
    revisions.dedup();
    assert_eq!(revisions.len(), 64);
    let newest = *revisions.last().unwrap();
    for node in [&first, &second, &third] {
        node.until_revision(newest).await;
    }
    assert_eq!(*first.consensus.config().borrow(), *third.consensus.config().borrow());

    // The leader stops. A change that is requested now waits until the others have elected a new
    // one, and nothing is lost.
    first.stop().await;
    let revision = applied(second.consensus.change(edit("after"), LONG).await);
    third.until_revision(revision).await;

    // The old leader restarts from its disk and catches up.
    let first = Running::start(&ca, 1, dirs[0].path(), Some(first_address(&second)), settings()).await;
    first.until_revision(revision).await;

    for node in [first, second, third] {
        node.stop().await;
    }
}

fn first_address(other: &Running) -> SocketAddr {
    other.consensus.cluster().borrow().nodes[&NodeId(1)].address.parse().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_majority_nothing_is_proposed_and_the_config_stays() {
    let (ca, dirs) = (Ca::new(), [(); 2].map(|()| tempfile::tempdir().unwrap()));
    let first = Running::start(&ca, 1, dirs[0].path(), None, settings()).await;
    form(&first).await;
    let second = join(&ca, &first, dirs[1].path()).await;
    let revision = applied(first.consensus.change(edit("orders"), LONG).await);
    second.stop().await;
    // No majority confirms that this node's config is the newest, so the expectation can't be
    // rejected for certain either.
    let expect = vec![Expect { kind: Kind::Upstream, name: Name::new("orders").unwrap(), changed: None }];
    let conflict = first.consensus.change(Edit { expect, ..edit("orders") }, Duration::from_secs(2)).await;
    assert!(matches!(conflict, Err(Error::NoQuorum)), "{conflict:?}");
    first.until("the majority is lost", |status| !status.quorum).await;
    let refused = first.consensus.change(edit("more"), Duration::from_secs(2)).await;
    assert!(matches!(refused, Err(Error::NoQuorum)), "{refused:?}");
    assert_eq!(first.consensus.config().borrow().revision, revision);
    first.stop().await;
    // The config on the disk is available before the node uses the network.
    let opening = async {
        let mut ticks = tokio::time::interval(Duration::from_millis(10));
        loop {
            ticks.tick().await;
            // The old process releases the lock when its last task ends.
            if let Ok(storage) = Storage::open(dirs[0].path()) {
                return storage;
            }
        }
    };
    let storage = tokio::time::timeout(LONG, opening).await.expect("the store is let go");
    assert!(storage.config().borrow().upstreams.contains_key("orders"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_leader_transfers_the_leadership() {
    let (ca, dirs) = (Ca::new(), [(); 3].map(|()| tempfile::tempdir().unwrap()));
    let first = Running::start(&ca, 1, dirs[0].path(), None, settings()).await;
    form(&first).await;
    let second = join(&ca, &first, dirs[1].path()).await;
    let third = join(&ca, &first, dirs[2].path()).await;
    assert_eq!(first.consensus.transfer(Some(NodeId(1)), LONG).await.unwrap(), NodeId(1));
    let removed = second
        .consensus
        .cluster_change(ClusterChange::Remove { node_id: NodeId(1) }, "test", None, LONG)
        .await;
    assert_eq!(removed.unwrap(), ClusterOutcome::Done);
    for node in [&second, &third] {
        node.until("two voters are left", |status| status.voters.len() == 2 && status.leader.is_some()).await;
        assert!(!node.consensus.status().voters.contains(&NodeId(1)));
    }
    applied(third.consensus.change(edit("after"), LONG).await);
    for node in [first, second, third] {
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_may_stop_as_soon_as_its_removal_is_acknowledged() {
    let (ca, dirs) = (Ca::new(), [(); 2].map(|()| tempfile::tempdir().unwrap()));
    let first = Running::start(&ca, 1, dirs[0].path(), None, settings()).await;
    form(&first).await;
    let second = join(&ca, &first, dirs[1].path()).await;
    let change = ClusterChange::Remove { node_id: NodeId(second.id) };
    let removed = first.consensus.cluster_change(change, "test", None, LONG).await;
    assert_eq!(removed.unwrap(), ClusterOutcome::Done);
    // With two voters, both are needed for a majority. So the removed node must leave the voters
    // before it may stop.
    assert_eq!(first.consensus.status().voters, [NodeId(1)]);
    second.stop().await;
    applied(first.consensus.change(edit("after"), LONG).await);
    first.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_leadership_transfer_leaves_the_old_leader() {
    let (ca, dirs) = (Ca::new(), [(); 2].map(|()| tempfile::tempdir().unwrap()));
    let first = Running::start(&ca, 1, dirs[0].path(), None, settings()).await;
    form(&first).await;
    let second = join(&ca, &first, dirs[1].path()).await;
    let (id, address) = (NodeId(second.id), second.address);

    // The other node stops and lacks entries, so it can't become leader. The transfer to it gets
    // lost. On a busy machine, the first node can notice the loss of the majority before it
    // proposes anything. Then this is tried again.
    let mut second = second;
    loop {
        let before = first.consensus.status().last_log_index.unwrap();
        second.stop().await;
        let names: Vec<_> = (0..20).map(|n| format!("unknown-{n}")).collect();
        let changes = names.iter().map(|name| first.consensus.change(edit(name), Duration::from_millis(300)));
        futures::future::join_all(changes).await;
        // The node itself proposes fewer entries than this, for example a new feature level.
        if first.consensus.status().last_log_index.unwrap() >= before + 10 {
            break;
        }
        second = Running::start(&ca, id.0, dirs[1].path(), Some(address), settings()).await;
        first.until("the majority is back", |status| status.quorum).await;
    }
    first.consensus.transfer(Some(id), Duration::from_millis(100)).await.unwrap_err();

    let second = Running::start(&ca, id.0, dirs[1].path(), Some(address), settings()).await;
    let revision = applied(second.consensus.change(edit("after"), LONG).await);
    first.until_revision(revision).await;
    let config = first.consensus.config().borrow().clone();
    assert!(config.upstreams.keys().any(|name| name.as_str().starts_with("unknown-")));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_node_receives_a_snapshot() {
    let (ca, dirs) = (Ca::new(), [(); 2].map(|()| tempfile::tempdir().unwrap()));
    let settings = Settings { snapshot_after_entries: 50, ..settings() };
    let first = Running::start(&ca, 1, dirs[0].path(), None, settings).await;
    form(&first).await;
    // The snapshot has more than one chunk, and there are more entries than the log keeps after a
    // snapshot.
    let ops = (0..5_000).map(|n| put(&format!("bulk-{n}"))).collect();
    applied(first.consensus.change(Edit { ops, ..Edit::default() }, LONG).await);
    for n in 0..1_200 {
        applied(first.consensus.change(edit(&format!("u{n}")), LONG).await);
    }
    first.consensus.read_barrier(LONG).await.unwrap();
    let second = join(&ca, &first, dirs[1].path()).await;
    let revision = first.consensus.config().borrow().revision;
    second.until_revision(revision).await;
    assert_eq!(*second.consensus.config().borrow(), *first.consensus.config().borrow());
    assert_eq!(*second.consensus.cluster().borrow(), *first.consensus.cluster().borrow());
    second.stop().await;
    first.stop().await;
}

/// Freezes the config through this node once the cluster allows that. Before, the cluster must
/// refuse it for `reason`.
async fn freeze_when_allowed(through: &Running, reason: &str) {
    let freeze = ClusterChange::Freeze { reason: "a migration".into(), by: "test".into() };
    let freezing = async {
        let mut ticks = tokio::time::interval(Duration::from_millis(10));
        loop {
            ticks.tick().await;
            match through.consensus.cluster_change(freeze.clone(), "test", None, LONG).await {
                Ok(outcome) => break assert_eq!(outcome, ClusterOutcome::Done),
                Err(Error::Refused { reason: found, .. }) => assert!(found.contains(reason), "{found}"),
                Err(error) => panic!("{error}"),
            }
        }
    };
    tokio::time::timeout(LONG, freezing).await.expect("the cluster allows it in time");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_feature_is_used_once_every_member_supports_it() {
    let (ca, dirs) = (Ca::new(), [(); 2].map(|()| tempfile::tempdir().unwrap()));
    let first = Running::start(&ca, 1, dirs[0].path(), None, settings()).await;
    form(&first).await;
    let second = join(&ca, &first, dirs[1].path()).await;
    let (id, address) = (second.id, Some(second.address));
    second.stop().await;

    let older = Settings { feature_level: 0, ..settings() };
    let second = Running::start(&ca, id, dirs[1].path(), address, older).await;
    second.until("it follows", |status| status.quorum).await;
    let is_known = |_: &raft::Status| first.consensus.feature_level(NodeId(id)) == Some(0);
    first.until("the older node says what it supports", is_known).await;
    let freeze = ClusterChange::Freeze { reason: "too early".into(), by: "test".into() };
    for through in [&first, &second] {
        let refused = through.consensus.cluster_change(freeze.clone(), "test", None, LONG).await;
        let Err(Error::Refused { code: Code::Unavailable, reason }) = refused else { panic!("{refused:?}") };
        assert!(reason.contains(&format!("upgrade node {id} (")), "{reason}");
    }
    assert_eq!(first.consensus.cluster().borrow().feature_level.level, 0);
    second.stop().await;

    let second = Running::start(&ca, id, dirs[1].path(), address, settings()).await;
    freeze_when_allowed(&second, &format!("upgrade node {id} (")).await;
    let refused = second.consensus.change(edit("frozen"), LONG).await;
    assert!(matches!(&refused, Err(Error::Refused { reason, .. }) if reason.contains("a migration")));
    second.stop().await;
    first.stop().await;

    // The feature level survives a restart of all nodes.
    let first = Running::start(&ca, 1, dirs[0].path(), None, settings()).await;
    assert_eq!(first.consensus.cluster().borrow().feature_level, Feature::Freeze.into());
    first.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_call_for_another_cluster_node_or_sender_is_refused() {
    let (ca, dir) = (Ca::new(), tempfile::tempdir().unwrap());
    let first = Running::start(&ca, 1, dir.path(), None, settings()).await;
    form(&first).await;
    let header = |cluster_id: &str, from, to| {
        let cluster_id = cluster_id.to_owned();
        Some(cluster_proto::common::Header {
            cluster_id,
            epoch: 1,
            from,
            to,
            protocol: cluster_proto::PROTOCOL,
        })
    };
    let consensus = &first.consensus;
    let peer = PeerId(NodeId(1));
    assert!(consensus.check_peer(Some(&peer), header(CLUSTER, 1, 1)).is_ok());
    for (peer, header, code) in [
        (Some(peer), None, tonic::Code::InvalidArgument),
        (Some(peer), header("another", 1, 1), tonic::Code::FailedPrecondition),
        (Some(peer), header(CLUSTER, 1, 2), tonic::Code::FailedPrecondition),
        (Some(peer), header(CLUSTER, 2, 1), tonic::Code::PermissionDenied),
        (None, header(CLUSTER, 1, 1), tonic::Code::Unauthenticated),
    ] {
        assert_eq!(consensus.check_peer(peer.as_ref(), header).unwrap_err().code(), code);
    }
    let unknown = consensus.channel(NodeId(99));
    assert!(matches!(unknown, Err(Error::Refused { code: Code::NotFound, .. })));
    first.stop().await;
}

/// A channel to node `to`, with this client certificate if any.
fn dial(ca: &Ca, to: &Running, certificate: Option<&PeerTls>) -> tonic::transport::Channel {
    let mut tls = match certificate {
        Some(tls) => (*tls.client).clone(),
        None => {
            let mut roots = rustls::RootCertStore::empty();
            roots.add(ca.certificate.clone()).unwrap();
            let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
            rustls::ClientConfig::builder_with_provider(provider)
                .with_protocol_versions(&[&rustls::version::TLS13])
                .unwrap()
                .with_root_certificates(roots)
                .with_no_client_auth()
        }
    };
    tls.alpn_protocols = vec![b"h2".to_vec()];
    let (tls, address) = (tokio_rustls::TlsConnector::from(Arc::new(tls)), to.address);
    let name = rustls_pki_types::ServerName::try_from(server_name(NodeId(to.id), CLUSTER)).unwrap();
    let endpoint = tonic::transport::Endpoint::from_shared(format!("http://{address}")).unwrap();
    endpoint.connect_with_connector_lazy(tower::service_fn(move |_| {
        let (tls, name) = (tls.clone(), name.clone());
        async move {
            let tcp = tokio::net::TcpStream::connect(address).await?;
            tls.connect(name, tcp).await.map(hyper_util::rt::TokioIo::new)
        }
    }))
}

fn header(cluster_id: &str, epoch: u64, from: u64) -> cluster_proto::common::Header {
    let cluster_id = cluster_id.to_owned();
    cluster_proto::common::Header { cluster_id, epoch, from, to: 1, protocol: cluster_proto::PROTOCOL }
}

/// Makes one call of each service to `to` as node `from`, and returns the errors.
async fn refusals(
    channel: tonic::transport::Channel,
    header: cluster_proto::common::Header,
) -> [tonic::Status; 3] {
    use cluster_proto::raft::raft_client::RaftClient;

    // A vote with a term far ahead would depose the leader if it were accepted.
    let vote = cluster_proto::raft::VoteRequest {
        header: Some(header.clone()),
        vote: Some(cluster_proto::raft::Vote { term: 99, ..Default::default() }),
        ..Default::default()
    };
    let change = cluster_proto::forward::ChangeRequest {
        header: Some(header.clone()),
        ops: vec![(&put("stranger")).into()],
        timeout_ms: 1_000,
        ..Default::default()
    };
    let token = AdminToken {
        digest: "stranger".into(),
        role: Role::Admin,
        label: "stranger".into(),
        expires_at_ms: None,
    };
    let token = ClusterChange::PutAdminToken { id: "stranger".into(), token };
    let token = ClusterChangeRequest {
        header: Some(header),
        change: cluster_proto::convert::cluster_change_bytes(&token),
        timeout_ms: 1_000,
        ..Default::default()
    };
    [
        RaftClient::new(channel.clone()).vote(vote).await.unwrap_err(),
        ForwardClient::new(channel.clone()).change(change).await.unwrap_err(),
        ForwardClient::new(channel).cluster_change(token).await.unwrap_err(),
    ]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_that_the_leader_did_not_send_is_rejected_by_its_header() {
    use cluster_proto::raft::{SnapshotChunk, SnapshotHead, Vote, raft_client::RaftClient};

    let (ca, dirs) = (Ca::new(), [(); 2].map(|()| tempfile::tempdir().unwrap()));
    let first = Running::start(&ca, 1, dirs[0].path(), None, settings()).await;
    form(&first).await;
    let second = join(&ca, &first, dirs[1].path()).await;
    let id = second.id;
    let term = first.consensus.status().term;
    let channel = dial(&ca, &first, Some(&ca.tls(id, &second.key)));
    let send = |term, node_id, committed| {
        let head = SnapshotHead {
            header: Some(header(CLUSTER, 1, id)),
            vote: Some(Vote { term, node_id, committed }),
            bytes: 1_000,
            ..Default::default()
        };
        let chunk = SnapshotChunk { head: Some(head), data: vec![0; 10].into() };
        // The stream never ends, so the test fails if the answer waits for the rest.
        let chunks = futures::StreamExt::chain(futures::stream::iter([chunk]), futures::stream::pending());
        let mut client = RaftClient::new(channel.clone());
        async move { tokio::time::timeout(LONG, client.snapshot(chunks)).await.expect("an answer") }
    };
    for (term, node_id, committed, code) in
        [(term, 1, true, tonic::Code::InvalidArgument), (term + 1, id, false, tonic::Code::PermissionDenied)]
    {
        let refused = send(term, node_id, committed).await.unwrap_err();
        assert_eq!(refused.code(), code, "{refused}");
    }
    for old in [term, term - 1] {
        let current = send(old, id, true).await.unwrap().into_inner().vote.unwrap();
        assert_eq!((current.term, current.node_id), (term, 1));
    }
    second.stop().await;
    first.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_certificate_of_the_ca_gives_no_power_without_a_members_key() {
    let (ca, dirs) = (Ca::new(), [(); 2].map(|()| tempfile::tempdir().unwrap()));
    let first = Running::start(&ca, 1, dirs[0].path(), None, settings()).await;
    form(&first).await;
    let second = join(&ca, &first, dirs[1].path()).await;
    let second_id = NodeId(second.id);
    let term = first.consensus.status().term;

    let (member, forged) = (ca.key(dirs[0].path()), KeyPair::generate().unwrap());
    let another = Ca::new();
    for (who, certificate, header, code) in [
        ("a stranger", None, header(CLUSTER, 1, 1), tonic::Code::Unauthenticated),
        ("a forged member", Some(ca.tls(1, &forged)), header(CLUSTER, 1, 1), tonic::Code::PermissionDenied),
        ("an old id", Some(ca.tls(2, &forged)), header(CLUSTER, 1, 2), tonic::Code::PermissionDenied),
        (
            "a future id",
            Some(ca.tls(1 << 40, &forged)),
            header(CLUSTER, 1, 1 << 40),
            tonic::Code::PermissionDenied,
        ),
        (
            "another cluster",
            Some(ca.tls(1, &member)),
            header("another", 1, 1),
            tonic::Code::FailedPrecondition,
        ),
        ("another epoch", Some(ca.tls(1, &member)), header(CLUSTER, 2, 1), tonic::Code::FailedPrecondition),
    ] {
        for refused in refusals(dial(&ca, &first, certificate.as_ref()), header).await {
            assert_eq!(refused.code(), code, "{who}: {refused}");
        }
    }
    // The caller does not know the CA of the server's certificate, so there is no connection.
    let foreign = dial(&another, &first, Some(&another.tls(1, &forged)));
    assert_eq!(refusals(foreign, header(CLUSTER, 1, 1)).await[0].code(), tonic::Code::Unavailable);

    // A member can't stop another node with the highest possible term, nor vote in the name of
    // another node.
    let removed = ca.tls(second_id.0, &second.key);
    for (term, node_id) in [(u64::MAX, second_id.0), (term + 1, 1)] {
        let append = cluster_proto::raft::AppendRequest {
            header: Some(header(CLUSTER, 1, second_id.0)),
            vote: Some(cluster_proto::raft::Vote { term, node_id, committed: true }),
            ..Default::default()
        };
        let mut client = cluster_proto::raft::raft_client::RaftClient::new(dial(&ca, &first, Some(&removed)));
        assert_eq!(client.append(append).await.unwrap_err().code(), tonic::Code::InvalidArgument);
    }

    // Nor can it change the entry of another node, whose public key stays in any case.
    let mut entry = first.consensus.cluster().borrow().nodes[&NodeId(1)].clone();
    entry.public_key = public_key(&forged);
    let change = ClusterChange::Update { node_id: NodeId(1), node: entry };
    let request = ClusterChangeRequest {
        header: Some(header(CLUSTER, 1, second_id.0)),
        change: cluster_proto::convert::cluster_change_bytes(&change),
        timeout_ms: 5_000,
        ..Default::default()
    };
    let mut client = ForwardClient::new(dial(&ca, &first, Some(&removed)));
    assert_eq!(client.cluster_change(request).await.unwrap_err().code(), tonic::Code::PermissionDenied);
    first.consensus.cluster_change(change, "test", None, LONG).await.unwrap();
    assert_eq!(first.consensus.cluster().borrow().nodes[&NodeId(1)].public_key, public_key(&first.key));

    // A removed node still has its key and its certificate, but all its calls are rejected.
    let change = ClusterChange::Remove { node_id: second_id };
    first.consensus.cluster_change(change, "test", None, LONG).await.unwrap();
    for refused in refusals(dial(&ca, &first, Some(&removed)), header(CLUSTER, 1, second_id.0)).await {
        assert_eq!(refused.code(), tonic::Code::PermissionDenied, "{refused}");
    }

    assert_eq!(first.consensus.status().term, term);
    assert!(first.refused.load(Ordering::SeqCst) > 0);
    assert!(!first.consensus.config().borrow().upstreams.contains_key("stranger"));
    assert!(!first.consensus.cluster().borrow().admin_tokens.contains_key("stranger"));
    first.stop().await;
    second.stop().await;
}

/// Opens a TCP connection to a node from this loopback address.
async fn connect_from(address: [u8; 4], to: &Running) -> TcpStream {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind((address, 0).into()).unwrap();
    socket.connect(to.address).await.unwrap()
}

/// Does the TLS handshake of a member. Returns once the node has sent its first byte of HTTP/2.
async fn handshake(tcp: TcpStream, tls: &PeerTls, to: &Running) -> std::io::Result<u8> {
    let name = rustls_pki_types::ServerName::try_from(server_name(NodeId(to.id), CLUSTER)).unwrap();
    let mut stream = tokio_rustls::TlsConnector::from(tls.client.clone()).connect(name, tcp).await?;
    stream.read_u8().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flood_from_many_addresses_does_not_displace_the_handshake_of_a_member() {
    let (ca, dir) = (Ca::new(), tempfile::tempdir().unwrap());
    let node = Running::start(&ca, 1, dir.path(), None, settings()).await;
    form(&node).await;
    let (tls, last_seen, dialled) = (ca.tls(1, &node.key), [127, 0, 0, 2], [127, 0, 0, 3]);
    let listener = tokio::net::TcpListener::bind(SocketAddr::from((dialled, 0))).await.unwrap();
    admit(&node, listener.local_addr().unwrap(), &KeyPair::generate().unwrap()).await;
    listener.accept().await.unwrap().0.read_u8().await.unwrap();
    handshake(connect_from(last_seen, &node).await, &tls, &node).await.unwrap();

    let members = [connect_from(dialled, &node).await, connect_from(last_seen, &node).await];
    let mut flood = Vec::new();
    for number in 0..150 {
        flood.push(connect_from([127, 0, 1, number], &node).await);
        // Waits for the node. If its queue overflowed, the flood could outlast the time limit of
        // the members' handshakes.
        if number % 50 == 49 {
            handshake(connect_from(last_seen, &node).await, &tls, &node).await.unwrap();
        }
    }
    assert!(handshake(flood.remove(0), &tls, &node).await.is_err(), "the oldest stranger is displaced");
    for member in members {
        handshake(member, &tls, &node).await.unwrap();
    }
    node.stop().await;
}

/// Returns a call of 100 KB for another cluster. A node refuses it with `FailedPrecondition` if it
/// has read all of it.
fn large_call() -> ClusterChangeRequest {
    let (header, change) = (Some(header("another", 1, 1)), vec![0; 100_000].into());
    ClusterChangeRequest { header, change, ..Default::default() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_members_can_send_many_bytes_in_a_handshake_or_after_it() {
    let (ca, dir) = (Ca::new(), tempfile::tempdir().unwrap());
    let node = Running::start(&ca, 1, dir.path(), None, settings()).await;
    form(&node).await;
    let member = ca.tls(1, &node.key);

    // During its handshake, a member is a stranger, too.
    let mut padded = (*member.client).clone();
    padded.alpn_protocols = vec![b"h2".to_vec()];
    padded.alpn_protocols.extend(vec![vec![b'x'; 200]; 50]);
    let padded = PeerTls { client: Arc::new(padded), server: member.server.clone() };
    assert!(handshake(connect_from([127, 0, 0, 1], &node).await, &padded, &node).await.is_err());

    // A stranger gets the refusal, although the node does not read the whole call.
    for (tls, code) in
        [(None, tonic::Code::Unauthenticated), (Some(&member), tonic::Code::FailedPrecondition)]
    {
        let refused =
            ForwardClient::new(dial(&ca, &node, tls)).cluster_change(large_call()).await.unwrap_err();
        assert_eq!(refused.code(), code);
    }

    // Many small calls of a stranger end the connection.
    let mut stranger = ForwardClient::new(dial(&ca, &node, None));
    let mut answers = 0;
    while stranger.cluster_change(ClusterChangeRequest::default()).await.unwrap_err().code()
        == tonic::Code::Unauthenticated
    {
        answers += 1;
        assert!(answers < 1_000, "the connection is still open");
    }
    assert!(answers > 10, "{answers}");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stranger_cannot_send_many_headers() {
    let (ca, dir) = (Ca::new(), tempfile::tempdir().unwrap());
    let node = Running::start(&ca, 1, dir.path(), None, settings()).await;
    form(&node).await;
    let mut request = tonic::Request::new(ClusterChangeRequest::default());
    for _ in 0..100 {
        request.metadata_mut().append("a", "".parse().unwrap());
    }
    let refused = ForwardClient::new(dial(&ca, &node, None)).cluster_change(request).await.unwrap_err();
    assert_ne!(refused.code(), tonic::Code::Unauthenticated, "the headers were accepted");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_limit_of_a_connection_ends_when_its_caller_becomes_a_member() {
    let (ca, dir) = (Ca::new(), tempfile::tempdir().unwrap());
    let node = Running::start(&ca, 1, dir.path(), None, settings()).await;
    form(&node).await;
    // The id of a node is the index of its log entry, and the leader may write other entries first.
    let (other_dir, mut early) = (tempfile::tempdir().unwrap(), HashMap::new());
    for id in (node.consensus.status().last_log_index.unwrap()..).take(10) {
        let mut client = ForwardClient::new(dial(&ca, &node, Some(&ca.tls(id, &ca.key(other_dir.path())))));
        assert_eq!(
            client.cluster_change(ClusterChangeRequest::default()).await.unwrap_err().code(),
            tonic::Code::PermissionDenied
        );
        early.insert(id, client);
    }
    let second = join(&ca, &node, other_dir.path()).await;
    let refused = early.get_mut(&second.id).unwrap().cluster_change(large_call()).await.unwrap_err();
    assert_eq!(refused.code(), tonic::Code::FailedPrecondition);
    second.stop().await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_was_off_does_not_follow_a_node_that_was_removed_meanwhile() {
    let (ca, dirs) = (Ca::new(), [(); 4].map(|()| tempfile::tempdir().unwrap()));
    let first = Running::start(&ca, 1, dirs[0].path(), None, settings()).await;
    form(&first).await;
    let second = join(&ca, &first, dirs[1].path()).await;
    let third = join(&ca, &first, dirs[2].path()).await;
    let fourth = join(&ca, &first, dirs[3].path()).await;
    let (second_id, address) = (second.id, second.address);
    second.stop().await;
    let change = ClusterChange::Remove { node_id: NodeId(fourth.id) };
    first.consensus.cluster_change(change, "test", None, LONG).await.unwrap();

    let second = Running::start(&ca, second_id, dirs[1].path(), Some(address), settings()).await;
    let removed = ca.tls(fourth.id, &fourth.key);
    let vote = cluster_proto::raft::Vote { term: 1_000, node_id: fourth.id, committed: true };
    let header = cluster_proto::common::Header { to: second_id, ..header(CLUSTER, 1, fourth.id) };
    let append =
        cluster_proto::raft::AppendRequest { header: Some(header), vote: Some(vote), ..Default::default() };
    let mut client = cluster_proto::raft::raft_client::RaftClient::new(dial(&ca, &second, Some(&removed)));
    let refused = client.append(append).await.unwrap_err();
    assert_eq!(refused.code(), tonic::Code::PermissionDenied, "{refused}");
    let revision = applied(second.consensus.change(edit("after"), LONG).await);
    first.until_revision(revision).await;
    assert!(first.consensus.status().term < 1_000);
    for node in [first, second, third, fourth] {
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_node_never_receives_the_new_secrets() {
    let (ca, dirs) = (Ca::new(), [(); 2].map(|()| tempfile::tempdir().unwrap()));
    let first = Running::start(&ca, 1, dirs[0].path(), None, settings()).await;
    form(&first).await;
    let second = join(&ca, &first, dirs[1].path()).await;
    let removed = NodeId(second.id);
    let old = first.consensus.cluster().borrow().gossip_keys.clone();
    let change = ClusterChange::Remove { node_id: removed };
    first.consensus.cluster_change(change, "test", None, LONG).await.unwrap();

    let cluster = first.consensus.cluster().borrow().clone();
    assert_eq!(cluster.gossip_keys.len(), 1);
    assert!(cluster.gossip_keys != old && cluster.ticket_secret.is_some());
    assert_eq!(second.consensus.cluster().borrow().gossip_keys, old);
    second.stop().await;
    let seen = Storage::open(dirs[1].path()).unwrap();
    assert_eq!(seen.cluster().borrow().gossip_keys, old);
    first.stop().await;
}
