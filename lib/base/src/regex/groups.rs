//! Remembers the groups of slow searches. A route can use its path parameters in hundreds of
//! placeholders, and each would repeat the search.

use std::{cell::RefCell, collections::VecDeque, ops::Range, sync::Arc};

use regex_automata::util::captures::Captures;

use super::Regex;

/// A search with fewer steps is not remembered.
const STEPS_MIN: usize = 1 << 12;
/// One path parameter takes up to six searches, in different spellings.
const SEARCHES_MAX: usize = 8;

thread_local! {
    static RECENT: RefCell<VecDeque<Search>> = const { RefCell::new(VecDeque::new()) };
}

struct Search {
    /// Its address identifies the regex.
    source: Arc<str>,
    text: Box<str>,
    captures: Captures,
}

/// See [`Regex::capture`].
pub(super) fn find(regex: &Regex, text: &str, number: usize) -> Option<Range<usize>> {
    if regex.steps_per_byte.saturating_mul(text.len()) < STEPS_MIN {
        return position(&search(regex, text), number);
    }

    RECENT.with_borrow_mut(|recent| {
        let known = recent
            .iter()
            .find(|known| Arc::ptr_eq(&known.source, &regex.source) && *known.text == *text);
        if let Some(known) = known {
            return position(&known.captures, number);
        }

        let captures = search(regex, text);
        let range = position(&captures, number);
        recent.truncate(SEARCHES_MAX - 1);
        recent.push_front(Search {
            source: Arc::clone(&regex.source),
            text: text.into(),
            captures,
        });
        range
    })
}

fn search(regex: &Regex, text: &str) -> Captures {
    let mut captures = regex.compiled.create_captures();
    regex.compiled.captures(text, &mut captures);
    captures
}

fn position(captures: &Captures, number: usize) -> Option<Range<usize>> {
    // Without a match, there are no groups.
    if number >= captures.group_len() {
        return None;
    }
    Some(captures.get_group(number).map_or(0..0, |span| span.range()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::regex::Extent;

    #[test]
    fn a_slow_search_runs_once_for_each_regex_and_text() {
        let whole = Regex::new("(a+)(b)", Extent::Whole).unwrap();
        let part = Regex::new("(a+)(b)", Extent::Part).unwrap();
        let text = "a".repeat(STEPS_MIN) + "b";
        let longer = format!("{text}c");

        RECENT.with_borrow_mut(VecDeque::clear);
        for _ in 0..2 {
            assert_eq!(whole.capture(&text, 1), Some(0..STEPS_MIN));
            assert_eq!(whole.capture(&text, 2), Some(STEPS_MIN..text.len()));
            assert_eq!(whole.capture(&longer, 1), None);
            assert_eq!(part.capture(&longer, 1), Some(0..STEPS_MIN));
        }
        assert_eq!(RECENT.with_borrow(VecDeque::len), 3);
    }
}
