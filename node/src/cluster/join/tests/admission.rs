//! The leader checks a request before it proposes anything, and a new node checks the cluster.

use cluster_proto::peer::EvictionRequest;
use rustls::sign::SingleCertAndKey;

use super::*;

/// A dry run proposes nothing, so the checks of the log entry can't stand in for these.
#[tokio::test]
async fn the_leader_checks_each_part_of_a_request() {
    let fixture = Fixture::new().await;
    let [used, late] = [(); 2].map(|()| tokens::Join::generate(fixture.token.ca_sha256));
    fixture.store(&used, u64::MAX, 0);
    fixture.store(&late, 1, 1);
    fixture.modify(|cluster| cluster.feature_level.level = model::feature::FEATURE_LEVEL);

    let service = fixture.service(None);
    let node = Newcomer::new().await;
    let changed = |token: &tokens::Join, change: fn(&mut JoinRequest)| {
        let mut request = node.request(token);
        request.dry_run = true;
        change(&mut request);
        request
    };
    let with = |change: fn(&mut JoinRequest)| changed(&fixture.token, change);
    node.send(&service, with(|_| {})).await.unwrap();

    for (request, reason) in [
        (changed(&used, |_| {}), "used up: create"),
        (changed(&late, |_| {}), "has expired"),
        (with(|request| request.token_id.push('0')), "is unknown"),
        (with(|request| request.token_secret.push('0')), "is unknown"),
        (with(|request| request.protocol_max = 0), "speaks protocols"),
        (
            with(|request| request.protocol_min = cluster_proto::PROTOCOL + 1),
            "speaks protocols",
        ),
        (with(|request| request.feature_level = 0), "level"),
        (with(|request| request.name.push('\n')), "control"),
        (with(|request| request.zone = "x".repeat(301)), "300 bytes"),
        (
            with(|request| request.advertise = "0.0.0.0:1".to_owned()),
            "the advertised address",
        ),
        (
            with(|request| request.admin = "224.0.0.1:1".to_owned()),
            "the admin address",
        ),
        (
            with(|request| request.csr_der.truncate(100)),
            "the signing request is invalid",
        ),
        (
            with(|request| request.csr_der = Key::generate().unwrap().csr().unwrap().into()),
            "another node or program",
        ),
    ] {
        let refusal = node.send(&service, request).await.unwrap_err();
        assert!(refusal.contains(reason), "{refusal} (not {reason:?})");
    }
}

#[tokio::test]
async fn a_member_can_repeat_its_request_with_a_spent_token_but_not_with_a_wrong_one() {
    let fixture = Fixture::new().await;
    let service = fixture.service(None);
    let node = Newcomer::new().await;
    let request = node.request(&fixture.token);
    let first = node.send(&service, request.clone()).await.unwrap();

    fixture.store(&fixture.token, 1, 0);
    let second = node.send(&service, request.clone()).await.unwrap();
    assert_eq!(second.node_id, first.node_id);

    let forged = JoinRequest {
        token_secret: "wrong".to_owned(),
        dry_run: true,
        ..request
    };
    let refusal = node.send(&service, forged).await.unwrap_err();
    assert!(refusal.contains("is unknown"), "{refusal}");
}

#[tokio::test]
async fn a_new_member_keeps_its_voting_settings_and_gets_the_epoch_and_the_keys_of_the_cluster() {
    let mut fixture = Fixture::new().await;
    fixture.group.identity.epoch = 5;
    let node = Newcomer::new().await;
    let voting = model::cluster::Voting {
        zone: "east".to_owned(),
        never_votes: true,
        voters_max: Some(7),
    };
    let info = NodeInfo {
        voting,
        ..node_info("new", &node.listener)
    };
    let request = JoinRequest {
        token_id: fixture.token.id.clone(),
        token_secret: fixture.token.secret.clone(),
        ..request_without_token(&info, node.key.csr().unwrap())
    };
    let reply = node.send(&fixture.service(None), request).await.unwrap();

    let dir = tempfile::tempdir().unwrap();
    let identity = NodeIdentity::issued(&DataDir::plain(dir.path()), &node.key, reply).unwrap();
    assert_eq!(identity.raft_identity(String::new()).epoch, 5);
    let cluster = fixture.before();
    assert_eq!(
        identity.members[&NodeId(1)],
        cluster.nodes[&NodeId(1)].public_key
    );
    let member = &cluster.nodes[&identity.node_id];
    assert_eq!(
        *member,
        info.entry(node.key.public_key_sha256(), member.joined_at_ms)
    );
}

#[tokio::test]
async fn only_a_new_node_in_a_full_cluster_evicts_a_member() {
    let fixture = Fixture::new().await;
    fixture.modify(|cluster| {
        for id in (10_000..).take(NODES_MAX - 2) {
            let stopped = ClusterMember {
                presence: Presence::Stopped,
                ..ClusterMember::default()
            };
            cluster.nodes.insert(NodeId(id), stopped);
        }
    });
    let service = fixture.service(None);
    let is_evicted = async |node_id: u64| {
        let request = tonic::Request::new(EvictionRequest { node_id });
        let reply = Join::check_eviction(&service, request).await.unwrap();
        reply.into_inner().is_evicted
    };

    // The first request fills the cluster, and the second one repeats it.
    let last = Newcomer::new().await;
    for _ in 0..2 {
        let request = last.request(&fixture.token);
        last.send(&service, request).await.unwrap();
    }
    let surplus = Newcomer::new().await;
    let dry_run = JoinRequest {
        dry_run: true,
        ..surplus.request(&fixture.token)
    };
    surplus.send(&service, dry_run).await.unwrap();
    assert!(!is_evicted(10_000).await);

    let request = surplus.request(&fixture.token);
    surplus.send(&service, request).await.unwrap();
    assert!(is_evicted(10_000).await);
    assert!(!is_evicted(20_000).await);
}

#[tokio::test]
async fn a_server_must_be_signed_by_the_ca_that_it_shows() {
    let [real, impostor] = [(); 2].map(|()| {
        let data = tempfile::tempdir().unwrap();
        let info = NodeInfo {
            name: "one".to_owned(),
            advertise: "127.0.0.1:1".to_owned(),
            admin: "127.0.0.1:2".to_owned(),
            voting: Default::default(),
        };
        found(&DataDir::plain(data.path()), &info).unwrap().identity
    });
    let certified = |identity: &NodeIdentity| {
        let client = identity.peer_tls().unwrap().client;
        (*client.client_auth_cert_resolver.resolve(&[], &[]).unwrap()).clone()
    };
    let mut forged = certified(&impostor);
    forged.cert[1] = certified(&real).cert[1].clone();
    let mut config = (*impostor.peer_tls().unwrap().server).clone();
    config.cert_resolver = Arc::new(SingleCertAndKey::from(forged));
    let acceptor = TlsAcceptor::from(Arc::new(config));

    let listener = listen().await;
    let address = listener.local_addr().unwrap().to_string();
    let connect_pinning = async |ca_sha256: Option<[u8; 32]>| {
        let serving = async { acceptor.accept(listener.accept().await?.0).await };
        tokio::join!(Box::pin(connect(&address, ca_sha256)), Box::pin(serving)).0
    };
    let pinned = Box::pin(connect_pinning(Some(real.ca_sha256().unwrap()))).await;
    assert!(matches!(pinned, Err(Error::WrongCa { .. })));
    let unpinned = Box::pin(connect_pinning(None)).await.unwrap();
    assert_eq!(server_ca_sha256(&unpinned), None);
}

#[tokio::test]
async fn a_node_stores_no_certificate_of_another_ca_than_the_tokens() {
    let fixture = Fixture::new().await;
    let other = Fixture::new().await;
    fixture.modify(|cluster| cluster.founding.clone_from(&other.before().founding));

    let dir = tempfile::tempdir().unwrap();
    let data = DataDir::plain(dir.path());
    let listener = listen().await;
    let info = node_info("two", &listener);
    let text = fixture.token.text();
    let invitation = Invitation::Token(&text);
    let joined = join(&data, &fixture.address, &invitation, &info, &listener).await;
    assert!(matches!(joined, Err(Error::WrongCa { .. })));
    assert!(NodeIdentity::load(&data).unwrap().is_none());
}
