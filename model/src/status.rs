//! Patterns for HTTP status codes.

use std::ops::RangeInclusive;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::{inline_schema::inline_schema, texts::read_scalar};

/// A final status such as `404`, or a class of statuses such as `4xx` (RFC 9110, section 15).
#[derive(Debug, derive_more::Display, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum StatusPattern {
    /// One status, from 200 to 599.
    Exact(u16),
    /// All statuses with this first digit, from 2 to 5.
    #[display("{_0}xx")]
    Class(u16),
}

impl StatusPattern {
    /// Parses a status from 200 to 599, or a class from `2xx` to `5xx`.
    pub fn parse(text: &str) -> Option<Self> {
        if let Some(class) = text.strip_suffix("xx") {
            let digit: u16 = class.parse().ok()?;
            return (2..=5).contains(&digit).then_some(Self::Class(digit));
        }

        let status: u16 = text.parse().ok()?;
        (200..=599).contains(&status).then_some(Self::Exact(status))
    }

    /// Returns the statuses that match.
    pub fn statuses(self) -> RangeInclusive<u16> {
        match self {
            Self::Exact(status) => status..=status,
            Self::Class(digit) => digit * 100..=digit * 100 + 99,
        }
    }
}

impl Serialize for StatusPattern {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Exact(status) => to.serialize_u16(*status),
            Self::Class(_) => to.collect_str(self),
        }
    }
}

impl<'de> Deserialize<'de> for StatusPattern {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let pattern = Self::parse(&read_scalar(from)?);
        pattern.ok_or_else(|| {
            de::Error::custom("must be a status from 200 to 599, or a class such as 2xx")
        })
    }
}

inline_schema!(StatusPattern, "StatusPattern", {
    "type": ["string", "integer"],
    "pattern": "^[2-5]([0-9][0-9]|xx)$",
    "minimum": 200,
    "maximum": 599,
    "examples": [200, "2xx"],
    "x-text": "plain",
});

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_is_a_status_or_a_class() {
        let read: Vec<StatusPattern> = serde_json::from_str(r#"[200, "404", "5xx"]"#).unwrap();
        assert_eq!(serde_json::to_string(&read).unwrap(), r#"[200,404,"5xx"]"#);
        assert_eq!(
            (read[1].statuses(), read[2].statuses()),
            (404..=404, 500..=599)
        );
        for bad in ["199", "600", "true", r#""1xx""#, r#""6xx""#, r#""40x""#] {
            assert!(serde_json::from_str::<StatusPattern>(bad).is_err(), "{bad}");
        }
    }
}
