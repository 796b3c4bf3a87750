//! The words of SQL, and the fingerprints of attacks.
//!
//! Both are data of libinjection, in `words.txt`. Only tests use the crate `libinjectionrs`: its
//! code may panic, and needs 1 µs for each byte of some values.

use std::{collections::HashMap, sync::LazyLock};

use super::token::{Kind, TEXT_BYTES_MAX};

/// The letter in the table that marks fingerprints. Their keys begin with `0`.
const FINGERPRINT: u8 = b'F';

static WORDS: LazyLock<HashMap<&'static [u8], u8, ahash::RandomState>> =
    LazyLock::new(|| parse_table().collect());

/// For each upper-case first byte, a bitmap of keyword lengths. It rules out most other words
/// without a search.
static LENGTHS: LazyLock<[u32; 256]> = LazyLock::new(|| {
    let mut lengths = [0; 256];
    for word in WORDS.keys() {
        if let Some(first) = word.first()
            && let Some(bitmap) = lengths.get_mut(usize::from(*first))
        {
            *bitmap |= 1 << (word.len() % 32);
        }
    }
    lengths
});

/// Returns each word of `words.txt` with the letter of its kind.
fn parse_table() -> impl Iterator<Item = (&'static [u8], u8)> {
    include_str!("words.txt")
        .lines()
        .filter(|line| !line.starts_with('#'))
        .filter_map(|line| match line.as_bytes() {
            [letter, b' ', word @ ..] => Some((word, *letter)),
            _ => None,
        })
}

/// Returns the kind of a word or phrase, in any case. `None` if it has no meaning in SQL.
pub(super) fn kind(word: &[u8]) -> Option<Kind> {
    letter(word)
        .filter(|letter| *letter != FINGERPRINT)
        .map(Kind::from_letter)
}

/// Returns the phrase that two words form, and its kind. `None` if they are no phrase of SQL.
pub(super) fn phrase(left: &[u8], right: &[u8]) -> Option<(&'static [u8], Kind)> {
    let len = left.len() + 1 + right.len();
    if len > TEXT_BYTES_MAX || !has_length(left, len) {
        return None;
    }

    let mut upper = [b' '; TEXT_BYTES_MAX];
    for (to, from) in upper.iter_mut().zip(left.iter().chain(b" ").chain(right)) {
        *to = from.to_ascii_uppercase();
    }
    let (phrase, letter) = WORDS.get_key_value(upper.get(..len)?)?;
    (*letter != FINGERPRINT).then(|| (*phrase, Kind::from_letter(*letter)))
}

/// True if a keyword with the same first byte has this length.
fn has_length(word: &[u8], len: usize) -> bool {
    let lengths = word
        .first()
        .and_then(|first| LENGTHS.get(usize::from(first.to_ascii_uppercase())));
    lengths.is_some_and(|lengths| lengths & (1 << (len % 32)) != 0)
}

/// True if the fingerprint belongs to a known attack.
pub(super) fn is_attack(fingerprint: &[u8]) -> bool {
    // The key is `0`, followed by the up to five letters of the fingerprint.
    let mut key = [b'0'; 6];
    for (to, from) in key.iter_mut().skip(1).zip(fingerprint) {
        *to = *from;
    }
    key.get(..=fingerprint.len()).and_then(letter) == Some(FINGERPRINT)
}

/// Returns the letter that the table has for a word, ignoring case.
fn letter(word: &[u8]) -> Option<u8> {
    if !has_length(word, word.len()) {
        return None;
    }
    let mut upper = [0; TEXT_BYTES_MAX];
    let upper = upper.get_mut(..word.len())?;
    upper.copy_from_slice(word);
    upper.make_ascii_uppercase();
    WORDS.get(&*upper).copied()
}

#[cfg(test)]
mod tests {
    use libinjectionrs::sqli::sqli_data::SQL_KEYWORDS;

    use super::parse_table;

    #[test]
    fn the_table_equals_that_of_libinjection() {
        assert_eq!(parse_table().count(), SQL_KEYWORDS.len());
        for ((word, letter), expected) in parse_table().zip(SQL_KEYWORDS) {
            assert_eq!(word, expected.word.as_bytes(), "{}", expected.word);
            assert_eq!(letter, expected.token_type, "{}", expected.word);
        }
    }
}
