//! Assigns the numbers that identify peer processes in the limiter. A restarted node gets a new
//! number, because it counts quotas and short windows from zero while its earlier counts stay
//! valid.

use std::time::Instant;

use model::{NodeId, usage::NodeProcess};

/// The maximum number of peer processes, running or exited, that the limiter tracks.
pub(crate) const NUMBERS_MAX: usize = 64;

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
        if self.holders.len() < NUMBERS_MAX {
            self.holders.push(holder);
            return Some((self.holders.len() - 1, false));
        }
        let is_former = |one: &Holder| {
            one.node == node
                || !is_member(one.node)
                || self.holders.iter().any(|other| other.node == one.node && other.boot_ms > one.boot_ms)
        };
        let former = self.holders.iter().enumerate().filter(|(_, holder)| is_former(holder));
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
        let at = |s| now + Duration::from_secs(s);
        assert_eq!(numbers.assign(NodeId(1), 10, |_| true, at(0)), Some((0, false)));
        assert_eq!(numbers.assign(NodeId(1), 10, |_| true, at(0)), Some((0, false)));
        assert_eq!(numbers.assign(NodeId(1), 11, |_| true, at(1)), Some((1, false)));
        for node in 2..64 {
            assert_eq!(
                numbers.assign(NodeId(node), 1, |_| true, at(2)),
                Some((usize::try_from(node).unwrap(), false))
            );
        }
        assert_eq!(
            numbers.assign(NodeId(64), 1, |_| true, at(3)),
            Some((0, true)),
            "the number of node 1's former process"
        );
        assert_eq!(numbers.assign(NodeId(65), 1, |_| true, at(3)), None);
        assert_eq!(
            numbers.assign(NodeId(65), 1, |node| node != NodeId(9), at(3)),
            Some((9, true)),
            "node 9 is no longer a member"
        );
        assert_eq!(
            numbers.assign(NodeId(5), 2, |_| true, at(3)),
            Some((5, true)),
            "a node's own former number"
        );
        assert_eq!(numbers.starts(None).count(), NUMBERS_MAX);
        assert_eq!(numbers.find(NodeProcess { node: NodeId(5), at_ms: 2 }), Some(5));
    }
}
