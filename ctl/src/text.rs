//! Prepares text for terminals: removes control characters and wraps lines.

/// True for characters that could affect the terminal: control characters and Unicode direction
/// marks.
pub(crate) fn affects_terminal(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Replaces characters that could affect the terminal.
pub(crate) fn sanitize(text: &str) -> String {
    text.replace(affects_terminal, "\u{fffd}")
}

/// Like [`sanitize`], but keeps line breaks.
pub(crate) fn sanitize_lines(text: &str) -> String {
    text.lines()
        .map(|line| format!("{}\n", sanitize(line)))
        .collect()
}

/// Joins the items with `separator`.
pub(crate) fn join(items: impl IntoIterator<Item: ToString>, separator: &str) -> String {
    items
        .into_iter()
        .map(|item| item.to_string())
        .collect::<Vec<_>>()
        .join(separator)
}

/// Cuts a text to at most `width` characters, and marks the cut with `…`.
pub(crate) fn shorten(text: &str, width: usize) -> String {
    if text.chars().count() <= width {
        text.to_owned()
    } else {
        text.chars()
            .take(width.saturating_sub(1))
            .chain(['…'])
            .collect()
    }
}

/// Like [`shorten`], but cuts a single word in the middle. Names often differ only at the end.
pub(crate) fn shorten_cell(text: &str, width: usize) -> String {
    let length = text.chars().count();
    if length <= width || text.contains(' ') {
        return shorten(text, width);
    }
    let head_len = width.saturating_sub(1) / 2;
    let tail_start = length - width / 2;
    text.chars()
        .take(head_len)
        .chain(['…'])
        .chain(text.chars().skip(tail_start))
        .collect()
}

/// The line width for wrapped text if the width of the terminal is not known.
pub(crate) const LINE_WIDTH: usize = 100;

/// Wraps text at spaces into lines of at most `width` characters. Longer words are not split, so
/// that they can be copied.
pub(crate) fn wrap(text: &str, width: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split(' ') {
        match lines.last_mut() {
            Some(line) if line.chars().count() + 1 + word.chars().count() <= width => {
                line.push(' ');
                line.push_str(word);
            }
            _ => lines.push(word.to_owned()),
        }
    }
    lines
}

/// Sanitizes a text and wraps it into lines of at most `width` characters. The first line begins
/// with `indent`, and the others with four spaces.
pub(crate) fn paragraph(indent: &str, text: &str, width: usize) -> String {
    const HANGING_INDENT: &str = "    ";

    let lines = wrap(&sanitize(text), width.saturating_sub(HANGING_INDENT.len()));
    format!("{indent}{}\n", lines.join(&format!("\n{HANGING_INDENT}")))
}
