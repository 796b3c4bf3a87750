//! The peer port limits the connections and bytes of unauthenticated callers. Members are not
//! affected.

use cluster_proto::forward::{ClusterChangeRequest, forward_client::ForwardClient};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpSocket, TcpStream},
};
use tokio_rustls::client::TlsStream;

use super::{
    peer_port::{dial, header},
    *,
};

/// Opens a TCP connection to a node from this loopback address.
async fn connect_from(address: [u8; 4], to: &Running) -> TcpStream {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind((address, 0).into()).unwrap();
    socket.connect(to.address).await.unwrap()
}

/// Does a TLS handshake. Returns once the node has sent its first byte of HTTP/2.
async fn handshake(
    tcp: TcpStream,
    tls: &PeerTls,
    to: &Running,
) -> std::io::Result<TlsStream<TcpStream>> {
    let name = rustls_pki_types::ServerName::try_from(server_name(NodeId(to.id), CLUSTER)).unwrap();
    let mut stream = tokio_rustls::TlsConnector::from(tls.client.clone())
        .connect(name, tcp)
        .await?;
    stream.read_u8().await?;
    Ok(stream)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flood_from_many_addresses_does_not_displace_the_handshake_of_a_member() {
    let ca = Ca::new();
    let dir = tempfile::tempdir().unwrap();
    let node = Running::start(&ca, 1, dir.path(), None, settings()).await;
    form(&node).await;

    let tls = ca.tls(1, &node.key);
    let last_seen = [127, 0, 0, 2];
    let dialled = [127, 0, 0, 3];
    let listener = tokio::net::TcpListener::bind(SocketAddr::from((dialled, 0)))
        .await
        .unwrap();
    admit(
        &node,
        listener.local_addr().unwrap(),
        &KeyPair::generate().unwrap(),
    )
    .await;
    listener.accept().await.unwrap().0.read_u8().await.unwrap();
    handshake(connect_from(last_seen, &node).await, &tls, &node)
        .await
        .unwrap();

    let members = [
        connect_from(dialled, &node).await,
        connect_from(last_seen, &node).await,
    ];
    let mut flood = Vec::new();
    for number in 0..150 {
        flood.push(connect_from([127, 0, 1, number], &node).await);
        // Waits for the node. If its queue overflowed, the flood could outlast the time limit of
        // the members' handshakes.
        if number % 50 == 49 {
            handshake(connect_from(last_seen, &node).await, &tls, &node)
                .await
                .unwrap();
        }
    }
    assert!(
        handshake(flood.remove(0), &tls, &node).await.is_err(),
        "the oldest unauthenticated connection is displaced"
    );

    for member in members {
        handshake(member, &tls, &node).await.unwrap();
    }
    node.stop().await;
}

/// Returns a call of 100 KB for another cluster. A node refuses it with `FailedPrecondition` if it
/// has read all of it.
fn large_call() -> ClusterChangeRequest {
    let header = Some(header("another", 1, 1));
    let change = vec![0; 100_000].into();
    ClusterChangeRequest {
        header,
        change,
        ..Default::default()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_members_can_send_many_bytes_in_a_handshake_or_after_it() {
    let ca = Ca::new();
    let dir = tempfile::tempdir().unwrap();
    let node = Running::start(&ca, 1, dir.path(), None, settings()).await;
    form(&node).await;
    let member = ca.tls(1, &node.key);

    // During its handshake, a member is unauthenticated, too.
    let mut padded = (*member.client).clone();
    padded.alpn_protocols = vec![b"h2".to_vec()];
    padded.alpn_protocols.extend(vec![vec![b'x'; 200]; 50]);
    let padded = PeerTls {
        client: Arc::new(padded),
        server: member.server.clone(),
    };
    assert!(
        handshake(connect_from([127, 0, 0, 1], &node).await, &padded, &node)
            .await
            .is_err()
    );

    // An unauthenticated caller gets the refusal, although the node does not read the whole call.
    for (tls, code) in [
        (None, tonic::Code::Unauthenticated),
        (Some(&member), tonic::Code::FailedPrecondition),
    ] {
        let refused = ForwardClient::new(dial(&ca, &node, tls))
            .cluster_change(large_call())
            .await
            .unwrap_err();
        assert_eq!(refused.code(), code);
    }

    // Many small calls of an unauthenticated caller end the connection.
    let mut attacker = ForwardClient::new(dial(&ca, &node, None));
    let mut answers = 0;
    while attacker
        .cluster_change(ClusterChangeRequest::default())
        .await
        .unwrap_err()
        .code()
        == tonic::Code::Unauthenticated
    {
        answers += 1;
        assert!(answers < 1_000, "the connection is still open");
    }
    assert!(answers > 10, "{answers}");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unauthenticated_caller_cannot_send_many_headers() {
    let ca = Ca::new();
    let dir = tempfile::tempdir().unwrap();
    let node = Running::start(&ca, 1, dir.path(), None, settings()).await;
    form(&node).await;

    let mut request = tonic::Request::new(ClusterChangeRequest::default());
    for _ in 0..100 {
        request.metadata_mut().append("a", "".parse().unwrap());
    }

    let refused = ForwardClient::new(dial(&ca, &node, None))
        .cluster_change(request)
        .await
        .unwrap_err();
    assert_ne!(
        refused.code(),
        tonic::Code::Unauthenticated,
        "the headers were accepted"
    );
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_limit_of_a_connection_ends_when_its_caller_becomes_a_member() {
    let ca = Ca::new();
    let dir = tempfile::tempdir().unwrap();
    let node = Running::start(&ca, 1, dir.path(), None, settings()).await;
    form(&node).await;

    // The id of a node is the index of its log entry, and the leader may write other entries first.
    let other_dir = tempfile::tempdir().unwrap();
    let mut early = HashMap::new();
    for id in (node.consensus.status().last_log_index.unwrap()..).take(10) {
        let mut client = ForwardClient::new(dial(
            &ca,
            &node,
            Some(&ca.tls(id, &ca.key(other_dir.path()))),
        ));
        assert_eq!(
            client
                .cluster_change(ClusterChangeRequest::default())
                .await
                .unwrap_err()
                .code(),
            tonic::Code::PermissionDenied
        );
        early.insert(id, client);
    }

    let second = join(&ca, &node, other_dir.path()).await;
    let refused = early
        .get_mut(&second.id)
        .unwrap()
        .cluster_change(large_call())
        .await
        .unwrap_err();
    assert_eq!(refused.code(), tonic::Code::FailedPrecondition);
    second.stop().await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_unauthenticated_connections_displace_old_ones_but_not_those_of_members() {
    const PING: &[u8] =
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0\0\0\x08\x06\0\0\0\0\0the end.";
    let ca = Ca::new();
    let dir = tempfile::tempdir().unwrap();
    let node = Running::start(&ca, 1, dir.path(), None, settings()).await;
    form(&node).await;

    let member = ca.tls(1, &node.key);
    let attacker = ca.tls(1, &KeyPair::generate().unwrap());
    let mut streams = Vec::new();
    // A member has a limit too, and displaces only its own connections.
    for tls in [&member; 10].into_iter().chain([&attacker; 40]) {
        streams.push(
            handshake(connect_from([127, 0, 0, 1], &node).await, tls, &node)
                .await
                .unwrap(),
        );
    }
    for (index, is_open) in [(0, false), (9, true), (10, false), (49, true)] {
        let stream = &mut streams[index];
        let mut received = Vec::new();
        let pinged = async {
            stream.write_all(PING).await?;
            while !received.ends_with(b"the end.") {
                received.push(stream.read_u8().await?);
            }
            std::io::Result::Ok(())
        };
        assert_eq!(pinged.await.is_ok(), is_open, "connection {index}");
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_handshake_with_a_false_certificate_is_reported_without_a_call() {
    let ca = Ca::new();
    let dir = tempfile::tempdir().unwrap();
    let node = Running::start(&ca, 1, dir.path(), None, settings()).await;
    form(&node).await;

    let forged = KeyPair::generate().unwrap();
    for (who, tls, refused) in [
        ("a member", ca.tls(1, &node.key), 0),
        ("a forged member", ca.tls(1, &forged), 1),
        ("an old id", ca.tls(2, &forged), 2),
    ] {
        handshake(connect_from([127, 0, 0, 1], &node).await, &tls, &node)
            .await
            .unwrap();
        assert_eq!(node.refused.load(Ordering::SeqCst), refused, "{who}");
    }
    node.stop().await;
}
