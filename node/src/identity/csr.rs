//! Reads the signing request (RFC 2986) of a node. Only its key is used: the signer sets the names.

use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};
use x509_parser::{
    certification_request::X509CertificationRequest, oid_registry::OID_SIG_ECDSA_WITH_SHA256,
    prelude::FromDer,
};

/// The size limit for a signing request. The requests of nodes have some 200 bytes.
pub const BYTES_MAX: usize = 1 << 10;
/// The DER prefix of every uncompressed P-256 key (RFC 5480, section 2).
const P256_PREFIX: [u8; 27] = [
    0x30, 0x59, 0x30, 0x13, 0x06, 0x07, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01, 0x06, 0x08, 0x2a,
    0x86, 0x48, 0xce, 0x3d, 0x03, 0x01, 0x07, 0x03, 0x42, 0x00, 0x04,
];
/// The size of an encoded P-256 key: the prefix, and two coordinates of 32 bytes.
const P256_BYTES: usize = 91;

/// Why a signing request is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SigningRequestError {
    /// The request exceeds [`BYTES_MAX`].
    #[error("the signing request is larger than 1 KiB")]
    TooLarge,
    /// The request can't be parsed.
    #[error("the signing request is not in the format of RFC 2986")]
    Malformed,
    /// The key has another type or encoding.
    #[error("the key in the signing request is not an uncompressed P-256 key")]
    UnsupportedKey,
    /// The signature has another algorithm.
    #[error("the signing request is not signed with ECDSA and SHA-256")]
    UnsupportedAlgorithm,
    /// The signature does not verify.
    #[error("the signing request is not signed with the key that it contains")]
    BadSignature,
}

/// Returns the P-256 key in a signing request (DER, SubjectPublicKeyInfo) after checking that the
/// request is signed with that key.
///
/// # Errors
/// Fails if the request is malformed, uses other algorithms, or has a wrong signature.
pub fn public_key(request: &[u8]) -> Result<&[u8], SigningRequestError> {
    if request.len() > BYTES_MAX {
        return Err(SigningRequestError::TooLarge);
    }
    let Ok(([], parsed)) = X509CertificationRequest::from_der(request) else {
        return Err(SigningRequestError::Malformed);
    };

    let info = &parsed.certification_request_info;
    let key = info.subject_pki.raw;
    // Nodes are identified by the digest of the encoded key, so each key must have only one
    // encoding.
    if key.len() != P256_BYTES || !key.starts_with(&P256_PREFIX) {
        return Err(SigningRequestError::UnsupportedKey);
    }

    let algorithm = &parsed.signature_algorithm;
    if algorithm.algorithm != OID_SIG_ECDSA_WITH_SHA256 || algorithm.parameters.is_some() {
        return Err(SigningRequestError::UnsupportedAlgorithm);
    }

    let point = &info.subject_pki.subject_public_key.data;
    UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, point)
        .verify(info.raw, &parsed.signature_value.data)
        .map_err(|_| SigningRequestError::BadSignature)?;
    Ok(key)
}
