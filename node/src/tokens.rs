//! Creates and checks admin tokens, join tokens and API keys.
//!
//! An admin token is `gwa1.ID.SECRET.CHECKSUM`, and a join token is `gwj1.CA.ID.SECRET.CHECKSUM`.
//! The parts after the prefix are hexadecimal.

use std::collections::BTreeSet;

use aws_lc_rs::{constant_time, digest, hmac, rand};
use base::{clock::Timestamp, hex};
use model::{
    Kind, Name, Op,
    cluster::{AdminToken, Cluster, GossipKey, JoinToken, Role, Secret},
    config::Secrets,
    document,
};

const ADMIN_PREFIX: &str = "gwa1";
const JOIN_PREFIX: &str = "gwj1";
/// The longest token that is checked, in bytes.
const TOKEN_BYTES_MAX: usize = 512;
/// Random bytes of a token's id.
const ID_BYTES: usize = 5;
/// Random bytes of a secret: 160 bits.
const SECRET_BYTES: usize = 20;
/// Minimum key length for storing the last characters as a hint, which helps to tell keys apart.
const HINTED_BYTES_MIN: usize = 16;
/// The length of the hint.
const HINT_BYTES: usize = 4;

/// The reason why a string is not a valid token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BadToken {
    /// The prefix is wrong for this kind of token.
    #[error("this is no {sort} token: one begins with {prefix}.")]
    Prefix {
        /// The expected kind.
        sort: &'static str,
        /// The expected prefix.
        prefix: &'static str,
    },
    /// The checksum does not match, so the token is mistyped.
    #[error("the token is mistyped or truncated: its checksum does not fit")]
    Checksum,
}

/// An admin token with its secret.
#[derive(Clone, PartialEq, Eq)]
pub struct Admin {
    /// The id, by which the token is found and deleted.
    pub id: String,
    secret: String,
}

/// A join token with its secret.
#[derive(Clone, PartialEq, Eq)]
pub struct Join {
    /// SHA-256 of the CA's certificate (DER).
    pub(crate) ca_sha256: [u8; 32],
    /// The id, by which the token is found and deleted.
    pub id: String,
    /// The secret. It is sent to a member only after the CA of that member was checked.
    pub secret: String,
}

impl Admin {
    /// Creates a token.
    pub fn generate() -> Self {
        Self {
            id: hex::encode(&random::<ID_BYTES>()),
            secret: hex::encode(&random::<SECRET_BYTES>()),
        }
    }

    /// Reads a token.
    ///
    /// # Errors
    /// Fails if the text is not an admin token, or is mistyped.
    pub fn parse(text: &str) -> Result<Self, BadToken> {
        match split(text, "admin", ADMIN_PREFIX)?[..] {
            [id, secret] => Ok(Self {
                id: id.to_owned(),
                secret: secret.to_owned(),
            }),
            _ => Err(BadToken::Checksum),
        }
    }

    /// The text of the token, which is shown only once.
    pub fn text(&self) -> String {
        append_checksum(format!("{ADMIN_PREFIX}.{}.{}", self.id, self.secret))
    }

    /// The part of the token that is stored.
    pub fn stored(&self, role: Role, label: String, expires_at: Option<Timestamp>) -> AdminToken {
        AdminToken {
            digest: sha256_hex(self.secret.as_bytes()),
            role,
            upstream: None,
            team: None,
            label,
            expires_at_ms: expires_at.map(Timestamp::as_millis),
        }
    }
}

impl Join {
    /// Creates a token for the cluster with this CA.
    pub fn generate(ca_sha256: [u8; 32]) -> Self {
        Self {
            ca_sha256,
            id: hex::encode(&random::<ID_BYTES>()),
            secret: hex::encode(&random::<SECRET_BYTES>()),
        }
    }

    /// Reads a token.
    ///
    /// # Errors
    /// Fails if the text is not a join token, or is mistyped.
    pub fn parse(text: &str) -> Result<Self, BadToken> {
        match split(text, "join", JOIN_PREFIX)?[..] {
            [ca, id, secret] => Ok(Self {
                ca_sha256: hex::decode(ca)
                    .and_then(|ca| ca.try_into().ok())
                    .ok_or(BadToken::Checksum)?,
                id: id.to_owned(),
                secret: secret.to_owned(),
            }),
            _ => Err(BadToken::Checksum),
        }
    }

    /// The text of the token, which is shown only once.
    pub fn text(&self) -> String {
        append_checksum(format!(
            "{JOIN_PREFIX}.{}.{}.{}",
            hex::encode(&self.ca_sha256),
            self.id,
            self.secret
        ))
    }

    /// SHA-256 digest of the secret, as 64 hexadecimal digits. It is stored instead of the secret.
    pub(crate) fn digest(&self) -> String {
        sha256_hex(self.secret.as_bytes())
    }

    /// The part of the token that is stored.
    pub(crate) fn stored(&self, expires_at_ms: u64, uses: u32) -> JoinToken {
        JoinToken {
            digest: self.digest(),
            expires_at_ms,
            uses_left: uses,
            used_by: BTreeSet::new(),
        }
    }
}

/// A secret that all nodes of an installation get, so that they can form a cluster automatically. A
/// node with the secret may join any cluster whose members have the same secret.
#[derive(Clone)]
pub(crate) struct JoinSecret(hmac::Key);

impl std::fmt::Debug for JoinSecret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("JoinSecret(…)")
    }
}

impl JoinSecret {
    /// The shortest secret, in bytes.
    pub(crate) const BYTES_MIN: usize = 32;

    /// Reads a secret. Returns `None` if it is too short.
    pub(crate) fn new(text: &str) -> Option<Self> {
        let text = text.trim();
        if text.len() < Self::BYTES_MIN {
            return None;
        }
        Some(Self(hmac::Key::new(hmac::HMAC_SHA256, text.as_bytes())))
    }

    fn derive(&self, purpose: &str, ca_sha256: &[u8; 32]) -> String {
        let message = [purpose.as_bytes(), ca_sha256].concat();
        hex::encode(hmac::sign(&self.0, &message).as_ref())
    }

    /// The join token for the cluster with this CA. It is not valid for other clusters.
    pub(crate) fn token(&self, ca_sha256: [u8; 32]) -> Join {
        // Each byte is two hexadecimal digits.
        let part = |purpose, bytes: usize| self.derive(purpose, &ca_sha256)[..2 * bytes].to_owned();
        Join {
            ca_sha256,
            id: part("phalanx join id ", ID_BYTES),
            secret: part("phalanx join token ", SECRET_BYTES),
        }
    }

    /// Returns the proof that a member of the cluster with this CA has the secret.
    pub(crate) fn proof(&self, ca_sha256: &[u8; 32]) -> String {
        self.derive("phalanx member ", ca_sha256)
    }
}

/// Returns the id and the stored form of the admin token `text`, or `None` if it is invalid at
/// `now`. The secret is compared in constant time.
pub fn verify_admin<'c>(
    cluster: &'c Cluster,
    text: &str,
    now: Timestamp,
) -> Option<(&'c str, &'c AdminToken)> {
    let token = Admin::parse(text).ok()?;
    let (id, stored) = cluster.admin_token(&token.id)?;
    let digest = sha256_hex(token.secret.as_bytes());
    let is_valid = constant_time_eq(&digest, &stored.digest)
        && stored
            .expires_at_ms
            .is_none_or(|expiry| now.as_millis() < expiry);
    is_valid.then_some((id, stored))
}

/// Looks up a token's label by its id, for logging. Checks neither the secret nor the expiry.
pub(crate) fn admin_label<'c>(cluster: &'c Cluster, text: &str) -> Option<&'c str> {
    let (_, token) = cluster.admin_token(&Admin::parse(text).ok()?.id)?;
    Some(&token.label)
}

/// Creates an API key, which is shown only once.
pub(crate) fn issue_key() -> String {
    // Retry if too many random bytes are rejected, which has a probability of 10^-16.
    loop {
        if let Some(credential) = model::key::generate(&random::<{ model::key::RANDOM_BYTES }>()) {
            return credential;
        }
    }
}

/// A new random id for an object. It begins with this letter.
pub(crate) fn object_id(letter: char) -> Name {
    Name::new(&format!("{letter}{}", hex::encode(&random::<8>())))
        .expect("letters and digits are a valid name")
}

/// The digest of an API key, keyed with the cluster's secret `pepper`. It is stored instead of the
/// key.
pub(crate) fn key_digest(pepper: &[u8; 32], credential: &str) -> [u8; 32] {
    let key = hmac::Key::new(hmac::HMAC_SHA256, pepper);
    hmac::sign(&key, credential.as_bytes())
        .as_ref()
        .try_into()
        .expect("a digest of SHA-256 has 32 bytes")
}

/// Returns the stored form of a credential.
pub(crate) fn new_key(
    secrets: &Secrets,
    credential: &str,
    consumer: Name,
    label: String,
    ttl_s: Option<u64>,
) -> model::Key {
    // Credentials are ASCII, so the slice begins at a character boundary.
    let hint = if credential.len() >= HINTED_BYTES_MIN {
        &credential[credential.len() - HINT_BYTES..]
    } else {
        ""
    };
    let issued_at_s = Timestamp::now().as_secs();
    model::Key {
        consumer,
        digest: key_digest(&secrets.pepper, credential),
        pepper: secrets.pepper_number,
        hint: hint.into(),
        label: label.into(),
        issued_at_s,
        expires_at_s: ttl_s.map(|ttl_s| issued_at_s + ttl_s),
        origin: None,
        replaces: None,
        replaced_by: None,
    }
}

/// Returns the operation that stores an API key.
pub(crate) fn put_op(id: &Name, key: &model::Key) -> Op {
    Op::Put {
        kind: Kind::Key,
        name: id.clone(),
        doc: document::canonical(&serde_json::json!(key)),
    }
}

/// A new gossip key with this id.
pub fn gossip_key(id: u8) -> GossipKey {
    GossipKey {
        id,
        secret: secret(),
    }
}

/// 256 random bits: 64 hexadecimal digits.
pub fn secret() -> Secret<String> {
    Secret(hex::encode(&random::<32>()))
}

/// Random bytes from the operating system's generator.
pub(crate) fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    rand::fill(&mut bytes).expect("AWS-LC ends the process rather than fail to be random");
    bytes
}

/// Compares two strings in constant time.
pub(crate) fn constant_time_eq(left: &str, right: &str) -> bool {
    constant_time::verify_slices_are_equal(left.as_bytes(), right.as_bytes()).is_ok()
}

/// SHA-256 as 64 lower-case hexadecimal digits.
pub(crate) fn sha256_hex(bytes: &[u8]) -> String {
    hex::encode(digest::digest(&digest::SHA256, bytes).as_ref())
}

/// Appends the checksum, which detects a mistyped token.
fn append_checksum(text: String) -> String {
    let sum = crc32fast::hash(text.as_bytes());
    format!("{text}.{sum:08x}")
}

/// The parts between prefix and checksum, after both were checked.
fn split<'t>(
    text: &'t str,
    sort: &'static str,
    prefix: &'static str,
) -> Result<Vec<&'t str>, BadToken> {
    let text = text.trim();
    let rest = text
        .strip_prefix(prefix)
        .and_then(|rest| rest.strip_prefix('.'))
        .ok_or(BadToken::Prefix { sort, prefix })?;

    let (parts, checksum) = rest.rsplit_once('.').ok_or(BadToken::Checksum)?;
    // The checksum covers everything before its dot, including the prefix.
    let covered = &text[..text.len() - checksum.len() - 1];
    if text.len() > TOKEN_BYTES_MAX
        || checksum != format!("{:08x}", crc32fast::hash(covered.as_bytes()))
    {
        return Err(BadToken::Checksum);
    }
    Ok(parts.split('.').collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parsing_reverses_writing_and_typing_mistakes_are_detected() {
        let join = Join::generate([7; 32]);
        assert!(Join::parse(&format!(" {}\n", join.text())) == Ok(join.clone()));
        assert_eq!(
            Admin::parse(&join.text()).err(),
            Some(BadToken::Prefix {
                sort: "admin",
                prefix: "gwa1"
            })
        );

        let text = join.text();
        for at in 5..text.len() {
            let mut bytes = text.clone().into_bytes();
            bytes[at] = if bytes[at] == b'0' { b'1' } else { b'0' };
            let wrong = String::from_utf8(bytes).unwrap();
            assert_eq!(
                Join::parse(&wrong).err(),
                Some(BadToken::Checksum),
                "{wrong}"
            );
        }
        assert_eq!(Join::parse("gwj1.").err(), Some(BadToken::Checksum));
        assert_eq!(
            Join::parse("").map(|_| ()).unwrap_err().to_string(),
            "this is no join token: one begins with gwj1."
        );
    }

    #[test]
    fn an_admin_token_has_its_role_until_it_expires() {
        let token = Admin::generate();
        let mut cluster = Cluster::default();
        let stored = token.stored(
            Role::Operator,
            "ci".to_owned(),
            Some(Timestamp::from_millis(1_000)),
        );
        cluster.admin_tokens.insert(token.id.clone(), stored);
        assert_eq!(
            verify_admin(&cluster, &token.text(), Timestamp::from_millis(999)),
            Some((&*token.id, &cluster.admin_tokens[&token.id]))
        );
        assert_eq!(
            verify_admin(&cluster, &token.text(), Timestamp::from_millis(1_000)),
            None
        );

        let forged = Admin {
            secret: hex::encode(&[1; SECRET_BYTES]),
            ..token.clone()
        };
        assert_eq!(
            verify_admin(&cluster, &forged.text(), Timestamp::EPOCH),
            None
        );
        assert_eq!(
            verify_admin(&cluster, &Admin::generate().text(), Timestamp::EPOCH),
            None
        );
    }

    #[test]
    fn an_admin_token_has_a_secret_of_160_bits_that_is_not_stored() {
        let token = Admin::generate();
        assert_eq!(token.secret.len(), 40);
        assert_ne!(token.secret, Admin::generate().secret);
        let stored = token.stored(Role::Viewer, "ana".to_owned(), None);
        assert!(!stored.digest.contains(&token.secret));
    }

    #[test]
    fn a_join_secret_has_32_bytes_besides_white_space() {
        assert!(JoinSecret::new(&"a".repeat(32)).is_some());
        assert!(JoinSecret::new(&format!("{}\n", "a".repeat(31))).is_none());
    }

    #[test]
    fn an_admin_token_has_two_parts_and_at_most_512_bytes() {
        let parse = |parts: &str| Admin::parse(&append_checksum(format!("gwa1.{parts}"))).err();
        assert_eq!(parse(&format!("a.{}", "b".repeat(496))), None);
        for parts in ["a", "a.b.c", &format!("a.{}", "b".repeat(497))] {
            assert_eq!(parse(parts), Some(BadToken::Checksum), "{parts}");
        }
    }

    #[test]
    fn keys_have_the_documented_format() {
        let one = issue_key();
        let other = issue_key();
        assert_ne!(one, other);
        assert_eq!(one.len(), 8 + 30 + 6);
        assert!(model::key::is_well_formed(&one));
    }
}
