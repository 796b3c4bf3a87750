//! Hedging: a request without a response is also sent to a second target.

use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Sends a slow request to further targets, and uses the response that arrives first (J. Dean, L.
/// A. Barroso, "The Tail at Scale", Communications of the ACM 56, 2013).
///
/// The additional requests count as retries: the number of attempts, the budget and the conditions
/// of [`super::Retry`] apply.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Hedge {
    /// The time without a response after which the request is sent to another target.
    #[serde(with = "crate::duration::Text")]
    #[schemars(extend("x-minimum" = "1ms"))]
    pub after: Duration,
    /// The maximum number of additional targets, up to `retry.attempts`. Each is used after another
    /// period of `after`.
    #[serde(default = "Hedge::max_default")]
    #[schemars(range(min = 1, max = 4))]
    pub max: u32,
}

impl Hedge {
    fn max_default() -> u32 {
        1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_is_a_required_duration() {
        let read: Hedge = serde_json::from_str(r#"{"after":"50ms"}"#).unwrap();
        assert_eq!(
            read,
            Hedge {
                after: Duration::from_millis(50),
                max: 1
            }
        );
        assert_eq!(
            serde_json::to_string(&read).unwrap(),
            r#"{"after":"50ms","max":1}"#
        );

        for bad in [
            "{}",
            r#"{"after":"95"}"#,
            r#"{"after":95}"#,
            r#"{"after":""}"#,
            r#"{"after":null}"#,
        ] {
            assert!(serde_json::from_str::<Hedge>(bad).is_err(), "{bad}");
        }
    }
}
