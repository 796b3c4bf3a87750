//! Recognises the random keys of a table by their common length and symbols.
//!
//! Some random keys look like words or a path, and a large table has many of them. No check of a
//! single key can prevent that, but the other keys show what their generator makes.

use std::collections::{BTreeMap, BTreeSet};

use super::table::is_key_like;

/// The minimum length of a random key.
const KEY_BYTES_MIN: usize = 16;
/// The minimum number of evidently random keys that show a generator.
const EXAMPLES_MIN: usize = 3;
/// Parts of titles and placeholders. They are too long to occur in random keys.
const PLACEHOLDER_WORDS: &str = "apikey yourkey keyhere token secret password change replace \
    insert example sample dummy placeholder default primary secondary subscription customer \
    missing pending unknown undefined available assigned redacted revoked";

/// The keys of one length.
#[derive(Default)]
struct Format {
    keys: usize,
    /// The keys that are evidently random.
    examples: usize,
    /// The characters of the examples, besides letters and digits.
    symbols: BTreeSet<char>,
}

/// The formats of a table's keys, by their length.
pub(super) struct KeyFormats(BTreeMap<usize, Format>);

impl KeyFormats {
    pub(super) fn new<'k>(keys: impl Iterator<Item = &'k str>) -> Self {
        let mut formats: BTreeMap<usize, Format> = BTreeMap::new();
        for key in keys.filter(|key| key.len() >= KEY_BYTES_MIN) {
            let format = formats.entry(key.len()).or_default();
            format.keys += 1;
            if is_key_like(key) {
                format.examples += 1;
                format.symbols.extend(symbols(key));
            }
        }

        // In a column of ids, only a few look random.
        formats.retain(|_, format| format.examples >= EXAMPLES_MIN.max(format.keys / 3));
        Self(formats)
    }

    /// True if a key has the format of the table's random keys, and no word of a placeholder.
    pub(super) fn includes(&self, key: &str) -> bool {
        let Some(format) = self.0.get(&key.len()) else {
            return false;
        };
        let mut letters = key.to_ascii_lowercase();
        letters.retain(|character| character.is_ascii_alphanumeric());
        let mut words = PLACEHOLDER_WORDS.split(' ');
        symbols(key).all(|symbol| format.symbols.contains(&symbol))
            && !words.any(|word| letters.contains(word))
    }
}

fn symbols(key: &str) -> impl Iterator<Item = char> {
    key.chars()
        .filter(|character| !character.is_ascii_alphanumeric())
}
