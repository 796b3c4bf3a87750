//! The words of SQL, and the fingerprints of attacks.
//!
//! Both are data of libinjection, from the crate `libinjectionrs`. The code of that crate is not
//! used: it may panic, and needs 1 µs for each byte of some values.

use std::{collections::HashMap, sync::LazyLock};

use libinjectionrs::sqli::sqli_data::SQL_KEYWORDS;

use super::token::{Kind, TEXT_MAX};

/// The letter in the table that marks fingerprints. Their keys begin with `0`.
const FINGERPRINT: u8 = b'F';

static WORDS: LazyLock<HashMap<&'static [u8], u8, ahash::RandomState>> = LazyLock::new(|| {
    SQL_KEYWORDS
        .iter()
        .map(|word| (word.word.as_bytes(), word.token_type))
        .collect()
});

/// For each upper-case first byte, a bitmap of keyword lengths. It rules out most other words
/// without a search.
static LENGTHS: LazyLock<[u32; 256]> = LazyLock::new(|| {
    let mut lengths = [0; 256];
    for word in SQL_KEYWORDS {
        if let Some(lengths) = word
            .word
            .bytes()
            .next()
            .and_then(|first| lengths.get_mut(usize::from(first)))
        {
            *lengths |= 1 << (word.word.len() % 32);
        }
    }
    lengths
});

/// Returns the kind of a word or phrase, in any case. `None` if it has no meaning in SQL.
pub(super) fn kind(word: &[u8]) -> Option<Kind> {
    letter(word)
        .filter(|letter| *letter != FINGERPRINT)
        .map(Kind::from_letter)
}

/// Returns the phrase that two words form, and its kind. `None` if they are no phrase of SQL.
pub(super) fn phrase(left: &[u8], right: &[u8]) -> Option<(&'static [u8], Kind)> {
    let len = left.len() + 1 + right.len();
    if len > TEXT_MAX || !has_length(left, len) {
        return None;
    }
    let mut upper = [b' '; TEXT_MAX];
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
    let mut key = [b'0'; 6];
    for (to, from) in key.iter_mut().skip(1).zip(fingerprint) {
        *to = *from;
    }
    key.get(..=fingerprint.len()).and_then(letter) == Some(FINGERPRINT)
}

fn letter(word: &[u8]) -> Option<u8> {
    if !has_length(word, word.len()) {
        return None;
    }
    let mut upper = [0; TEXT_MAX];
    let upper = upper.get_mut(..word.len())?;
    upper.copy_from_slice(word);
    upper.make_ascii_uppercase();
    WORDS.get(&*upper).copied()
}
