//! Reads a table in CSV, as spreadsheets and billing systems save it.

use std::cmp::Reverse;

use base::{secret::trim, text_file};
use csv::{ReaderBuilder, StringRecord};
use icu_normalizer::ComposingNormalizerBorrowed;
use model::key::import;

/// The separators, in the order of preference.
const SEPARATORS: [u8; 3] = *b",;\t";
/// The header is among this many rows at the start.
const HEADER_ROWS_MAX: usize = 50;

/// A row in which at least one cell is filled.
#[derive(Debug)]
pub(super) struct Row {
    /// The line of the file in which the row begins, from 1.
    pub(super) line: usize,
    pub(super) cells: Vec<String>,
    /// True if a quote is not closed, so that its cell has swallowed the next rows.
    pub(super) has_open_quote: bool,
}

impl Row {
    /// Returns a cell. Programs may leave out the empty cells at the end of a row.
    pub(super) fn cell(&self, column: usize) -> &str {
        self.cells.get(column).map_or("", String::as_str)
    }

    /// Returns the number of cells up to the last filled one.
    pub(super) fn width(&self) -> usize {
        let last = self.cells.iter().rposition(|cell| !cell.is_empty());
        last.map_or(0, |column| column + 1)
    }
}

/// The rows of a file.
#[derive(Debug)]
pub(super) struct Table {
    pub(super) rows: Vec<Row>,
    /// The index of the header in `rows`, unless there are none. The rows before it are titles, or
    /// Excel's line `sep=;`.
    pub(super) header: usize,
}

impl Table {
    /// Reads a table. The row with the most headings is the header, and decides the separator.
    pub(super) fn read(text: &str, is_heading: impl Fn(&str) -> bool) -> Self {
        // `csv` counts only LF as a line. The last LF reveals an open quote in the last row.
        let text: String = text_file::lines(text)
            .flat_map(|line| [line, "\n"])
            .collect();

        let candidates = SEPARATORS.into_iter().flat_map(|separator| {
            let first_rows = read_rows(&text, separator).take(HEADER_ROWS_MAX);
            (0..).zip(first_rows).map(move |row| (separator, row))
        });
        let best = candidates.min_by_key(|(_, (_, row))| {
            let headings = row.cells.iter().filter(|cell| is_heading(cell)).count();
            Reverse((headings, row.width()))
        });
        let (separator, header) = match best {
            Some((separator, (index, _))) => (separator, index),
            None => (b',', 0),
        };
        Self {
            rows: read_rows(&text, separator).collect(),
            header,
        }
    }
}

fn read_rows(text: &str, separator: u8) -> impl Iterator<Item = Row> {
    let mut reader = ReaderBuilder::new()
        .delimiter(separator)
        .has_headers(false)
        .flexible(true)
        .from_reader(text.as_bytes());
    let mut record = StringRecord::new();
    let mut next_line = 1;

    let rows = std::iter::from_fn(move || {
        let start = usize::try_from(reader.position().byte()).ok()?;
        // The reader can't fail: its input is UTF-8 in memory, and rows may have any length.
        if !reader.read_record(&mut record).ok()? {
            return None;
        }
        let end = usize::try_from(reader.position().byte()).ok()?;

        // The source of a record begins with the empty lines before it.
        let source = text.get(start..end)?;
        let line = next_line + source.bytes().take_while(|byte| *byte == b'\n').count();
        next_line += source.matches('\n').count();
        Some(Row {
            line,
            cells: record.iter().map(clean).collect(),
            has_open_quote: has_open_quote(&record, source, separator),
        })
    });
    rows.filter(|row| row.width() > 0 || row.has_open_quote)
}

/// `csv` ends an open quote at any later quote, or at the end of the file. So a cell with a line
/// break must be quoted as RFC 4180 says, and must not contain a row with a key.
fn has_open_quote(record: &StringRecord, source: &str, separator: u8) -> bool {
    let mut rest = source;
    for cell in record.iter().filter(|cell| cell.contains('\n')) {
        let quoted = format!("\"{}\"", cell.replace('"', "\"\""));
        let Some((_, after)) = rest.split_once(quoted.as_str()) else {
            return true;
        };
        rest = after;

        let separator = char::from(separator);
        let mut rows = cell.lines().filter(|line| line.contains(separator));
        if rows.any(|row| row.split(separator).map(trim).any(is_key_like)) {
            return true;
        }
    }
    false
}

/// True if a cell has the syntax and the random part of a key.
pub(super) fn is_key_like(cell: &str) -> bool {
    import::check(cell, false).is_ok() && import::is_generated(cell)
}

/// Returns a cell with single plain spaces and composed accents, and without the marks that make it
/// a text for a spreadsheet: `'007` and `="007"`.
pub(super) fn clean(cell: &str) -> String {
    // `csv` takes a quote after a space as part of the cell.
    let quoted = cell
        .strip_prefix("=\"")
        .or_else(|| cell.strip_prefix(" \""));
    let cell = quoted
        .and_then(|rest| rest.strip_suffix('"'))
        .unwrap_or(cell);
    let cell = trim(cell);
    let cell = cell.strip_prefix('\'').unwrap_or(cell);
    let cell = ComposingNormalizerBorrowed::new_nfc().normalize(cell);
    Vec::from_iter(cell.split_whitespace()).join(" ")
}

/// Returns the cell from which the reader gets this text back. The text must have no spaces.
pub(super) fn write_cell(text: &str) -> String {
    if text.contains([',', '"', '\'']) {
        format!("\"'{}\"", text.replace('"', "\"\""))
    } else {
        text.to_owned()
    }
}
