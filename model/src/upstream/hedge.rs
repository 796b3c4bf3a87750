//! Hedging: a request without a response is also sent to a second target.

use std::{borrow::Cow, time::Duration};

use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use super::HEDGES_MAX;
use crate::inline_schema::inline_schema;

/// Sends a slow request to further targets, and uses the response that arrives first (J. Dean, L.
/// A. Barroso, "The Tail at Scale", Communications of the ACM 56, 2013).
///
/// The additional requests count as retries: the number of attempts, the budget and the conditions
/// of [`super::Retry`] apply.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Hedge {
    /// The time without a response header after which the request is sent to another target.
    pub after: After,
    /// The minimum time if `after` is a percentile, from 1ms to 1m. The default is 10ms.
    #[serde(default = "Hedge::floor_default", with = "crate::duration::Text")]
    pub floor: Duration,
    /// The maximum number of additional targets, from 1 (the default) to 4. Each is used after
    /// another period of `after`.
    #[serde(default = "Hedge::max_default")]
    #[schemars(range(min = 1, max = HEDGES_MAX))]
    pub max: u32,
}

impl Hedge {
    fn floor_default() -> Duration {
        Duration::from_millis(10)
    }

    fn max_default() -> u32 {
        1
    }
}

/// The time after which a request is hedged.
#[derive(Debug, derive_more::Display, Clone, Copy, PartialEq, Eq)]
pub enum After {
    /// A fixed time, for example `50ms`.
    #[display("{}", crate::duration::format(*_0))]
    Time(Duration),
    /// A percentile of the upstream's recent response times, for example `p95`.
    #[display("p{_0}")]
    Percentile(u8),
}

impl Serialize for After {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for After {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text = Cow::<'de, str>::deserialize(from)?;
        let percent = text.strip_prefix('p').and_then(|percent| percent.parse().ok());
        let after =
            percent.map(Self::Percentile).or_else(|| crate::duration::parse(&text).ok().map(Self::Time));
        let bad = || format!("{text:?} is neither a time, as 50ms, nor a percentile, as p95");
        after.ok_or_else(|| de::Error::custom(bad()))
    }
}

inline_schema!(After, "After", {
    "type": "string",
    "pattern": format!("^(p[0-9]+|{})$", crate::duration::PATTERN),
    "examples": ["50ms", "p95"],
});

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_is_a_time_or_a_percentile() {
        for (text, want) in [("50ms", After::Time(Duration::from_millis(50))), ("p95", After::Percentile(95))]
        {
            let read: Hedge = serde_json::from_str(&format!(r#"{{"after":"{text}"}}"#)).unwrap();
            assert_eq!(read, Hedge { after: want, floor: Duration::from_millis(10), max: 1 });
            let written = serde_json::to_string(&read).unwrap();
            assert_eq!(written, format!(r#"{{"after":"{text}","floor":"10ms","max":1}}"#));
        }
        for bad in [r#""95""#, r#""p""#, r#""p-1""#, r#""p99.9""#, r#""p256""#, "95", r#""""#, "null"] {
            assert!(serde_json::from_str::<After>(bad).is_err(), "{bad}");
        }
        assert!(serde_json::from_str::<Hedge>("{}").is_err());
    }
}
