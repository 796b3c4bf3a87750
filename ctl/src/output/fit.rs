//! Chooses the columns of a table, and their widths, so that the table fits the terminal.

use std::{io::IsTerminal, sync::OnceLock};

use crate::text::LINE_WIDTH;

/// The number of spaces between two columns.
pub(super) const GAP: usize = 2;
/// Optional columns are hidden before a text is cut to less than this width.
const COMFORTABLE_WIDTH: usize = 18;
/// Further columns are hidden before a text is cut to less than this width.
const WIDTH_MIN: usize = 12;
/// Like [`WIDTH_MIN`], for key columns: see [`Column::is_key`].
const KEY_WIDTH_MIN: usize = 20;

static WIDTH: OnceLock<Option<usize>> = OnceLock::new();

/// Makes all further tables fit `COLUMNS`, or else the terminal. Does nothing for a pipe without
/// `COLUMNS`.
pub(crate) fn use_terminal_width() {
    WIDTH.get_or_init(|| detect_width().filter(|width| *width > 0));
}

fn detect_width() -> Option<usize> {
    if let Ok(text) = std::env::var("COLUMNS")
        && let Ok(columns) = text.parse()
    {
        return Some(columns);
    }
    if !std::io::stdout().is_terminal() {
        return None;
    }
    let (columns, _) = ratatui::termion::terminal_size().ok()?;
    Some(usize::from(columns))
}

/// The maximum width of a table. `None` if nothing may be cut.
pub(crate) fn terminal_width() -> Option<usize> {
    WIDTH.get().copied().flatten()
}

/// The width at which sentences wrap.
pub(crate) fn line_width() -> usize {
    terminal_width().unwrap_or(LINE_WIDTH)
}

/// A column of a table.
#[derive(Debug, Clone, Copy)]
pub(super) struct Column {
    /// The position in the whole table.
    pub(super) index: usize,
    pub(super) width: usize,
    /// The column is never narrower than this.
    pub(super) width_min: usize,
    /// True for names and ids that other commands take. They are never hidden.
    pub(super) is_key: bool,
}

impl Column {
    fn is_long(&self) -> bool {
        if self.is_key {
            self.width > KEY_WIDTH_MIN
        } else {
            self.width > COMFORTABLE_WIDTH
        }
    }
}

/// Returns the width of a row with cells of these widths.
pub(super) fn row_width(widths: impl Iterator<Item = usize>) -> usize {
    let with_gaps: usize = widths.map(|width| width + GAP).sum();
    with_gaps.saturating_sub(GAP)
}

/// Returns the width of a row if keys and other texts are cut to these widths.
fn narrowed_width(columns: &[Column], key_width: usize, text_width: usize) -> usize {
    row_width(columns.iter().map(|column| {
        let wanted = if column.is_key { key_width } else { text_width };
        column.width.min(wanted.max(column.width_min))
    }))
}

/// Returns the columns that fit into `width`. `optional` has the indexes of the columns to hide
/// first. After them, columns are hidden from the right.
pub(super) fn fit(mut columns: Vec<Column>, optional: &[usize], width: usize) -> Vec<Column> {
    // Keys count with their full width here: hiding an optional column is better than cutting one.
    for index in optional {
        if narrowed_width(&columns, usize::MAX, COMFORTABLE_WIDTH) > width {
            columns.retain(|column| column.index != *index);
        }
    }
    while narrowed_width(&columns, KEY_WIDTH_MIN, WIDTH_MIN) > width
        && let Some(last) = columns.iter().rposition(|column| !column.is_key)
    {
        columns.remove(last);
    }

    // Remove the remaining excess one character at a time.
    let excess = row_width(columns.iter().map(|column| column.width)).saturating_sub(width);
    for _ in 0..excess {
        // Long texts are cut first, then long keys, then short texts.
        let widest = columns
            .iter_mut()
            .filter(|column| column.width > WIDTH_MIN.max(column.width_min))
            .max_by_key(|column| (column.is_long(), !column.is_key, column.width));
        let Some(widest) = widest else { break };
        widest.width -= 1;
    }
    columns
}
