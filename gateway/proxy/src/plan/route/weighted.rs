//! A route's weighted traffic split between upstreams.

use model::{Name, Route};
use smallvec::SmallVec;

/// Upstreams with weights.
#[derive(Debug)]
pub struct Weighted {
    /// Each upstream with its cumulative weight.
    choices: SmallVec<[(Name, u32); 1]>,
}

/// The entries of a route's `upstreams` that may get a request, as one bit for each index. A route
/// has at most 64 entries.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Candidates(u64);

impl Candidates {
    pub(super) fn insert(&mut self, index: usize) {
        self.0 |= Self::bit(index);
    }

    pub(super) fn is_empty(self) -> bool {
        self.0 == 0
    }

    fn contains(self, index: usize) -> bool {
        self.0 & Self::bit(index) != 0
    }

    fn bit(index: usize) -> u64 {
        if index < 64 { 1 << index } else { 0 }
    }
}

impl Weighted {
    pub(super) fn compile(spec: &Route) -> Self {
        let alone = spec.upstream.iter().map(|name| (name, 1));
        let several = spec.upstreams.iter().map(|choice| (&choice.upstream, u32::from(choice.weight)));
        Self::new(alone.chain(several))
    }

    /// Creates the list from names and weights.
    pub(crate) fn new<'n>(shares: impl Iterator<Item = (&'n Name, u32)>) -> Self {
        let mut sum = 0u32;
        let choices = shares.map(|(name, weight)| {
            sum = sum.saturating_add(weight);
            (name.clone(), sum)
        });
        Self { choices: choices.collect() }
    }

    /// Describes the destination.
    pub(crate) fn describe(&self) -> String {
        let mut words = Vec::with_capacity(self.choices.len());
        for (name, weight) in self.shares(None) {
            words.push(if self.choices.len() == 1 {
                name.to_string()
            } else {
                format!("{name} (weight {weight})")
            });
        }
        format!("forward to {}", words.join(", "))
    }

    /// Returns all upstreams.
    pub(super) fn all(&self) -> impl Iterator<Item = &Name> {
        self.choices.iter().map(|(name, _)| name)
    }

    pub(super) fn all_mut(&mut self) -> impl Iterator<Item = &mut Name> {
        self.choices.iter_mut().map(|(name, _)| name)
    }

    /// Returns the index of a name that [`pick`](Self::pick) or [`upstreams`](Self::upstreams) has
    /// returned.
    pub(super) fn index_of(&self, picked: &Name) -> Option<usize> {
        self.all().position(|name| std::ptr::eq(name, picked))
    }

    /// Returns the upstreams with a weight above 0.
    pub(crate) fn upstreams(&self) -> impl Iterator<Item = &Name> {
        self.upstreams_among(None)
    }

    /// Like [`upstreams`](Self::upstreams), but only the candidates if there are any.
    pub(crate) fn upstreams_among(&self, candidates: Option<Candidates>) -> impl Iterator<Item = &Name> {
        self.shares(candidates).filter(|(_, weight)| *weight > 0).map(|(name, _)| name)
    }

    /// Returns the candidates, or else all upstreams, with their weights.
    fn shares(&self, candidates: Option<Candidates>) -> impl Iterator<Item = (&Name, u32)> {
        let mut before = 0;
        self.choices.iter().enumerate().filter_map(move |(index, (name, sum))| {
            let weight = *sum - std::mem::replace(&mut before, *sum);
            candidates.is_none_or(|candidates| candidates.contains(index)).then_some((name, weight))
        })
    }

    /// Selects an upstream. `turn` is a counter that increases by one for each request. Returns
    /// `None` if all weights are 0.
    ///
    /// The counter is multiplied by the golden ratio, so that successive requests alternate evenly
    /// between the upstreams.
    pub fn pick(&self, turn: u64) -> Option<&Name> {
        if let [(name, 1..)] = &*self.choices {
            return Some(name);
        }
        let point = spread(turn, self.choices.last()?.1);
        self.choices.iter().find(|(_, sum)| point < u64::from(*sum)).map(|(name, _)| name)
    }

    /// Like [`pick`](Self::pick), but selects one of the candidates if there are any.
    #[inline]
    pub(crate) fn pick_among(&self, candidates: Option<Candidates>, turn: u64) -> Option<&Name> {
        if candidates.is_none() {
            return self.pick(turn);
        }
        let point = spread(turn, self.shares(candidates).map(|(_, weight)| weight).sum());
        let mut sum = 0;
        self.shares(candidates).find_map(|(name, weight)| {
            sum += u64::from(weight);
            (point < sum).then_some(name)
        })
    }
}

/// Maps successive turns evenly to the numbers below `total`.
fn spread(turn: u64, total: u32) -> u64 {
    ((turn.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 32) * u64::from(total)) >> 32
}
