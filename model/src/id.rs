//! Identifiers: numbers for nodes, names for objects, and revisions for configurations.

use std::{fmt, sync::Arc};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize, de};

use crate::inline_schema::inline_schema;

/// The maximum length of a [`Name`] in bytes, the same as for a DNS name (RFC 1035, section
/// 2.3.4).
pub const NAME_BYTES_MAX: usize = 253;
/// The maximum number of characters of an invalid name that an error quotes.
const QUOTED_CHARS_MAX: usize = 80;

/// The id of a node: the index of the log entry that admitted the node. So an id is never reused.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    Hash,
    PartialOrd,
    Ord,
    Default,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[serde(transparent)]
pub struct NodeId(pub u64);

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The number of a version of the [`crate::Config`]. Revision 0 is the empty configuration. Each
/// [`crate::Change`] that has an effect increases the revision by 1.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    Hash,
    PartialOrd,
    Ord,
    Default,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[serde(transparent)]
pub struct Revision(pub u64);

impl Revision {
    /// Returns the next revision.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

impl fmt::Display for Revision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The name of an object. It has 1 to [`NAME_BYTES_MAX`] characters of `a-z`, `0-9`, `-`, `_` and
/// `.`, and begins and ends with a letter or digit. Cheap to clone.
#[derive(Debug, derive_more::Display, Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize)]
#[serde(transparent)]
pub struct Name(Arc<str>);

/// The text is not a valid [`Name`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is not a name: 1 to 253 of a-z, 0-9, '-', '_' and '.', with a letter or digit at both \
     ends"
)]
pub struct InvalidName(pub String);

impl Name {
    /// Creates a name.
    ///
    /// # Errors
    /// Fails if `text` is empty or too long, or has a character that is not allowed.
    pub fn new(text: &str) -> Result<Self, InvalidName> {
        if !is_valid_name(text.as_bytes()) {
            return Err(InvalidName(text.chars().take(QUOTED_CHARS_MAX).collect()));
        }
        Ok(Self(text.into()))
    }

    /// Returns the smallest valid name, as the lower bound of a range.
    pub fn min() -> Self {
        Self("0".into())
    }

    /// Returns the name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

pub(crate) fn is_valid_name(bytes: &[u8]) -> bool {
    let is_allowed = |byte: &u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_' | b'.');
    let has_valid_ends = bytes.first().is_some_and(u8::is_ascii_alphanumeric)
        && bytes.last().is_some_and(u8::is_ascii_alphanumeric);
    bytes.len() <= NAME_BYTES_MAX && has_valid_ends && bytes.iter().all(is_allowed)
}

impl AsRef<str> for Name {
    fn as_ref(&self) -> &str {
        &self.0
    }
}

impl std::borrow::Borrow<str> for Name {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl std::str::FromStr for Name {
    type Err = InvalidName;

    fn from_str(text: &str) -> Result<Self, InvalidName> {
        Self::new(text)
    }
}

inline_schema!(Name, "Name", {
    "type": "string",
    "pattern": "^[a-z0-9]([a-z0-9._-]*[a-z0-9])?$",
    "maxLength": NAME_BYTES_MAX,
    "x-text": "plain",
});

impl<'de> Deserialize<'de> for Name {
    fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_string(NameVisitor)
    }
}

/// Reads a [`Name`]. Its errors help a user who has written the object itself instead of its name.
struct NameVisitor;

impl<'de> de::Visitor<'de> for NameVisitor {
    type Value = Name;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Name, E> {
        Name::new(text).map_err(|error| {
            if is_address(text) {
                E::custom(format_args!(
                    "{error}. An address belongs in the targets of an upstream"
                ))
            } else {
                E::custom(error)
            }
        })
    }

    fn visit_map<A: de::MapAccess<'de>>(self, _: A) -> Result<Name, A::Error> {
        Err(de::Error::custom(
            "is a map, but must be a name: define the object in its own section, such as policies \
             or upstreams, and name it here",
        ))
    }
}

/// True if the text looks like a URL, or like `host:port`.
fn is_address(text: &str) -> bool {
    let has_port = text
        .split_once(':')
        .is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    has_port || base::url::is_absolute(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_have_a_limited_length_and_character_set() {
        for good in ["a", "orders", "a-b_c.d", "0x", &"a".repeat(253)] {
            assert_eq!(
                Name::new(good).map(|name| name.to_string()),
                Ok(good.to_owned())
            );
        }
        for bad in [
            "",
            "-a",
            "a-",
            "A",
            "a b",
            "a/b",
            "ä",
            ".",
            &"a".repeat(254),
        ] {
            assert!(Name::new(bad).is_err(), "{bad:?}");
        }
    }
}
