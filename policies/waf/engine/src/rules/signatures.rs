//! Signatures of attacks, for the built-in rules. The tokenizers for SQL and HTML judge only the
//! start of a statement, and only markup. Signatures find attacks anywhere in a value, in scripts
//! and URLs, and behind escapes.

use std::{cell::RefCell, ops::Range, sync::LazyLock};

use super::{
    pattern::Pattern,
    search::{Detail, DfaCache, Regex, Search},
};
use crate::{
    conversion::{Conversion, for_each_token},
    escapes::read_hex,
    html,
    work::{WorkMeter, Yielded},
};

/// The cost of normalizing a byte, in nanoseconds.
const BYTE_COST: usize = 3;
/// The maximum length of the text of a comment that counts as a space.
const COMMENT_BYTES_MAX: usize = 32;

/// The parts that several signatures share.
const MACROS: [(&str, &str); 3] = [
    // The start of a value that ends a number or a string literal.
    ("BREAKOUT", r#"^(?: ?-?[\d.]*|[^ '"]*['"]+) ?\)* ?"#),
    ("LOGIC", r"and|or|xor|having|where|rlike|\|\||&&"),
    ("LITERAL", r#"-?\d+|'[^' ]*'|"[^" ]*""#),
];

/// A list of signatures, compiled at its first use.
pub(crate) struct Signatures(LazyLock<Option<Regex>>);

/// The signatures of SQL injection.
pub(crate) static SQL: Signatures = Signatures(LazyLock::new(|| {
    compile(include_str!("signatures/sql.txt"), 0)
}));
/// The signatures of cross-site scripting.
pub(crate) static SCRIPT: Signatures = Signatures(LazyLock::new(|| {
    compile(include_str!("signatures/script.txt"), 1)
}));

thread_local! {
    static TABLES: RefCell<DfaCache> = RefCell::default();
}

/// Compiles a file with one pattern per line. `index` identifies the regex in the DFA cache.
fn compile(list: &str, index: usize) -> Option<Regex> {
    let lines: Vec<&str> = list
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
        .collect();
    let mut text = lines.join("|");
    for (name, expansion) in MACROS {
        text = text.replace(name, expansion);
    }

    let tree = Pattern::parse(&text).ok()?.tree().ok()?;
    Regex::new(&tree, Detail::Range, index).ok()
}

/// A search for signatures in one value.
#[derive(Debug, Default)]
pub(crate) struct SignatureSearch {
    normalized: Conversion,
    suspended: Option<Search>,
}

impl SignatureSearch {
    /// Continues the search, and returns the range of the match in [`text`](Self::text). If it
    /// yields, call it again with the same arguments.
    pub(crate) fn advance(
        &mut self,
        signatures: &Signatures,
        value: &[u8],
        work: &mut WorkMeter,
    ) -> Result<Option<Range<usize>>, Yielded> {
        let Some(regex) = &*signatures.0 else {
            return Ok(None);
        };
        while !self.normalized.is_complete(value) {
            work.check()?;
            let chunk = self.normalized.step(normalize, value);
            work.add(chunk.len() * BYTE_COST);
        }

        let text = &self.normalized.output;
        let first_match =
            TABLES.with_borrow_mut(|tables| regex.find(text, &mut self.suspended, tables, work))?;
        Ok(first_match.map(|first_match| first_match.range))
    }

    /// Returns the normalized value.
    pub(crate) fn text(&self) -> &[u8] {
        &self.normalized.output
    }
}

/// Decodes the escapes of HTML and JavaScript, converts to lower case, and replaces each run of
/// white space, control characters and short comments by one space.
fn normalize(text: &[u8], chunk: Range<usize>, output: &mut Vec<u8>) -> usize {
    for_each_token(text, chunk, |first, after| {
        let widen = |(code, after)| (u32::from(code), after);
        let decoded = match (first, after) {
            (b'&', _) => html::character_reference(after),
            (b'\\', [b'x', digits @ ..]) => read_hex(digits, 2).map(widen),
            (b'\\', [b'u', digits @ ..]) => read_hex(digits, 4).map(widen),
            (b'/', [b'*', comment @ ..]) => {
                skip_comment(comment).map(|after| (u32::from(b' '), after))
            }
            _ => None,
        };
        let (byte, after) = match decoded {
            // All characters that don't fit into a byte become the same placeholder.
            Some((code, after)) => (u8::try_from(code).unwrap_or(u8::MAX), after),
            None => (first, after),
        };

        if byte > b' ' {
            output.push(byte.to_ascii_lowercase());
        } else if output.last() != Some(&b' ') {
            output.push(b' ');
        }
        after
    })
}

/// Returns the text after a comment that has only letters and digits, and so can't hide an attack.
fn skip_comment(comment: &[u8]) -> Option<&[u8]> {
    let len = comment
        .iter()
        .take(COMMENT_BYTES_MAX)
        .take_while(|byte| byte.is_ascii_alphanumeric())
        .count();
    comment.get(len..)?.strip_prefix(b"*/")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_found(signatures: &Signatures, value: &str) -> bool {
        let mut search = SignatureSearch::default();
        WorkMeter::in_shortest_slices(|work| search.advance(signatures, value.as_bytes(), work))
            .is_some()
    }

    #[test]
    fn sql_is_found_without_a_known_start_and_behind_padding() {
        let padded = format!("{}'{}oR/**/7=7", "word\n".repeat(2_000), " ".repeat(9_000));
        for attack in [
            "1 AND JSON_LENGTH('[]')=0",
            " UNION ALL SELECT NULL,NULL",
            "x' OR '{\"a\":1}'::jsonb @> '{}'",
            "')) ORDER BY 7#",
            "a'),NULL) WAITFOR DELAY '0:0:5'",
            "admin' #",
            &padded,
        ] {
            assert!(is_found(&SQL, attack), "{attack:.60}");
        }
    }

    #[test]
    fn scripts_are_found_in_strings_and_urls_and_behind_escapes() {
        for attack in [
            "';alert(1)//",
            "x\"-fetch(`//a.example`)-\"",
            "jav&#x61;script&colon;go()",
            "data:text/html;base64,AAAA",
            "\\x3Cscript src=//a.example>",
            "<b title='x' onnewevent=go()>",
            "top['al'+'ert'](1)",
        ] {
            assert!(is_found(&SCRIPT, attack), "{attack}");
        }
    }

    #[test]
    fn texts_about_code_are_harmless() {
        for text in [
            "Select one or 2 items (select all that apply), and order by 5 pm.",
            "JavaScript: The Good Parts (2008)",
            "if ready and len(items) == 0 or 1 < count:\n    time.sleep(1)",
            "Write the prompt(s), then confirm two of them.",
            "image.onload = function() {}",
        ] {
            assert!(!is_found(&SQL, text) && !is_found(&SCRIPT, text), "{text}");
        }
    }
}
