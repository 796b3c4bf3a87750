//! Finds equal values among many.

use std::{
    collections::HashMap,
    hash::{BuildHasher, RandomState},
};

use smallvec::SmallVec;

use super::Value;
use crate::{EvalError, cost::Cost};

/// A list of values with a hash index, for fast lookup of equal values.
#[derive(Default)]
pub(crate) struct Index {
    values: Vec<Value>,
    /// The positions of values by their hash. It is empty while there are few values.
    positions: HashMap<u64, SmallVec<usize, 2>>,
    hasher: RandomState,
}

/// Up to this many values, a linear search is faster than hashing.
const LINEAR_SEARCH_MAX: usize = 8;
/// The fixed costs of appending a value, of entering it into the hash map, and of hashing it.
const APPEND_TICKS: u64 = 4;
const INSERT_TICKS: u64 = 8;
const HASH_TICKS: u64 = 2;

impl Index {
    /// Returns the position of an equal value.
    pub(crate) fn find(
        &self,
        value: &Value,
        cost: &mut Cost<'_>,
    ) -> Result<Option<usize>, EvalError> {
        if self.values.len() <= LINEAR_SEARCH_MAX {
            for (position, candidate) in self.values.iter().enumerate() {
                cost.spend(1)?;
                if candidate.equals(value, cost)? {
                    return Ok(Some(position));
                }
            }
            return Ok(None);
        }

        let hash = self.hash(value, cost)?;
        let Some(positions) = self.positions.get(&hash) else {
            return Ok(None);
        };
        for position in positions {
            cost.spend(1)?;
            if self.values[*position].equals(value, cost)? {
                return Ok(Some(*position));
            }
        }
        Ok(None)
    }

    /// Adds a value at the end.
    pub(crate) fn add(&mut self, value: Value, cost: &mut Cost<'_>) -> Result<(), EvalError> {
        cost.spend(APPEND_TICKS)?;
        self.values.push(value);

        let first_unindexed = match self.values.len() {
            0..=LINEAR_SEARCH_MAX => return Ok(()),
            // The list has just outgrown the linear search, so all values need indexing.
            count if count == LINEAR_SEARCH_MAX + 1 => 0,
            count => count - 1,
        };
        for position in first_unindexed..self.values.len() {
            cost.spend(INSERT_TICKS)?;
            let hash = self.hash(&self.values[position], cost)?;
            self.positions.entry(hash).or_default().push(position);
        }
        Ok(())
    }

    /// Returns the values in their order.
    pub(crate) fn values(&self) -> &[Value] {
        &self.values
    }

    /// Returns all values.
    pub(crate) fn into_values(self) -> Vec<Value> {
        self.values
    }

    /// Hashes a value. Equal values have equal hashes.
    fn hash(&self, value: &Value, cost: &mut Cost<'_>) -> Result<u64, EvalError> {
        cost.spend(HASH_TICKS)?;
        if let Some(text) = value.read_text(cost)? {
            cost.spend_reading(text.len())?;
            return Ok(self.hasher.hash_one(&*text));
        }
        if let Some(number) = value.read_number(cost)? {
            // Adding 0 turns -0 into 0.
            let bits = (number.to_double() + 0.0).to_bits();
            return Ok(self.hasher.hash_one(bits));
        }
        // Other values share one hash per type. `find` charges for each comparison.
        Ok(self.hasher.hash_one(value.type_of().name()))
    }
}
