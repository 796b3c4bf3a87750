//! The public keys of an identity provider, as a JSON Web Key Set (RFC 7517, section 5).

use std::{
    collections::HashSet,
    fmt,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_FIXED, ECDSA_P384_SHA384_FIXED, ED25519, ParsedPublicKey,
    VerificationAlgorithm,
};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use jsonwebtoken::{
    Algorithm, DecodingKey,
    crypto::{self, aws_lc},
};
use serde::Deserialize;
use serde_json::Value;

/// The maximum number of keys in a set.
pub(crate) const KEYS_MAX: usize = 100;
/// The maximum number of keys that are tried for a token.
const TRIED_KEYS_MAX: usize = 4;
/// The sizes of RSA keys that are accepted, in bits (RFC 7518, section 3.3).
const RSA_BITS: std::ops::RangeInclusive<usize> = 2_048..=8_192;
/// The first byte of a curve point in uncompressed form (SEC 1, section 2.3.3).
const UNCOMPRESSED_POINT: u8 = 4;
/// The sizes of one coordinate of a point on each curve.
const P256_COORDINATE_BYTES: usize = 32;
const P384_COORDINATE_BYTES: usize = 48;
/// The y coordinates of the Ed25519 points whose order divides 8, in little-endian order: 0, 1,
/// -1, and the two of order 8. No signature is valid for a key with an unreduced coordinate.
const SMALL_ORDER_COORDINATES: [&str; 5] = [
    "0000000000000000000000000000000000000000000000000000000000000000",
    "0100000000000000000000000000000000000000000000000000000000000000",
    "ecffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f",
    "26e8958fc2b227b045c3f489f2ef98f0d5dfac05d3c63339b13802886d53fc05",
    "c7176a703d4dd84fba3c0b760d10670f2a2053fa2c39ccc64ec7fd7792ac037a",
];
/// The algorithms of RSA keys.
const RSA: [Algorithm; 6] = [
    Algorithm::RS256,
    Algorithm::RS384,
    Algorithm::RS512,
    Algorithm::PS256,
    Algorithm::PS384,
    Algorithm::PS512,
];
/// The algorithms of shared secrets, with the minimum length of a secret in bytes (RFC 7518,
/// section 3.2).
const HMAC: [(Algorithm, usize); 3] = [
    (Algorithm::HS256, 32),
    (Algorithm::HS384, 48),
    (Algorithm::HS512, 64),
];

/// Returns the algorithm with this name in `alg` (RFC 7518, section 3.1; RFC 8037), or `None` if
/// tokens with it are refused.
pub(crate) fn parse_algorithm(name: &str) -> Option<Algorithm> {
    // RFC 9864 has renamed `EdDSA`.
    if name == "Ed25519" {
        Some(Algorithm::EdDSA)
    } else {
        name.parse().ok()
    }
}

/// True for symmetric algorithms, whose verification key can also sign.
pub(crate) fn is_symmetric(algorithm: Algorithm) -> bool {
    HMAC.iter().any(|(hmac, _)| *hmac == algorithm)
}

/// The public keys of an identity provider.
#[derive(Debug)]
pub(crate) struct KeySet {
    keys: Box<[Key]>,
    /// A unique id of this key set.
    version: u64,
}

/// A key for checking signatures.
pub(crate) struct Key {
    id: Option<Box<str>>,
    /// The algorithms for which the key may be used. Empty if everybody can sign for the key.
    verifiers: Vec<(Algorithm, DecodingKey)>,
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Key")
            .field("id", &self.id)
            .finish_non_exhaustive()
    }
}

/// The result of checking a signature.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Signature {
    Valid,
    Invalid,
    /// The set does not have the key of the token.
    UnknownKey,
}

/// A set of keys that can't be used at all.
#[derive(Debug, thiserror::Error)]
pub(crate) enum KeySetError {
    /// The document is no key set.
    #[error("it is not a JSON Web Key Set: {0}")]
    Invalid(#[from] serde_json::Error),
    /// There are too many keys.
    #[error("it has {0} keys; at most {KEYS_MAX} are possible")]
    TooManyKeys(usize),
    /// No key can be used. The text says why the first key was skipped.
    #[error("it has no key for signatures that can be used{0}")]
    Empty(String),
}

/// A key that was left out of a set.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct SkippedKey {
    /// The `kid`, or the position in the set.
    pub(crate) key: String,
    /// Completes the sentence "The key …".
    pub(crate) reason: &'static str,
}

/// A JSON Web Key Set. Each key is parsed separately, so that an invalid key can be skipped.
#[derive(Deserialize)]
struct Document {
    keys: Vec<Value>,
}

/// The members of a key (RFC 7517, section 4; RFC 7518, section 6; RFC 8037, section 2).
#[derive(Deserialize)]
struct Jwk {
    kty: String,
    kid: Option<String>,
    alg: Option<String>,
    #[serde(rename = "use")]
    usage: Option<String>,
    key_ops: Option<Vec<String>>,
    crv: Option<String>,
    /// The RSA modulus.
    n: Option<String>,
    /// The RSA exponent.
    e: Option<String>,
    /// The x coordinate of an EC key, or the whole Ed25519 key.
    x: Option<String>,
    /// The y coordinate of an EC key.
    y: Option<String>,
    /// The private part, which a published key must not have.
    d: Option<Value>,
}

impl KeySet {
    /// Reads a key set. Keys that can't be used are left out, and returned with the reason.
    ///
    /// # Errors
    /// If the document has another form, too many keys, or none that can be used.
    pub(crate) fn read(json: &[u8]) -> Result<(Self, Vec<SkippedKey>), KeySetError> {
        let document: Document = serde_json::from_slice(json)?;
        if document.keys.len() > KEYS_MAX {
            return Err(KeySetError::TooManyKeys(document.keys.len()));
        }

        let mut keys = Vec::new();
        let mut skipped = Vec::new();
        let mut used_ids = HashSet::new();
        for (index, value) in document.keys.into_iter().enumerate() {
            let id = value.get("kid").and_then(Value::as_str).map(str::to_owned);
            let parsed =
                serde_json::from_value::<Jwk>(value).map_err(|_| "has a member of a wrong type");
            match parsed.and_then(|jwk| Key::new(&jwk, &mut used_ids)) {
                Ok(key) => keys.push(key),
                Err(reason) => {
                    skipped.push(SkippedKey {
                        key: id.unwrap_or_else(|| format!("keys[{index}]")),
                        reason,
                    });
                }
            }
        }

        if keys.is_empty() {
            let first = skipped
                .first()
                .map(|key| format!("; the first key {}", key.reason));
            return Err(KeySetError::Empty(first.unwrap_or_default()));
        }
        Ok((Self::new(keys), skipped))
    }

    /// Creates a set with this secret, or returns `None` if the secret is too short.
    pub(crate) fn shared(secret: &[u8]) -> Option<Self> {
        let mut verifiers = Vec::new();
        for (algorithm, bytes_min) in HMAC {
            if secret.len() >= bytes_min {
                verifiers.push((algorithm, DecodingKey::from_secret(secret).ok()?));
            }
        }
        if verifiers.is_empty() {
            return None;
        }

        Some(Self::new(vec![Key {
            id: None,
            verifiers,
        }]))
    }

    /// Creates a set with a new version.
    pub(crate) fn new(keys: Vec<Key>) -> Self {
        static NEXT_VERSION: AtomicU64 = AtomicU64::new(1);
        // Verification panics without a crypto provider. An error means that one is already
        // installed.
        let _ = aws_lc::DEFAULT_PROVIDER.install_default();
        Self {
            keys: keys.into(),
            version: NEXT_VERSION.fetch_add(1, Relaxed),
        }
    }

    /// True if the set is a secret that the provider shares with the gateway.
    pub(crate) fn is_shared(&self) -> bool {
        self.keys
            .iter()
            .flat_map(|key| &key.verifiers)
            .any(|(algorithm, _)| is_symmetric(*algorithm))
    }

    /// True if the set has a key for which everybody can sign. That key verifies no token.
    pub(crate) fn has_forgeable_key(&self) -> bool {
        self.keys.iter().any(|key| key.verifiers.is_empty())
    }

    /// Returns the unique id of this key set.
    pub(crate) fn version(&self) -> u64 {
        self.version
    }

    /// Verifies a signature. A token without `kid` is tried against a limited number of keys.
    pub(crate) fn verify(
        &self,
        algorithm: Algorithm,
        id: Option<&str>,
        message: &[u8],
        signature: &[u8],
    ) -> Signature {
        // `jsonwebtoken` takes the signature in its encoded form.
        let signature = URL_SAFE_NO_PAD.encode(signature);
        let mut has_matching_id = false;
        let mut tried_keys = 0;
        for key in &self.keys {
            // The ids are only compared if both the token and the key have one.
            if let Some(id) = id
                && let Some(key_id) = key.id.as_deref()
            {
                if key_id != id {
                    continue;
                }
                has_matching_id = true;
            }
            let Some(verifier) = key.verifier(algorithm) else {
                continue;
            };

            if crypto::verify(&signature, message, verifier, algorithm).unwrap_or(false) {
                return Signature::Valid;
            }
            tried_keys += 1;
            if tried_keys == TRIED_KEYS_MAX {
                break;
            }
        }

        // Without a matching id, the right key may just be missing from this set.
        if has_matching_id {
            Signature::Invalid
        } else {
            Signature::UnknownKey
        }
    }
}

impl Key {
    /// Validates and parses a key. `used_ids` has the ids and algorithms of the preceding keys.
    fn new(jwk: &Jwk, used_ids: &mut HashSet<(String, Algorithm)>) -> Result<Self, &'static str> {
        if jwk.usage.as_ref().is_some_and(|usage| usage != "sig") {
            return Err("is not for signatures (`use`)");
        }
        if let Some(operations) = &jwk.key_ops
            && !operations.iter().any(|operation| operation == "verify")
        {
            return Err("is not for checking signatures (`key_ops`)");
        }
        if jwk.kty == "oct" {
            return Err("is a symmetric key (`kty: oct`), which a published set can't have");
        }
        if jwk.d.is_some() {
            return Err("is a private key (it has the member `d`)");
        }

        let mut verifiers = jwk.verifiers()?;
        if let Some(name) = &jwk.alg {
            let algorithm = parse_algorithm(name)
                .filter(|algorithm| !is_symmetric(*algorithm))
                .ok_or("has an `alg` that is not supported")?;
            verifiers.retain(|(permitted, _)| *permitted == algorithm);
            if verifiers.is_empty() {
                return Err("has an `alg` that does not fit its type");
            }
        }

        // Keys may share an id if their algorithms differ. Otherwise the first key wins.
        if let Some(id) = &jwk.kid {
            verifiers.retain(|(algorithm, _)| !used_ids.contains(&(id.clone(), *algorithm)));
            if verifiers.is_empty() {
                return Err("has the `kid` of another key");
            }
            for (algorithm, _) in &verifiers {
                used_ids.insert((id.clone(), *algorithm));
            }
        }

        // This is no error, because stored configs can have such keys.
        if jwk.has_small_order() {
            verifiers.clear();
        }

        Ok(Self {
            id: jwk.kid.as_deref().map(Box::from),
            verifiers,
        })
    }

    /// Returns `None` if the key may not be used with this algorithm.
    fn verifier(&self, algorithm: Algorithm) -> Option<&DecodingKey> {
        self.verifiers
            .iter()
            .find(|(permitted, _)| *permitted == algorithm)
            .map(|(_, verifier)| verifier)
    }
}

impl Jwk {
    /// Returns the key for each algorithm that its type permits.
    fn verifiers(&self) -> Result<Vec<(Algorithm, DecodingKey)>, &'static str> {
        match (&*self.kty, self.crv.as_deref()) {
            ("RSA", _) => self.rsa(),
            ("EC", Some("P-256")) => {
                let point = self.point(P256_COORDINATE_BYTES)?;
                check_public_key(
                    &ECDSA_P256_SHA256_FIXED,
                    &point,
                    "is not a point of its curve",
                )?;
                Ok(vec![(Algorithm::ES256, DecodingKey::from_ec_der(&point))])
            }
            ("EC", Some("P-384")) => {
                let point = self.point(P384_COORDINATE_BYTES)?;
                check_public_key(
                    &ECDSA_P384_SHA384_FIXED,
                    &point,
                    "is not a point of its curve",
                )?;
                Ok(vec![(Algorithm::ES384, DecodingKey::from_ec_der(&point))])
            }
            ("OKP", Some("Ed25519")) => {
                let key = decode_bytes(&self.x)?;
                check_public_key(&ED25519, &key, "is not a key of Ed25519")?;
                Ok(vec![(Algorithm::EdDSA, DecodingKey::from_ed_der(&key))])
            }
            ("EC" | "OKP", _) => Err("has a curve (`crv`) that is not supported"),
            _ => Err("has a type (`kty`) that is not supported"),
        }
    }

    /// True for an Ed25519 key that needs no private key for a signature, such as a placeholder of
    /// zeros. AWS-LC accepts such keys.
    fn has_small_order(&self) -> bool {
        // AWS-LC also accepts a key in DER, which ends with the point.
        let mut key = decode_bytes(&self.x).unwrap_or_default();
        let Some(coordinate) = key.last_chunk_mut::<32>() else {
            return false;
        };
        // The highest bit is the sign of x (RFC 8032, section 5.1.2).
        coordinate[31] &= 0x7f;
        self.kty == "OKP" && SMALL_ORDER_COORDINATES.contains(&&*base::hex::encode(coordinate))
    }

    fn rsa(&self) -> Result<Vec<(Algorithm, DecodingKey)>, &'static str> {
        let modulus = decode_number(&self.n)?;
        let exponent = decode_number(&self.e)?;
        // The modulus is big-endian, and its first byte is not zero.
        let bits = modulus.first().map_or(0, |first| {
            8 * modulus.len() - first.leading_zeros() as usize
        });
        if !RSA_BITS.contains(&bits) {
            return Err("is an RSA key with fewer than 2,048 or more than 8,192 bits");
        }

        // A valid exponent is odd and at least 3. With the exponent 1, everybody could sign.
        let is_too_small = matches!(&*exponent, [] | [0..=2]);
        let is_even = exponent.last().is_some_and(|last| last % 2 == 0);
        if is_too_small || is_even {
            return Err("is an RSA key with an unsafe exponent (`e`)");
        }
        let key = DecodingKey::from_rsa_raw_components(&modulus, &exponent);
        Ok(RSA.map(|algorithm| (algorithm, key.clone())).into())
    }

    /// Returns the point of a curve in its uncompressed form (SEC 1, section 2.3.3).
    fn point(&self, coordinate_bytes: usize) -> Result<Vec<u8>, &'static str> {
        let mut point = vec![UNCOMPRESSED_POINT];
        for coordinate in [decode_number(&self.x)?, decode_number(&self.y)?] {
            // Pad each coordinate to its fixed width.
            let zeros = coordinate_bytes
                .checked_sub(coordinate.len())
                .ok_or("has coordinates of a wrong length")?;
            point.extend(std::iter::repeat_n(0, zeros).chain(coordinate));
        }
        Ok(point)
    }
}

/// Validates a key while its set is parsed, so that an invalid key is reported early.
fn check_public_key(
    algorithm: &'static dyn VerificationAlgorithm,
    key: &[u8],
    reason: &'static str,
) -> Result<(), &'static str> {
    ParsedPublicKey::new(algorithm, key)
        .map(drop)
        .map_err(|_| reason)
}

/// Decodes a JWK member. Some providers use standard base64 or padding instead of base64url.
fn decode_bytes(member: &Option<String>) -> Result<Vec<u8>, &'static str> {
    let text = member.as_ref().ok_or("lacks a member")?;
    let text = text
        .trim_end_matches('=')
        .replace('+', "-")
        .replace('/', "_");
    URL_SAFE_NO_PAD
        .decode(text)
        .map_err(|_| "has a member that is not base64url")
}

/// Decodes a number without its leading zeros. Some providers add one as a sign (RFC 7518, section
/// 6.3.1.1).
fn decode_number(member: &Option<String>) -> Result<Vec<u8>, &'static str> {
    Ok(decode_bytes(member)?
        .into_iter()
        .skip_while(|byte| *byte == 0)
        .collect())
}
