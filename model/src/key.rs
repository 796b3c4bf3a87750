//! API keys of consumers. Only a keyed digest of the credential is stored.

pub mod import;
mod stored;
mod successor;

use compact_str::CompactString;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::{
    stored::{KeyChange, Keys, StoredKey},
    successor::{Succession, SuccessionError},
};
use crate::{Name, defaults::is_default};

/// The prefix of every key that the gateway issues.
pub const PREFIX: &str = "gw_live_";

/// The feature level from which a key may have an origin, and name the other key of a rotation.
pub const ORIGIN_LEVEL: u32 = 4;

/// The document of an API key. The name of the object is the public id of the key. The
/// credential itself is shown once and never stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Key {
    /// The consumer that the key belongs to.
    pub consumer: Name,
    /// HMAC-SHA256 of the credential under the pepper: 64 lower-case hexadecimal digits.
    #[serde(with = "crate::hexadecimal")]
    #[schemars(with = "String", pattern("^[0-9a-f]{64}$"))]
    pub digest: [u8; 32],
    /// The number of the pepper that the digest uses.
    #[serde(default, skip_serializing_if = "is_default")]
    pub pepper: u32,
    /// The last four characters of the credential, to help people to tell keys apart.
    #[schemars(with = "String", extend("x-text" = "plain"))]
    pub hint: CompactString,
    /// A label that the operator has chosen.
    #[serde(default, skip_serializing_if = "CompactString::is_empty")]
    #[schemars(with = "String", extend("x-text" = "plain"))]
    pub label: CompactString,
    /// When the key was issued, in seconds since the Unix epoch.
    pub issued_at_s: u64,
    /// When the key expires, in seconds since the Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at_s: Option<u64>,
    /// Where the key came from. Keys that were stored below feature level 4 lack it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("x-level" = 4))]
    pub origin: Option<KeyOrigin>,
    /// The key whose rotation has made this key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("x-level" = 4))]
    pub replaces: Option<Name>,
    /// The key that the last rotation of this key has made.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("x-level" = 4))]
    pub replaced_by: Option<Name>,
}

impl Key {
    /// Makes the key expire at `end_s`, unless it expires earlier anyway. Returns its expiry.
    pub fn end_after(&mut self, end_s: u64) -> u64 {
        let expires_at_s = self.expires_at_s.map_or(end_s, |at_s| at_s.min(end_s));
        self.expires_at_s = Some(expires_at_s);
        expires_at_s
    }
}

/// Where an API key came from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum KeyOrigin {
    /// An operator has created it.
    Created,
    /// An operator has imported it.
    Imported,
    /// An operator has rotated another key.
    Rotated,
    /// The holder of another key has rotated that key.
    SelfService,
}

impl KeyOrigin {
    /// Returns the name that documents use.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Created => "created",
            Self::Imported => "imported",
            Self::Rotated => "rotated",
            Self::SelfService => "self_service",
        }
    }
}

/// The number of random digits between [`PREFIX`] and the checksum. They contain 178 bits of
/// entropy.
const RANDOM_DIGITS: usize = 30;

/// The number of digits of the checksum.
const CHECK_DIGITS: usize = 6;

/// The base62 alphabet.
const BASE62: &[u8; 62] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";

/// Random bytes from this multiple of 62 on are skipped, so that all digits are equally likely.
const UNBIASED_END: u8 = 4 * 62;

/// The number of random bytes for [`generate`]. With 64 bytes, fewer than 30 are usable only once
/// in 10^16 attempts.
pub const RANDOM_BYTES: usize = 64;

/// Creates a credential from `random`, which must come from a cryptographic random number
/// generator. Returns `None` if too few of the bytes are usable; then call it again with new bytes.
pub fn generate(random: &[u8]) -> Option<String> {
    let mut credential = String::with_capacity(PREFIX.len() + RANDOM_DIGITS + CHECK_DIGITS);
    credential.push_str(PREFIX);
    let digits = random
        .iter()
        .filter(|byte| **byte < UNBIASED_END)
        .map(|byte| BASE62[usize::from(byte % 62)]);
    credential.extend(digits.take(RANDOM_DIGITS).map(char::from));
    if credential.len() < PREFIX.len() + RANDOM_DIGITS {
        return None;
    }

    let check = checksum(credential.as_bytes());
    credential.extend(check.map(char::from));
    Some(credential)
}

/// Returns true if `credential` has the format of a key and a valid checksum. This detects typing
/// errors and guesses without a lookup.
pub fn is_well_formed(credential: &str) -> bool {
    let Some((body, check)) = credential.split_at_checked(PREFIX.len() + RANDOM_DIGITS) else {
        return false;
    };
    let Some(digits) = body.strip_prefix(PREFIX) else {
        return false;
    };
    digits.bytes().all(|byte| byte.is_ascii_alphanumeric())
        && check.as_bytes() == checksum(body.as_bytes())
}

/// The allowed length of imported credentials from other gateways, in bytes.
pub const FOREIGN_BYTES: std::ops::RangeInclusive<usize> = 8..=256;

/// Returns true if `credential` may be a key of another gateway: it has only visible ASCII
/// characters, and is not a mistyped key of this gateway.
pub fn is_foreign(credential: &str) -> bool {
    FOREIGN_BYTES.contains(&credential.len())
        && credential.bytes().all(|byte| byte.is_ascii_graphic())
        && !credential.starts_with(PREFIX)
}

/// Returns the CRC-32 (IEEE) of `body` in base62, most significant digit first.
fn checksum(body: &[u8]) -> [u8; CHECK_DIGITS] {
    let mut crc = crc32fast::hash(body);
    let mut digits = [b'0'; CHECK_DIGITS];
    for digit in digits.iter_mut().rev() {
        *digit = BASE62[(crc % 62) as usize];
        crc /= 62;
    }
    digits
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_consists_of_random_digits_and_a_checksum() {
        let zeroes = generate(&[0; 30]).unwrap();
        assert_eq!(&zeroes[..38], "gw_live_000000000000000000000000000000");
        assert_eq!(zeroes.len(), 44);
        let counted: Vec<u8> = (0..64).collect();
        let key = generate(&counted).unwrap();
        assert!(
            key.starts_with("gw_live_0123456789ABCDEFGHIJKLMNOPQRST"),
            "{key}"
        );
        assert!(is_well_formed(&zeroes) && is_well_formed(&key));
    }

    #[test]
    fn bytes_that_would_make_some_digits_more_likely_are_skipped() {
        assert_eq!(generate(&[255; 64]), None);
        assert_eq!(generate(&[0; 29]), None);
        let mixed: Vec<u8> = [250, 0].repeat(30);
        assert_eq!(generate(&mixed), generate(&[0; 30]));
    }

    #[test]
    fn imported_keys_are_distinguished_from_mistyped_ones() {
        for foreign in [
            "s3cr3t-k3y",
            &"k".repeat(256),
            "9f0c2b7e-0f5d-4a57-8a6e-2b2f4f0f8c1d",
        ] {
            assert!(is_foreign(foreign), "{foreign}");
        }
        let mistyped = generate(&[1; 30]).unwrap().replace('1', "2");
        for other in [
            "short",
            &"k".repeat(257),
            "with space",
            "s\u{e9}cret-key",
            &mistyped,
        ] {
            assert!(!is_foreign(other), "{other}");
        }
    }

    #[test]
    fn a_changed_character_makes_a_key_invalid() {
        let key = generate(&(10..60).collect::<Vec<u8>>()).unwrap();
        for offset in 0..key.len() {
            let mut other = key.clone().into_bytes();
            other[offset] = if other[offset] == b'x' { b'y' } else { b'x' };
            assert!(
                !is_well_formed(&String::from_utf8(other).unwrap()),
                "{offset}"
            );
        }
        for bad in [
            "",
            "gw_live_",
            "gw_live_é",
            &key[..43],
            &format!("{key}0"),
            &key.to_uppercase(),
        ] {
            assert!(!is_well_formed(bad), "{bad}");
        }
    }
}
