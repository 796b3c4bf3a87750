//! Finds a path that two regular expressions both match, by a breadth-first search through the
//! states of their common automaton (the product construction).

use std::collections::{HashSet, VecDeque};

use regex_automata::{
    Anchored, MatchKind,
    hybrid::dfa::DFA,
    util::{start, syntax},
};

/// Matches the paths that the router can see: without dot segments, and without empty segments.
const NORMAL_PATH: &str = r"(/\.*[^/.][^/]*)*/(\.*[^/.][^/]*)?";
/// The characters of a path (RFC 3986, section 3.3). Letters come first, for readable examples.
const CHARACTERS: &str =
    "abcdefghijklmnopqrstuvwxyz0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZ/-._~!$&'()*+,;=:@%";
/// The number of states can be exponential. This memory holds a few thousand.
const STATES_BYTES_MAX: usize = 1 << 20;

/// Returns a shortest path that both expressions match as a whole. Adds the number of tried paths
/// to `tried`.
///
/// Also returns `None` if the states exceed their memory, or an expression has a Unicode class.
pub(super) fn find_path(first: &str, second: &str, tried: &mut usize) -> Option<String> {
    let patterns = [first, second, NORMAL_PATH];
    let automaton = build_automaton(&patterns)?;
    let mut cache = automaton.create_cache();
    let anchored = start::Config::new().anchored(Anchored::Yes);
    let start = automaton.start_state(&mut cache, &anchored).ok()?;

    let mut seen = HashSet::from([start]);
    let mut queue = VecDeque::from([(start, String::new())]);
    while let Some((state, path)) = queue.pop_front() {
        *tried += 1;
        let end = automaton.next_eoi_state(&mut cache, state).ok()?;
        if end.is_match() && automaton.match_len(&cache, end) == patterns.len() {
            return Some(path);
        }

        for byte in CHARACTERS.bytes() {
            let next = automaton.next_state(&mut cache, state, byte).ok()?;
            if !next.is_dead() && seen.insert(next) {
                queue.push_back((next, format!("{path}{}", char::from(byte))));
            }
        }
    }
    None
}

/// Returns an automaton that computes its states on demand, and tells which patterns match.
fn build_automaton(patterns: &[&str]) -> Option<DFA> {
    let config = DFA::config()
        .match_kind(MatchKind::All)
        .cache_capacity(STATES_BYTES_MAX)
        // Fail instead of clearing a full cache, which would invalidate the states in the queue.
        .minimum_cache_clear_count(Some(0));
    // Paths are ASCII, and `\w` is far smaller without Unicode.
    let ascii = syntax::Config::new().unicode(false).utf8(false);
    DFA::builder()
        .configure(config)
        .syntax(ascii)
        .build_many(patterns)
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_found_only_if_a_client_can_send_it_to_both() {
        for (first, second, expected) in [
            (r"/\w+/in/.*", r"^/f/.+\.pdf$", Some("/f/in/.pdf")),
            (r"(?i).*\bADMIN\b.*", r"/v\d{3}/.*", Some("/v000/admin")),
            ("/a|/ab", "/.b", Some("/ab")),
            (r".*\.css", r".*\.js", None),
            (r"/a/\.\./.*", ".*", None),
            (".*//.*", ".*", None),
        ] {
            let found = find_path(first, second, &mut 0);
            assert_eq!(found.as_deref(), expected, "{first} and {second}");
        }
    }

    #[test]
    fn the_search_ends_when_the_states_exceed_their_memory() {
        let mut tried = 0;
        assert_eq!(find_path("/.*a.{40}", "/.*b.{40}", &mut tried), None);
        assert!((100..10_000).contains(&tried), "{tried}");
    }
}
