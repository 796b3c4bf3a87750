//! Finds the most frequent client addresses and paths in limited memory. An attacker can invent any
//! number of both.
//!
//! The algorithm of Misra and Gries keeps at most 2,000 names. A summary has the 200 most frequent,
//! and the sum of the rest. Ids in paths become `{id}`. Unlike the sketches of crates such as
//! `topk`, a list of names and counts adds up across workers, minutes and nodes.

use std::cmp::Reverse;

use ahash::HashMap;

/// The number of names that [`Frequent`] keeps after an eviction. It holds at most twice as many.
const NAMES_AFTER_EVICTION: usize = 1_000;
/// The maximum number of path segments that [`path_shape`] keeps.
const SEGMENTS_MAX: usize = 6;
/// Path segments longer than this many bytes are treated as ids.
const WORD_BYTES_MAX: usize = 24;
/// Path segments with at least this many digits are treated as ids.
const ID_DIGITS_MIN: usize = 3;

/// Approximate statistics from sampled requests.
#[derive(Debug, Clone, Default)]
pub struct Sampled {
    /// Requests by client address.
    pub addresses: Frequent,
    /// Requests that matched no route, by their [`path_shape`].
    pub paths: Frequent,
}

impl Sampled {
    /// Adds other samples.
    pub fn merge(&mut self, other: &Self) {
        self.addresses.merge(&other.addresses);
        self.paths.merge(&other.paths);
    }
}

/// The most frequent names of a [`Frequent`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopNames<'f> {
    /// The number of requests by name, the most frequent first.
    pub rows: Vec<(&'f str, u64)>,
    /// The number of all other requests.
    pub others: u64,
}

/// Request counts of the most frequent names (heavy hitters; J. Misra and D. Gries, "Finding
/// repeated elements", 1982).
///
/// A count is never too high, and too low by at most 0.1 % of all requests. The difference is added
/// to `others`, so the total stays exact.
#[derive(Debug, Clone, Default)]
pub struct Frequent {
    counts: HashMap<Box<str>, u64>,
    others: u64,
}

impl Frequent {
    /// Adds requests with this name.
    pub fn add(&mut self, name: &str, requests: u64) {
        if let Some(count) = self.counts.get_mut(name) {
            *count = count.saturating_add(requests);
        } else if requests > 0 {
            self.counts.insert(name.into(), requests);
            if self.counts.len() > 2 * NAMES_AFTER_EVICTION {
                self.evict_rare_names();
            }
        }
    }

    pub(crate) fn add_others(&mut self, requests: u64) {
        self.others = self.others.saturating_add(requests);
    }

    fn merge(&mut self, other: &Self) {
        for (name, requests) in &other.counts {
            self.add(name, *requests);
        }
        self.add_others(other.others);
    }

    /// Lowers all counts equally, so that at most [`NAMES_AFTER_EVICTION`] stay above 0.
    fn evict_rare_names(&mut self) {
        let mut counts: Vec<u64> = self.counts.values().copied().collect();
        let (_, &mut decrement, _) =
            counts.select_nth_unstable_by_key(NAMES_AFTER_EVICTION, |count| Reverse(*count));

        for count in self.counts.values_mut() {
            let removed = decrement.min(*count);
            *count -= removed;
            self.others = self.others.saturating_add(removed);
        }
        self.counts.retain(|_, count| *count > 0);
    }

    /// Returns at most `max` names with their requests, the most frequent first, and the number of
    /// all other requests.
    #[must_use]
    pub fn top(&self, max: usize) -> TopNames<'_> {
        let mut rows: Vec<(&str, u64)> = self
            .counts
            .iter()
            .map(|(name, count)| (&**name, *count))
            .collect();
        rows.sort_unstable_by_key(|(name, count)| (Reverse(*count), *name));

        let rest = rows.split_off(max.min(rows.len()));
        let others = rest
            .iter()
            .fold(self.others, |sum, (_, count)| sum.saturating_add(*count));
        TopNames { rows, others }
    }
}

/// Returns a path without its ids: `/users/42` becomes `/users/{id}`. Long paths end with `/...`.
/// The result is short, and has only visible ASCII characters.
#[must_use]
pub fn path_shape(path: &str) -> String {
    shape_segments(path)
        .flat_map(|segment| ["/", segment])
        .collect()
}

/// Returns the segments of [`path_shape`] without an allocation.
pub fn shape_segments(path: &str) -> impl Iterator<Item = &str> {
    let segments = path
        .strip_prefix('/')
        .unwrap_or(path)
        .split('/')
        .take(SEGMENTS_MAX + 1);
    segments.enumerate().map(|(number, segment)| match number {
        SEGMENTS_MAX => "...",
        _ if is_id(segment) => "{id}",
        _ => segment,
    })
}

/// True for numbers, UUIDs, tokens, mail addresses, escaped text and segments with parameters.
/// False for `v2` and `oauth2`.
fn is_id(segment: &str) -> bool {
    let digits = segment.bytes().filter(u8::is_ascii_digit).count();
    let is_plain = |byte: u8| byte.is_ascii_graphic() && !matches!(byte, b'%' | b'@' | b';');
    let is_number = digits > 0 && digits == segment.len();
    let is_token = segment.len() > WORD_BYTES_MAX || digits >= ID_DIGITS_MIN;
    is_number || is_token || !segment.bytes().all(is_plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_names_are_found_among_a_million_invented_ones() {
        let mut frequent = Frequent::default();
        for number in 0..1_000_000_u32 {
            frequent.add(&number.to_string(), 1);
            if number % 100 == 0 {
                frequent.add("busy", 1);
            }
            // This name comes when the memory has long been full.
            if number >= 900_000 && number % 20 == 0 {
                frequent.add("late", 1);
            }
            assert!(frequent.counts.len() <= 2 * NAMES_AFTER_EVICTION);
        }

        let TopNames { rows, others } = frequent.top(2);
        let [("busy", busy), ("late", late)] = rows[..] else {
            panic!("{rows:?}")
        };
        assert!(
            (8_985..=10_000).contains(&busy) && (3_985..=5_000).contains(&late),
            "{rows:?}"
        );
        assert_eq!(busy + late + others, 1_015_000);
    }

    #[test]
    fn ids_in_paths_are_replaced() {
        for (path, shape) in [
            ("/", "/"),
            ("/users/42/", "/users/{id}/"),
            ("/v2/oauth2/.env", "/v2/oauth2/.env"),
            (
                "/orders/3f2504e0-4f89-11d3-9a0c-0305e82c3301/items",
                "/orders/{id}/items",
            ),
            ("/reset/kQzXwVbNmLpRtYuHgFdSaZxCvBn", "/reset/{id}"),
            (
                "/people/ana@example.org/a%0Ab/\u{1b}[2J",
                "/people/{id}/{id}/{id}",
            ),
            ("/shop/cart;sid=hush", "/shop/{id}"),
            ("/a/b/c/d/e/f/g/h", "/a/b/c/d/e/f/..."),
        ] {
            assert_eq!(path_shape(path), shape);
        }
    }
}
