//! Texts in messages.

/// Returns the first `chars_max` characters of a text, with `…` if it has more.
pub fn shorten(text: &str, chars_max: usize) -> String {
    match text.char_indices().nth(chars_max) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_longer_text_is_cut() {
        assert_eq!([shorten("äö", 2), shorten("äöü", 2)], ["äö", "äö…"]);
    }
}
