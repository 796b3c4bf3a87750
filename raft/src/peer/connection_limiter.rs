//! Limits the connections of a listener, in total and for each owner.

use std::{
    collections::{BTreeMap, VecDeque},
    net::{IpAddr, Ipv6Addr},
};

use tokio::task::{AbortHandle, Id};

/// The part of an IPv6 address that identifies its network.
const IPV6_NETWORK: u128 = !0 << 64;

/// Tracks the tasks that serve connections, by owner. A new task is always admitted: at the limit,
/// the oldest task of the busiest owner is aborted. So an owner with too many tasks only harms
/// itself.
pub struct ConnectionLimiter<K> {
    max: usize,
    max_of_one: usize,
    /// The oldest first.
    tasks: VecDeque<(K, AbortHandle)>,
}

impl<K: Ord + Copy> ConnectionLimiter<K> {
    /// At most `max` tasks, and at most `max_of_one` of each owner.
    pub fn new(max: usize, max_of_one: usize) -> Self {
        Self { max, max_of_one, tasks: VecDeque::new() }
    }

    /// Adds a running task.
    pub fn add(&mut self, owner: K, task: AbortHandle) {
        self.tasks.push_back((owner, task));
        if self.count_of(owner) > self.max_of_one {
            self.abort_oldest_of(owner);
        } else if self.tasks.len() > self.max {
            self.displace();
        }
    }

    /// Returns the number of running tasks of this owner.
    pub(crate) fn count_of(&self, owner: K) -> usize {
        self.tasks.iter().filter(|(other, _)| *other == owner).count()
    }

    /// Aborts the oldest task of the busiest owner.
    pub fn displace(&mut self) {
        let mut counts = BTreeMap::<K, usize>::new();
        for (owner, _) in &self.tasks {
            *counts.entry(*owner).or_default() += 1;
        }
        let most = counts.values().max().copied();
        let first =
            self.tasks.iter().map(|(owner, _)| *owner).find(|owner| counts.get(owner).copied() == most);
        if let Some(owner) = first {
            self.abort_oldest_of(owner);
        }
    }

    fn abort_oldest_of(&mut self, owner: K) {
        let oldest = self.tasks.iter().position(|(other, _)| *other == owner);
        if let Some((_, task)) = oldest.and_then(|at| self.tasks.remove(at)) {
            task.abort();
        }
    }

    /// Frees the slot of a task that has ended.
    pub fn remove(&mut self, ended: Id) {
        self.tasks.retain(|(_, task)| task.id() != ended);
    }
}

/// Returns the address under which connections are counted. An IPv6 network of 64 bits counts as
/// one address, because one machine can have all of it.
pub fn network_of(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) if !address.is_loopback() => {
            Ipv6Addr::from(u128::from(address) & IPV6_NETWORK).into()
        }
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::task::JoinSet;

    use super::*;

    /// Adds a task of each of these owners, and returns the owners whose tasks were aborted, in
    /// order.
    async fn aborted(limiter: &mut ConnectionLimiter<char>, owners: &str) -> String {
        let mut tasks = JoinSet::new();
        let mut names = Vec::new();
        for owner in owners.chars() {
            let task = tasks.spawn(pending::<()>());
            names.push((task.id(), owner));
            limiter.add(owner, task);
        }
        let kept: Vec<Id> = limiter.tasks.iter().map(|(_, task)| task.id()).collect();
        let mut ended = String::new();
        for (id, owner) in names.iter().filter(|(id, _)| !kept.contains(id)) {
            let error = tasks.join_next_with_id().await.unwrap().unwrap_err();
            assert!(error.is_cancelled() && names.iter().any(|(other, _)| *other == error.id()), "{id}");
            ended.push(*owner);
        }
        ended
    }

    #[tokio::test]
    async fn an_owner_with_many_tasks_dislimiter_only_its_own() {
        assert_eq!(aborted(&mut ConnectionLimiter::new(4, 4), "abaaaa").await, "aa");
        assert_eq!(aborted(&mut ConnectionLimiter::new(4, 4), "aaaab").await, "a");
        assert_eq!(aborted(&mut ConnectionLimiter::new(10, 2), "abaaab").await, "aa");
        assert_eq!(aborted(&mut ConnectionLimiter::new(3, 3), "abc").await, "");
    }

    #[test]
    fn addresses_of_one_ipv6_network_are_counted_together() {
        let network = |text: &str| network_of(text.parse().unwrap());
        assert_eq!(network("2001:db8::1"), network("2001:db8::ffff:1"));
        assert_ne!(network("2001:db8::1"), network("2001:db8:0:1::1"));
        assert_eq!(network("::ffff:127.0.0.1"), network("127.0.0.1"));
        assert_ne!(network("::1"), network("::2"));
    }

    #[tokio::test]
    async fn a_task_that_ended_frees_its_slot() {
        let (mut limiter, mut tasks) = (ConnectionLimiter::new(1, 1), JoinSet::new());
        limiter.add('a', tasks.spawn(async {}));
        let (ended, ()) = tasks.join_next_with_id().await.unwrap().unwrap();
        limiter.remove(ended);
        assert!(limiter.tasks.is_empty());
    }
}
