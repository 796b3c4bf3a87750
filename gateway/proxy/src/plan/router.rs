//! Finds the route of a request by host, path and other conditions, for any number of routes.
//!
//! Each host has a list of the shapes of its path patterns (exact paths, prefixes by length,
//! templates by the positions of their wildcards, regular expressions by the length of their
//! literal beginning). For each shape, one look-up in a hash map finds the patterns that match the
//! path. So the time depends on the number of shapes, not on the number of routes. Only regular
//! expressions with the same beginning must be tried one after another.

use std::{
    cmp::{Ordering, Reverse},
    hash::{BuildHasher, Hasher},
    sync::Arc,
};

use ahash::RandomState;
use compact_str::CompactString;
use gateway_core::message::{
    host,
    matcher::{CompiledMatch, Head},
    pattern::{SEGMENTS_MAX, Shape},
    reading::Reading,
};
use model::controller::KubernetesOrigin;
use smallvec::SmallVec;

use self::table::Table;
use crate::plan::CompiledRoute;

mod owner;
mod table;

/// The maximum number of labels in a host name: 253 bytes have room for 127.
const LABELS_MAX: usize = 127;

/// All routes by host and path. Clones share their data.
#[derive(Clone)]
pub(crate) struct Router {
    /// The host patterns: exact names, `.suffix` for wildcards, and an empty name for all hosts.
    hosts: Table<Host>,
    /// The number of wildcard hosts for each label count, to skip useless look-ups.
    wildcards: Arc<[u32; LABELS_MAX + 1]>,
    /// The total number of wildcard hosts. If it is 0, suffixes need no look-up.
    wildcard_count: u32,
    /// The candidates by the hash of their host, shape and literals.
    buckets: Table<Bucket>,
    hasher: RandomState,
    next_host: u32,
    /// A cache that is reset whenever the routes change.
    overlaps: Arc<owner::Overlaps>,
}

/// A host pattern.
#[derive(Clone)]
struct Host {
    /// The key, as returned by [`host_key`].
    name: CompactString,
    id: u32,
    /// The number of the host's routes that are not from Kubernetes.
    own_routes: u32,
    /// The shapes of the host's path patterns, each with its pattern count, in ascending order.
    shapes: SmallVec<[(Shape, u32); 2]>,
}

/// One match of a route, combined with one host of the route.
#[derive(Clone)]
struct Candidate {
    route: Arc<CompiledRoute>,
    host: u32,
    index: u16,
}

/// Candidates with the same hash, in the order of precedence. Nearly always, they have the same
/// host, and the same pattern or beginning of a regular expression.
#[derive(Clone)]
enum Bucket {
    One(Candidate),
    Several(Arc<Vec<Candidate>>),
}

impl Host {
    fn new(key: &str, id: u32) -> Self {
        Self {
            name: key.into(),
            id,
            own_routes: 0,
            shapes: SmallVec::new(),
        }
    }

    fn add_pattern(&mut self, shape: Shape) {
        match self.find_shape(shape) {
            Ok(index) => {
                let (_, count) = &mut self.shapes[index];
                *count += 1;
            }
            Err(index) => self.shapes.insert(index, (shape, 1)),
        }
    }

    fn remove_pattern(&mut self, shape: Shape) {
        let Ok(index) = self.find_shape(shape) else {
            return;
        };
        let (_, count) = &mut self.shapes[index];
        *count -= 1;
        if *count == 0 {
            self.shapes.remove(index);
        }
    }

    /// Returns the index of a shape, or else the index at which to insert it.
    fn find_shape(&self, shape: Shape) -> Result<usize, usize> {
        self.shapes
            .binary_search_by_key(&shape, |(shape, _)| *shape)
    }
}

impl Candidate {
    fn matcher(&self) -> &CompiledMatch {
        &self.route.matches[usize::from(self.index)]
    }

    /// Returns the order of candidates whose hosts are equally specific.
    fn order(&self, other: &Self) -> Ordering {
        precedence(
            (&self.route, self.index.into()),
            (&other.route, other.index.into()),
        )
    }

    fn belongs_to(&self, route: &Arc<CompiledRoute>) -> bool {
        Arc::ptr_eq(&self.route, route)
    }
}

impl Bucket {
    fn candidates(&self) -> &[Candidate] {
        match self {
            Self::One(candidate) => std::slice::from_ref(candidate),
            Self::Several(candidates) => candidates,
        }
    }

    fn insert(&mut self, candidate: Candidate) {
        match self {
            Self::One(only) => {
                let mut several = vec![only.clone()];
                insert_sorted(&mut several, candidate);
                *self = Self::Several(Arc::new(several));
            }
            Self::Several(several) => insert_sorted(Arc::make_mut(several), candidate),
        }
    }

    /// Removes all candidates of this route. Returns how many are left. The caller must remove an
    /// empty bucket.
    fn remove(&mut self, route: &Arc<CompiledRoute>) -> usize {
        match self {
            Self::One(only) if only.belongs_to(route) => 0,
            Self::One(_) => 1,
            Self::Several(several) => {
                let several = Arc::make_mut(several);
                several.retain(|candidate| !candidate.belongs_to(route));
                let left = several.len();
                if let [only] = &several[..] {
                    *self = Self::One(only.clone());
                }
                left
            }
        }
    }
}

/// Returns the order of two matches whose hosts are equally specific: by path, then method,
/// headers, query, rank in Kubernetes (other routes come first), age of the route, name of the
/// route, and position in the route.
pub(crate) fn precedence(
    (a, a_index): (&CompiledRoute, usize),
    (b, b_index): (&CompiledRoute, usize),
) -> Ordering {
    let a_match = &a.matches[a_index];
    let b_match = &b.matches[b_index];
    let by_path = a_match.path.rank().cmp(&b_match.path.rank());
    let a_origin = a.kubernetes();
    let b_origin = b.kubernetes();
    by_path
        // In the Gateway API, the scheme that a redirect implies makes no rule more specific.
        .then_with(|| {
            a_match
                .rank(a_origin.is_none())
                .cmp(&b_match.rank(b_origin.is_none()))
        })
        .then_with(|| {
            a_origin
                .map(KubernetesOrigin::rank)
                .cmp(&b_origin.map(KubernetesOrigin::rank))
        })
        .then_with(|| a.created.cmp(&b.created))
        .then_with(|| a.name.cmp(&b.name))
        .then_with(|| a_index.cmp(&b_index))
}

impl Router {
    pub(crate) fn new(hasher: RandomState) -> Self {
        Self {
            hosts: Table::new(),
            wildcards: Arc::new([0; LABELS_MAX + 1]),
            wildcard_count: 0,
            buckets: Table::new(),
            hasher,
            next_host: 0,
            overlaps: Arc::default(),
        }
    }

    /// Returns the route of the request, and the index of its match.
    pub(crate) fn route(
        &self,
        head: &Head<'_>,
        reading: &Reading,
    ) -> Option<(&Arc<CompiledRoute>, usize)> {
        let segments = Segments::new(head.path);
        let find = |key: &str| self.find(self.host(key)?, head, reading, &segments);

        // A host with a leading dot must not be taken for the key of a wildcard.
        let exact = if head.host.starts_with('.') {
            ""
        } else {
            head.host
        };
        let candidate = find(exact)
            .or_else(|| self.suffixes(head.host).find_map(find))
            .or_else(|| find(""))?;
        Some((&candidate.route, candidate.index.into()))
    }

    /// True if a route from `gwctl` names this host exactly, or by a wildcard with at least
    /// `suffix_min` bytes after `*.`.
    pub(crate) fn has_own_route(&self, host: &str, suffix_min: usize) -> bool {
        let keys = self
            .suffixes(host)
            .filter(|key| key.len() > suffix_min)
            .chain([host]);
        keys.filter_map(|key| self.host(key))
            .any(|host| host.own_routes > 0)
    }

    /// Returns the suffixes of a host, longest first. Skips label counts that no wildcard has.
    fn suffixes<'h>(&self, host: &'h str) -> impl Iterator<Item = &'h str> {
        // Without wildcards, the host need not be scanned at all.
        let host = if self.wildcard_count > 0 { host } else { "" };
        let dots = (0..host.len()).filter(move |position| host.as_bytes()[*position] == b'.');

        // A suffix has as many labels as dots.
        let label_counts = (1..=dots.clone().count()).rev();
        dots.zip(label_counts)
            .filter(move |(position, labels)| *position > 0 && self.has_wildcard(*labels))
            .map(move |(position, _)| &host[position..])
    }

    /// True if any wildcard host has this many labels after its `*`.
    fn has_wildcard(&self, labels: usize) -> bool {
        self.wildcards.get(labels).is_some_and(|count| *count > 0)
    }

    fn host(&self, key: &str) -> Option<&Host> {
        self.hosts
            .get(host_hash(&self.hasher, key))
            .find(|host| host.name == *key)
    }

    /// Returns the best candidate of one host pattern. The shapes are in the order of precedence,
    /// so the first hit wins, except that regular expressions also compete with prefixes.
    fn find<'t>(
        &'t self,
        host: &'t Host,
        head: &Head<'_>,
        reading: &Reading,
        segments: &Segments<'_>,
    ) -> Option<&'t Candidate> {
        let is_match = |candidate: &&Candidate| {
            let matcher = candidate.matcher();
            candidate.host == host.id
                && matcher.path.matches(head.path)
                && candidate.route.is_attached(head)
                && matcher.matches_other_conditions(head, reading)
        };
        let look_up = |(shape, _): &(Shape, u32)| {
            let hash = self.probe(host.id, *shape, segments)?;
            self.buckets
                .get(hash)
                .find_map(|bucket| bucket.candidates().iter().find(is_match))
        };

        let first_regex = host
            .shapes
            .partition_point(|(shape, _)| !matches!(shape, Shape::Regex(_)));
        let (others, regexes) = host.shapes.split_at(first_regex);
        let Some(best) = others.iter().find_map(look_up) else {
            return regexes.iter().find_map(look_up);
        };

        // A regular expression wins against a prefix that is no longer than its literal beginning.
        let Some(prefix) = best.matcher().path.prefix() else {
            return Some(best);
        };
        let tie = Shape::regex(prefix);
        regexes
            .iter()
            .take_while(|(shape, _)| *shape <= tie)
            .find_map(look_up)
            .or(Some(best))
    }

    /// Returns the hash that a matching pattern of this shape would have, or `None` if no pattern
    /// of this shape can match the path.
    fn probe(&self, host: u32, shape: Shape, segments: &Segments<'_>) -> Option<u64> {
        let mut hash = shape_hash(&self.hasher, host, shape);
        match shape {
            Shape::Exact => hash_piece(&mut hash, segments.path),
            Shape::Prefix(inverse) => {
                hash_piece(
                    &mut hash,
                    segments.first(SEGMENTS_MAX - usize::from(inverse))?,
                );
            }
            Shape::Regex(Reverse(len)) => {
                hash_lowercase(&mut hash, segments.path.get(..usize::from(len))?)
            }
            Shape::Template(code) => {
                let mut position = 0;
                for kind in Shape::kinds(code) {
                    let segment = segments.get(position)?;
                    match kind {
                        Shape::LITERAL => hash_piece(&mut hash, segment),
                        Shape::WILDCARD if segment.is_empty() => return None,
                        Shape::WILDCARD => {}
                        // `Shape::REST` matches all remaining segments.
                        _ => return Some(hash.finish()),
                    }
                    position += 1;
                }
                if segments.get(position).is_some() {
                    return None;
                }
            }
        }
        Some(hash.finish())
    }

    pub(crate) fn insert(&mut self, route: &Arc<CompiledRoute>) {
        self.overlaps = Arc::default();
        for pattern in distinct_hosts(route) {
            let key = host_key(&pattern);
            let hash = host_hash(&self.hasher, key);
            if self.host(key).is_none() {
                self.hosts.insert(hash, Host::new(key, self.next_host));
                self.next_host = self.next_host.wrapping_add(1);
                self.count_wildcard(key, 1);
            }

            let Some(host) = self.hosts.get_mut(hash, |host| host.name == key) else {
                continue;
            };
            if route.kubernetes().is_none() {
                host.own_routes += 1;
            }

            for (index, matcher) in (0u16..).zip(&route.matches) {
                let candidate = Candidate {
                    route: route.clone(),
                    host: host.id,
                    index,
                };
                let (shape, hash) = pattern_hash(&self.hasher, host.id, matcher);
                host.add_pattern(shape);
                match self.buckets.get_mut(hash, |_| true) {
                    Some(bucket) => bucket.insert(candidate),
                    None => self.buckets.insert(hash, Bucket::One(candidate)),
                }
            }
        }
    }

    pub(crate) fn remove(&mut self, route: &Arc<CompiledRoute>) {
        self.overlaps = Arc::default();
        for pattern in distinct_hosts(route) {
            let key = host_key(&pattern);
            let hash = host_hash(&self.hasher, key);
            let Some(host) = self.hosts.get_mut(hash, |host| host.name == key) else {
                continue;
            };
            if route.kubernetes().is_none() {
                host.own_routes = host.own_routes.saturating_sub(1);
            }

            for matcher in &route.matches {
                let (shape, hash) = pattern_hash(&self.hasher, host.id, matcher);
                host.remove_pattern(shape);
                let Some(bucket) = self.buckets.get_mut(hash, |_| true) else {
                    continue;
                };
                let left = bucket.remove(route);
                if left == 0 {
                    self.buckets.remove(hash, |_| true);
                }
            }

            if host.shapes.is_empty() {
                self.hosts.remove(hash, |host| host.name == key);
                self.count_wildcard(key, -1);
            }
        }
    }

    fn count_wildcard(&mut self, host: &str, change: i32) {
        let labels = host.bytes().filter(|byte| *byte == b'.').count();
        if host.starts_with('.') && labels <= LABELS_MAX {
            let count = &mut Arc::make_mut(&mut self.wildcards)[labels];
            *count = count.saturating_add_signed(change);
            self.wildcard_count = self.wildcard_count.saturating_add_signed(change);
        }
    }
}

fn insert_sorted(candidates: &mut Vec<Candidate>, candidate: Candidate) {
    let index = candidates.partition_point(|other| other.order(&candidate).is_lt());
    candidates.insert(index, candidate);
}

fn host_hash(hasher: &RandomState, key: &str) -> u64 {
    let mut hash = hasher.build_hasher();
    hash.write(key.as_bytes());
    hash.finish()
}

/// Returns a hasher for patterns of this shape.
fn shape_hash(hasher: &RandomState, host: u32, shape: Shape) -> ahash::AHasher {
    let mut hash = hasher.build_hasher();
    hash.write_u32(host);
    match shape {
        Shape::Exact => hash.write_u8(0),
        Shape::Prefix(inverse) => hash.write_u8(1 + inverse),
        Shape::Template(code) => hash.write(&code),
        Shape::Regex(_) => hash.write_u8(u8::MAX),
    }
    hash
}

/// Returns the shape and the hash of this match.
fn pattern_hash(hasher: &RandomState, host: u32, matcher: &CompiledMatch) -> (Shape, u64) {
    let shape = matcher.path.shape();
    let mut hash = shape_hash(hasher, host, shape);
    for literal in matcher.path.literals() {
        match shape {
            Shape::Regex(_) => hash_lowercase(&mut hash, literal),
            _ => hash_piece(&mut hash, literal),
        }
    }
    (shape, hash.finish())
}

/// Hashes a string in lower case, because a regular expression may ignore case.
fn hash_lowercase(hash: &mut ahash::AHasher, text: &str) {
    for byte in text.bytes() {
        hash.write_u8(byte.to_ascii_lowercase());
    }
}

/// Hashes a string and a terminator, so that `a`, `bc` and `ab`, `c` hash differently.
fn hash_piece(hash: &mut ahash::AHasher, text: &str) {
    hash.write(text.as_bytes());
    hash.write_u8(b'/');
}

/// Returns the normalised hosts of a route without duplicates.
fn distinct_hosts(route: &CompiledRoute) -> Vec<String> {
    let mut hosts: Vec<String> = route.hosts().map(host::pattern).collect();
    hosts.sort_unstable();
    hosts.dedup();
    hosts
}

/// Returns the key of a host pattern. `*.example` becomes `.example`, which can't be a host name.
fn host_key(pattern: &str) -> &str {
    pattern.strip_prefix('*').unwrap_or(pattern)
}

/// The end offsets of a path's segments, up to the maximum number of segments in a pattern.
struct Segments<'a> {
    path: &'a str,
    ends: [u32; SEGMENTS_MAX + 1],
    count: usize,
}

impl<'a> Segments<'a> {
    fn new(path: &'a str) -> Self {
        let mut this = Self {
            path,
            ends: [0; SEGMENTS_MAX + 1],
            count: 0,
        };
        let slashes = path
            .bytes()
            .enumerate()
            .skip(1)
            .filter(|(_, byte)| *byte == b'/')
            .map(|(position, _)| position);
        for (end, position) in this.ends.iter_mut().zip(slashes.chain([path.len()])) {
            *end = u32::try_from(position).unwrap_or(u32::MAX);
            this.count += 1;
        }
        this
    }

    /// Returns the first `depth` segments with their slashes.
    fn first(&self, depth: usize) -> Option<&'a str> {
        match depth.checked_sub(1) {
            None => Some(""),
            Some(last) if last < self.count => self.path.get(..self.ends[last] as usize),
            Some(_) => None,
        }
    }

    /// Returns the segment at this index without its slash.
    fn get(&self, position: usize) -> Option<&'a str> {
        let end = *self.ends[..self.count].get(position)?;
        let start = if position == 0 {
            0
        } else {
            self.ends[position - 1]
        };
        self.path.get(start as usize + 1..end as usize)
    }
}

#[cfg(test)]
mod tests;
