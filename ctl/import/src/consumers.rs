//! Reads consumers and their API keys from a spreadsheet, for `gwctl consumer import`.
//!
//! This module finds the columns, and the rows that a spreadsheet or a wrong option has damaged.
//! The node turns ids into names, and compares the rows with each other and with the config.
//!
//! Any cell may have a key. So messages name lines, and quote only headings that can't be keys.

mod columns;
mod random_keys;
mod table;

use std::{
    collections::{BTreeMap, HashSet},
    sync::LazyLock,
};

use base::text::list_first;
use model::{
    Violation,
    api::ImportRow,
    key::{self, import::ImportError},
};
use regex::Regex;

pub use self::columns::SheetOptions;
use self::{
    columns::Columns,
    random_keys::KeyFormats,
    table::{Row, Table, is_key_like, write_cell},
};

/// The maximum number of lines that a warning names.
const LINES_SHOWN_MAX: usize = 20;

/// A long number as a spreadsheet shows and saves it, without its last digits.
static ROUNDED: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r"^[0-9](?:[.,][0-9]+)?[Ee]\+[0-9]+$").expect("the pattern is valid")
});

/// The content of a spreadsheet.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Sheet {
    /// The rows in which the reader has found no error.
    pub rows: Vec<ImportRow>,
    /// The first error of each other row. Its path names the row, as `line 7`.
    pub errors: Vec<Violation>,
    /// Sentences about the parts of the file that are not used.
    pub notes: Vec<String>,
    /// The lines of doubtful rows that are imported, for the summary.
    pub warnings: Vec<String>,
}

/// Why no row of a spreadsheet can be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SheetError {
    /// The file is empty, or has only a header.
    #[error("the file has no rows with consumers")]
    Empty,
    /// A quote in the row that begins in this line is not closed.
    #[error("line {0} has a quote (\") that is not closed in its row: close or remove it")]
    OpenQuote(usize),
    /// The header does not fit the options.
    #[error("{problem}. The columns in line {line} are: {found}")]
    Header {
        /// What is wrong, and how to correct it.
        problem: String,
        /// The line of the header.
        line: usize,
        /// The list of the headings.
        found: String,
    },
}

/// Reads a table of consumers in CSV.
///
/// # Errors
/// Fails if the file as a whole is unusable. The result has the errors of single rows.
pub fn consumers(text: &str, options: &SheetOptions) -> Result<Sheet, SheetError> {
    let table = Table::read(text, |cell| options.is_heading(cell));
    if let Some(row) = table.rows.iter().find(|row| row.has_open_quote) {
        return Err(SheetError::OpenQuote(row.line));
    }
    let Some([header, rows @ ..]) = table.rows.get(table.header..) else {
        return Err(SheetError::Empty);
    };
    let columns = Columns::find(header, options)?;

    let mut sheet = Sheet::default();
    if table.header > 0 {
        let line = header.line;
        let note = format!("The lines above the header in line {line} are not used.");
        sheet.notes.push(note);
    }
    if !columns.unused.is_empty() {
        let unused = columns.unused.join(", ");
        sheet.notes.push(format!("Unused columns: {unused}"));
    }

    // Some programs end each row with a separator, but not the header.
    let shortest = rows.iter().map(|row| row.cells.len()).min();
    let cells_max = shortest.unwrap_or(0).max(header.cells.len());
    let keys = rows.iter().filter_map(|row| Some(row.cell(columns.key?)));
    let mut doubts = Doubts {
        is_verbatim: options.is_verbatim,
        formats: KeyFormats::new(keys),
        groups: GroupSpellings::default(),
        verbatim_lines: Vec::new(),
        word_lines: Vec::new(),
    };
    // Joined exports repeat their header.
    for row in rows.iter().filter(|row| row.cells != header.cells) {
        let result = check_shape(row, header.width(), cells_max)
            .and_then(|()| read_row(row, &columns))
            .and_then(|row| doubts.check(row));
        match result {
            Ok(row) => sheet.rows.push(row),
            Err(message) => {
                let path = format!("line {}", row.line);
                sheet.errors.push(Violation::new(path, message));
            }
        }
    }

    if sheet.rows.is_empty() && sheet.errors.is_empty() {
        return Err(SheetError::Empty);
    }
    sheet.warnings = describe_doubts(&sheet.rows, &columns, &doubts);
    Ok(sheet)
}

/// Returns a warning for each kind of doubtful row, with the count and the first lines.
fn describe_doubts(rows: &[ImportRow], columns: &Columns, doubts: &Doubts) -> Vec<String> {
    // One row of a consumer is enough to give it a group.
    let ids_with_group: HashSet<&str> = rows
        .iter()
        .filter(|row| !row.groups.is_empty())
        .map(|row| row.consumer.as_str())
        .collect();
    let has_other_columns =
        columns.key.is_some() || columns.group.is_some() || !columns.labels.is_empty();

    let mut groupless_lines = Vec::new();
    let mut bare_lines = Vec::new();
    for row in rows {
        if ids_with_group.contains(row.consumer.as_str()) {
            continue;
        }
        if has_other_columns && row.key.is_none() && row.labels.is_empty() {
            bare_lines.push(row.line);
        } else if columns.group.is_some() {
            groupless_lines.push(row.line);
        }
    }

    let mut warnings = Vec::new();
    for (lines, text) in [
        (
            &doubts.verbatim_lines,
            "--verbatim admits rows that look wrong, such as a key that anybody could guess",
        ),
        (
            &doubts.word_lines,
            "keys that look like words are accepted, because the random keys have the same format",
        ),
        (
            &groupless_lines,
            "rows have no group, so their new consumers get 403 where a policy requires one",
        ),
        (
            &bare_lines,
            "rows with only an id count as consumers without a group, also a footer such as Total",
        ),
    ] {
        let count = lines.len();
        if count > 0 {
            let noun = if count == 1 { "row" } else { "rows" };
            let lines = list_first(lines, LINES_SHOWN_MAX);
            warnings.push(format!("{text} ({count} {noun}): line {lines}"));
        }
    }
    warnings
}

/// Fails if the cells of a row may be in other columns than their author has meant.
fn check_shape(row: &Row, headings: usize, cells_max: usize) -> Result<(), &'static str> {
    if row.width() > headings || row.cells.len() > cells_max {
        return Err(
            "the row has more cells than the header. Put quotes around a cell that contains the \
             separator, and give each column a heading",
        );
    }
    if row.cells.len() == 1 && headings > 1 {
        return Err("the row lacks the separator of the header. If it is a remark, remove it");
    }
    Ok(())
}

fn read_row(row: &Row, columns: &Columns) -> Result<ImportRow, &'static str> {
    let filled = |column: usize| Some(row.cell(column)).filter(|cell| !cell.is_empty());
    let id = filled(columns.name).ok_or("the id is empty")?;
    let key = columns.key.and_then(filled);
    let group = columns.group.and_then(filled);
    let labels = columns
        .labels
        .iter()
        .filter_map(|(name, column)| Some((name.clone(), filled(*column)?.to_owned())));

    if ROUNDED.is_match(id) || key.is_some_and(|key| ROUNDED.is_match(key)) {
        return Err(
            "a spreadsheet has rounded the id or the key to a number such as 1.23E+17. Export the \
             data again, and load that column as text",
        );
    }

    Ok(ImportRow {
        line: row.line,
        consumer: id.to_owned(),
        groups: group.into_iter().map(str::to_owned).collect(),
        labels: labels.collect(),
        key: key.map(str::to_owned),
        ..ImportRow::default()
    })
}

/// Runs the checks that `--verbatim` overrules, and records the rows that pass despite a doubt.
struct Doubts {
    is_verbatim: bool,
    formats: KeyFormats,
    groups: GroupSpellings,
    /// The rows that only `--verbatim` admits.
    verbatim_lines: Vec<usize>,
    /// The rows whose keys look like words, but have the format of the random keys.
    word_lines: Vec<usize>,
}

impl Doubts {
    fn check(&mut self, mut row: ImportRow) -> Result<ImportRow, &'static str> {
        let key = row.key.as_deref();
        let is_random = key.is_some_and(|key| self.formats.includes(key));
        let key_error = key.and_then(|key| key::import::check(key, false).err());
        let is_excused = match key_error {
            // A key in Base64 can begin with `//`, and a cell is no comment.
            Some(ImportError::Comment) => true,
            Some(ImportError::Words) => is_random,
            // A key in Base64 can also look like a path.
            Some(ImportError::Lookalike(_)) => {
                is_random && key.is_some_and(|key| key.starts_with('/'))
            }
            Some(ImportError::Unusable) | None => false,
        };

        let cells = if has_misplaced_key(&row, is_random) {
            Err(
                "the id or a label looks like a key, and every viewer could read it. Check whether \
                 columns are swapped. If they are right, add --verbatim",
            )
        } else {
            self.groups.check(&row)
        };
        if !self.is_verbatim {
            cells?;
        }

        // Without `--verbatim`, the node refuses a key that has no excuse.
        let is_refused = cells.is_err() || (key_error.is_some() && !is_excused);
        if is_refused && self.is_verbatim {
            self.verbatim_lines.push(row.line);
        } else if is_excused && key_error == Some(ImportError::Words) {
            self.word_lines.push(row.line);
        }
        row.verbatim = is_excused || (self.is_verbatim && key.is_some());
        Ok(row)
    }
}

/// True if a readable cell looks more like a key than the key does. Ids can be random too.
fn has_misplaced_key(row: &ImportRow, has_random_key: bool) -> bool {
    let key = row.key.as_deref();
    let is_key_doubtful = !has_random_key && key.is_some_and(|key| !key::import::is_generated(key));
    let mut readable = row.labels.values().chain([&row.consumer]);
    readable.any(|cell| key::is_well_formed(cell) || (is_key_doubtful && is_key_like(cell)))
}

/// The symbols of each group, by its letters and digits. The node's names have no symbols, so the
/// plans `Pro` and `Pro+` would become one.
#[derive(Default)]
struct GroupSpellings(BTreeMap<String, String>);

impl GroupSpellings {
    fn check(&mut self, row: &ImportRow) -> Result<(), &'static str> {
        for group in &row.groups {
            let group = group.to_lowercase().replace([' ', '-', '_'], "");
            let (letters, symbols): (String, String) = group
                .chars()
                .partition(|character| character.is_alphanumeric());
            let first = self.0.entry(letters).or_insert_with(|| symbols.clone());
            if *first != symbols {
                return Err(
                    "the group differs only in a symbol from that of an earlier row, as in Pro and \
                     Pro+. Write the names of the groups. If these are aliases, add --verbatim",
                );
            }
        }
        Ok(())
    }
}

/// Writes a table for [`consumers()`] from the consumer of each key.
pub(crate) fn write_keys(keys: &BTreeMap<String, String>) -> String {
    let mut rows: Vec<String> = keys
        .iter()
        .map(|(key, consumer)| format!("{consumer},{}\n", write_cell(key)))
        .collect();
    rows.sort_unstable();
    format!("name,key\n{}", rows.concat())
}
