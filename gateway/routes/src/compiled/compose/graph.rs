//! The order of the steps of a composition: which steps must finish before a step can start.

use std::fmt;

/// A bitset of steps. Steps are identified by their index when sorted by name.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub struct StepSet(u32);

impl StepSet {
    /// The set without steps.
    pub const EMPTY: Self = Self(0);
    /// The maximum number of steps in a set.
    pub(crate) const STEPS_MAX: usize = u32::BITS as usize;

    /// Creates the set of one step, which must be less than [`STEPS_MAX`](Self::STEPS_MAX).
    pub(crate) const fn single(step: usize) -> Self {
        Self(1 << step)
    }

    /// True if the set has the step with this index.
    pub const fn contains(self, step: usize) -> bool {
        self.0 & Self::single(step).0 != 0
    }

    /// True if this set is a subset of `other`.
    pub const fn is_subset(self, other: Self) -> bool {
        self.0 & !other.0 == 0
    }

    /// Adds the step with this index.
    pub fn insert(&mut self, step: usize) {
        *self = self.with(Self::single(step));
    }

    /// Returns the union of both sets.
    #[must_use]
    pub(crate) const fn with(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Returns the steps, lowest first.
    pub(crate) fn iter(self) -> impl Iterator<Item = usize> {
        let mut rest = self.0;
        std::iter::from_fn(move || {
            let step = rest.trailing_zeros() as usize;
            // Clears the lowest set bit. If no bit was set, `step` is 32.
            rest &= rest.wrapping_sub(1);
            (step < Self::STEPS_MAX).then_some(step)
        })
    }
}

impl fmt::Debug for StepSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.iter()).finish()
    }
}

/// The properties of a step that determine the execution order.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct StepConstraints {
    /// The steps that this step references in an expression or in `after`.
    pub(crate) needs: StepSet,
    /// True if the step's requests have side effects.
    pub(crate) writes: bool,
    pub(crate) optional: bool,
}

/// Why the steps have no valid execution order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum OrderError {
    /// Each of these steps needs the next one, and the last needs the first.
    Cycle(Vec<usize>),
    /// Two steps that write could run in any order.
    Writes(usize, usize),
}

/// Returns, for each step, the steps that must finish before it starts. These are the steps that it
/// needs. A step that writes also waits for all required steps that only read, unless they need
/// this step.
pub(crate) fn order(steps: &[StepConstraints]) -> Result<Vec<StepSet>, OrderError> {
    let ancestors = ancestors(steps)?;
    let writers: Vec<usize> = (0..steps.len())
        .filter(|step| steps[*step].writes)
        .collect();
    for (position, &first) in writers.iter().enumerate() {
        for &second in &writers[position + 1..] {
            if !ancestors[first].contains(second) && !ancestors[second].contains(first) {
                return Err(OrderError::Writes(first, second));
            }
        }
    }

    // This adds no cycle: the writing steps have an order, and a writing step waits only for
    // reading steps that don't need it.
    let mut waits: Vec<StepSet> = steps.iter().map(|step| step.needs).collect();
    for writer in writers {
        for (index, step) in steps.iter().enumerate() {
            if !step.writes && !step.optional && !ancestors[index].contains(writer) {
                waits[writer].insert(index);
            }
        }
    }
    Ok(waits)
}

/// Returns the transitive dependencies of each step.
fn ancestors(steps: &[StepConstraints]) -> Result<Vec<StepSet>, OrderError> {
    let mut ancestors: Vec<StepSet> = steps.iter().map(|step| step.needs).collect();
    // Each round reaches ancestors at least one step further away.
    for _ in 0..steps.len() {
        for step in 0..steps.len() {
            let reached = ancestors[step];
            for ancestor in reached.iter() {
                ancestors[step] = ancestors[step].with(ancestors[ancestor]);
            }
        }
    }

    match (0..steps.len()).find(|step| ancestors[*step].contains(*step)) {
        Some(step) => Err(OrderError::Cycle(shortest_cycle(steps, step))),
        None => Ok(ancestors),
    }
}

/// Returns the shortest cycle through `first`, which must be part of a cycle.
fn shortest_cycle(steps: &[StepConstraints], first: usize) -> Vec<usize> {
    // A breadth-first search, so shorter paths come first.
    let mut paths = std::collections::VecDeque::from([vec![first]]);
    let mut seen = StepSet::single(first);
    while let Some(path) = paths.pop_front() {
        let needs = path
            .last()
            .map_or(StepSet::EMPTY, |last| steps[*last].needs);
        if needs.contains(first) {
            return path;
        }
        for next in needs.iter() {
            if !seen.contains(next) {
                seen.insert(next);
                paths.push_back(path.iter().copied().chain([next]).collect());
            }
        }
    }
    vec![first]
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn step(needs: &[usize], writes: bool, optional: bool) -> StepConstraints {
        let needs = needs
            .iter()
            .fold(StepSet::EMPTY, |all, step| all.with(StepSet::single(*step)));
        StepConstraints {
            needs,
            writes,
            optional,
        }
    }

    fn reads(needs: &[usize]) -> StepConstraints {
        step(needs, false, false)
    }

    fn sets(order: &[StepSet]) -> Vec<Vec<usize>> {
        order.iter().map(|set| set.iter().collect()).collect()
    }

    #[test]
    fn a_step_waits_only_for_the_steps_that_it_needs() {
        let order = order(&[reads(&[]), reads(&[0]), reads(&[]), reads(&[1, 2])]).unwrap();
        assert_eq!(sets(&order), [vec![], vec![0], vec![], vec![1, 2]]);
    }

    #[test]
    fn a_write_waits_for_required_reads_that_do_not_need_it() {
        let facts = [
            step(&[], true, false),
            reads(&[]),
            reads(&[0]),
            step(&[], false, true),
            step(&[0], true, false),
        ];
        assert_eq!(
            sets(&order(&facts).unwrap()),
            [vec![1], vec![], vec![0], vec![], vec![0, 1, 2]]
        );
    }

    #[test]
    fn cycles_and_unordered_writes_are_found() {
        let cycle = order(&[reads(&[]), reads(&[3]), reads(&[1, 0]), reads(&[0, 2])]);
        assert_eq!(cycle, Err(OrderError::Cycle(vec![1, 3, 2])));
        assert_eq!(order(&[reads(&[0])]), Err(OrderError::Cycle(vec![0])));
        let writes = [step(&[], true, false), reads(&[0]), step(&[], true, false)];
        assert_eq!(order(&writes), Err(OrderError::Writes(0, 2)));
    }

    proptest! {
        #[test]
        fn every_order_lets_all_steps_run_and_only_one_write(
            random in proptest::collection::vec(
                (any::<u32>(), any::<u32>(), any::<bool>(), any::<bool>()), 1..=32,
            ),
        ) {
            let earlier = |step: usize| StepSet::single(step).0 - 1;
            let facts: Vec<_> = random
                .iter()
                .enumerate()
                .map(|(step, (one, other, writes, optional))| StepConstraints {
                    needs: StepSet(one & other & earlier(step)),
                    writes: *writes,
                    optional: *optional,
                })
                .collect();
            let Ok(order) = order(&facts) else {
                return Ok(());
            };
            let mut done = StepSet::EMPTY;
            let mut rounds = 0;
            while done.iter().count() < facts.len() {
                let ready = (0..facts.len())
                    .filter(|step| !done.contains(*step) && order[*step].is_subset(done));
                let ready: Vec<_> = ready.collect();
                prop_assert!(!ready.is_empty(), "stuck after {done:?}");
                prop_assert!(ready.iter().filter(|step| facts[**step].writes).count() <= 1);
                for step in ready {
                    done.insert(step);
                }
                rounds += 1;
            }
            prop_assert!(rounds <= facts.len());
        }
    }
}
