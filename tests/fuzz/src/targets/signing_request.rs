//! Certificate signing requests (CSRs) of joining nodes. An input is a complete CSR (DER), or only
//! its signed part. The fuzz target then adds the signature, so that the fuzzer gets past signature
//! verification.

use std::sync::LazyLock;

use aws_lc_rs::{
    rand::SystemRandom,
    signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair, KeyPair},
};
use node::fuzzing::csr;

/// DER tags.
const SEQUENCE: u8 = 0x30;
const BIT_STRING: u8 = 0x03;
/// `AlgorithmIdentifier` of ecdsa-with-SHA256 (RFC 5758, section 3.2).
const ECDSA_SHA256: [u8; 12] = [
    0x30, 0x0a, 0x06, 0x08, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x04, 0x03, 0x02,
];
/// The length of a P-256 key as an uncompressed point, in bytes.
const POINT_BYTES: usize = 65;

static KEY: LazyLock<EcdsaKeyPair> = LazyLock::new(|| {
    EcdsaKeyPair::generate(&ECDSA_P256_SHA256_ASN1_SIGNING).expect("a key can be generated")
});

pub(super) fn fuzz(data: &[u8]) {
    check(data);
    check(&signed(data));
}

/// An accepted request must contain the returned key, and the CA must be able to sign this key.
fn check(request: &[u8]) {
    let Ok(key) = csr::public_key(request) else {
        return;
    };
    assert!(request.len() <= csr::BYTES_MAX);
    assert!(request.windows(key.len()).any(|part| part == key));
    let read = rcgen::SubjectPublicKeyInfo::from_der(key).expect("the CA can read the key");
    assert_eq!(rcgen::PublicKeyData::subject_public_key_info(&read), key);
}

/// Creates a signing request with this `CertificationRequestInfo`, in which the last P-256 key is
/// replaced by [`KEY`].
fn signed(info: &[u8]) -> Vec<u8> {
    let mut info = info.to_vec();
    let curve_end = [0x03, 0x01, 0x07, 0x03, 0x42, 0x00];
    let point = info
        .windows(curve_end.len())
        .rposition(|part| part == curve_end)
        .map(|at| at + curve_end.len());
    if let Some(place) = point.and_then(|at| info.get_mut(at..at + POINT_BYTES)) {
        place.copy_from_slice(KEY.public_key().as_ref());
    }
    let signature = KEY
        .sign(&SystemRandom::new(), &info)
        .expect("anything can be signed");
    let signature = element(BIT_STRING, &[&[0], signature.as_ref()].concat());
    element(SEQUENCE, &[&info[..], &ECDSA_SHA256, &signature].concat())
}

/// Encodes a DER element.
fn element(tag: u8, content: &[u8]) -> Vec<u8> {
    let length = u16::try_from(content.len())
        .unwrap_or(u16::MAX)
        .to_be_bytes();
    let mut element = match content.len() {
        0..0x80 => vec![tag, length[1]],
        0x80..0x100 => vec![tag, 0x81, length[1]],
        _ => vec![tag, 0x82, length[0], length[1]],
    };
    element.extend_from_slice(content);
    element
}
