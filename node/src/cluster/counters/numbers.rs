//! Assigns the numbers that identify peer processes in the limiter. A restarted node gets a new
//! number, because it counts quotas and short windows from zero while its earlier counts stay
//! valid.

use std::time::Instant;

use model::{NodeId, cluster::NODES_MAX, usage::NodeProcess};

/// The maximum number of peer processes, running or exited, that the limiter tracks.
pub(crate) const NUMBERS_MAX: usize = NODES_MAX + FORMER_MAX;
/// With this many exited processes, their numbers are reused. Each number costs memory and time.
const FORMER_MAX: usize = 48;

/// Maps limiter numbers to peer processes.
#[derive(Default)]
pub(super) struct ProcessNumbers {
    holders: Vec<Holder>,
}

struct Holder {
    node: NodeId,
    boot_ms: u64,
    heard_at: Instant,
}

impl ProcessNumbers {
    /// Returns a number for this process of a node, and true if the number belonged to another
    /// process before. Returns `None` if all numbers belong to the newest processes of other
    /// members. A node that restarts often reuses the numbers of its own former processes first.
    pub(super) fn assign(
        &mut self,
        node: NodeId,
        boot_ms: u64,
        is_member: impl Fn(NodeId) -> bool,
        now: Instant,
    ) -> Option<(usize, bool)> {
        let holder = Holder { node, boot_ms, heard_at: now };
        let is_same = |holder: &Holder| holder.node == node && holder.boot_ms == boot_ms;
        if let Some(number) = self.holders.iter().position(is_same) {
            return Some((number, false));
        }
        let is_former = |one: &Holder| {
            one.node == node
                || !is_member(one.node)
                || self.holders.iter().any(|other| other.node == one.node && other.boot_ms > one.boot_ms)
        };
        let former = self.holders.iter().enumerate().filter(|(_, holder)| is_former(holder));
        if self.holders.len() < NUMBERS_MAX && former.clone().count() < FORMER_MAX {
            self.holders.push(holder);
            return Some((self.holders.len() - 1, false));
        }
        let (number, _) = former.min_by_key(|(_, holder)| (holder.node != node, holder.heard_at))?;
        self.holders[number] = holder;
        Some((number, true))
    }

    /// Records that the process with this number has sent a datagram.
    pub(super) fn touch(&mut self, number: usize, now: Instant) {
        self.holders[number].heard_at = now;
    }

    /// Returns the process of each number, in order, and whether it was heard from after `since`.
    pub(super) fn starts(&self, since: Option<Instant>) -> impl Iterator<Item = (NodeProcess, bool)> + '_ {
        self.holders.iter().map(move |holder| {
            let start = NodeProcess { node: holder.node, at_ms: holder.boot_ms };
            (start, since.is_none_or(|since| holder.heard_at >= since))
        })
    }

    /// The number of the latest process of this node.
    pub(super) fn latest(&self, node: NodeId) -> Option<usize> {
        let of_node = self.holders.iter().enumerate().filter(|(_, holder)| holder.node == node);
        of_node.max_by_key(|(_, holder)| holder.boot_ms).map(|(number, _)| number)
    }

    /// The number of this process.
    pub(super) fn find(&self, start: NodeProcess) -> Option<usize> {
        self.holders.iter().position(|holder| holder.node == start.node && holder.boot_ms == start.at_ms)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn the_ended_process_that_was_silent_for_longest_loses_its_number() {
        let (mut numbers, now) = (ProcessNumbers::default(), Instant::now());
        let at = |s: usize| now + Duration::from_secs(s as u64);
        for boot in 0..FORMER_MAX {
            assert_eq!(numbers.assign(NodeId(1), boot as u64, |_| true, at(boot)), Some((boot, false)));
        }
        assert_eq!(numbers.assign(NodeId(1), 0, |_| true, at(100)), Some((0, false)));
        assert_eq!(numbers.assign(NodeId(2), 1, |_| true, at(100)), Some((FORMER_MAX, false)));
        assert_eq!(numbers.assign(NodeId(1), 100, |_| true, at(100)), Some((0, true)));
        assert_eq!(numbers.assign(NodeId(3), 1, |node| node != NodeId(1), at(100)), Some((1, true)));
        assert_eq!(numbers.starts(None).count(), FORMER_MAX + 1);
    }

    #[test]
    fn each_member_gets_a_number_and_keeps_it_after_a_restart_if_none_is_free() {
        let (mut numbers, now) = (ProcessNumbers::default(), Instant::now());
        for node in 0..NUMBERS_MAX {
            assert_eq!(numbers.assign(NodeId(node as u64), 1, |_| true, now), Some((node, false)));
        }
        assert_eq!(numbers.assign(NodeId(1_000), 1, |_| true, now), None);
        assert_eq!(numbers.assign(NodeId(1_000), 1, |node| node != NodeId(9), now), Some((9, true)));
        assert_eq!(numbers.assign(NodeId(5), 2, |_| true, now), Some((5, true)));
        assert_eq!(numbers.find(NodeProcess { node: NodeId(5), at_ms: 2 }), Some(5));
    }
}
