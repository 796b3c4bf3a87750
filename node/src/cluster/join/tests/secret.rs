//! Joining with the join secret of an installation.

use super::*;
use crate::tokens::JoinSecret;

fn secret(letter: &str) -> JoinSecret {
    JoinSecret::new(&letter.repeat(32)).unwrap()
}

#[test]
fn a_join_secret_has_32_bytes_without_its_white_space() {
    assert!(JoinSecret::new(&format!(" {}\n", "a".repeat(31))).is_none());
}

#[test]
fn tokens_and_proofs_depend_on_the_secret_and_the_ca_and_do_not_reveal_each_other() {
    let mut derived = Vec::new();
    for (letter, ca_sha256) in [("a", [1; 32]), ("a", [2; 32]), ("b", [1; 32])] {
        let token = secret(letter).token(ca_sha256);
        assert_eq!(token.secret.len(), 40);
        derived.extend([token.id, token.secret, secret(letter).proof(&ca_sha256)]);
    }

    // The id is the shortest of them.
    let beginnings: std::collections::BTreeSet<&str> =
        derived.iter().map(|text| &text[..10]).collect();
    assert_eq!(beginnings.len(), derived.len());
}

#[tokio::test]
async fn a_node_does_not_trust_a_cluster_that_admits_it_without_the_secret() {
    let fixture = Fixture::new().await;
    fixture.store(&secret("a").token(fixture.token.ca_sha256), u64::MAX, 1);

    let dir = tempfile::tempdir().unwrap();
    let data = DataDir::plain(dir.path());
    let listener = listen().await;
    let info = node_info("two", &listener);
    let calls = Calls::new(secret("a"));
    let invitation = Invitation::Secret(&calls);
    let joined = join(&data, &fixture.address, &invitation, &info, &listener).await;

    let error = joined.err().unwrap().to_string();
    assert!(error.contains("does not have the join secret"), "{error}");
    assert!(NodeIdentity::load(&data).unwrap().is_none());
}

#[tokio::test]
async fn only_a_node_with_the_secret_that_answers_at_the_address_of_a_member_replaces_it() {
    let fixture = Fixture::new().await;
    let derived = secret("a").token(fixture.token.ca_sha256);
    fixture.store(&derived, u64::MAX, 1);
    let node = Newcomer::new().await;
    let request = node.request(&derived);
    fixture.modify(|cluster| {
        let lost = ClusterMember {
            address: request.advertise.clone(),
            ..ClusterMember::default()
        };
        cluster.nodes.insert(NodeId(7), lost);
    });
    let service = fixture.service(Some(secret("a")));
    let before = fixture.before();

    let with_other_key = JoinRequest {
        csr_der: Key::generate().unwrap().csr().unwrap().into(),
        ..request.clone()
    };
    for (request, reason) in [
        (node.request(&fixture.token), "already has the address"),
        (with_other_key, "another node or program"),
    ] {
        let refusal = node.send(&service, request).await.unwrap_err();
        assert!(refusal.contains(reason), "{refusal}");
    }
    let dry_run = JoinRequest {
        dry_run: true,
        ..request.clone()
    };
    node.send(&service, dry_run).await.unwrap();
    assert_eq!(fixture.before(), before);

    let refusal = node.send(&service, request).await.unwrap_err();
    assert!(refusal.contains("had this address"), "{refusal}");
    assert!(fixture.before().leaving.contains_key(&NodeId(7)));
}
