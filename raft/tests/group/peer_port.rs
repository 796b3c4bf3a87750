//! The peer port refuses unauthenticated callers and removed nodes.

use cluster_proto::forward::{ClusterChangeRequest, forward_client::ForwardClient};
use journal::DataDir;
use model::cluster::MemberSecrets;
use tokio::{io::AsyncReadExt, net::TcpStream};

use super::*;

/// A channel to node `to`, with this client certificate if any.
pub(super) fn dial(
    ca: &Ca,
    to: &Running,
    certificate: Option<&PeerTls>,
) -> tonic::transport::Channel {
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

    let tls = tokio_rustls::TlsConnector::from(Arc::new(tls));
    let address = to.address;
    let name = rustls_pki_types::ServerName::try_from(server_name(NodeId(to.id), CLUSTER)).unwrap();
    let endpoint = tonic::transport::Endpoint::from_shared(format!("http://{address}")).unwrap();
    endpoint.connect_with_connector_lazy(tower::service_fn(move |_| {
        let tls = tls.clone();
        let name = name.clone();
        async move {
            let tcp = tokio::net::TcpStream::connect(address).await?;
            tls.connect(name, tcp)
                .await
                .map(hyper_util::rt::TokioIo::new)
        }
    }))
}

pub(super) fn header(cluster_id: &str, epoch: u64, from: u64) -> cluster_proto::common::Header {
    let cluster_id = cluster_id.to_owned();
    cluster_proto::common::Header {
        cluster_id,
        epoch,
        from,
        to: 1,
        protocol: cluster_proto::PROTOCOL,
    }
}

/// Makes one call of each service on `channel` with `header`, and returns the errors.
async fn refusals(
    channel: tonic::transport::Channel,
    header: cluster_proto::common::Header,
) -> [tonic::Status; 3] {
    use cluster_proto::raft::raft_client::RaftClient;

    // A vote with a term far ahead would depose the leader if it were accepted.
    let vote = cluster_proto::raft::VoteRequest {
        header: Some(header.clone()),
        vote: Some(cluster_proto::raft::Vote {
            term: 99,
            ..Default::default()
        }),
        ..Default::default()
    };
    let change = cluster_proto::forward::ChangeRequest {
        header: Some(header.clone()),
        ops: vec![(&put("attacker")).into()],
        timeout_ms: 1_000,
        ..Default::default()
    };
    let token = AdminToken {
        digest: "attacker".into(),
        role: Role::Admin,
        upstream: None,
        team: None,
        label: "attacker".into(),
        expires_at_ms: None,
    };
    let token = ClusterChange::PutAdminToken {
        id: "attacker".into(),
        token,
    };
    let token = ClusterChangeRequest {
        header: Some(header),
        change: cluster_proto::convert::cluster_change_bytes(&token),
        timeout_ms: 1_000,
        ..Default::default()
    };
    [
        RaftClient::new(channel.clone())
            .vote(vote)
            .await
            .unwrap_err(),
        ForwardClient::new(channel.clone())
            .change(change)
            .await
            .unwrap_err(),
        ForwardClient::new(channel)
            .cluster_change(token)
            .await
            .unwrap_err(),
    ]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_that_the_leader_did_not_send_is_rejected_by_its_header() {
    use cluster_proto::raft::{SnapshotRequest, Vote, raft_client::RaftClient};

    let ca = Ca::new();
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let first = Running::start(&ca, 1, dirs[0].path(), None, settings()).await;
    form(&first).await;

    let second = join(&ca, &first, dirs[1].path()).await;
    let id = second.id;
    let term = first.consensus.status().term;
    let channel = dial(&ca, &first, Some(&ca.tls(id, &second.key)));
    let send = |term, node_id, committed| {
        let request = SnapshotRequest {
            header: Some(header(CLUSTER, 1, id)),
            vote: Some(Vote {
                term,
                node_id,
                committed,
            }),
            upload: Some(cluster_proto::common::Upload {
                key: "a".into(),
                bytes: 1_000,
            }),
            ..Default::default()
        };
        let mut client = RaftClient::new(channel.clone());
        async move {
            tokio::time::timeout(LONG, client.snapshot(request))
                .await
                .expect("an answer")
        }
    };
    for (term, node_id, committed, code) in [
        (term, 1, true, tonic::Code::InvalidArgument),
        (term + 1, id, false, tonic::Code::PermissionDenied),
    ] {
        let refused = send(term, node_id, committed).await.unwrap_err();
        assert_eq!(refused.code(), code, "{refused}");
    }
    for old in [term, term - 1] {
        let current = send(old, id, true)
            .await
            .unwrap()
            .into_inner()
            .vote
            .unwrap();
        assert_eq!((current.term, current.node_id), (term, 1));
    }
    second.stop().await;
    first.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_certificate_of_the_ca_gives_no_power_without_a_members_key() {
    let ca = Ca::new();
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let first = Running::start(&ca, 1, dirs[0].path(), None, settings()).await;
    form(&first).await;
    let second = join(&ca, &first, dirs[1].path()).await;
    let second_id = NodeId(second.id);
    let term = first.consensus.status().term;

    let member = ca.key(dirs[0].path());
    let forged = KeyPair::generate().unwrap();
    let another = Ca::new();
    for (who, certificate, header, code) in [
        (
            "an unauthenticated caller",
            None,
            header(CLUSTER, 1, 1),
            tonic::Code::Unauthenticated,
        ),
        (
            "a forged member",
            Some(ca.tls(1, &forged)),
            header(CLUSTER, 1, 1),
            tonic::Code::PermissionDenied,
        ),
        (
            "an old id",
            Some(ca.tls(2, &forged)),
            header(CLUSTER, 1, 2),
            tonic::Code::PermissionDenied,
        ),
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
        (
            "another epoch",
            Some(ca.tls(1, &member)),
            header(CLUSTER, 2, 1),
            tonic::Code::FailedPrecondition,
        ),
        (
            "an earlier epoch",
            Some(ca.tls(1, &member)),
            header(CLUSTER, 0, 1),
            tonic::Code::FailedPrecondition,
        ),
        (
            "another receiver",
            Some(ca.tls(1, &member)),
            cluster_proto::common::Header {
                to: second_id.0,
                ..header(CLUSTER, 1, 1)
            },
            tonic::Code::FailedPrecondition,
        ),
        (
            "an older protocol",
            Some(ca.tls(1, &member)),
            cluster_proto::common::Header {
                protocol: cluster_proto::PROTOCOL_MIN - 1,
                ..header(CLUSTER, 1, 1)
            },
            tonic::Code::FailedPrecondition,
        ),
        (
            "a newer protocol",
            Some(ca.tls(1, &member)),
            cluster_proto::common::Header {
                protocol: cluster_proto::PROTOCOL_MAX + 1,
                ..header(CLUSTER, 1, 1)
            },
            tonic::Code::FailedPrecondition,
        ),
        (
            "another sender",
            Some(ca.tls(1, &member)),
            header(CLUSTER, 1, second_id.0),
            tonic::Code::PermissionDenied,
        ),
    ] {
        for refused in refusals(dial(&ca, &first, certificate.as_ref()), header).await {
            assert_eq!(refused.code(), code, "{who}: {refused}");
        }
    }

    // The caller does not know the CA of the server's certificate, so there is no connection.
    let foreign = dial(&another, &first, Some(&another.tls(1, &forged)));
    assert_eq!(
        refusals(foreign, header(CLUSTER, 1, 1)).await[0].code(),
        tonic::Code::Unavailable
    );

    // A member can't stop another node with the highest possible term, nor vote in the name of
    // another node.
    let removed = ca.tls(second_id.0, &second.key);
    for (term, node_id) in [(u64::MAX, second_id.0), (term + 1, 1)] {
        let append = cluster_proto::raft::AppendRequest {
            header: Some(header(CLUSTER, 1, second_id.0)),
            vote: Some(cluster_proto::raft::Vote {
                term,
                node_id,
                committed: true,
            }),
            ..Default::default()
        };
        let mut client =
            cluster_proto::raft::raft_client::RaftClient::new(dial(&ca, &first, Some(&removed)));
        assert_eq!(
            client.append(append).await.unwrap_err().code(),
            tonic::Code::InvalidArgument
        );
    }

    // Nor can it change the entry of another node, whose public key stays in any case.
    let mut entry = first.consensus.cluster().borrow().nodes[&NodeId(1)].clone();
    entry.public_key = public_key(&forged);
    let change = ClusterChange::Update {
        node_id: NodeId(1),
        node: entry,
    };
    let request = ClusterChangeRequest {
        header: Some(header(CLUSTER, 1, second_id.0)),
        change: cluster_proto::convert::cluster_change_bytes(&change),
        timeout_ms: 5_000,
        ..Default::default()
    };
    let mut client = ForwardClient::new(dial(&ca, &first, Some(&removed)));
    assert_eq!(
        client
            .cluster_change(request.clone())
            .await
            .unwrap_err()
            .code(),
        tonic::Code::PermissionDenied
    );

    first
        .consensus
        .cluster_change(change, "test", None, LONG)
        .await
        .unwrap();
    assert_eq!(
        first.consensus.cluster().borrow().nodes[&NodeId(1)].public_key,
        public_key(&first.key)
    );

    // Nor can it choose the secrets that replace its own.
    let secrets = MemberSecrets {
        gossip: Secret("ab".repeat(32)),
        tickets: Secret("ab".repeat(32)),
    };
    let release = ClusterChange::Release {
        node_ids: vec![second_id],
        secrets,
    };
    let request = ClusterChangeRequest {
        change: cluster_proto::convert::cluster_change_bytes(&release),
        ..request
    };
    assert_eq!(
        client.cluster_change(request).await.unwrap_err().code(),
        tonic::Code::PermissionDenied
    );

    // A removed node still has its key and its certificate, but all its calls are rejected.
    let change = ClusterChange::Remove { node_id: second_id };
    first
        .consensus
        .cluster_change(change, "test", None, LONG)
        .await
        .unwrap();
    second.stop().await;

    let counted = first.refused.load(Ordering::SeqCst);
    for refused in refusals(
        dial(&ca, &first, Some(&removed)),
        header(CLUSTER, 1, second_id.0),
    )
    .await
    {
        assert_eq!(refused.code(), tonic::Code::PermissionDenied, "{refused}");
    }

    assert_eq!(first.consensus.status().term, term);
    assert!(first.refused.load(Ordering::SeqCst) >= counted + 3);
    assert!(
        !first
            .consensus
            .config()
            .borrow()
            .upstreams
            .contains_key("attacker")
    );
    assert!(
        !first
            .consensus
            .cluster()
            .borrow()
            .admin_tokens
            .contains_key("attacker")
    );
    first.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_sends_nothing_to_a_server_with_a_members_id_and_another_key() {
    let ca = Ca::new();
    let dir = tempfile::tempdir().unwrap();
    let node = Running::start(&ca, 1, dir.path(), None, settings()).await;
    form(&node).await;

    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let [real, forged] = [(); 2].map(|()| KeyPair::generate().unwrap());
    let id = admit(&node, listener.local_addr().unwrap(), &real).await;
    let is_called = async |key| {
        let acceptor = tokio_rustls::TlsAcceptor::from(ca.tls(id.0, key).server);
        let stream = acceptor.accept(listener.accept().await?.0).await;
        stream?.read_u8().await
    };
    for _ in 0..3 {
        assert!(is_called(&forged).await.is_err());
    }

    let called = async { while is_called(&real).await.is_err() {} };
    tokio::time::timeout(LONG, called)
        .await
        .expect("the real member is called");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_was_off_does_not_follow_a_node_that_was_removed_meanwhile() {
    let ca = Ca::new();
    let dirs = [(); 4].map(|()| tempfile::tempdir().unwrap());
    let first = Running::start(&ca, 1, dirs[0].path(), None, settings()).await;
    form(&first).await;

    let second = join(&ca, &first, dirs[1].path()).await;
    let third = join(&ca, &first, dirs[2].path()).await;
    let fourth = join(&ca, &first, dirs[3].path()).await;
    let second_id = second.id;
    let address = second.address;
    second.stop().await;

    let change = ClusterChange::Remove {
        node_id: NodeId(fourth.id),
    };
    first
        .consensus
        .cluster_change(change, "test", None, LONG)
        .await
        .unwrap();

    let second = Running::start(&ca, second_id, dirs[1].path(), Some(address), settings()).await;
    let removed = ca.tls(fourth.id, &fourth.key);
    let vote = cluster_proto::raft::Vote {
        term: 1_000,
        node_id: fourth.id,
        committed: true,
    };
    let header = cluster_proto::common::Header {
        to: second_id,
        ..header(CLUSTER, 1, fourth.id)
    };
    let append = cluster_proto::raft::AppendRequest {
        header: Some(header),
        vote: Some(vote),
        ..Default::default()
    };
    let mut client =
        cluster_proto::raft::raft_client::RaftClient::new(dial(&ca, &second, Some(&removed)));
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
async fn the_open_connections_of_a_removed_node_are_closed() {
    let ca = Ca::new();
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let first = Running::start(&ca, 1, dirs[0].path(), None, settings()).await;
    form(&first).await;
    let second = join(&ca, &first, dirs[1].path()).await;
    let name = rustls_pki_types::ServerName::try_from(server_name(NodeId(1), CLUSTER)).unwrap();
    let connector = tokio_rustls::TlsConnector::from(ca.tls(second.id, &second.key).client);
    let mut stream = connector
        .connect(name, TcpStream::connect(first.address).await.unwrap())
        .await
        .unwrap();
    stream.read_u8().await.unwrap();

    let change = ClusterChange::Remove {
        node_id: NodeId(second.id),
    };
    first
        .consensus
        .cluster_change(change, "test", None, LONG)
        .await
        .unwrap();
    let closed = tokio::time::timeout(LONG, stream.read_to_end(&mut Vec::new())).await;
    assert!(closed.is_ok(), "the connection is still open");
    first.stop().await;
    second.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_node_never_receives_the_new_secrets() {
    let ca = Ca::new();
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let first = Running::start(&ca, 1, dirs[0].path(), None, settings()).await;
    form(&first).await;
    let second = join(&ca, &first, dirs[1].path()).await;
    let removed = NodeId(second.id);
    let old = first.consensus.cluster().borrow().gossip_keys.clone();
    let change = ClusterChange::Remove { node_id: removed };
    first
        .consensus
        .cluster_change(change, "test", None, LONG)
        .await
        .unwrap();

    let cluster = first.consensus.cluster().borrow().clone();
    assert_eq!(cluster.gossip_keys.len(), 1);
    assert!(cluster.gossip_keys != old && cluster.ticket_secret.is_some());
    assert_eq!(second.consensus.cluster().borrow().gossip_keys, old);
    second.stop().await;
    let seen = Storage::open(&DataDir::plain(dirs[1].path())).unwrap();
    assert_eq!(seen.cluster().borrow().gossip_keys, old);
    first.stop().await;
}
