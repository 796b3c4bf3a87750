//! The ways in which a request can end.

use std::ops::AddAssign;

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

/// The number of requests with each symptom, and then the number of those without one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Outcomes(pub(super) [u64; Symptom::ALL.len() + 1]);

impl Outcomes {
    /// The index of the requests without a symptom.
    const FAST: usize = Symptom::ALL.len();

    pub(super) fn add(&mut self, symptom: Option<Symptom>, count: u32) {
        self.0[symptom.map_or(Self::FAST, |symptom| symptom as usize)] += u64::from(count);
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

    pub(super) fn successes(self) -> u64 {
        self.0[Self::FAST] + self.bad(Symptom::Slow)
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
            Symptom::Slow => self.0[Self::FAST],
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
        const Z_SCORE_MIN: f64 = 2.0;
        // Redirects count as served only if there is nothing better.
        let symptom = if self.successes() + other.successes() == 0 {
            Symptom::Errors
        } else {
            Symptom::Redirects
        };
        let unserved = |outcomes: Self| Proportion {
            bad: outcomes.requests() - outcomes.good(symptom),
            all: outcomes.requests(),
        };
        // The symptom only selects the margin.
        unserved(other).has_risen(Symptom::ClientErrors, unserved(self), Z_SCORE_MIN)
    }
}

impl AddAssign for Outcomes {
    fn add_assign(&mut self, other: Self) {
        for (sum, count) in self.0.iter_mut().zip(other.0) {
            *sum += count;
        }
    }
}
