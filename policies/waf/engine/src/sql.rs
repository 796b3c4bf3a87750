//! Finds SQL injection.
//!
//! A value is read as a part of an SQL statement: once unchanged, and once as if it followed a
//! quote. The kinds of its first tokens are its fingerprint: `1' OR 1=1 --` becomes `s&1c`. A table
//! lists the fingerprints of attacks. This is the method of
//! [libinjection](https://github.com/libinjection/libinjection) by Nick Galbreath, and the results
//! agree with it. The code here can't panic, and takes a time that is linear in the length of a
//! value.

mod fold;
mod lexer;
mod token;
mod words;

use std::ops::Range;

use memchr::{memchr, memmem};

use self::{
    fold::{Fold, Folded, SuspendedFold},
    lexer::Context,
    token::{Kind, NO_QUOTE, Token},
};
use crate::work::{WorkMeter, Yielded};

/// The contexts in which a value is parsed. The second of each pair (MySQL) is only needed if MySQL
/// would see different comments.
const CONTEXTS: [Context; 5] = [
    Context {
        quote: NO_QUOTE,
        is_mysql: false,
    },
    Context {
        quote: NO_QUOTE,
        is_mysql: true,
    },
    Context {
        quote: b'\'',
        is_mysql: false,
    },
    Context {
        quote: b'\'',
        is_mysql: true,
    },
    Context {
        quote: b'"',
        is_mysql: true,
    },
];

/// Finds SQL injection in a value. Returns the range of the match.
pub fn find_sql(value: &[u8]) -> Option<Range<usize>> {
    // With an unlimited meter, the search never yields.
    SqlSearch::default()
        .advance(value, &mut WorkMeter::unlimited())
        .unwrap_or_default()
}

/// A search for SQL injection. Most values need only a few tokens, but `1+1+1+…` is read to its
/// end.
#[derive(Debug, Default)]
pub(crate) struct SqlSearch {
    /// The index in [`CONTEXTS`].
    context_index: usize,
    suspended: Option<Box<SuspendedFold>>,
    /// True if [ordinary text](is_ordinary_text) is not reported, even with the fingerprint of an
    /// attack.
    is_tolerant: bool,
}

impl SqlSearch {
    /// Returns a search with fewer false positives than libinjection. Use it together with
    /// signatures.
    pub(crate) fn tolerant() -> Self {
        Self {
            is_tolerant: true,
            ..Self::default()
        }
    }

    /// Continues the search. If it yields, call it again with the same value.
    pub(crate) fn advance(
        &mut self,
        value: &[u8],
        work: &mut WorkMeter,
    ) -> Result<Option<Range<usize>>, Yielded> {
        // Fast path: a value of only letters and digits is not treated as an attack.
        if self.suspended.is_none() && value.iter().all(u8::is_ascii_alphanumeric) {
            work.add(value.len());
            return Ok(None);
        }

        while let Some(context) = CONTEXTS.get(self.context_index) {
            let suspended = self.suspended.take();
            let mut fold = match &suspended {
                Some(suspended) => suspended.resume(value),
                // An attack within quotes must contain the quote to break out.
                None if context.quote == NO_QUOTE || memchr(context.quote, value).is_some() => {
                    Fold::new(value, *context)
                }
                None => {
                    self.context_index += 1;
                    continue;
                }
            };
            if let Err(Yielded) = fold.advance(work) {
                self.suspended = Some(Box::new(fold.suspend()));
                return Err(Yielded);
            }

            let folded = fold.folded();
            if is_attack(value, &folded) && !self.tolerates(value, folded.tokens) {
                return Ok(Some(covered_range(folded.tokens)));
            }

            self.context_index += 1;
            // The next context is the MySQL variant of this one. Skip it if it gives the same
            // tokens.
            if !context.is_mysql && !folded.depends_on_dialect {
                self.context_index += 1;
            }
        }
        Ok(None)
    }

    fn tolerates(&self, value: &[u8], tokens: &[Token<'_>]) -> bool {
        self.is_tolerant && is_ordinary_text(value, tokens)
    }
}

/// Returns the part of the value that the tokens cover.
fn covered_range(tokens: &[Token<'_>]) -> Range<usize> {
    let start = tokens.first().map_or(0, |token| token.start);
    let end = tokens.iter().map(|token| token.end).max().unwrap_or(0);
    start..end.max(start)
}

/// True if the tokens have the fingerprint of an attack, and no exception applies.
fn is_attack(value: &[u8], folded: &Folded<'_>) -> bool {
    let tokens = folded.tokens;
    // `Evil` marks syntax that databases read in different ways, such as nested comments.
    if tokens.iter().any(|token| token.kind == Kind::Evil) {
        return true;
    }

    let mut fingerprint = [0; fold::TOKENS_MAX];
    for (letter, token) in fingerprint.iter_mut().zip(tokens) {
        // The discriminant of a kind is its letter in a fingerprint.
        *letter = token.kind as u8;
    }
    let fingerprint = fingerprint.get(..tokens.len()).unwrap_or_default();
    words::is_attack(fingerprint) && !is_harmless(value, tokens, folded.count)
}

/// True for ordinary text that shares its fingerprint with an attack. These are the exceptions of
/// libinjection. `unfolded_count` is the number of tokens before folding.
fn is_harmless(value: &[u8], tokens: &[Token<'_>], unfolded_count: usize) -> bool {
    use Kind::{Comment, Keyword, Logic, Number, Operator, Text, Union, Variable, Word};
    // SQL Server does not log statements that contain `sp_password`, so attackers add it in a
    // comment.
    if tokens.len() > 1
        && tokens.last().is_some_and(|token| token.kind == Comment)
        && memmem::find(value, b"sp_password").is_some()
    {
        return false;
    }

    match tokens {
        // Exactly two words, such as `1 union`.
        [_, second] if second.kind == Union => unfolded_count == 2,
        // A `#` after one token is common in prose, as in `issue #12`.
        [_, second] if second.first() == b'#' => true,
        // `word -- text` is prose, but `word /* text` is not.
        [first, second] if first.kind == Word && second.kind == Comment => second.first() != b'/',
        [first, second] if first.kind == Number && second.kind == Comment => {
            if second.first() == b'/' || unfolded_count > 2 {
                return false;
            }
            // `1234 --` and `1234--` are attacks, but not `1234-ABC--`.
            let rest = value.get(first.text().len()..).unwrap_or_default();
            let is_space = rest
                .first()
                .is_none_or(|byte| *byte <= b' ' || !byte.is_ascii());
            !(is_space || rest.starts_with(b"/*") || rest.starts_with(b"--"))
        }
        // Dashes with text after them, rather than a bare `--`.
        [_, second] => second.text().len() > 2 && second.first() == b'-',
        [first, middle, last] => match (first.kind, middle.kind, last.kind) {
            // `foo' + 'bar` continues a string literal. `'foo' + 'bar'` may be a quotation.
            (Text, Operator | Logic, Text) => {
                let breaks_out = first.opening == NO_QUOTE
                    && last.closing == NO_QUOTE
                    && first.closing == last.opening;
                !breaks_out
            }
            // Exactly three words, such as `1 and 2`.
            (Text, Logic, Word)
            | (Word | Number, Logic, Number)
            | (Number, Logic, Variable | Text) => unfolded_count == 3,
            // Only `INTO OUTFILE` and `INTO DUMPFILE` are attacks.
            (_, Keyword, _) => !middle.starts_with("into") || middle.is_word("into"),
            _ => false,
        },
        _ => false,
    }
}

/// True for a glob such as `images/*`, and for several lines of text whose tokens have nothing that
/// is specific to SQL. In source code, `'-'` or `if (a) b` often have the fingerprint of an attack.
fn is_ordinary_text(value: &[u8], tokens: &[Token<'_>]) -> bool {
    use Kind::{Comment, Evil, Function, Group, Logic, Statement, Text, Union, Word};
    let is_glob_byte = |byte: &u8| byte.is_ascii_alphanumeric() || b"/*._-".contains(byte);
    // `images/*` reads as a word and the start of a comment.
    if let [first, second] = tokens
        && (first.kind, second.kind) == (Word, Comment)
    {
        return value.iter().all(is_glob_byte);
    }

    let follows_quote = tokens
        .first()
        .is_some_and(|first| first.kind == Text && first.opening == NO_QUOTE);
    let is_sql_specific = |token: &Token<'_>| match token.kind {
        Comment | Evil | Group | Logic | Statement | Union => true,
        Function => follows_quote,
        _ => false,
    };

    // A value such as `'='` completes the statement with the application's closing quote.
    let ends_with_quote = matches!(value.trim_ascii_end().last(), Some(b'\'' | b'"'));
    let is_multiline = || memchr(b'\n', value.trim_ascii()).is_some();
    !tokens.iter().any(is_sql_specific) && !ends_with_quote && is_multiline()
}

#[cfg(test)]
mod tests;
