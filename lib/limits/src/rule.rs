//! The definition of a limit, and what a request asks of it.

use std::{num::NonZeroU64, time::Duration};

use base::random::mix_bits;
use serde::{Deserialize, Serialize};

use crate::Timestamp;

/// The digest of whatever is counted together, such as one consumer under one limit.
///
/// It must be the same on all nodes, and keyed with a secret, so that clients can't choose it.
/// Rules with different timeframes need different keys.
pub type Key = NonZeroU64;

/// What a request asks of a limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Request {
    /// The key that is charged.
    pub key: Key,
    /// The limit of the key. A changed limit keeps the counts.
    pub rule: Rule,
    /// How much of the limit the request uses. Most requests cost 1.
    pub cost: u32,
}

/// A limit, and for how long a request counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rule {
    limit: u32,
    timeframe: Timeframe,
    policy: PolicyId,
}

/// For how long a request counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Timeframe {
    /// A rate limit: for one window from the time of the request.
    Window {
        /// The length of the window, in milliseconds.
        length_ms: u32,
        /// Which nodes count together.
        scope: Scope,
    },
    /// A quota: until the end of a calendar period. All nodes count together.
    Period(Period),
    /// A concurrency limit: until the request ends.
    InFlight(Scope),
    /// A ban: like [`Self::Window`], but only failed requests count.
    FailureWindow {
        /// The length of the window, in milliseconds.
        length_ms: u32,
        /// Which nodes count together.
        scope: Scope,
    },
}

/// Which nodes count together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Scope {
    /// All nodes that reach each other.
    Cluster,
    /// Each node has the whole limit for itself.
    Node,
}

/// A calendar period, such as a month. Each period needs a key of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Period {
    /// The hour in which the period begins, counted from the Unix epoch.
    pub number: u32,
    /// The minute at which the period ends, counted from the Unix epoch.
    pub ends_at_minute: u32,
}

impl Period {
    /// How long after the end of a period nodes still report its counts.
    pub const END_GRACE: Duration = Duration::from_secs(300);

    /// Returns the end of the period.
    pub fn ends_at(self) -> Timestamp {
        Timestamp::EPOCH + Duration::from_mins(self.ends_at_minute.into())
    }

    /// True if the period and its [`Self::END_GRACE`] have ended, so no node adds counts anymore.
    pub fn is_over(self, now: Timestamp) -> bool {
        self.ends_at() + Self::END_GRACE < now
    }
}

/// The digest of a policy's name. When the table is full, eviction shares it evenly among policies.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PolicyId(u32);

impl PolicyId {
    /// Returns the id of the policy with this name, which is the same on all nodes.
    pub fn from_name(name: &str) -> Self {
        let digest = name
            .bytes()
            .fold(1, |digest, byte| mix_bits(digest ^ u64::from(byte)));
        Self((digest >> 32) as u32)
    }

    /// Returns the id of the same policy with `shadow`. So the end of `shadow` changes the rule on
    /// all nodes, which cancels the debts.
    pub fn in_shadow(self) -> Self {
        Self(!self.0)
    }
}

impl Rule {
    /// The maximum limit.
    pub const LIMIT_MAX: u32 = 1 << 30;
    /// The maximum window.
    pub const WINDOW_MAX: Duration = Duration::from_hours(24);
    /// The shortest window whose counts can be reset. A shorter one is over before a reset applies.
    const LONG_WINDOW_MIN: Duration = Duration::from_secs(10);

    /// Creates a rule. Returns `None` if the limit or the window is 0 or too large.
    pub fn new(limit: u32, timeframe: Timeframe, policy: PolicyId) -> Option<Self> {
        let rule = Self {
            limit,
            timeframe,
            policy,
        };
        rule.is_valid().then_some(rule)
    }

    /// True if the limit and the window are in range. A rule from a peer may have any values.
    pub(crate) fn is_valid(self) -> bool {
        let has_valid_timeframe = self
            .window()
            .is_none_or(|window| !window.is_zero() && window <= Self::WINDOW_MAX);
        has_valid_timeframe && (1..=Self::LIMIT_MAX).contains(&self.limit)
    }

    /// Returns the same limit for another calendar period.
    pub fn for_period(self, period: Period) -> Self {
        Self {
            timeframe: Timeframe::Period(period),
            ..self
        }
    }

    /// Returns the same limit and window for failed requests. A rule without a window is unchanged.
    pub fn for_failures(self) -> Self {
        let Timeframe::Window { length_ms, scope } = self.timeframe else {
            return self;
        };
        Self {
            timeframe: Timeframe::FailureWindow { length_ms, scope },
            ..self
        }
    }

    /// Returns the same rule with at least this limit.
    pub(crate) fn raised_to(self, limit: u32) -> Self {
        Self {
            limit: self.limit.max(limit),
            ..self
        }
    }

    /// Returns the maximum sum of the costs that count at one time.
    pub fn limit(self) -> u32 {
        self.limit
    }

    /// Returns for how long a request counts.
    pub fn timeframe(self) -> Timeframe {
        self.timeframe
    }

    /// Returns the policy that has the limit.
    pub fn policy(self) -> PolicyId {
        self.policy
    }

    /// Returns which nodes count together.
    pub fn scope(self) -> Scope {
        match self.timeframe {
            Timeframe::Window { scope, .. }
            | Timeframe::FailureWindow { scope, .. }
            | Timeframe::InFlight(scope) => scope,
            Timeframe::Period(_) => Scope::Cluster,
        }
    }

    /// Returns the length of the window, if this is a rate limit.
    pub fn window(self) -> Option<Duration> {
        match self.timeframe {
            Timeframe::Window { length_ms, .. } | Timeframe::FailureWindow { length_ms, .. } => {
                Some(Duration::from_millis(length_ms.into()))
            }
            Timeframe::Period(_) | Timeframe::InFlight(_) => None,
        }
    }

    /// Returns the calendar period, if this is a quota.
    pub fn period(self) -> Option<Period> {
        match self.timeframe {
            Timeframe::Period(period) => Some(period),
            Timeframe::Window { .. } | Timeframe::FailureWindow { .. } | Timeframe::InFlight(_) => {
                None
            }
        }
    }

    /// True for a concurrency limit.
    pub fn is_in_flight(self) -> bool {
        matches!(self.timeframe, Timeframe::InFlight(_))
    }

    /// True for a ban.
    pub fn counts_failures(self) -> bool {
        matches!(self.timeframe, Timeframe::FailureWindow { .. })
    }

    /// True for a rate limit whose counts can be reset.
    pub fn has_long_window(self) -> bool {
        self.window()
            .is_some_and(|window| window >= Self::LONG_WINDOW_MIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_numbers_are_refused() {
        for (limit, length_ms) in [
            (0, 1),
            (1, 0),
            (Rule::LIMIT_MAX + 1, 1),
            (1, u32::try_from(Rule::WINDOW_MAX.as_millis()).unwrap() + 1),
        ] {
            let timeframe = Timeframe::Window {
                length_ms,
                scope: Scope::Cluster,
            };
            assert_eq!(Rule::new(limit, timeframe, PolicyId::default()), None);
        }
    }

    #[test]
    fn the_largest_limit_and_window_are_valid_and_windows_from_10_s_are_long() {
        for (length_ms, is_long) in [
            (1, false),
            (9_999, false),
            (10_000, true),
            (86_400_000, true),
        ] {
            let timeframe = Timeframe::Window {
                length_ms,
                scope: Scope::Cluster,
            };
            let rule = Rule::new(Rule::LIMIT_MAX, timeframe, PolicyId::default()).unwrap();
            assert_eq!(rule.has_long_window(), is_long, "{length_ms}");
        }
    }
}
