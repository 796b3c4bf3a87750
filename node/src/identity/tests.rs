use std::sync::Arc;

use base::clock::Timestamp;
use raft::server_name;
use rustls::{ClientConfig, ServerConfig, sign::SingleCertAndKey};
use rustls_pki_types::ServerName;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::*;

fn node_info() -> NodeInfo {
    NodeInfo {
        name: "one".to_owned(),
        advertise: "gateway-1.example:7080".to_owned(),
        admin: "[2001:db8::1]:9080".to_owned(),
        voting: Voting::default(),
    }
}

fn signer(founded: &Founded) -> Cluster {
    let mut cluster = Cluster::default();
    cluster.apply(&founded.change, 1, Timestamp::EPOCH);
    cluster
}

/// Does a TLS handshake. Returns the serial numbers of the server's and the client's certificate,
/// or an error.
async fn handshake(
    server: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
    name: &str,
) -> Result<Vec<u8>, String> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let serving = async {
        let (stream, _) = listener.accept().await.unwrap();
        let mut stream = TlsAcceptor::from(server)
            .accept(stream)
            .await
            .map_err(|error| error.to_string())?;
        let client = stream.get_ref().1.peer_certificates().map_or(0, <[_]>::len);
        stream
            .write_all(&[u8::try_from(client).unwrap()])
            .await
            .map_err(|error| error.to_string())?;
        stream.shutdown().await.map_err(|error| error.to_string())
    };
    let calling = async {
        let stream = TcpStream::connect(address).await.unwrap();
        let name = ServerName::try_from(name.to_owned()).unwrap();
        let stream = TlsConnector::from(client).connect(name, stream).await;
        let mut stream = stream.map_err(|error| error.to_string())?;
        let leaf = stream.get_ref().1.peer_certificates().unwrap()[0].to_vec();
        stream.read_u8().await.map_err(|error| error.to_string())?;
        Ok(leaf)
    };
    let (_, called) = tokio::join!(serving, calling);
    called
}

#[tokio::test]
async fn tls_between_nodes_shows_the_key_of_either_side_whoever_it_is() {
    let data = tempfile::tempdir().unwrap();
    let (one, other) = [(); 2]
        .map(|()| {
            found(&DataDir::plain(data.path()), &node_info())
                .unwrap()
                .identity
        })
        .into();
    let server = one.peer_tls().unwrap().server;
    let client = other.peer_tls().unwrap().client;
    // No session is resumed, so each connection proves its key again.
    assert!(!server.session_storage.can_cache() && !server.ticketer.enabled());
    let shown = handshake(server, client, "any.name").await.unwrap();
    assert_eq!(
        leaf_public_key(&shown).unwrap(),
        one.key.public_key_sha256()
    );
}

#[tokio::test]
async fn neither_side_can_show_a_certificate_without_its_private_key() {
    let data = tempfile::tempdir().unwrap();
    let [victim, thief] = [(); 2].map(|()| {
        let founded = found(&DataDir::plain(data.path()), &node_info()).unwrap();
        founded.identity.peer_tls().unwrap()
    });
    let [copied, own] = [&victim, &thief].map(|tls| {
        let resolver = &tls.client.client_auth_cert_resolver;
        resolver.resolve(&[], &[]).unwrap()
    });
    let forged = rustls::sign::CertifiedKey::new(copied.cert.clone(), own.key.clone());
    let forged = Arc::new(SingleCertAndKey::from(forged));

    let mut client = (*thief.client).clone();
    client.client_auth_cert_resolver = forged.clone();
    let called = handshake(victim.server, Arc::new(client), "any.name").await;
    assert!(called.is_err(), "the server accepts the client");

    let mut server = (*thief.server).clone();
    server.cert_resolver = forged;
    let called = handshake(Arc::new(server), victim.client, "any.name").await;
    assert!(called.is_err(), "the client accepts the server");
}

#[tokio::test]
async fn a_client_with_a_long_chain_of_certificates_is_refused() {
    let data = tempfile::tempdir().unwrap();
    let tls = found(&DataDir::plain(data.path()), &node_info())
        .unwrap()
        .identity
        .peer_tls()
        .unwrap();
    let own = tls
        .client
        .client_auth_cert_resolver
        .resolve(&[], &[])
        .unwrap();
    for (length, is_accepted) in [(3, true), (4, false), (1_000, false)] {
        let mut client = (*tls.client).clone();
        let mut padded = (*own).clone();
        padded.cert.resize(length, vec![0].into());
        client.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(padded));
        let result = handshake(tls.server.clone(), Arc::new(client), "any.name").await;
        assert_eq!(result.is_ok(), is_accepted, "{length}: {result:?}");
    }
}

#[tokio::test]
async fn a_renewed_certificate_is_stored_and_shown_to_new_connections() {
    let data = tempfile::tempdir().unwrap();
    let founded = found(&DataDir::plain(data.path()), &node_info()).unwrap();
    let one = founded.identity.clone();
    one.store().unwrap();

    let (server, client) = {
        let tls = one.peer_tls().unwrap();
        (tls.server, tls.client)
    };
    let name = server_name(NodeId(1), &one.cluster_id);
    let first = handshake(server.clone(), client.clone(), &name)
        .await
        .unwrap();
    let cluster = signer(&founded);
    let node = &cluster.nodes[&NodeId(1)];
    let renewed = authority(&cluster)
        .unwrap()
        .sign(&one.csr().unwrap(), NodeId(1), node)
        .unwrap();
    one.renew(&renewed, &one.ca_pem()).unwrap();

    let second = handshake(server, client, &name).await.unwrap();
    assert_ne!(first, second);
    let loaded = NodeIdentity::load(&DataDir::plain(data.path()))
        .unwrap()
        .unwrap();
    assert_eq!(
        (loaded.node_id, loaded.certificate_pem()),
        (NodeId(1), renewed)
    );

    let other = found(&DataDir::plain(data.path()), &node_info())
        .unwrap()
        .identity;
    assert!(one.renew(&other.certificate_pem(), &one.ca_pem()).is_err());
    assert!(
        one.renew(&other.certificate_pem(), &other.ca_pem())
            .is_err()
    );
    assert!(one.renew(&one.certificate_pem(), &other.ca_pem()).is_err());
    assert_eq!(
        renew::renew(&other, &cluster).unwrap_err().code(),
        Code::Denied
    );
    assert_eq!(one.certificate_pem(), loaded.certificate_pem());
}

#[test]
fn an_identity_is_private_to_its_owner_and_a_corrupt_one_says_so() {
    use std::os::unix::fs::PermissionsExt;

    let data = tempfile::tempdir().unwrap();
    assert!(
        NodeIdentity::load(&DataDir::plain(data.path()))
            .unwrap()
            .is_none()
    );
    found(&DataDir::plain(data.path()), &node_info())
        .unwrap()
        .identity
        .store()
        .unwrap();

    let file = data.path().join(FILE);
    assert_eq!(
        std::fs::metadata(&file).unwrap().permissions().mode() & 0o777,
        0o600
    );

    let sound = std::fs::read(&file).unwrap();
    let refused = |bytes: &[u8]| {
        std::fs::write(&file, bytes).unwrap();
        let error = NodeIdentity::load(&DataDir::plain(data.path()))
            .err()
            .unwrap()
            .to_string();
        assert!(error.contains("identity.json is corrupt"), "{error}");
    };

    // A digit of the cluster's id with a bit flipped is mostly another digit.
    for at in 0..sound.len() {
        let mut bytes = sound.clone();
        bytes[at] ^= 1;
        refused(&bytes);
        refused(&sound[..at]);
    }
    std::fs::write(&file, &sound).unwrap();
    assert!(
        NodeIdentity::load(&DataDir::plain(data.path()))
            .unwrap()
            .is_some()
    );
}

#[test]
fn only_the_key_is_taken_from_a_signing_request() {
    let data = tempfile::tempdir().unwrap();
    let founded = found(&DataDir::plain(data.path()), &node_info()).unwrap();
    let cluster = signer(&founded);
    let key = Key::generate().unwrap();
    let mut node = cluster.nodes[&NodeId(1)].clone();
    node.admin = format!("{}:1", server_name(NodeId(1), "x"));

    let signed = authority(&cluster)
        .unwrap()
        .sign(&key.csr().unwrap(), NodeId(9), &node)
        .unwrap();
    let der = ca::certificate(&signed).unwrap();
    assert_eq!(leaf_public_key(&der).unwrap(), key.public_key_sha256());
    assert_eq!(
        csr_public_key(&key.csr().unwrap()).unwrap(),
        key.public_key_sha256()
    );

    let (_, parsed) = x509_parser::parse_x509_certificate(&der).unwrap();
    let names = format!(
        "{:?}",
        parsed.subject_alternative_name().unwrap().unwrap().value
    );
    assert!(
        names.contains("node-9.") && !names.contains("node-1."),
        "{names}"
    );
    assert!(csr_public_key(b"no request").is_err());
}

#[test]
fn a_certificate_covers_only_the_addresses_that_it_was_signed_for() {
    let data = tempfile::tempdir().unwrap();
    let founded = found(&DataDir::plain(data.path()), &node_info()).unwrap();
    let mut node = signer(&founded).nodes[&NodeId(1)].clone();
    assert!(founded.identity.covers_addresses_of(&node));
    node.address = "gateway-2.example:7080".to_owned();
    assert!(!founded.identity.covers_addresses_of(&node));
}

#[test]
fn a_signing_request_must_be_signed_with_its_own_p256_key() {
    let sound = Key::generate().unwrap().csr().unwrap();
    let key = csr_public_key(&sound).unwrap();
    for at in 0..sound.len() {
        let mut damaged = sound.clone();
        damaged[at] ^= 1;
        // The signature does not cover the name of its algorithm, so a change there does not change
        // the key.
        let read = csr_public_key(&damaged);
        assert!(
            read.as_ref().ok().is_none_or(|read| *read == key),
            "byte {at}: {read:?}"
        );
        assert!(csr_public_key(&sound[..at]).is_err(), "cut at {at}");
    }
    assert!(
        csr_public_key(&[&sound[..], &[0]].concat()).is_err(),
        "a byte too many"
    );

    let other = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P384_SHA384).unwrap();
    let request = rcgen::CertificateParams::default()
        .serialize_request(&other)
        .unwrap();
    let error = csr_public_key(request.der()).unwrap_err().to_string();
    assert!(error.contains("not an uncompressed P-256 key"), "{error}");
}

#[test]
fn the_signature_the_algorithm_and_the_size_of_a_signing_request_are_checked() {
    use csr::SigningRequestError::{BadSignature, TooLarge, UnsupportedAlgorithm, UnsupportedKey};

    let sound = Key::generate().unwrap().csr().unwrap();
    let end_of = |oid: [u8; 8]| sound.windows(8).position(|bytes| bytes == oid).unwrap() + 7;
    let ecdsa_with_sha256 = [0x2a, 0x86, 0x48, 0xce, 0x3d, 0x04, 0x03, 0x02];
    let p256 = [0x2a, 0x86, 0x48, 0xce, 0x3d, 0x03, 0x01, 0x07];
    for (at, error) in [
        (sound.len() - 1, BadSignature),
        (end_of(ecdsa_with_sha256), UnsupportedAlgorithm),
        (end_of(p256), UnsupportedKey),
    ] {
        let mut damaged = sound.clone();
        damaged[at] ^= 1;
        assert_eq!(csr::public_key(&damaged), Err(error));
    }
    assert_eq!(csr::public_key(&[0; 1_025]), Err(TooLarge));
}

#[test]
fn addresses_that_nobody_can_dial_are_refused() {
    for good in [
        "10.0.0.1:7080",
        "[::1]:7080",
        "gw-1.example:7080",
        "localhost:1",
    ] {
        check_address("it", good).unwrap();
    }
    for bad in [
        "",
        "7080",
        "host",
        "host:0",
        "host:70000",
        "0.0.0.0:7080",
        "[::]:7080",
        "a b:1",
        ":7080",
    ] {
        assert!(check_address("it", bad).is_err(), "{bad}");
    }
}
