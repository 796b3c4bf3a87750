//! Limits the connections of a listener by evicting old ones.

use std::collections::{BTreeMap, VecDeque};

/// Tracks open connections by owner, such as a client address. `C` is a handle that can close a
/// connection.
///
/// A new connection is always admitted. At the limit, the oldest connection of the busiest owner is
/// closed. So an owner with too many connections only harms itself.
pub struct ConnectionLimiter<K, C> {
    max: usize,
    max_per_owner: usize,
    close: fn(&C),
    /// The oldest first.
    open: VecDeque<(K, C)>,
}

impl<K: Ord + Copy, C> ConnectionLimiter<K, C> {
    /// Allows `max` connections in total, and `max_per_owner` for each owner. Calls `close` for
    /// each evicted connection.
    pub fn new(max: usize, max_per_owner: usize, close: fn(&C)) -> Self {
        Self {
            max,
            max_per_owner,
            close,
            open: VecDeque::new(),
        }
    }

    /// Adds a connection. Evicts an older one if a limit is exceeded.
    pub fn add(&mut self, owner: K, connection: C) {
        self.open.push_back((owner, connection));
        if self.count(owner) > self.max_per_owner {
            self.evict_oldest(|other| other == owner);
        } else if self.open.len() > self.max {
            self.evict();
        }
    }

    /// Returns the number of open connections of this owner.
    pub fn count(&self, owner: K) -> usize {
        self.open
            .iter()
            .filter(|(other, _)| *other == owner)
            .count()
    }

    /// Closes the oldest connection of the busiest owner.
    pub fn evict(&mut self) {
        let mut counts = BTreeMap::<K, usize>::new();
        for (owner, _) in &self.open {
            *counts.entry(*owner).or_default() += 1;
        }
        let highest = counts.values().max();
        self.evict_oldest(|owner| counts.get(&owner) == highest);
    }

    fn evict_oldest(&mut self, is_candidate: impl Fn(K) -> bool) {
        let oldest = self.open.iter().position(|(owner, _)| is_candidate(*owner));
        if let Some((_, connection)) = oldest.and_then(|index| self.open.remove(index)) {
            (self.close)(&connection);
        }
    }

    /// Stops tracking the first connection that matches, without closing it. Returns its handle.
    pub fn remove(&mut self, matches: impl Fn(&C) -> bool) -> Option<C> {
        let index = self
            .open
            .iter()
            .position(|(_, connection)| matches(connection))?;
        self.open.remove(index).map(|(_, connection)| connection)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// Adds a connection for each letter in `owners`. Returns the letters, with `-` for each
    /// connection that was closed.
    fn survivors(max: usize, max_per_owner: usize, owners: &str) -> String {
        let connections: Vec<Cell<char>> = owners.chars().map(Cell::new).collect();
        let mut limiter =
            ConnectionLimiter::<char, &Cell<char>>::new(max, max_per_owner, |one| one.set('-'));
        for connection in &connections {
            limiter.add(connection.get(), connection);
        }
        connections.iter().map(Cell::get).collect()
    }

    #[test]
    fn an_owner_with_many_connections_evicts_only_its_own() {
        assert_eq!(survivors(4, 4, "abaaaa"), "-b-aaa");
        assert_eq!(survivors(4, 4, "aaaab"), "-aaab");
        assert_eq!(survivors(10, 2, "abaaab"), "-b-aab");
        assert_eq!(survivors(3, 3, "abc"), "abc");
        assert_eq!(survivors(3, 3, "abcd"), "-bcd");
    }

    #[test]
    fn a_removed_connection_frees_its_slot() {
        let mut limiter = ConnectionLimiter::<char, u8>::new(1, 1, |id| panic!("{id} was evicted"));
        limiter.add('a', 1);
        assert_eq!(
            (limiter.remove(|id| *id == 2), limiter.remove(|id| *id == 1)),
            (None, Some(1))
        );
        limiter.add('a', 2);
    }
}
