//! Chooses the columns of a table, and their widths, so that the table fits the terminal.

use std::{io::IsTerminal, sync::OnceLock};

use crate::text::LINE_WIDTH;

/// The number of spaces between two columns.
pub(super) const GAP: usize = 2;
/// An optional column is hidden rather than making a text narrower than this.
const COMFORTABLE_WIDTH: usize = 18;
/// Any column is hidden rather than making a text narrower than this.
const WIDTH_MIN: usize = 12;
/// Any column is hidden rather than making a key narrower than this.
const KEY_WIDTH_MIN: usize = 20;

static WIDTH: OnceLock<Option<usize>> = OnceLock::new();

/// Makes all further tables fit `COLUMNS`, or else the terminal. Does nothing for a pipe without
/// `COLUMNS`.
pub(crate) fn use_terminal_width() {
    WIDTH.get_or_init(|| {
        let given = std::env::var("COLUMNS")
            .ok()
            .and_then(|text| text.parse::<usize>().ok());
        let measured = || {
            let size = ratatui::termion::terminal_size()
                .ok()
                .filter(|_| std::io::stdout().is_terminal());
            size.map(|(columns, _)| usize::from(columns))
        };
        given.or_else(measured).filter(|width| *width > 0)
    });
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

/// Returns the columns that fit into `width`. `optional` has the indexes of the columns to hide
/// first. After them, columns are hidden from the right.
pub(super) fn fit(mut columns: Vec<Column>, optional: &[usize], width: usize) -> Vec<Column> {
    let is_too_wide = |columns: &[Column], key_width: usize, text_width: usize| {
        let narrowed = |column: &Column| {
            let wanted = if column.is_key { key_width } else { text_width };
            column.width.min(wanted.max(column.width_min))
        };
        columns
            .iter()
            .map(|column| narrowed(column) + GAP)
            .sum::<usize>()
            > width + GAP
    };
    for index in optional {
        if is_too_wide(&columns, usize::MAX, COMFORTABLE_WIDTH) {
            columns.retain(|column| column.index != *index);
        }
    }
    while is_too_wide(&columns, KEY_WIDTH_MIN, WIDTH_MIN)
        && let Some(last) = columns.iter().rposition(|column| !column.is_key)
    {
        columns.remove(last);
    }

    let mut excess = columns
        .iter()
        .map(|column| column.width + GAP)
        .sum::<usize>()
        .saturating_sub(width + GAP);
    while excess > 0 {
        let reducible = columns
            .iter_mut()
            .filter(|column| column.width > WIDTH_MIN.max(column.width_min));
        // Long texts are cut first, then long keys, then short texts.
        let widest = reducible.max_by_key(|column| {
            let is_long = column.width
                > if column.is_key {
                    KEY_WIDTH_MIN
                } else {
                    COMFORTABLE_WIDTH
                };
            (is_long, !column.is_key, column.width)
        });
        let Some(widest) = widest else { break };
        widest.width -= 1;
        excess -= 1;
    }
    columns
}
