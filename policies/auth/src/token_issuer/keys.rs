//! The signing keys of token issuers, which the cluster creates and rotates.

use std::fmt;

use aws_lc_rs::{
    rand::SystemRandom,
    rsa,
    signature::{
        ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair, RSA_PKCS1_SHA256,
        RsaPublicKeyComponents,
    },
};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use model::{Config, Name, RotatingKey, rotating_key::KeyAlgorithm};
use serde::Serialize;
use serde_json::{Value, json};

/// A key that signs tokens.
pub(crate) struct SigningKey {
    id: Box<str>,
    pair: Pair,
    /// When the key is first used, in seconds since the Unix epoch.
    pub(super) used_from_s: u64,
}

enum Pair {
    Es256(EcdsaKeyPair),
    Rs256(rsa::KeyPair),
}

impl fmt::Debug for SigningKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SigningKey")
            .field("id", &self.id)
            .finish_non_exhaustive()
    }
}

/// Returns the signing keys of a policy, in the order in which they are used.
pub(crate) fn signing_keys(config: &Config, policy: &Name) -> Vec<SigningKey> {
    let mut keys: Vec<SigningKey> = config
        .rotating_keys
        .iter()
        .filter(|(_, entry)| entry.spec.policy == *policy)
        .filter_map(|(id, entry)| SigningKey::parse(id, &entry.spec))
        .collect();
    keys.sort_by_key(|key| key.used_from_s);
    keys
}

/// Returns the public keys of a policy as a JSON Web Key Set (RFC 7517, section 5).
pub(crate) fn jwks(config: &Config, policy: &Name) -> Value {
    let keys: Vec<Value> = signing_keys(config, policy)
        .iter()
        .map(SigningKey::to_jwk)
        .collect();
    json!({"keys": keys})
}

impl SigningKey {
    /// Parses a key. Returns `None` if it is damaged, or not for signatures.
    fn parse(id: &Name, key: &RotatingKey) -> Option<Self> {
        let bytes = key.bytes()?;
        let pair = match key.algorithm {
            KeyAlgorithm::ES256 => Pair::Es256(
                EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &bytes).ok()?,
            ),
            KeyAlgorithm::RS256 => Pair::Rs256(rsa::KeyPair::from_pkcs8(&bytes).ok()?),
            KeyAlgorithm::Session => return None,
        };
        Some(Self {
            id: id.as_str().into(),
            pair,
            used_from_s: key.used_from_s,
        })
    }

    /// True if signing takes too long for a worker thread.
    pub(super) fn is_slow(&self) -> bool {
        matches!(self.pair, Pair::Rs256(_))
    }

    fn algorithm(&self) -> &'static str {
        match self.pair {
            Pair::Es256(_) => "ES256",
            Pair::Rs256(_) => "RS256",
        }
    }

    /// Returns the signing input of a token (RFC 7515, section 5.1).
    pub(super) fn signing_input(&self, claims: &impl Serialize) -> String {
        let header = json!({"typ": "at+jwt", "alg": self.algorithm(), "kid": self.id});
        // Serializing plain data can't fail.
        let claims = serde_json::to_vec(claims).unwrap_or_default();
        format!(
            "{}.{}",
            URL_SAFE_NO_PAD.encode(header.to_string()),
            URL_SAFE_NO_PAD.encode(claims)
        )
    }

    /// Returns the signed token, or `None` if the cryptographic library fails.
    pub(super) fn sign(&self, signing_input: &str) -> Option<String> {
        let random = SystemRandom::new();
        let signature = match &self.pair {
            Pair::Es256(pair) => pair
                .sign(&random, signing_input.as_bytes())
                .ok()?
                .as_ref()
                .to_vec(),
            Pair::Rs256(pair) => {
                let mut signature = vec![0; pair.public_modulus_len()];
                pair.sign(
                    &RSA_PKCS1_SHA256,
                    &random,
                    signing_input.as_bytes(),
                    &mut signature,
                )
                .ok()?;
                signature
            }
        };
        Some(format!(
            "{signing_input}.{}",
            URL_SAFE_NO_PAD.encode(signature)
        ))
    }

    /// Returns the public key (RFC 7517, section 4).
    fn to_jwk(&self) -> Value {
        let encode = |bytes: &[u8]| URL_SAFE_NO_PAD.encode(bytes);
        let mut key = match &self.pair {
            Pair::Es256(pair) => {
                // An uncompressed point: the marker byte 4, then x and y, which have the same
                // length.
                let point = pair.public_key().as_ref();
                let coordinates = point.get(1..).unwrap_or_default();
                let (x, y) = coordinates.split_at(coordinates.len() / 2);
                json!({"kty": "EC", "crv": "P-256", "x": encode(x), "y": encode(y)})
            }
            Pair::Rs256(pair) => {
                let components = RsaPublicKeyComponents::<Vec<u8>>::from(pair.public_key());
                json!({"kty": "RSA", "n": encode(&components.n), "e": encode(&components.e)})
            }
        };
        key["kid"] = (*self.id).into();
        key["alg"] = self.algorithm().into();
        key["use"] = "sig".into();
        key
    }
}
