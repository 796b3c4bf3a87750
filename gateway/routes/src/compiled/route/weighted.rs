//! A route's weighted traffic split between upstreams.

use http::HeaderMap;
use model::{Name, Route};
use smallvec::SmallVec;

use crate::compiled::CompiledConfig;

/// Describes an entry that has `respond` instead of an upstream.
pub(super) const FIXED_RESPONSE: &str = "a fixed response";
/// 2⁶⁴ divided by the golden ratio, the factor of Fibonacci hashing.
const GOLDEN_RATIO: u64 = 0x9E37_79B9_7F4A_7C15;

/// Upstreams with weights.
#[derive(Debug)]
pub struct Weighted {
    choices: SmallVec<Choice, 1>,
}

/// One entry of the split.
#[derive(Debug)]
struct Choice {
    /// `None` for a fixed response.
    upstream: Option<Name>,
    weight: u32,
}

/// The entries of a route's `upstreams` that may get a request, as one bit for each index. A route
/// has at most 64 entries.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Candidates(u64);

impl Candidates {
    pub(super) fn insert(&mut self, index: usize) {
        self.0 |= Self::bit(index);
    }

    pub(super) fn is_empty(self) -> bool {
        self.0 == 0
    }

    fn contains(self, index: usize) -> bool {
        (self.0 & Self::bit(index)) != 0
    }

    /// Returns the bit of an index. An index beyond the limit gets none, so the shift can't
    /// overflow.
    fn bit(index: usize) -> u64 {
        if index < u64::BITS as usize {
            1 << index
        } else {
            0
        }
    }
}

impl Weighted {
    pub(super) fn compile(spec: &Route) -> Self {
        let single = spec.upstream.iter().map(|name| (Some(name), 1));
        let splits = spec
            .upstreams
            .iter()
            .map(|choice| (choice.upstream.as_ref(), u32::from(choice.weight)));
        Self::new(single.chain(splits))
    }

    /// Creates the list from names and weights. An entry without a name has a fixed response.
    pub(crate) fn new<'n>(shares: impl Iterator<Item = (Option<&'n Name>, u32)>) -> Self {
        let mut choices = SmallVec::<Choice, 1>::new();
        let mut total = 0_u32;
        for (name, weight) in shares {
            // The sum of all weights must not overflow.
            let weight = weight.min(u32::MAX - total);
            total += weight;
            choices.push(Choice {
                upstream: name.cloned(),
                weight,
            });
        }
        Self { choices }
    }

    /// Describes the destination.
    pub fn describe(&self) -> String {
        let mut entries = Vec::with_capacity(self.choices.len());
        for (index, weight) in self.shares(None) {
            let name = self.upstream(index).map_or(FIXED_RESPONSE, Name::as_str);
            entries.push(if self.choices.len() == 1 {
                name.to_owned()
            } else {
                format!("{name} (weight {weight})")
            });
        }
        format!("forward to {}", entries.join(", "))
    }

    /// Returns all upstreams.
    pub(super) fn all(&self) -> impl Iterator<Item = &Name> {
        self.choices
            .iter()
            .filter_map(|choice| choice.upstream.as_ref())
    }

    pub(super) fn all_mut(&mut self) -> impl Iterator<Item = &mut Name> {
        self.choices
            .iter_mut()
            .filter_map(|choice| choice.upstream.as_mut())
    }

    /// Returns the upstream of an entry, or `None` if the entry has a fixed response.
    #[inline]
    pub fn upstream(&self, index: usize) -> Option<&Name> {
        self.choices.get(index)?.upstream.as_ref()
    }

    /// Returns the upstreams with a weight above 0.
    pub(crate) fn upstreams(&self) -> impl Iterator<Item = &Name> {
        self.entries_among(None)
            .filter_map(|index| self.upstream(index))
    }

    /// Returns the indexes of the `candidates` whose weight is above 0. With `None`, all entries
    /// are candidates.
    pub fn entries_among(&self, candidates: Option<Candidates>) -> impl Iterator<Item = usize> {
        self.shares(candidates)
            .filter(|(_, weight)| *weight > 0)
            .map(|(index, _)| index)
    }

    /// Returns the index and the weight of each candidate. With `None`, all entries are candidates.
    fn shares(&self, candidates: Option<Candidates>) -> impl Iterator<Item = (usize, u32)> {
        self.choices
            .iter()
            .map(|choice| choice.weight)
            .enumerate()
            .filter(move |(index, _)| candidates.is_none_or(|set| set.contains(*index)))
    }

    /// Selects an upstream. `turn` is a counter that increases by one for each request. Returns
    /// `None` if all weights are 0, or if the selected entry has a fixed response.
    ///
    /// The counter is multiplied by the golden ratio, so that successive requests alternate evenly
    /// between the upstreams.
    pub fn pick(&self, turn: u64) -> Option<&Name> {
        self.upstream(self.pick_among(None, turn)?)
    }

    /// Returns the entry that has the request's sticky session, if it must replace the `picked`
    /// one.
    pub fn find_session(
        &self,
        compiled: &CompiledConfig,
        picked: usize,
        candidates: Option<Candidates>,
        headers: &HeaderMap,
    ) -> Option<usize> {
        if self.choices.len() == 1 {
            return None;
        }

        // An entry that sets no cookie keeps its share. Otherwise it would lose all its clients.
        let picked_upstream = self.upstream(picked)?;
        let is_sticky = compiled.upstream(picked_upstream)?.spec.sticky.is_some();
        if !is_sticky {
            return None;
        }

        for index in self.entries_among(candidates) {
            if let Some(name) = self.upstream(index)
                && compiled.has_session(name, headers)
            {
                return (name != picked_upstream).then_some(index);
            }
        }
        None
    }

    /// Like [`pick`](Self::pick), but returns the index of the entry, and selects among the
    /// candidates if there are any.
    #[inline]
    pub fn pick_among(&self, candidates: Option<Candidates>, turn: u64) -> Option<usize> {
        // Most routes have a single upstream.
        if let [only] = &*self.choices
            && only.weight > 0
            && candidates.is_none()
        {
            return Some(0);
        }

        // Each entry owns a range that is as long as its weight. Find the range with the point.
        let total = self.shares(candidates).map(|(_, weight)| weight).sum();
        let point = spread(turn, total);
        let mut range_end = 0;
        for (index, weight) in self.shares(candidates) {
            range_end += u64::from(weight);
            if point < range_end {
                return Some(index);
            }
        }
        None
    }
}

/// Maps successive turns evenly to the numbers below `total`.
fn spread(turn: u64, total: u32) -> u64 {
    // The upper half of the product is a fraction of 2³², which is then scaled to `total`.
    let fraction = turn.wrapping_mul(GOLDEN_RATIO) >> 32;
    (fraction * u64::from(total)) >> 32
}
