//! Unauthenticated clients can't block joins, hide their attempts or cause much work.

use base::clock::Timestamp;
use futures::FutureExt;

use super::*;

/// A client that an attacker could write. It sends any request, and all of them over one
/// connection.
async fn client(fixture: &Fixture, address: &str) -> JoinClient<Channel> {
    JoinClient::new(
        channel_over(
            connect(address, Some(fixture.token.ca_sha256))
                .await
                .unwrap(),
        )
        .await
        .unwrap(),
    )
}

/// A request with an unknown token and a broken signing request.
fn request_with_unknown_token() -> JoinRequest {
    JoinRequest {
        token_id: "unknown".to_owned(),
        token_secret: "wrong".to_owned(),
        csr_der: vec![0x30; 64].into(),
        protocol_min: cluster_proto::PROTOCOL_MIN,
        protocol_max: cluster_proto::PROTOCOL,
        ..Default::default()
    }
}

#[tokio::test]
async fn the_token_is_checked_before_the_csr_and_unknown_tokens_do_not_block_valid_callers() {
    let fixture = Fixture::new().await;
    let data = tempfile::tempdir().unwrap();
    let listener = listen().await;
    let text = fixture.token.text();
    let second = node_info("two", &listener);
    let two = join(
        &DataDir::plain(data.path()),
        &fixture.address,
        &Invitation::Token(&text),
        &second,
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

    // The listeners stay open. Otherwise the system could give the same address to the next one.
    let mut listeners = Vec::new();
    for (member, name) in [(&fixture.address, "three"), (&second.advertise, "four")] {
        let mut client = client(&fixture, member).await;
        let refused = client.join(request_with_unknown_token()).await.unwrap_err();
        assert!(
            refused.message().starts_with("the join token is unknown"),
            "{refused}"
        );

        let more = (0..300).map(|_| {
            let mut client = client.clone();
            async move { client.join(request_with_unknown_token()).await.unwrap_err() }
        });
        futures::future::join_all(more).await;

        let data = tempfile::tempdir().unwrap();
        let listener = listen().await;
        let token = tokens::Join::generate(fixture.token.ca_sha256);
        let stored = token.stored(Timestamp::now().as_millis() + 3_600_000, 1);
        let change = ClusterChange::PutJoinToken {
            id: token.id.clone(),
            token: stored,
        };
        fixture.group.propose(change, "").await.unwrap();
        join(
            &DataDir::plain(data.path()),
            member,
            &Invitation::Token(&token.text()),
            &node_info(name, &listener),
            &listener,
        )
        .await
        .unwrap();
        listeners.push(listener);
    }
}

#[tokio::test]
async fn only_members_can_say_that_they_forward_a_request() {
    let fixture = Fixture::new().await;
    let registry = gateway_proxy::Registry::new();
    let auth_failures = Arc::new(AuthFailures::new(&registry).unwrap());
    let group = fixture.group.clone();
    let identity = fixture.group.identity.clone();
    let service = JoinService::new(
        group,
        identity,
        fixture.group.cluster.subscribe(),
        auth_failures,
        None,
    );
    let refused = || {
        let family = registry.gather().remove(0);
        family
            .get_metric()
            .iter()
            .map(|metric| metric.get_counter().get_value())
            .sum::<f64>()
    };
    let node_id = NodeId(1);
    let public_key = fixture.before().nodes[&NodeId(1)].public_key.clone();
    let member = raft::PeerCertificate {
        node_id,
        public_key,
    };
    let forged = raft::PeerCertificate {
        node_id,
        public_key: "forged".to_owned(),
    };
    for (certificate, counted) in [(None, 1.0), (Some(forged), 2.0), (Some(member), 2.0)] {
        let mut request = tonic::Request::new(request_with_unknown_token());
        request
            .metadata_mut()
            .insert("phalanx-forwarded", "1".parse().unwrap());

        let address = "192.0.2.1:1".parse().unwrap();
        request.extensions_mut().insert(raft::PeerConnection {
            address,
            certificate,
        });

        let error = Join::join(&service, request).await.unwrap_err();
        assert_eq!(error.code(), tonic::Code::Unauthenticated);
        assert!(
            (refused() - counted).abs() < 0.1,
            "{} refused joins are counted",
            refused()
        );
    }
}

#[tokio::test]
async fn silent_connections_do_not_keep_the_leader_from_calling_back() {
    let fixture = Fixture::new().await;
    let data = tempfile::tempdir().unwrap();
    let listener = listen().await;
    let info = node_info("two", &listener);
    let mut silent = Vec::new();
    for _ in 0..2 * HANDSHAKES_MAX {
        silent.push(TcpStream::connect(&info.advertise).await.unwrap());
    }
    join(
        &DataDir::plain(data.path()),
        &fixture.address,
        &Invitation::Token(&fixture.token.text()),
        &info,
        &listener,
    )
    .await
    .unwrap();
}

#[tokio::test]
async fn every_field_of_a_request_has_a_size_limit() {
    let fixture = Fixture::new().await;
    let mut client = client(&fixture, &fixture.address).await;
    let long = "x".repeat(301);
    let good = request_with_unknown_token();
    for request in [
        JoinRequest {
            token_id: long.clone(),
            ..good.clone()
        },
        JoinRequest {
            token_secret: long.clone(),
            ..good.clone()
        },
        JoinRequest {
            csr_der: vec![0; 1_025].into(),
            ..good.clone()
        },
        JoinRequest {
            name: long.clone(),
            ..good.clone()
        },
        JoinRequest {
            advertise: long.clone(),
            ..good.clone()
        },
        JoinRequest {
            admin: long.clone(),
            ..good.clone()
        },
        JoinRequest {
            version: long,
            ..good
        },
    ] {
        let refused = client.join(request).await.unwrap_err();
        assert!(
            refused.message().contains("longer than 300 bytes")
                || refused.message().contains("1 KiB")
        );
    }

    // A larger request is not even decoded.
    let huge = JoinRequest {
        name: "x".repeat(4 << 10),
        ..request_with_unknown_token()
    };
    let refused = client.join(huge).await.unwrap_err();
    assert_eq!(refused.code(), tonic::Code::OutOfRange, "{refused}");
}

/// The join service of a node that takes the fixture's node for the leader.
fn follower_service(fixture: &Fixture) -> JoinService<Shared> {
    let mut identity = fixture.group.identity.clone();
    identity.node_id = NodeId(2);
    let auth_failures = Arc::new(AuthFailures::new(&gateway_proxy::Registry::new()).unwrap());
    JoinService::new(
        fixture.group.clone(),
        identity,
        fixture.group.cluster.subscribe(),
        auth_failures,
        None,
    )
}

/// A request with the fixture's token, for a node at this address.
fn request_of_invited(fixture: &Fixture, advertise: String) -> JoinRequest {
    JoinRequest {
        token_id: fixture.token.id.clone(),
        token_secret: fixture.token.secret.clone(),
        csr_der: Key::generate().unwrap().csr().unwrap().into(),
        advertise,
        admin: "127.0.0.1:9080".to_owned(),
        feature_level: model::feature::FEATURE_LEVEL,
        ..request_with_unknown_token()
    }
}

#[tokio::test]
async fn callers_with_unknown_tokens_share_one_rate_limit() {
    let fixture = Fixture::new().await;
    fixture.group.leader.store(0, Ordering::SeqCst);
    let service = follower_service(&fixture);
    let is_limited = async |request: JoinRequest, number: u16| {
        let [high, low] = number.to_be_bytes();
        let mut request = tonic::Request::new(request);
        let address = ([10, 0, high, low], 1).into();
        request.extensions_mut().insert(raft::PeerConnection {
            address,
            certificate: None,
        });
        status_to_code(&Join::join(&service, request).await.unwrap_err()) == Code::Exhausted
    };
    let mut addresses = 0;
    while !is_limited(request_with_unknown_token(), addresses).await {
        addresses += 1;
        assert!(addresses < 1_000, "each address has a limit of its own");
    }
    for uses_left in [1, 0] {
        let id = fixture.token.id.clone();
        let token = fixture.token.stored(u64::MAX, uses_left);
        fixture
            .group
            .propose(ClusterChange::PutJoinToken { id, token }, "")
            .await
            .unwrap();
        assert!(
            !is_limited(
                request_of_invited(&fixture, "127.0.0.1:1".to_owned()),
                addresses
            )
            .await
        );
    }
}

#[tokio::test]
async fn a_usable_token_has_a_rate_limit_for_each_network_and_spent_tokens_share_one() {
    let fixture = Fixture::new().await;
    fixture.group.leader.store(0, Ordering::SeqCst);
    let request = request_of_invited(&fixture, "127.0.0.1:1".to_owned());

    for (expires_at_ms, uses, is_shared) in
        [(u64::MAX, 1, false), (u64::MAX, 0, true), (1, 1, true)]
    {
        fixture.store(&fixture.token, expires_at_ms, uses);
        let service = follower_service(&fixture);
        let is_limited = async |network: u16, host: u16| {
            let mut request = tonic::Request::new(request.clone());
            request.extensions_mut().insert(raft::PeerConnection {
                address: ([0x2001, network, 0, 0, 0, 0, 0, host], 1).into(),
                certificate: None,
            });
            status_to_code(&Join::join(&service, request).await.unwrap_err()) == Code::Exhausted
        };

        let mut hosts = 0;
        while !is_limited(1, hosts).await {
            hosts += 1;
            assert!(hosts < 1_000, "the network has no limit");
        }
        assert_eq!(is_limited(2, 0).await, is_shared, "{expires_at_ms} {uses}");
    }
}

#[tokio::test]
async fn a_forwarded_request_is_not_forwarded_again() {
    let fixture = Fixture::new().await;
    let service = follower_service(&fixture);
    let member = raft::PeerCertificate {
        node_id: NodeId(1),
        public_key: fixture.before().nodes[&NodeId(1)].public_key.clone(),
    };
    for (header, reason) in [("phalanx-forwarded", "no leader"), ("other", "is unknown")] {
        let mut request = tonic::Request::new(request_with_unknown_token());
        request.metadata_mut().insert(header, "1".parse().unwrap());
        request.extensions_mut().insert(raft::PeerConnection {
            address: "192.0.2.1:1".parse().unwrap(),
            certificate: Some(member.clone()),
        });
        let refused = Join::join(&service, request).await.unwrap_err();
        assert!(refused.message().contains(reason), "{refused}");
    }
}

#[tokio::test]
async fn a_follower_that_cannot_reach_the_leader_says_so() {
    let fixture = Fixture::new().await;
    fixture.group.cluster.send_modify(|cluster| {
        "127.0.0.1:1".clone_into(
            &mut Arc::make_mut(cluster)
                .nodes
                .get_mut(&NodeId(1))
                .unwrap()
                .address,
        );
    });

    let request = tonic::Request::new(request_of_invited(&fixture, "127.0.0.1:1".to_owned()));
    let error = Join::join(&follower_service(&fixture), request)
        .await
        .unwrap_err();
    assert!(
        error.message().starts_with("the leader can't be reached"),
        "{error}"
    );
}

/// After many cancelled calls, the leader would close the connection that Raft uses too.
#[tokio::test]
async fn a_caller_cannot_cancel_the_call_to_the_leader() {
    let fixture = Fixture::new().await;
    let listener = listen().await;
    let request = request_of_invited(&fixture, listener.local_addr().unwrap().to_string());
    let service = follower_service(&fixture);
    assert!(
        Join::join(&service, tonic::Request::new(request))
            .now_or_never()
            .is_none()
    );
    timeout(Duration::from_secs(30), listener.accept())
        .await
        .expect("the leader calls back")
        .unwrap();
}
