//! Encrypts the state that the gateway hands to browsers and providers: sessions, and logins in
//! progress. The keys are in the config, so all nodes can decrypt it.
//!
//! A sealed value is the base64url form of: key id, nonce, ciphertext and tag. The host is
//! authenticated as associated data.

use std::fmt;

use aws_lc_rs::{
    aead::{AES_256_GCM_SIV, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey},
    digest,
    hkdf::{HKDF_SHA256, Salt},
    hmac, rand,
};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use model::{RotatingKey, rotating_key::KeyAlgorithm};

/// The domain separation label for key derivation.
const DOMAIN: &[u8] = b"phalanx logins 1";
const KEY_ID_BYTES: usize = 4;
/// The shortest unpadded base64 prefix of whole groups that contains the key id.
const KEY_ID_BASE64_CHARS: usize = KEY_ID_BYTES.div_ceil(3) * 4;
/// The maximum length of a ciphertext, in bytes.
const SEALED_BYTES_MAX: usize = 16 * 1024;

/// The purpose of a ciphertext. It can't be decrypted for any other purpose.
#[derive(Debug, Clone, Copy)]
pub(super) enum Purpose {
    /// The session of a person.
    Session,
    /// Identifies the browser in which a login began.
    Browser,
    /// A login in progress.
    State,
}

impl Purpose {
    /// The labels for key derivation, in the order of the variants.
    const ALL: [&[u8]; 3] = [b"session", b"browser", b"state"];
}

/// A policy's keys, in order of activation.
#[derive(Debug, Default)]
pub(super) struct Sealer(Vec<Key>);

struct Key {
    id: [u8; KEY_ID_BYTES],
    used_from_s: u64,
    /// The key for each purpose.
    keys: Vec<LessSafeKey>,
    /// Derives the [`LoginSecrets`].
    proofs: hmac::Key,
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Key")
            .field("id", &self.id)
            .finish_non_exhaustive()
    }
}

/// Per-login secrets, which only the gateway can derive.
pub(super) struct LoginSecrets {
    /// The PKCE code verifier (RFC 7636, section 4.1).
    pub(super) verifier: String,
    /// Binds the ID token to the login (OpenID Connect Core, section 3.1.2.1).
    pub(super) nonce: String,
}

impl Sealer {
    /// Derives the keys of a policy with this issuer and client id from the keys that the cluster
    /// has created for it.
    pub(super) fn new<'k>(
        keys: impl IntoIterator<Item = &'k RotatingKey>,
        issuer: &str,
        client: &str,
    ) -> Self {
        let mut keys: Vec<Key> = keys
            .into_iter()
            .filter_map(|key| Key::derive(key, issuer, client))
            .collect();
        keys.sort_by_key(|key| key.used_from_s);
        Self(keys)
    }

    /// Encrypts a value for this host. Returns `None` if the cluster has not created a key yet.
    pub(super) fn seal(
        &self,
        purpose: Purpose,
        host: &str,
        now_s: u64,
        text: &[u8],
    ) -> Option<String> {
        // Fall back to the first key, because the clock of the node that created it may be ahead.
        let key = self
            .0
            .iter()
            .rfind(|key| key.used_from_s <= now_s)
            .or(self.0.first())?;
        let mut nonce = [0; NONCE_LEN];
        rand::fill(&mut nonce).ok()?;

        let mut sealed = [&key.id[..], &nonce, text].concat();
        let (_, body) = sealed.split_at_mut(KEY_ID_BYTES + NONCE_LEN);
        let nonce = Nonce::assume_unique_for_key(nonce);
        let host = Aad::from(host.as_bytes());
        let tag = key
            .keys
            .get(purpose as usize)?
            .seal_in_place_separate_tag(nonce, host, body)
            .ok()?;
        sealed.extend_from_slice(tag.as_ref());
        Some(URL_SAFE_NO_PAD.encode(sealed))
    }

    /// Decrypts a value, or returns `None` if it was not encrypted for this purpose and host.
    pub(super) fn open(&self, purpose: Purpose, host: &str, sealed: &str) -> Option<Vec<u8>> {
        if sealed.len() > SEALED_BYTES_MAX {
            return None;
        }

        let sealed = URL_SAFE_NO_PAD.decode(sealed).ok()?;
        let (id, rest) = sealed.split_first_chunk::<KEY_ID_BYTES>()?;
        let (nonce, body) = rest.split_first_chunk::<NONCE_LEN>()?;

        let mut text = body.to_vec();
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let host = Aad::from(host.as_bytes());
        let key = self.key(id)?.keys.get(purpose as usize)?;
        let length = key.open_in_place(nonce, host, &mut text).ok()?.len();
        text.truncate(length);
        Some(text)
    }

    /// Derives the secrets of the login with this encrypted state.
    pub(super) fn derive_secrets(&self, state: &str) -> Option<LoginSecrets> {
        // The state begins with the id of its key, so only that part is decoded.
        let start = URL_SAFE_NO_PAD
            .decode(state.get(..KEY_ID_BASE64_CHARS)?)
            .ok()?;
        let key = &self.key(start.first_chunk()?)?.proofs;
        let proof = |label: &[u8]| {
            URL_SAFE_NO_PAD.encode(hmac::sign(key, &[label, state.as_bytes()].concat()))
        };
        Some(LoginSecrets {
            verifier: proof(b"verifier "),
            nonce: proof(b"nonce "),
        })
    }

    fn key(&self, id: &[u8; KEY_ID_BYTES]) -> Option<&Key> {
        self.0.iter().find(|key| key.id == *id)
    }
}

impl Key {
    /// Returns `None` if the key is corrupt or not a session key.
    fn derive(key: &RotatingKey, issuer: &str, client: &str) -> Option<Self> {
        if key.algorithm != KeyAlgorithm::Session {
            return None;
        }
        let bytes = key.bytes()?;
        let secret = Salt::new(HKDF_SHA256, DOMAIN).extract(&bytes);

        // A change of the provider invalidates the old sessions.
        let binding = digest::digest(&digest::SHA256, format!("{issuer}\n{client}").as_bytes());
        let mut keys = Vec::new();
        for purpose in Purpose::ALL {
            let info = [purpose, binding.as_ref()];
            let material = secret.expand(&info, &AES_256_GCM_SIV).ok()?;
            keys.push(LessSafeKey::new(UnboundKey::from(material)));
        }

        let info = [&b"proofs"[..], binding.as_ref()];
        let proofs = hmac::Key::from(secret.expand(&info, hmac::HMAC_SHA256).ok()?);
        let id = *hmac::sign(&proofs, b"id").as_ref().first_chunk()?;
        Some(Self {
            id,
            used_from_s: key.used_from_s,
            keys,
            proofs,
        })
    }
}
