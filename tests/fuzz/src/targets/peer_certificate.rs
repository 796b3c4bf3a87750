//! Certificates of clients that connect to the peer port.

use raft::fuzzing::peer_certificate;

const CLUSTER: &str = "0123456789abcdef0123456789abcdef";

pub(super) fn fuzz(data: &[u8]) {
    if let Some(certificate) = peer_certificate(data, CLUSTER) {
        let public_key = certificate.public_key;
        assert!(
            public_key.len() == 64 && public_key.bytes().all(|digit| digit.is_ascii_hexdigit())
        );
        assert!(peer_certificate(data, "another").is_none());
    }
}
