//! Finds the route of a request by host, path and other conditions, for any number of routes.
//!
//! Each host has a list of the shapes of its path patterns (exact paths, prefixes by length,
//! templates and regular expressions by the positions of their literals). For each shape, one
//! look-up in a hash map finds the patterns that match the path. So the time depends on the number
//! of shapes, not on the number of routes. Only regular expressions with the same literals must be
//! tried one after another.
//!
//! For example, `/users/{id}` and `/orders/{id}` have the same [`Shape`]: a literal, then a
//! wildcard. Each is stored under the hash of its host, that shape and its literal. For the path
//! `/users/7`, the shape says to hash only `users`, which finds the first pattern.
//!
//! Hosts are tried in order of specificity: the exact name, the wildcards from the longest to the
//! shortest, and then the routes for any host.

use std::{
    cmp::Ordering,
    hash::{BuildHasher, Hash, Hasher},
    sync::Arc,
};

use ahash::RandomState;
use compact_str::CompactString;
use gateway_core::message::{
    host,
    matcher::{CompiledMatch, Head},
    pattern::{PathPattern, SEGMENTS_MAX, Shape},
    reading::Reading,
};
use model::{controller::KubernetesOrigin, team::HostPrefixes};
use smallvec::SmallVec;

use self::table::Table;
use crate::compiled::CompiledRoute;

mod host_prefixes;
mod owner;
mod spellings;
mod table;

/// The maximum number of labels in a host name: 253 bytes have room for 127.
const LABELS_MAX: usize = 127;
/// The [`host_key`] of routes without hosts, which match any host.
const ANY_HOST_KEY: &str = "";

/// All routes by host and path. Clones share their data.
#[derive(Clone)]
pub struct Router {
    /// The host patterns, by the hash of their [`host_key`].
    hosts: Table<Host>,
    /// The number of wildcard hosts for each label count, to skip useless look-ups.
    wildcards: Arc<[u32; LABELS_MAX + 1]>,
    /// The total number of wildcard hosts. If it is 0, suffixes need no look-up.
    wildcard_count: u32,
    /// The number of patterns with capital letters.
    capitals_count: u32,
    /// The number of patterns that may protect a path with a slash at its end.
    final_slash_count: u32,
    /// The number of routes that may state a protection.
    protected_count: u32,
    /// The candidates by the hash of their host, shape and literals.
    buckets: Table<Bucket>,
    hash_builder: RandomState,
    next_host_id: u32,
    /// The cache of [`Self::is_owner`]. It is reset whenever the routes change.
    overlaps: Arc<owner::Overlaps>,
    /// The host prefixes of the teams, or `None` without teams.
    host_prefixes: Option<Arc<HostPrefixes>>,
}

/// A host pattern.
#[derive(Clone)]
struct Host {
    /// The key, as returned by [`host_key`].
    key: CompactString,
    /// Stands for the host in candidates and in the hashes of path patterns.
    id: u32,
    /// The number of the host's routes that belong to the platform.
    platform_route_count: u32,
    /// The shapes of the host's path patterns, sorted so that the highest precedence comes first.
    shapes: SmallVec<ShapeCount, 2>,
}

/// A shape, and how many path patterns of a host have it.
#[derive(Clone)]
struct ShapeCount {
    shape: Shape,
    count: u32,
}

/// One match of a route, combined with one host of the route.
#[derive(Clone)]
struct Candidate {
    route: Arc<CompiledRoute>,
    host_id: u32,
    match_index: u16,
}

/// Candidates with the same hash, in the order of precedence. Nearly always, they have the same
/// host, and the same pattern or literals of a regular expression.
#[derive(Clone)]
enum Bucket {
    One(Candidate),
    Several(Arc<Vec<Candidate>>),
}

impl ShapeCount {
    /// Returns the length of the literal beginning of a regular expression, or else 0.
    fn beginning_len(&self) -> usize {
        match self.shape {
            Shape::Regex(shape) => shape.beginning_len(),
            _ => 0,
        }
    }
}

impl Host {
    fn new(key: &str, id: u32) -> Self {
        Self {
            key: key.into(),
            id,
            platform_route_count: 0,
            shapes: SmallVec::new(),
        }
    }

    fn add_pattern(&mut self, shape: Shape) {
        match self.find_shape(shape) {
            Ok(index) => self.shapes[index].count += 1,
            Err(index) => self.shapes.insert(index, ShapeCount { shape, count: 1 }),
        }
    }

    fn remove_pattern(&mut self, shape: Shape) {
        let Ok(index) = self.find_shape(shape) else {
            return;
        };
        let count = &mut self.shapes[index].count;
        *count -= 1;
        if *count == 0 {
            self.shapes.remove(index);
        }
    }

    /// Returns the index of a shape, or else the index at which to insert it.
    fn find_shape(&self, shape: Shape) -> Result<usize, usize> {
        self.shapes
            .binary_search_by_key(&shape, |entry| entry.shape)
    }
}

impl Candidate {
    fn matcher(&self) -> &CompiledMatch {
        &self.route.matches[usize::from(self.match_index)]
    }

    /// Returns the order of candidates whose hosts are equally specific.
    fn cmp_precedence(&self, other: &Self) -> Ordering {
        precedence(
            (&self.route, self.match_index.into()),
            (&other.route, other.match_index.into()),
        )
    }

    /// Compares pointers, because a name is not unique: all routes that one policy adds have its
    /// name.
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
                let remaining = several.len();
                if let [only] = &several[..] {
                    *self = Self::One(only.clone());
                }
                remaining
            }
        }
    }
}

/// Returns the order of two matches whose hosts are equally specific: by path, then method,
/// headers, query, rank in Kubernetes (other routes come first), owner (the platform comes first),
/// age of the route, name of the route, and position in the route. Each match is given as its route
/// and its index. The lesser match wins.
pub fn precedence(
    (a, a_index): (&CompiledRoute, usize),
    (b, b_index): (&CompiledRoute, usize),
) -> Ordering {
    let a_match = &a.matches[a_index];
    let b_match = &b.matches[b_index];
    let by_path = a_match.path.rank().cmp(&b_match.path.rank());
    let a_origin = a.kubernetes();
    let b_origin = b.kubernetes();
    by_path
        .then_with(|| {
            // Conditions on the connection (scheme, listener, port) don't count for routes from
            // Kubernetes. In the Gateway API, the scheme that a redirect implies makes no rule more
            // specific.
            let a_counts_connection = a_origin.is_none();
            let b_counts_connection = b_origin.is_none();
            a_match
                .rank(a_counts_connection)
                .cmp(&b_match.rank(b_counts_connection))
        })
        .then_with(|| {
            a_origin
                .map(KubernetesOrigin::rank)
                .cmp(&b_origin.map(KubernetesOrigin::rank))
        })
        .then_with(|| a.team().is_some().cmp(&b.team().is_some()))
        .then_with(|| a.created.cmp(&b.created))
        .then_with(|| a.name.cmp(&b.name))
        .then_with(|| a_index.cmp(&b_index))
}

impl Router {
    pub(crate) fn new(hash_builder: RandomState) -> Self {
        Self {
            hosts: Table::new(),
            wildcards: Arc::new([0; LABELS_MAX + 1]),
            wildcard_count: 0,
            capitals_count: 0,
            final_slash_count: 0,
            protected_count: 0,
            buckets: Table::new(),
            hash_builder,
            next_host_id: 0,
            overlaps: Arc::default(),
            host_prefixes: None,
        }
    }

    /// Returns the route of the request, and the index of its match.
    pub(crate) fn route(
        &self,
        head: &Head<'_>,
        reading: &Reading,
    ) -> Option<(&Arc<CompiledRoute>, usize)> {
        self.route_by(head, reading, |_, pattern| pattern.matches(head.path))
    }

    /// Like [`Self::route`], but `matches_path` decides about the patterns. It sees at least those
    /// that match the path in any case.
    #[inline]
    pub(crate) fn route_by(
        &self,
        head: &Head<'_>,
        reading: &Reading,
        matches_path: impl Fn(&Arc<CompiledRoute>, &PathPattern) -> bool,
    ) -> Option<(&Arc<CompiledRoute>, usize)> {
        let segments = Segments::new(head.path);
        let owner = self.owner_of(head.host, head.path);
        let fits = |candidate: &Candidate| {
            let matcher = candidate.matcher();
            candidate.route.serves(owner)
                && matches_path(&candidate.route, &matcher.path)
                && candidate.route.is_attached(head)
                && matcher.matches_other_conditions(head, reading)
        };
        let find = |key: &str| self.best_candidate(self.host(key)?, &segments, fits);

        // A host with a leading dot must not be taken for the key of a wildcard.
        let exact_key = if head.host.starts_with('.') {
            ANY_HOST_KEY
        } else {
            head.host
        };
        let candidate = find(exact_key)
            .or_else(|| self.wildcard_keys(head.host).find_map(find))
            .or_else(|| find(ANY_HOST_KEY))?;
        Some((&candidate.route, candidate.match_index.into()))
    }

    /// True if a route of the platform names this host exactly, or by a wildcard with at least
    /// `suffix_bytes_min` bytes after `*.`.
    pub(crate) fn has_platform_route(&self, host: &str, suffix_bytes_min: usize) -> bool {
        // A key includes the leading dot, so it is one byte longer than its suffix.
        self.wildcard_keys(host)
            .filter(|key| key.len() > suffix_bytes_min)
            .chain([host])
            .filter_map(|key| self.host(key))
            .any(|entry| entry.platform_route_count > 0)
    }

    /// Returns the keys of the wildcards that would match a host, longest first: `.b.c` and `.c`
    /// for `a.b.c`. Skips label counts that no wildcard has.
    fn wildcard_keys<'h>(&self, host: &'h str) -> impl Iterator<Item = &'h str> {
        // Without wildcards, the host need not be scanned at all.
        let host = if self.wildcard_count > 0 { host } else { "" };
        let dots = (0..host.len()).filter(move |position| host.as_bytes()[*position] == b'.');

        // A suffix has as many labels as dots. A dot at position 0 is skipped, because `*` must
        // match at least one byte.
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
            .get(host_hash(&self.hash_builder, key))
            .find(|host| host.key == *key)
    }

    /// Returns the best candidate of one host pattern. The shapes are in the order of precedence,
    /// so the first hit wins, except that regular expressions also compete with prefixes.
    fn best_candidate<'t>(
        &'t self,
        host: &'t Host,
        segments: &Segments<'_>,
        fits: impl Fn(&Candidate) -> bool,
    ) -> Option<&'t Candidate> {
        // Hashes can collide, so the host and the path are checked again.
        let is_match = |candidate: &&Candidate| candidate.host_id == host.id && fits(candidate);
        let look_up = |entry: &ShapeCount| {
            let hash = self.path_hash(host.id, entry.shape, segments)?;
            self.buckets
                .get(hash)
                .find_map(|bucket| bucket.candidates().iter().find(is_match))
        };

        let first_regex = host
            .shapes
            .partition_point(|entry| !matches!(entry.shape, Shape::Regex(_)));
        let (non_regexes, regexes) = host.shapes.split_at(first_regex);
        let best = non_regexes.iter().find_map(look_up);
        if regexes.is_empty() {
            return best;
        }

        // A regular expression wins against a prefix that is no longer than its literal beginning.
        let beginning_min = match best.map(|best| best.matcher().path.prefix()) {
            None => 0,
            Some(Some(prefix)) => prefix.len(),
            Some(None) => return best,
        };
        // Longer beginnings sort first. Regexes with equally long ones can have several shapes.
        regexes
            .chunk_by(|a, b| a.beginning_len() == b.beginning_len())
            .take_while(|shapes| shapes[0].beginning_len() >= beginning_min)
            .find_map(|shapes| {
                let hits = shapes.iter().filter_map(look_up);
                hits.min_by(|a, b| a.cmp_precedence(b))
            })
            .or(best)
    }

    /// Returns the hash that a matching pattern of this shape would have, or `None` if no pattern
    /// of this shape can match the path.
    fn path_hash(&self, host_id: u32, shape: Shape, segments: &Segments<'_>) -> Option<u64> {
        let mut hasher = shape_hasher(&self.hash_builder, host_id, shape);
        match shape {
            Shape::Exact => hash_literal(&mut hasher, segments.path),
            Shape::Prefix(inverted_depth) => {
                // The depth is stored inverted, so that longer prefixes sort first.
                let depth = SEGMENTS_MAX - usize::from(inverted_depth);
                hash_literal(&mut hasher, segments.prefix(depth)?);
            }
            Shape::Regex(shape) => shape.read_literals(
                segments.path,
                |position| segments.get(position),
                |literal| hash_literal(&mut hasher, literal),
            )?,
            Shape::Template(code) => {
                // `code` encodes the kind of each segment of the template.
                let mut position = 0;
                for kind in Shape::kinds(code) {
                    let segment = segments.get(position)?;
                    match kind {
                        Shape::LITERAL => hash_literal(&mut hasher, segment),
                        Shape::WILDCARD if segment.is_empty() => return None,
                        Shape::WILDCARD => {}
                        // `Shape::REST` matches all remaining segments.
                        _ => return Some(hasher.finish()),
                    }
                    position += 1;
                }

                let has_extra_segments = segments.get(position).is_some();
                if has_extra_segments {
                    return None;
                }
            }
        }
        Some(hasher.finish())
    }

    /// Adds a candidate for each combination of the route's hosts and matches.
    pub(crate) fn insert(&mut self, route: &Arc<CompiledRoute>) {
        self.update_spelling_counts(route, 1);
        self.overlaps = Arc::default();
        for pattern in distinct_hosts(route) {
            let key = host_key(&pattern);
            let key_hash = host_hash(&self.hash_builder, key);
            if self.host(key).is_none() {
                self.hosts
                    .insert(key_hash, Host::new(key, self.next_host_id));
                self.next_host_id = self.next_host_id.wrapping_add(1);
                self.update_wildcard_counts(key, 1);
            }

            let Some(host) = self.hosts.get_mut(key_hash, |host| host.key == key) else {
                continue;
            };
            if route.belongs_to_platform() {
                host.platform_route_count += 1;
            }

            for (match_index, matcher) in (0u16..).zip(&route.matches) {
                let candidate = Candidate {
                    route: route.clone(),
                    host_id: host.id,
                    match_index,
                };
                let (shape, hash) = pattern_hash(&self.hash_builder, host.id, matcher);
                host.add_pattern(shape);
                // Candidates with the same hash share one bucket, so there is no key to compare.
                match self.buckets.get_mut(hash, |_| true) {
                    Some(bucket) => bucket.insert(candidate),
                    None => self.buckets.insert(hash, Bucket::One(candidate)),
                }
            }
        }
    }

    /// Removes the candidates of a route, and the hosts that have none left. `route` must be the
    /// `Arc` that was inserted.
    pub(crate) fn remove(&mut self, route: &Arc<CompiledRoute>) {
        self.update_spelling_counts(route, -1);
        self.overlaps = Arc::default();
        for pattern in distinct_hosts(route) {
            let key = host_key(&pattern);
            let key_hash = host_hash(&self.hash_builder, key);
            let Some(host) = self.hosts.get_mut(key_hash, |host| host.key == key) else {
                continue;
            };
            if route.belongs_to_platform() {
                host.platform_route_count = host.platform_route_count.saturating_sub(1);
            }

            for matcher in &route.matches {
                let (shape, hash) = pattern_hash(&self.hash_builder, host.id, matcher);
                host.remove_pattern(shape);
                let Some(bucket) = self.buckets.get_mut(hash, |_| true) else {
                    continue;
                };
                let remaining = bucket.remove(route);
                if remaining == 0 {
                    self.buckets.remove(hash, |_| true);
                }
            }

            if host.shapes.is_empty() {
                self.hosts.remove(key_hash, |host| host.key == key);
                self.update_wildcard_counts(key, -1);
            }
        }
    }

    /// Counts an added (1) or removed (-1) host, if its key belongs to a wildcard.
    fn update_wildcard_counts(&mut self, key: &str, change: i32) {
        let labels = key.bytes().filter(|byte| *byte == b'.').count();
        if key.starts_with('.') && labels <= LABELS_MAX {
            let count = &mut Arc::make_mut(&mut self.wildcards)[labels];
            *count = count.saturating_add_signed(change);
            self.wildcard_count = self.wildcard_count.saturating_add_signed(change);
        }
    }
}

fn insert_sorted(candidates: &mut Vec<Candidate>, candidate: Candidate) {
    let index = candidates.partition_point(|other| other.cmp_precedence(&candidate).is_lt());
    candidates.insert(index, candidate);
}

fn host_hash(builder: &RandomState, key: &str) -> u64 {
    let mut hasher = builder.build_hasher();
    hasher.write(key.as_bytes());
    hasher.finish()
}

/// Returns a hasher that has consumed the host and the shape. The caller adds the literals.
fn shape_hasher(builder: &RandomState, host_id: u32, shape: Shape) -> ahash::AHasher {
    let mut hasher = builder.build_hasher();
    hasher.write_u32(host_id);
    // The tags only keep different shapes from sharing a bucket.
    match shape {
        Shape::Exact => hasher.write_u8(0),
        Shape::Prefix(inverted_depth) => hasher.write_u8(1 + inverted_depth),
        Shape::Template(code) => hasher.write(&code),
        Shape::Regex(shape) => shape.hash(&mut hasher),
    }
    hasher
}

/// Returns the shape and the hash of a path pattern. [`Router::path_hash`] must compute the same
/// hash for every path that the pattern matches.
fn pattern_hash(builder: &RandomState, host_id: u32, matcher: &CompiledMatch) -> (Shape, u64) {
    let shape = matcher.path.shape();
    let mut hasher = shape_hasher(builder, host_id, shape);
    for literal in matcher.path.literals() {
        hash_literal(&mut hasher, literal);
    }
    (shape, hasher.finish())
}

/// Hashes a string regardless of its case. The end is marked, so that `a`, `bc` and `ab`, `c` hash
/// differently.
fn hash_literal(hasher: &mut ahash::AHasher, text: &str) {
    /// For each byte of a word, the bit that a small letter has and its capital lacks.
    const CASE_BITS: u64 = u64::from_ne_bytes([b'a' - b'A'; 8]);

    let (words, rest) = text.as_bytes().as_chunks();
    for word in words {
        hasher.write_u64(u64::from_ne_bytes(*word) | CASE_BITS);
    }
    let last_word = rest
        .iter()
        .fold(1, |word, byte| word << 8 | u64::from(*byte));
    hasher.write_u64(last_word | CASE_BITS);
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
    /// Has one more entry than the longest pattern, to detect that a path is longer.
    end_offsets: [u32; SEGMENTS_MAX + 1],
    /// The number of valid entries in `end_offsets`.
    count: usize,
}

impl<'a> Segments<'a> {
    fn new(path: &'a str) -> Self {
        let mut segments = Self {
            path,
            end_offsets: [0; SEGMENTS_MAX + 1],
            count: 0,
        };
        // Each slash but the leading one ends a segment, and so does the end of the path.
        let ends = path
            .bytes()
            .enumerate()
            .skip(1)
            .filter(|(_, byte)| *byte == b'/')
            .map(|(position, _)| position)
            .chain([path.len()]);
        for (offset, end) in segments.end_offsets.iter_mut().zip(ends) {
            *offset = u32::try_from(end).unwrap_or(u32::MAX);
            segments.count += 1;
        }
        segments
    }

    /// Returns the first `depth` segments with their leading slashes: `/a/b` for 2 of `/a/b/c`.
    fn prefix(&self, depth: usize) -> Option<&'a str> {
        match depth.checked_sub(1) {
            None => Some(""),
            Some(last) if last < self.count => self.path.get(..self.end_offsets[last] as usize),
            Some(_) => None,
        }
    }

    /// Returns the segment at this index without its slash.
    fn get(&self, position: usize) -> Option<&'a str> {
        let end = *self.end_offsets[..self.count].get(position)?;
        let slash = if position == 0 {
            0
        } else {
            self.end_offsets[position - 1]
        };
        self.path.get(slash as usize + 1..end as usize)
    }
}

#[cfg(test)]
mod tests;
