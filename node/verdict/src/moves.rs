//! The requests that a change has moved, from where to where.
//!
//! Only the router can tell that: `gateway_check::reroutes` routes sampled requests with and
//! without the change. A plan and a guard use the requests before the change. `doctor` and
//! `traffic --compare` use those since the change, so the deletion of an idle route moves nothing.

use std::collections::BTreeSet;

use model::{Name, api::Reroute, rollout::NO_ROUTE};
use traffic::NONE;

/// Pairs of a *source* route and a *receiver*, which now gets some requests of the source.
/// [`NONE`] stands for no route.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Moves(BTreeSet<(String, String)>);

/// Returns the name that the statistics have for a route of a guard.
pub(crate) fn counted_name(route: &str) -> &str {
    if route == NO_ROUTE { NONE } else { route }
}

impl<'a> FromIterator<(&'a str, &'a str)> for Moves {
    fn from_iter<I: IntoIterator<Item = (&'a str, &'a str)>>(pairs: I) -> Self {
        let mut moves = BTreeSet::new();
        for (from, to) in pairs {
            if from != to {
                moves.insert((counted_name(from).to_owned(), counted_name(to).to_owned()));
            }
        }
        Self(moves)
    }
}

impl Moves {
    /// Takes the routes of each reroute.
    pub fn new(reroutes: &[Reroute]) -> Self {
        let pairs = reroutes.iter().map(|Reroute { from, to, .. }| {
            let from = from.as_ref().map_or(NONE, Name::as_str);
            (from, to.as_ref().map_or(NONE, Name::as_str))
        });
        pairs.collect()
    }

    /// Reads the [sets](Self::sets) of a guard. Each route is a source of all that follow it.
    pub fn from_sets(sets: &[Vec<String>]) -> Self {
        let mut pairs = Vec::new();
        for set in sets {
            for (index, from) in set.iter().enumerate() {
                pairs.extend(set[index..].iter().map(|to| (from.as_str(), to.as_str())));
            }
        }
        pairs.into_iter().collect()
    }

    /// Returns the [connected](Self::connected) routes as a guard stores them: the sources, then
    /// the receivers, and [`NO_ROUTE`] last.
    pub fn sets(&self) -> Vec<Vec<String>> {
        let mut sets = self.connected();
        for set in &mut sets {
            set.sort_by_key(|route| {
                (
                    route == NONE,
                    self.is_receiver(route),
                    !self.is_source(route),
                )
            });
            if let Some(last) = set.last_mut().filter(|route| *route == NONE) {
                NO_ROUTE.clone_into(last);
            }
        }
        sets
    }

    /// Returns the sets of routes that exchange requests, whose traffic is only comparable as a
    /// sum. The moves `a` to `b`, `b` to `c` and `x` to `y` give `[a, b, c]` and `[x, y]`.
    pub fn connected(&self) -> Vec<Vec<String>> {
        let mut sets: Vec<BTreeSet<String>> = Vec::new();
        for (from, to) in &self.0 {
            let mut joined = BTreeSet::from([from.clone(), to.clone()]);
            let connected: Vec<_> = sets
                .extract_if(.., |set| !set.is_disjoint(&joined))
                .collect();
            joined.extend(connected.into_iter().flatten());
            sets.push(joined);
        }
        sets.into_iter().map(Vec::from_iter).collect()
    }

    /// Returns the routes from which `receiver` has got requests. [`NONE`] is not among them,
    /// because requests without a route had nothing to lose.
    pub fn sources_of(&self, receiver: &str) -> impl Iterator<Item = &str> {
        let pairs = self.0.iter();
        pairs
            .filter(move |(from, to)| to == counted_name(receiver) && from != NONE)
            .map(|(from, _)| from.as_str())
    }

    /// Returns the routes that have got requests from `source`, also [`NONE`].
    pub fn receivers_of(&self, source: &str) -> impl Iterator<Item = &str> {
        let pairs = self.0.iter();
        pairs
            .filter(move |(from, _)| from == source)
            .map(|(_, to)| to.as_str())
    }

    /// True if the route has got requests from another route.
    pub(crate) fn is_receiver(&self, route: &str) -> bool {
        self.sources_of(route).next().is_some()
    }

    /// True if requests have left the route.
    pub(crate) fn is_source(&self, route: &str) -> bool {
        self.0.iter().any(|(from, _)| from == route)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routes_that_exchange_requests_form_one_set() {
        let moves = Moves::from_iter([("a", "b"), ("c", NONE), ("x", "y"), ("b", "c")]);
        let sets = moves.sets();
        assert_eq!(sets, [vec!["a", "b", "c", NO_ROUTE], vec!["x", "y"]]);
        assert_eq!(Moves::from_sets(&sets).sets(), sets);
    }

    #[test]
    fn the_sets_of_a_guard_keep_the_direction() {
        for pair in [("a", "b"), ("b", "a"), ("a", NONE)] {
            let moves = Moves::from_iter([pair]);
            assert_eq!(Moves::from_sets(&moves.sets()), moves);
        }
    }

    #[test]
    fn only_requests_that_had_a_route_make_a_receiver() {
        let moves = Moves::from_iter([(NONE, "new"), ("old", NONE)]);
        let receivers = ["new", "old", NO_ROUTE].map(|route| moves.is_receiver(route));
        assert_eq!(receivers, [false, false, true]);
    }
}
