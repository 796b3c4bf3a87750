//! Regex searches that can yield after any byte, and that count their work (ADR 0070).
//!
//! A search has up to three stages. A forward [`Scan`] finds the end of the first match, a reverse
//! scan finds its start, and a [`GroupSearch`] finds its capture groups. The results equal those of
//! the `regex` crate.

mod automaton;
mod groups;
mod scan;
mod table;

use std::ops::Range;

use regex_automata::nfa::thompson::{self, NFA, WhichCaptures};
use regex_syntax::hir::Hir;

use self::{
    automaton::Automaton,
    groups::GroupSearch,
    scan::{Scan, is_known_mismatch},
};
pub(super) use self::{groups::Groups, table::DfaCache};
use super::problem::Problem;
use crate::work::{WorkMeter, Yielded};

/// The maximum memory for the NFA of one regular expression, in bytes.
pub(super) const NFA_BYTES_MAX: usize = 10 << 20;

/// The parts of a match that a rule needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Detail {
    /// Only whether there is a match. The returned range is meaningless.
    Existence,
    Range,
    Groups,
}

/// A compiled regular expression.
#[derive(Debug)]
pub(super) struct Regex {
    forward: Automaton,
    /// `None` if the start of a match is known, or is not needed.
    backward: Option<Automaton>,
    detail: Detail,
}

/// The first match in a text.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct FirstMatch {
    pub range: Range<usize>,
    pub groups: Groups,
}

/// A search in progress. It can resume on another thread, with other [`DfaCache`].
#[derive(Debug)]
pub(super) enum Search {
    End(Scan),
    Start { scan: Scan, end: usize },
    Groups(Box<GroupSearch>),
}

impl Regex {
    /// Compiles a pattern. `number` must differ between the regexes that share their [`DfaCache`].
    pub(super) fn new(pattern: &Hir, detail: Detail, number: usize) -> Result<Self, Problem> {
        let looks = pattern.properties().look_set();
        if looks.contains_word_unicode() || looks.contains_anchor_crlf() {
            return Err(Problem::new(
                "the flags `u` and `R` don't exist in PCRE; remove them",
            ));
        }

        let has_groups = pattern.properties().explicit_captures_len() > 0;
        let detail = if detail == Detail::Groups && !has_groups {
            Detail::Range
        } else {
            detail
        };
        let captures = if detail == Detail::Groups {
            WhichCaptures::All
        } else {
            WhichCaptures::None
        };
        let forward = Automaton::new(compile(pattern, captures, false)?, 2 * number);
        let backward = (detail != Detail::Existence && !forward.is_anchored)
            .then(|| compile(pattern, WhichCaptures::None, true))
            .transpose()?;
        Ok(Self {
            forward,
            backward: backward.map(|nfa| Automaton::new(nfa, 2 * number + 1)),
            detail,
        })
    }

    /// Returns the memory of the automata, in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.backward
            .iter()
            .chain([&self.forward])
            .map(|automaton| automaton.nfa.memory_usage())
            .sum()
    }

    /// Searches a text. If the search yields, `suspended` keeps it for the next call, which must
    /// have the same text.
    #[inline]
    pub(super) fn find(
        &self,
        text: &[u8],
        suspended: &mut Option<Search>,
        tables: &mut DfaCache,
        work: &mut WorkMeter,
    ) -> Result<Option<FirstMatch>, Yielded> {
        if suspended.is_none() && is_known_mismatch(&self.forward, text, tables, work) {
            return Ok(None);
        }
        let begin = || Search::End(Scan::new(0, self.detail == Detail::Existence));
        let mut search = suspended.take().unwrap_or_else(begin);
        let found = self.advance(&mut search, text, tables, work);
        if found.is_err() {
            *suspended = Some(search);
        }
        found
    }

    fn advance(
        &self,
        search: &mut Search,
        text: &[u8],
        tables: &mut DfaCache,
        work: &mut WorkMeter,
    ) -> Result<Option<FirstMatch>, Yielded> {
        loop {
            let range = match (&mut *search, &self.backward) {
                (Search::End(scan), backward) => {
                    let Some(end) = scan.advance(&self.forward, text, tables, work)? else {
                        return Ok(None);
                    };
                    if backward.is_some() {
                        *search = Search::Start {
                            scan: Scan::new(text.len() - end, false),
                            end,
                        };
                        continue;
                    }
                    0..end
                }
                (Search::Start { scan, end }, Some(backward)) => {
                    let read = scan.advance(backward, text, tables, work)?;
                    read.map_or(0, |read| text.len() - read)..*end
                }
                (Search::Start { end, .. }, None) => 0..*end,
                (Search::Groups(groups), _) => {
                    return groups.advance(&self.forward.nfa, text, work).map(Some);
                }
            };
            if self.detail == Detail::Groups {
                if let Some(groups) = GroupSearch::new(&self.forward.nfa, range.clone(), work) {
                    *search = Search::Groups(Box::new(groups));
                    continue;
                }
                // Later rules would miss the capture groups, so the inspection ends.
                work.exhaust();
            }
            return Ok(Some(FirstMatch {
                range,
                groups: Groups::new(),
            }));
        }
    }
}

fn compile(pattern: &Hir, captures: WhichCaptures, is_backward: bool) -> Result<NFA, Problem> {
    let config = thompson::Config::new()
        .utf8(false)
        .nfa_size_limit(Some(NFA_BYTES_MAX));
    thompson::Compiler::new()
        .configure(config.which_captures(captures).reverse(is_backward))
        .build_from_hir(pattern)
        .map_err(|error| {
            Problem::new(format!(
                "the regular expression is too large ({error}); split it"
            ))
        })
}
