//! Reads the file of `gwctl key import`, and refuses it if any line is not a key.
//!
//! Nothing is imported if a line looks like a title, a comment or a row of a table. `--verbatim`
//! turns that check off.

use std::collections::BTreeSet;

use base::secret::trim;
use model::{
    api::ImportRow,
    key::import::{self, ImportError},
};

use crate::error::CommandError;

/// The maximum number of refused lines that an error names.
const NAMED_LINES_MAX: usize = 10;

/// A line that is not empty.
struct Line<'t> {
    /// The number in the file, from 1.
    number: usize,
    text: &'t str,
    error: Option<ImportError>,
}

/// Returns a row without a consumer for each distinct key. `file` is the name for the error.
pub(super) fn parse_keys(
    file: &str,
    text: &str,
    is_verbatim: bool,
) -> Result<Vec<ImportRow>, CommandError> {
    let texts = base::text_file::lines(text).map(trim);
    let mut lines: Vec<Line<'_>> = (1..)
        .zip(texts)
        .filter(|(_, text)| !text.is_empty())
        .map(|(number, text)| Line {
            number,
            text,
            error: import::check(text, is_verbatim).err(),
        })
        .collect();
    if !is_verbatim {
        refuse_outliers(&mut lines);
        compare_lines(&mut lines);
    }

    let refused: Vec<String> = lines
        .iter()
        .filter_map(|line| Some(format!("line {} {}", line.number, line.error?)))
        .collect();
    if refused.is_empty() {
        let mut seen = BTreeSet::new();
        lines.retain(|line| seen.insert(line.text));
        let rows = lines.iter().map(|line| ImportRow {
            line: line.number,
            key: Some(line.text.to_owned()),
            // The node doubts a key that only `--verbatim` or the rest of its file has vouched for.
            verbatim: import::check(line.text, false).is_err(),
            ..ImportRow::default()
        });
        return Ok(rows.collect());
    }

    let error = CommandError::usage(format!(
        "{file}: nothing was imported, because of {} of its {} lines",
        refused.len(),
        lines.len()
    ));
    let error = error.with_lines(refused.into_iter().take(NAMED_LINES_MAX).collect());
    if is_verbatim {
        return Err(error);
    }
    Err(error.hint(
        "leave only the keys of this consumer in the file, one in each line, without a title or \
         quotes. For a table, use `gwctl consumer import`. If these lines really are keys, add \
         --verbatim",
    ))
}

/// In a file with generated keys, refuses each other line that has the length of none of them.
fn refuse_outliers(lines: &mut [Line<'_>]) {
    let key_lengths: BTreeSet<usize> = lines
        .iter()
        .filter(|line| line.error.is_none() && import::is_generated(line.text))
        .map(|line| line.text.len())
        .collect();
    if key_lengths.is_empty() {
        return;
    }

    for line in lines {
        if !key_lengths.contains(&line.text.len()) {
            line.error.get_or_insert(ImportError::Words);
        }
    }
}

/// Settles doubtful lines by their length, because the keys of one generator have the same length.
fn compare_lines(lines: &mut [Line<'_>]) {
    let Some((first, others)) = lines.split_first_mut() else {
        return;
    };
    let mut key_lengths: BTreeSet<usize> = others
        .iter()
        .filter(|line| line.error.is_none() && line.text != first.text)
        .map(|line| line.text.len())
        .collect();

    let stands_out = !key_lengths.is_empty() && !key_lengths.contains(&first.text.len());
    if stands_out && import::is_name(first.text) {
        first.error.get_or_insert(ImportError::Words);
    }
    if first.error.is_none() {
        key_lengths.insert(first.text.len());
    }

    for line in others {
        let is_doubtful = match line.error {
            Some(ImportError::Words) => line.text.bytes().all(|byte| byte.is_ascii_alphanumeric()),
            error => error == Some(ImportError::Comment),
        };
        if line.text == first.text {
            // Joined exports repeat their title.
            line.error = first.error;
        } else if is_doubtful && key_lengths.contains(&line.text.len()) {
            line.error = import::check(line.text, true).err();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &str = "7Zx4Tm2q9LwB7v1K";

    fn keys(text: &str, is_verbatim: bool) -> Vec<String> {
        let rows = parse_keys("keys.txt", text, is_verbatim).unwrap();
        rows.into_iter().filter_map(|row| row.key).collect()
    }

    /// Returns the numbers of the refused lines.
    fn refused_lines(text: &str) -> Vec<usize> {
        let Err(error) = parse_keys("keys.txt", text, false) else {
            return Vec::new();
        };
        assert!(!format!("{} {:?}", error.text, error.lines).contains(KEY));
        let number = |line: String| line.split(' ').nth(1).unwrap().parse().unwrap();
        error
            .lines
            .iter()
            .map(ToString::to_string)
            .map(number)
            .collect()
    }

    #[test]
    fn line_ends_and_invisible_characters_are_no_part_of_a_key() {
        let text = format!("\r\n{KEY} \r\n\u{feff}{KEY}\r\t{KEY}\u{a0}\n\n");
        assert_eq!(keys(&text, false), [KEY]);
    }

    #[test]
    fn each_line_that_is_no_key_is_named() {
        for (text, expected) in [
            ("subscription_key\nKEY\nKEY", &[1][..]),
            ("subscription_key", &[1]),
            ("\napi_key_1\nKEY\napi_key_1\nKEY", &[2, 4]),
            (" key\n----------\n KEY\n(1 row)", &[1, 2, 4]),
            ("consumer,key\nacme,KEY", &[1, 2]),
            ("KEY\nundefined\n//KEY\nsubscription_key", &[2, 3, 4]),
            ("B2B_API_TOKEN\nKEY\nTOKENS2026Q1\nKEY", &[1, 3]),
            ("KEY\nstaging2026\nKEY\ntesting2026", &[2, 4]),
            ("KEY\n9f0c2b7e-0f5d-4a57-8a6e-2b2f4f0f8c1d\nshop_KEY", &[]),
            ("KEY\ncM+j0InfKa8bdd1i7+7JNiv1A16oqB+r\nKEY", &[]),
            ("kong-key-1\nkong-key-2", &[]),
            ("KEY\nqTrainsOnlineSea\n//x4Tm2q9LwB7v1K", &[]),
        ] {
            assert_eq!(refused_lines(&text.replace("KEY", KEY)), expected, "{text}");
        }
    }

    #[test]
    fn verbatim_lines_are_keys_if_they_are_usable() {
        let keys = keys("open-sesame\nid:7Zx4,Tm2q", true);
        assert_eq!(keys, ["open-sesame", "id:7Zx4,Tm2q"]);
        assert!(parse_keys("keys.txt", "open-sesame\nshort", true).is_err());
    }
}
