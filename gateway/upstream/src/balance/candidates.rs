//! Draws an eligible endpoint from one level.

use crate::endpoint::{Endpoint, Level};

/// After this many draws of unavailable endpoints, the next available one is used regardless of its
/// weight.
const DRAWS_MAX: u64 = 16;

/// The endpoints of a level. All indexes are relative to the level.
pub(super) struct Candidates<'a, F> {
    pub(super) level: &'a Level,
    pub(super) endpoints: &'a [Endpoint],
    /// True for the index of an endpoint that may get the request.
    pub(super) is_eligible: F,
}

impl<F: Fn(usize) -> bool> Candidates<'_, F> {
    /// Draws until an endpoint is eligible. `draw` gets the number of the draw, from 0.
    pub(super) fn first_eligible(&self, draw: impl Fn(u64) -> usize) -> Option<usize> {
        let mut drawn = 0;
        for number in 0..DRAWS_MAX {
            drawn = draw(number);
            if (self.is_eligible)(drawn) {
                return Some(drawn);
            }
        }

        // Scan all endpoints, starting at the last draw.
        (drawn..self.level.draw.count())
            .chain(0..drawn)
            .find(|index| (self.is_eligible)(*index))
    }

    /// Draws an eligible endpoint at random, by weight.
    pub(super) fn at_random(&self) -> Option<usize> {
        self.first_eligible(|_| self.level.draw.at_random())
    }

    /// Draws two eligible endpoints, and returns the better one ("power of two choices").
    pub(super) fn better_of_two(
        &self,
        is_better: impl Fn(&Endpoint, &Endpoint) -> bool,
    ) -> Option<usize> {
        let (mut first, mut second) = self.level.draw.two_at_random();
        if !(self.is_eligible)(first) || !(self.is_eligible)(second) {
            first = self.at_random()?;
            second = self.at_random()?;
        }

        if first == second || is_better(&self.endpoints[first], &self.endpoints[second]) {
            Some(first)
        } else {
            Some(second)
        }
    }
}
