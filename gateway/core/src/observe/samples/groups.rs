//! Counts the requests of one worker by group. Similar requests form a group: they have the same
//! route, method, host and shape of the path.

use std::{
    collections::{HashMap, HashSet},
    hash::{BuildHasher, Hash, Hasher},
};

use ahash::RandomState;
use model::Name;
use traffic::shape_segments;

use super::recent::{RecentRequest, RecentRequests};
use crate::message::matcher::Head;

/// [`PendingGroups::count`] copies requests of at most this many groups per second.
const COPIED_GROUPS_MAX: usize = 50;

/// The copies and counts that a worker has not flushed yet. The sampling rates limit their number.
pub(super) struct PendingGroups {
    hasher: RandomState,
    copies: Vec<PendingCopy>,
    /// The counts, by the key of the group.
    counts: HashMap<u64, PendingCount, RandomState>,
    /// The keys of the groups with a copy from this second.
    copied: HashSet<u64, RandomState>,
}

struct PendingCopy {
    route: Option<Name>,
    /// The key of the request's group.
    key: u64,
    request: RecentRequest,
}

struct PendingCount {
    route: Option<Name>,
    requests: u64,
}

impl PendingGroups {
    pub(super) fn new(hasher: RandomState) -> Self {
        Self {
            hasher,
            copies: Vec::new(),
            counts: HashMap::default(),
            copied: HashSet::default(),
        }
    }

    fn key(&self, head: &Head<'_>, route: Option<&Name>) -> u64 {
        let mut hasher = self.hasher.build_hasher();
        (route.map(Name::as_str), head.method.as_str(), head.host).hash(&mut hasher);
        for segment in shape_segments(head.path) {
            segment.hash(&mut hasher);
        }
        hasher.finish()
    }

    /// Copies a request, unless it is too large.
    pub(super) fn copy(&mut self, head: &Head<'_>, route: Option<&Name>) {
        let key = self.key(head, route);
        self.copied.insert(key);
        if let Some(request) = RecentRequest::new(head) {
            self.copies.push(PendingCopy {
                route: route.cloned(),
                key,
                request,
            });
        }
    }

    /// Counts a sample that stands for this number of requests. Also copies the first request of a
    /// group, because `gwctl plan` needs a copy to find out how a change would route the group.
    pub(super) fn count(&mut self, head: &Head<'_>, route: Option<&Name>, requests: u64) {
        let key = self.key(head, route);
        let count = self.counts.entry(key).or_insert_with(|| PendingCount {
            route: route.cloned(),
            requests: 0,
        });
        count.requests += requests;

        if self.copied.len() < COPIED_GROUPS_MAX && !self.copied.contains(&key) {
            self.copy(head, route);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.copies.is_empty() && self.counts.is_empty()
    }

    /// Moves the copies and counts to the node's collection.
    pub(super) fn flush(&mut self, recent: &mut RecentRequests, now_s: u64) {
        for copy in std::mem::take(&mut self.copies) {
            recent.add(copy.route, copy.key, copy.request, now_s);
        }
        for (key, count) in self.counts.drain() {
            recent.count(&count.route, key, count.requests, now_s);
        }
    }

    /// Lets each group get another copy.
    pub(super) fn start_second(&mut self) {
        self.copied.clear();
    }
}
