//! A route's weighted traffic split between upstreams.

use model::{Name, Route};
use smallvec::SmallVec;

/// Upstreams with weights.
#[derive(Debug)]
pub struct Weighted {
    /// Each upstream with its cumulative weight.
    choices: SmallVec<[(Name, u32); 1]>,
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
        let mut before = 0;
        let mut words = Vec::with_capacity(self.choices.len());
        for (name, sum) in &self.choices {
            let weight = sum - before;
            before = *sum;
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
        let mut before = 0;
        self.choices
            .iter()
            .filter(move |(_, sum)| std::mem::replace(&mut before, *sum) < *sum)
            .map(|(name, _)| name)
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
        let total = u64::from(self.choices.last()?.1);
        let point = ((turn.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 32) * total) >> 32;
        self.choices.iter().find(|(_, sum)| point < u64::from(*sum)).map(|(name, _)| name)
    }
}
