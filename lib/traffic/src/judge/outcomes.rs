//! The ways in which a request can end.

use std::{iter::Sum, ops::AddAssign};

use serde::{Deserialize, Serialize};

use super::proportion::Proportion;

/// A kind of responses that can replace successes. The worst kind comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Symptom {
    /// Server errors: see [`Record::is_error`](crate::Record::is_error).
    Errors,
    /// 4xx responses, and other failures that are the client's fault.
    ClientErrors,
    /// Redirects and responses to preflights, which only lead to another request.
    Redirects,
    /// Successes that take twice the usual p95, and at least 50 ms more.
    Slow,
}

impl Symptom {
    pub(super) const ALL: [Self; 4] = [
        Self::Errors,
        Self::ClientErrors,
        Self::Redirects,
        Self::Slow,
    ];

    /// True if any client can add such responses, without taking a success from another client.
    pub(super) fn can_be_added(self) -> bool {
        matches!(self, Self::ClientErrors | Self::Redirects)
    }

    /// The minimum rise above a `usual` share that is reported: a fraction of the good responses.
    pub(super) fn margin(self, usual: f64) -> f64 {
        let fraction = match self {
            Self::Errors => 0.01,
            Self::ClientErrors | Self::Redirects => 0.05,
            Self::Slow => 0.1,
        };
        fraction * (1.0 - usual)
    }
}

/// Request counts by outcome. The index is the [`Symptom`]; the last element counts the requests
/// without one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Outcomes(pub(super) [u64; Symptom::ALL.len() + 1]);

impl Outcomes {
    /// The index of the requests without a symptom.
    const NO_SYMPTOM: usize = Symptom::ALL.len();

    pub(super) fn add(&mut self, symptom: Option<Symptom>, count: u32) {
        let index = symptom.map_or(Self::NO_SYMPTOM, |symptom| symptom as usize);
        self.0[index] += u64::from(count);
    }

    /// The number of all requests.
    #[must_use]
    pub fn requests(self) -> u64 {
        self.0.iter().sum()
    }

    /// The number of requests with this symptom.
    #[must_use]
    pub fn bad(self, symptom: Symptom) -> u64 {
        self.0[symptom as usize]
    }

    /// The number of successful responses, whether fast or slow.
    #[must_use]
    pub fn successes(self) -> u64 {
        self.0[Self::NO_SYMPTOM] + self.bad(Symptom::Slow)
    }

    /// The number of responses that this symptom could replace. Some routes serve only redirects,
    /// so these are better than a failure.
    #[must_use]
    pub fn good(self, symptom: Symptom) -> u64 {
        match symptom {
            Symptom::Errors | Symptom::ClientErrors => {
                self.successes() + self.bad(Symptom::Redirects)
            }
            Symptom::Redirects => self.successes(),
            Symptom::Slow => self.0[Self::NO_SYMPTOM],
        }
    }

    /// The responses with this symptom, relative to the responses that they could replace.
    pub(super) fn proportion(self, symptom: Symptom) -> Proportion {
        Proportion {
            bad: self.bad(symptom),
            all: self.bad(symptom) + self.good(symptom),
        }
    }

    /// True if clearly more of these requests are served than of the `other` requests.
    pub(super) fn is_better_than(self, other: Self) -> bool {
        /// The significance threshold, in standard deviations.
        const Z_SCORE_MIN: f64 = 3.0;

        // Redirects count as served only if there is nothing better.
        let has_successes = self.successes() + other.successes() > 0;
        let served = |outcomes: Self| {
            if has_successes {
                outcomes.successes()
            } else {
                outcomes.bad(Symptom::Redirects)
            }
        };
        let unserved = |outcomes: Self| Proportion {
            bad: outcomes.requests() - served(outcomes),
            all: outcomes.requests(),
        };
        // The symptom only selects the margin.
        unserved(other).has_risen(Symptom::ClientErrors, unserved(self), Z_SCORE_MIN)
    }
}

impl Sum for Outcomes {
    fn sum<I: Iterator<Item = Self>>(parts: I) -> Self {
        let mut sum = Self::default();
        for part in parts {
            sum += part;
        }
        sum
    }
}

impl AddAssign for Outcomes {
    fn add_assign(&mut self, other: Self) {
        for (sum, count) in self.0.iter_mut().zip(other.0) {
            *sum += count;
        }
    }
}
