//! Finds a path that some patterns match and others don't, by a breadth-first search through the
//! states of their common automaton (the product construction). The same search finds the values of
//! headers and parameters.

use std::{cell::RefCell, collections::VecDeque, rc::Rc};

use ahash::HashSet;
use gateway_core::message::pattern::PathPattern;
use model::template::{self, Segment};
use regex_automata::{
    Anchored, MatchKind,
    hybrid::{
        LazyStateID,
        dfa::{Cache, DFA},
    },
    nfa::thompson,
    util::start,
};
use smallvec::SmallVec;

/// The printable characters. Letters come first, for readable examples.
const CHARACTERS: &str = "abcdefghijklmnopqrstuvwxyz1234567890/-._ABCDEFGHIJKLMNOPQRSTUVWXYZ\
                          ~!$&'()*+,=:@[]{}|^<>`\";% #?\\";
/// The number of states can be exponential. This memory holds a few thousand.
const REGEX_BYTES_MAX: usize = 2 << 20;
/// The maximum number of transitions in one search.
const STEPS_MAX: usize = 2_000_000;

/// The error for patterns whose automaton has too many states.
#[derive(Debug, PartialEq)]
pub(crate) struct TooComplex;

/// The spellings of a pattern's paths that belong to a [`PathSet`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Spelling {
    Exact,
    AnyCase,
    /// In any case, and with or without a slash at the end.
    Any,
    /// Like `Any`, and also with a suffix such as `.json`.
    WithSuffix,
}

/// A set of paths, as an automaton.
pub(crate) struct PathSet {
    automaton: Automaton,
    spelling: Spelling,
}

enum Automaton {
    /// Any pattern but a regex. This is far cheaper to build.
    Tokens(Vec<Token>),
    Regex(Box<(DFA, RefCell<Cache>)>),
}

#[derive(Clone, Copy, PartialEq)]
enum Token {
    Byte(u8),
    /// The first byte of a variable.
    SegmentStart,
    /// The other bytes of a variable, if any.
    SegmentEnd,
    SlashOrEnd,
    Rest,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Position {
    Dead,
    Token(usize),
    Regex(LazyStateID),
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct State {
    position: Position,
    /// True if the path belongs to the set because it matches without its last slash.
    has_extra_slash: bool,
    /// Set if the path belongs to the set because it matches without its suffix.
    suffix: Option<Suffix>,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Suffix {
    Open,
    EndedBySlash,
}

impl PathSet {
    pub(crate) fn new(pattern: &PathPattern, spelling: Spelling) -> Result<Self, TooComplex> {
        let text = pattern.text();
        let bytes = text.bytes().map(Token::Byte);
        let automaton = match pattern {
            PathPattern::Exact(_) => Automaton::Tokens(bytes.collect()),
            PathPattern::Prefix(_) => {
                Automaton::Tokens(bytes.chain([Token::SlashOrEnd, Token::Rest]).collect())
            }
            PathPattern::Template(_) => Automaton::Tokens(template_tokens(pattern)),
            PathPattern::Regex(_) => return Self::from_regex(text, spelling),
        };
        Ok(Self {
            automaton,
            spelling,
        })
    }

    pub(crate) fn from_regex(text: &str, spelling: Spelling) -> Result<Self, TooComplex> {
        let flags = if spelling == Spelling::Exact {
            ""
        } else {
            "(?i)"
        };
        let dfa = build_dfa(&format!("{flags}{text}")).ok_or(TooComplex)?;
        let cache = RefCell::new(dfa.create_cache());
        let automaton = Automaton::Regex(Box::new((dfa, cache)));
        Ok(Self {
            automaton,
            spelling,
        })
    }

    fn start(&self) -> Result<State, TooComplex> {
        let position = match &self.automaton {
            Automaton::Tokens(_) => Position::Token(0),
            Automaton::Regex(regex) => {
                let (dfa, cache) = &**regex;
                let anchored = start::Config::new().anchored(Anchored::Yes);
                let start = dfa.start_state(&mut cache.borrow_mut(), &anchored);
                Position::Regex(start.map_err(|_| TooComplex)?)
            }
        };
        Ok(State {
            position,
            has_extra_slash: false,
            suffix: None,
        })
    }

    fn next(&self, state: State, byte: u8) -> Result<State, TooComplex> {
        let may_be_extra = byte == b'/' && self.spelling >= Spelling::Any;
        let suffix = match (state.suffix, byte) {
            (Some(Suffix::Open), b'/') => Some(Suffix::EndedBySlash),
            (Some(Suffix::Open), _) => Some(Suffix::Open),
            (_, b'.') if self.spelling == Spelling::WithSuffix => {
                let stem = State {
                    suffix: None,
                    ..state
                };
                self.contains(stem)?.then_some(Suffix::Open)
            }
            _ => None,
        };
        Ok(State {
            suffix,
            position: self.advance(state.position, byte)?,
            has_extra_slash: may_be_extra && self.is_match(state.position)?,
        })
    }

    fn contains(&self, state: State) -> Result<bool, TooComplex> {
        let lacks_slash =
            self.spelling >= Spelling::Any && self.is_match(self.advance(state.position, b'/')?)?;
        Ok(state.has_extra_slash
            || state.suffix.is_some()
            || lacks_slash
            || self.is_match(state.position)?)
    }

    fn advance(&self, position: Position, byte: u8) -> Result<Position, TooComplex> {
        match (&self.automaton, position) {
            (Automaton::Tokens(tokens), Position::Token(index)) => {
                let next = Position::Token(index + 1);
                let is_match = match tokens.get(index) {
                    Some(Token::SegmentEnd) if byte == b'/' => return self.advance(next, byte),
                    Some(Token::SegmentEnd | Token::Rest) => return Ok(position),
                    Some(Token::Byte(own)) if self.spelling == Spelling::Exact => *own == byte,
                    Some(Token::Byte(own)) => own.eq_ignore_ascii_case(&byte),
                    Some(Token::SegmentStart) => byte != b'/',
                    Some(Token::SlashOrEnd) => byte == b'/',
                    None => false,
                };
                Ok(if is_match { next } else { Position::Dead })
            }
            (Automaton::Regex(regex), Position::Regex(state)) => {
                let (dfa, cache) = &**regex;
                match dfa.next_state(&mut cache.borrow_mut(), state, byte) {
                    Ok(next) if next.is_dead() => Ok(Position::Dead),
                    Ok(next) => Ok(Position::Regex(next)),
                    Err(_) => Err(TooComplex),
                }
            }
            _ => Ok(Position::Dead),
        }
    }

    fn is_match(&self, position: Position) -> Result<bool, TooComplex> {
        match (&self.automaton, position) {
            (Automaton::Tokens(tokens), Position::Token(index)) => Ok(!tokens[index..]
                .iter()
                .any(|token| matches!(token, Token::Byte(_) | Token::SegmentStart))),
            (Automaton::Regex(regex), Position::Regex(state)) => {
                let (dfa, cache) = &**regex;
                let end = dfa.next_eoi_state(&mut cache.borrow_mut(), state);
                Ok(end.map_err(|_| TooComplex)?.is_match())
            }
            _ => Ok(false),
        }
    }

    /// Returns the only byte that can follow, if the automaton is inside a literal.
    fn forced_byte(&self, state: State) -> Option<&u8> {
        match (&self.automaton, state.position, self.spelling) {
            (Automaton::Tokens(tokens), Position::Token(index), Spelling::Exact)
                if let Some(Token::Byte(byte)) = tokens.get(index) =>
            {
                Some(byte)
            }
            _ => None,
        }
    }
}

fn template_tokens(pattern: &PathPattern) -> Vec<Token> {
    // Unlike the text, these literals are normalised.
    let mut literals = pattern.literals().into_iter();
    let mut tokens = Vec::new();
    for segment in template::parse(pattern.text()).unwrap_or_default() {
        tokens.push(Token::Byte(b'/'));
        match segment {
            Segment::Literal(_) => {
                tokens.extend(literals.next().unwrap_or_default().bytes().map(Token::Byte));
            }
            Segment::Variable(_) => tokens.extend([Token::SegmentStart, Token::SegmentEnd]),
            Segment::Rest(_) => tokens.push(Token::Rest),
        }
    }
    tokens
}

/// Returns an automaton that computes its states on demand.
fn build_dfa(regex: &str) -> Option<DFA> {
    let tree = base::regex::parse(regex).ok()?;
    let nfa = thompson::Compiler::new().build_from_hir(&tree).ok()?;
    let config = DFA::config()
        .match_kind(MatchKind::All)
        .unicode_word_boundary(true)
        .cache_capacity(REGEX_BYTES_MAX)
        // Fail instead of clearing a full cache, which would invalidate the states in the queue.
        .minimum_cache_clear_count(Some(0));
    DFA::builder().configure(config).build_from_nfa(nfa).ok()
}

/// What the last segment of a path has so far. The router sees no empty segments and no dot
/// segments (RFC 3986, section 5.2.4).
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum LastSegment {
    /// The path itself is empty.
    Missing,
    Empty,
    OnlyDots,
    Name,
    /// The text is no path, so any character can follow.
    Irrelevant,
}

impl LastSegment {
    fn next(self, byte: u8) -> Option<Self> {
        match (self, byte) {
            (Self::Irrelevant, _) => Some(self),
            (Self::Missing | Self::Name, b'/') => Some(Self::Empty),
            (Self::Missing, _) | (_, b'/' | b' ' | b'#' | b'?' | b'\\') => None,
            (Self::Empty | Self::OnlyDots, b'.') => Some(Self::OnlyDots),
            _ => Some(Self::Name),
        }
    }
}

/// True if `outer` matches all paths of `inner`, in some case.
pub(crate) fn is_subset(inner: &PathPattern, outer: &PathPattern) -> Result<bool, TooComplex> {
    let inner = Rc::new(PathSet::new(inner, Spelling::Exact)?);
    let outer = Rc::new(PathSet::new(outer, Spelling::AnyCase)?);
    Ok(find_path(&[inner], &[outer], &mut 0)?.is_none())
}

/// Returns a shortest path that is in all `included` sets, and in no `excluded` set. Adds the number
/// of transitions to `steps`.
pub(crate) fn find_path(
    included: &[Rc<PathSet>],
    excluded: &[Rc<PathSet>],
    steps: &mut usize,
) -> Result<Option<String>, TooComplex> {
    let alphabet = CHARACTERS.as_bytes();
    find_text(included, excluded, alphabet, LastSegment::Missing, steps)
}

/// Like [`find_path`], for the value of a header or parameter.
pub(crate) fn find_value(
    included: &[Rc<PathSet>],
    excluded: &[Rc<PathSet>],
    steps: &mut usize,
) -> Result<Option<String>, TooComplex> {
    let mut find =
        |alphabet: &[u8]| find_text(included, excluded, alphabet, LastSegment::Irrelevant, steps);
    if let Some(printable) = find(CHARACTERS.as_bytes())? {
        return Ok(Some(printable));
    }
    // Control characters come last, because headers can't have them.
    let all_bytes: Vec<u8> = (b' '..=u8::MAX).chain(0..b' ').collect();
    find(&all_bytes)
}

fn find_text(
    included: &[Rc<PathSet>],
    excluded: &[Rc<PathSet>],
    alphabet: &[u8],
    segment: LastSegment,
    steps: &mut usize,
) -> Result<Option<String>, TooComplex> {
    let sets = || included.iter().chain(excluded);
    let start: SmallVec<State, 4> = sets().map(|set| set.start()).collect::<Result<_, _>>()?;
    let mut seen = HashSet::default();
    let mut queue = VecDeque::from([(start, segment, Vec::new())]);

    while let Some((states, segment, path)) = queue.pop_front() {
        let mut is_wanted = !matches!(segment, LastSegment::Missing | LastSegment::OnlyDots);
        for (index, set) in sets().enumerate() {
            is_wanted = is_wanted && set.contains(states[index])? == (index < included.len());
        }
        if is_wanted {
            return String::from_utf8(path).map(Some).map_err(|_| TooComplex);
        }
        if *steps > STEPS_MAX {
            return Err(TooComplex);
        }

        let mut literals = included.iter().zip(&states);
        let forced = literals.find_map(|(set, state)| set.forced_byte(*state));
        let bytes = forced.map_or(alphabet, std::slice::from_ref);
        *steps += bytes.len() * states.len();
        let mut next = states.clone();
        let mut next_segment = None;
        // Most bytes lead to the same state as the byte before them.
        let mut differs = true;
        'bytes: for &byte in bytes {
            for (index, set) in sets().enumerate() {
                let state = set.next(states[index], byte)?;
                let is_dead = state.position == Position::Dead
                    && !state.has_extra_slash
                    && state.suffix.is_none();
                if is_dead && index < included.len() {
                    continue 'bytes;
                }
                differs |= next[index] != state;
                next[index] = state;
            }
            differs |= next_segment != segment.next(byte);
            next_segment = segment.next(byte);

            if std::mem::take(&mut differs)
                && let Some(segment) = next_segment
                && seen.insert((next.clone(), segment))
            {
                queue.push_back((next.clone(), segment, [&path[..], &[byte]].concat()));
            }
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use gateway_core::support::violations::Violations;
    use model::route::PathMatch;

    use super::*;

    fn sets(patterns: &str) -> Vec<Rc<PathSet>> {
        let mut sets = Vec::new();
        for text in patterns.split_whitespace() {
            let spec = if text.contains("/{") {
                PathMatch::Template(text.to_owned())
            } else {
                PathMatch::Regex(text.to_owned())
            };
            let pattern = PathPattern::compile(Some(&spec), false, "", &mut Violations::default());
            sets.push(Rc::new(
                PathSet::new(&pattern.unwrap(), Spelling::Exact).unwrap(),
            ));
        }
        sets
    }

    #[test]
    fn a_path_is_found_only_if_a_client_can_send_it() {
        for (included, excluded, expected) in [
            (r"/\w+/in/.* ^/f/.+\.pdf$", "", Some("/f/in/.pdf")),
            (r"(?i).*\bADMIN\b.* /v\d{3}/.*", "", Some("/v111/admin")),
            (r"/v\d/\p{L}+/.+\.js /{v}/me/{id}", "", Some("/v1/me/a.js")),
            ("/a|/ab /.b", "", Some("/ab")),
            ("/x/{rest...}", "/x/ /x/{a} /x/{a}/", Some("/x/a/a")),
            ("/x/[0-9]+", "/x/{id}", None),
            (r".*\.css .*\.js", "", None),
            (r"/a/\.\./.*", "", None),
            (".*//.*", "", None),
        ] {
            let found = find_path(&sets(included), &sets(excluded), &mut 0).unwrap();
            assert_eq!(found.as_deref(), expected, "{included} without {excluded}");
        }
    }

    #[test]
    fn the_search_ends_if_there_are_too_many_states() {
        let found = find_path(&sets("/[ab]*a[ab]{40} /[ab]*b[ab]{40}"), &[], &mut 0);
        assert_eq!(found, Err(TooComplex));
    }
}
