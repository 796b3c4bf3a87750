//! Parts of the sentences in which policies explain their decisions.

use std::fmt::Display;

/// The maximum number of characters in a quoted string.
const QUOTE_CHARS_MAX: usize = 200;
/// The maximum number of items in a list.
const LIST_ITEMS_MAX: usize = 10;

/// Quotes a string from a request.
pub(crate) fn quoted(text: &str) -> String {
    match text.char_indices().nth(QUOTE_CHARS_MAX) {
        None => format!("`{text}`"),
        Some((end, _)) => format!("`{}…`", &text[..end]),
    }
}

/// Joins items with commas, and the last two with `word`.
pub(crate) fn list(texts: impl IntoIterator<Item = impl Display>, word: &str) -> String {
    let mut texts: Vec<String> = texts.into_iter().map(|text| text.to_string()).collect();
    if texts.len() > LIST_ITEMS_MAX {
        let left_out = texts.split_off(LIST_ITEMS_MAX - 1).len();
        texts.push(format!("{left_out} more"));
    }
    let Some(last) = texts.pop() else {
        return String::new();
    };
    if texts.is_empty() {
        last
    } else {
        format!("{} {word} {last}", texts.join(", "))
    }
}

/// Formats a duration in the largest unit of which it has at least two, such as `90 s` or `3 h`.
pub(crate) fn format_duration(seconds: u64) -> String {
    const MINUTE: u64 = 60;
    const HOUR: u64 = 60 * MINUTE;
    const DAY: u64 = 24 * HOUR;

    if seconds < 2 * MINUTE {
        format!("{seconds} s")
    } else if seconds < 2 * HOUR {
        format!("{} min", seconds / MINUTE)
    } else if seconds < 2 * DAY {
        format!("{} h", seconds / HOUR)
    } else {
        format!("{} days", seconds / DAY)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_and_lists_have_a_limit() {
        assert_eq!(quoted("ä"), "`ä`");
        assert_eq!(quoted(&"ä".repeat(201)), format!("`{}…`", "ä".repeat(200)));
        assert_eq!(list(["a"], "or"), "a");
        assert_eq!(list(["a", "b", "c"], "or"), "a, b or c");
        assert_eq!(list(0..12, "and"), "0, 1, 2, 3, 4, 5, 6, 7, 8 and 3 more");
        assert_eq!(list([""; 0], "and"), "");
    }

    #[test]
    fn times_have_their_largest_unit() {
        let written = [119, 300, 7_200, 200_000].map(format_duration);
        assert_eq!(written, ["119 s", "5 min", "2 h", "2 days"]);
    }
}
