//! The events of a simulation that are still to come.

use std::{cmp::Ordering, collections::BinaryHeap, time::Duration};

/// A queue of events by time. Events with the same time keep their order.
pub(super) struct Timeline<E> {
    events: BinaryHeap<Scheduled<E>>,
    scheduled: u64,
}

struct Scheduled<E> {
    /// The time in the upper half, and a sequence number in the lower. This crate is not optimised,
    /// and one number compares much faster than a tuple.
    order: u128,
    at: Duration,
    event: E,
}

impl<E> Timeline<E> {
    pub(super) fn new() -> Self {
        Self {
            events: BinaryHeap::new(),
            scheduled: 0,
        }
    }

    pub(super) fn schedule(&mut self, at: Duration, event: E) {
        self.scheduled += 1;
        let order = at.as_nanos() << 64 | u128::from(self.scheduled);
        self.events.push(Scheduled { order, at, event });
    }

    /// Removes the next event and returns it with its time, unless that is after `end`.
    pub(super) fn next_until(&mut self, end: Duration) -> Option<(Duration, E)> {
        if self.events.peek()?.at > end {
            return None;
        }
        self.events.pop().map(|next| (next.at, next.event))
    }
}

impl<E> Ord for Scheduled<E> {
    fn cmp(&self, other: &Self) -> Ordering {
        other.order.cmp(&self.order)
    }
}

impl<E> PartialOrd for Scheduled<E> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<E> PartialEq for Scheduled<E> {
    fn eq(&self, other: &Self) -> bool {
        self.order == other.order
    }
}

impl<E> Eq for Scheduled<E> {}
