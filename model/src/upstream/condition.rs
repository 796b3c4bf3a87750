//! Failure conditions of an attempt to forward a request.

use std::fmt;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::{inline_schema::inline_schema, status::StatusPattern, texts::read_scalar};

/// A failure condition of an attempt to forward a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Condition {
    /// `connect`: the gateway could not connect, so no byte was sent.
    Connect,
    /// `reset`: the connection was closed before the response header arrived.
    Reset,
    /// `timeout`: the response header did not arrive in time.
    Timeout,
    /// `gateway_error`: the response status was 502, 503 or 504.
    GatewayError,
    /// A response with an error status, such as `429` or `5xx`.
    Status(StatusPattern),
}

impl Condition {
    const WORDS: [(&'static str, Self); 4] = [
        ("connect", Self::Connect),
        ("reset", Self::Reset),
        ("timeout", Self::Timeout),
        ("gateway_error", Self::GatewayError),
    ];

    /// Returns true if a response with this status meets the condition.
    pub fn is_status(self, status: u16) -> bool {
        match self {
            Self::Connect | Self::Reset | Self::Timeout => false,
            Self::GatewayError => (502..=504).contains(&status),
            Self::Status(pattern) => pattern.statuses().contains(&status),
        }
    }

    fn parse(text: &str) -> Option<Self> {
        if let Some((_, condition)) = Self::WORDS.iter().find(|(word, _)| *word == text) {
            return Some(*condition);
        }

        let pattern = StatusPattern::parse(text)?;
        let is_error = *pattern.statuses().start() >= 400;
        is_error.then_some(Self::Status(pattern))
    }
}

impl fmt::Display for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Self::Status(status) = self {
            return status.fmt(f);
        }
        match Self::WORDS.iter().find(|(_, condition)| condition == self) {
            Some((word, _)) => f.write_str(word),
            None => Ok(()),
        }
    }
}

impl Serialize for Condition {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Status(status) => status.serialize(to),
            _ => to.collect_str(self),
        }
    }
}

impl<'de> Deserialize<'de> for Condition {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let message =
            "must be connect, reset, timeout, gateway_error, 4xx, 5xx, or a status of 400 to 599";
        Self::parse(&read_scalar(from)?).ok_or_else(|| de::Error::custom(message))
    }
}

inline_schema!(Condition, "Condition", {
    "type": ["string", "integer"],
    "pattern": format!("^({}|[45]([0-9][0-9]|xx))$", Self::WORDS.map(|(word, _)| word).join("|")),
    "minimum": 400,
    "maximum": 599,
    "x-text": "plain",
    "examples": Self::WORDS.map(|(word, _)| word),
});

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conditions_are_serialized_as_words_or_statuses() {
        let text = r#"["connect","reset","timeout","gateway_error","4xx","5xx",429]"#;
        let read: Vec<Condition> = serde_json::from_str(text).unwrap();
        assert_eq!(serde_json::to_string(&read).unwrap(), text);
        assert_eq!(
            serde_json::from_str::<Condition>(r#""503""#).unwrap(),
            Condition::Status(StatusPattern::Exact(503))
        );

        for bad in [
            r#""conect""#,
            "200",
            "600",
            r#""2xx""#,
            r#""6xx""#,
            "true",
            "-1",
        ] {
            assert!(serde_json::from_str::<Condition>(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_status_meets_its_own_condition_and_that_of_its_class() {
        let named = |status| {
            ["gateway_error", "5xx", "429", "reset"]
                .map(|text| Condition::parse(text).unwrap().is_status(status))
        };
        assert_eq!(named(503), [true, true, false, false]);
        assert_eq!(named(500), [false, true, false, false]);
        assert_eq!(named(429), [false, false, true, false]);
    }
}
