//! Formats tables for terminals. Control characters are removed.

use std::ops::Range;

use serde_json::Value;

use crate::text::{LINE_WIDTH, sanitize, wrap};

/// The maximum number of list items in a table cell.
const ITEMS_MAX: usize = 4;

/// Formats a list for a table cell: the first items, then the number of omitted items.
pub(crate) fn join_items(items: impl IntoIterator<Item = String>) -> String {
    let mut items = items.into_iter();
    let shown: Vec<String> = items.by_ref().take(ITEMS_MAX).collect();
    match items.count() {
        0 => shown.join(", "),
        more => format!("{} and {more} more", shown.join(", ")),
    }
}

/// Formats a JSON array of strings for a table cell.
pub(crate) fn join_strings(list: &Value) -> String {
    join_items(list.as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned))
}

/// Returns a line with the number of omitted rows, or nothing if there are none.
pub(crate) fn omitted_rows(rows: usize) -> String {
    if rows == 0 { String::new() } else { format!("{rows} more are not shown\n") }
}

/// Formats an optional value for a table cell.
pub(crate) fn optional(value: Option<impl ToString>) -> String {
    value.map(|value| value.to_string()).unwrap_or_default()
}

/// Builds a table with a row for each item, column by column.
pub(crate) struct Columns<'i, T> {
    items: &'i [T],
    table: Table,
}

impl<'i, T> Columns<'i, T> {
    /// Starts a table without columns.
    pub(crate) fn new(items: &'i [T]) -> Self {
        Self { items, table: Table { rows: vec![Vec::new(); 1 + items.len()], numbers: 0..0 } }
    }

    /// Adds a column. `cell` returns the value of an item.
    pub(crate) fn column<C: ToString>(mut self, heading: &str, cell: impl Fn(&'i T) -> C) -> Self {
        let cells = self.items.iter().map(|item| format_cell(cell(item).to_string()));
        for (row, cell) in self.table.rows.iter_mut().zip([heading.to_owned()].into_iter().chain(cells)) {
            row.push(cell);
        }
        self
    }

    /// See [`Table::text`].
    pub(crate) fn text(self) -> String {
        self.table.text()
    }

    /// See [`Table::wrapped_text`].
    pub(crate) fn wrapped_text(self, columns: &[usize]) -> String {
        self.table.wrapped_text(columns)
    }
}

fn format_cell(cell: String) -> String {
    if cell.is_empty() { "-".to_owned() } else { sanitize(&cell) }
}

/// The minimum width of a wrapped column.
const WRAPPED_WIDTH_MIN: usize = 16;

/// A table with headings. Each column is as wide as its widest cell.
#[derive(Debug, Default)]
pub(crate) struct Table {
    rows: Vec<Vec<String>>,
    /// The range of right-aligned columns.
    numbers: Range<usize>,
}

impl Table {
    /// Creates a table with these headings.
    pub(crate) fn new(head: &[&str]) -> Self {
        Self { rows: vec![head.iter().map(|&cell| cell.to_owned()).collect()], numbers: 0..0 }
    }

    /// Aligns these columns to the right, so that their numbers can be compared at a glance.
    pub(crate) fn with_numbers(self, numbers: Range<usize>) -> Self {
        Self { numbers, ..self }
    }

    /// Adds a row. An empty cell is shown as `-`.
    pub(crate) fn row(&mut self, cells: impl IntoIterator<Item = String>) {
        self.rows.push(cells.into_iter().map(format_cell).collect());
    }

    /// The width of the widest cell in each column.
    fn widths(&self) -> Vec<usize> {
        let columns = self.rows.iter().map(Vec::len).max().unwrap_or(0);
        let width = |column: usize| {
            let cells = self.rows.iter().filter_map(|row| row.get(column));
            cells.map(|cell| cell.chars().count()).max().unwrap_or(0)
        };
        (0..columns).map(width).collect()
    }

    /// Formats the table. If it is too wide for a terminal, the cells in `columns` wrap onto
    /// further lines.
    pub(crate) fn wrapped_text(&self, columns: &[usize]) -> String {
        let mut widths = self.widths();
        while widths.iter().map(|width| width + 2).sum::<usize>() > LINE_WIDTH + 2
            && let Some(widest) = columns.iter().copied().max_by_key(|column| widths[*column])
            && widths[widest] > WRAPPED_WIDTH_MIN
        {
            widths[widest] -= 1;
        }
        let mut rows: Vec<Vec<String>> = Vec::new();
        for row in &self.rows {
            let cells: Vec<Vec<String>> =
                row.iter().zip(&widths).map(|(cell, width)| wrap(cell, *width)).collect();
            for line in 0..cells.iter().map(Vec::len).max().unwrap_or(0) {
                rows.push(cells.iter().map(|cell| cell.get(line).cloned().unwrap_or_default()).collect());
            }
        }
        Self { rows, numbers: self.numbers.clone() }.text()
    }

    /// Formats the table.
    pub(crate) fn text(&self) -> String {
        let widths = self.widths();
        let mut text = String::new();
        for row in &self.rows {
            let mut line = String::new();
            for (column, (cell, width)) in row.iter().zip(&widths).enumerate() {
                // `format!` panics if a width exceeds 65,535.
                let space = " ".repeat(width - cell.chars().count());
                let parts = if self.numbers.contains(&column) { [&space, cell] } else { [cell, &space] };
                line.extend(parts.map(String::as_str));
                line.push_str("  ");
            }
            text.push_str(line.trim_end());
            text.push('\n');
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_lists_show_the_number_of_omitted_items() {
        let list = |length: usize| join_items((0..length).map(|item| item.to_string()));
        assert_eq!(list(4), "0, 1, 2, 3");
        assert_eq!(list(9), "0, 1, 2, 3 and 5 more");
    }

    #[test]
    fn a_table_that_is_too_wide_continues_in_further_lines() {
        let mut table = Table::new(&["BY", "MESSAGE", "REVISION"]);
        table.row(["ana".to_owned(), ["word"; 30].join(" "), "42".to_owned()]);
        let text = table.wrapped_text(&[1]);
        let lines: Vec<&str> = text.lines().collect();
        assert!(lines.iter().all(|line| line.len() <= LINE_WIDTH), "{text}");
        assert!(lines[1].ends_with("word  42") && lines[2].starts_with("     word"), "{text}");
        assert_eq!(text.matches("word").count(), 30);
    }

    #[test]
    fn columns_are_aligned_and_control_characters_removed() {
        let mut table = Table::new(&["NAME", "ROLE"]);
        table.row(["a-long-name".to_owned(), "leader".to_owned()]);
        table.row(["b\u{1b}[2J\nx".to_owned(), String::new()]);
        assert_eq!(table.text(), "NAME         ROLE\na-long-name  leader\nb\u{fffd}[2J\u{fffd}x      -\n");
    }

    #[test]
    fn a_cell_can_have_any_length() {
        let mut table = Table::new(&["A", "B"]);
        table.row(["a".repeat(70_000), "b".to_owned()]);
        assert_eq!(table.text().len(), 2 * 70_004);
    }
}
