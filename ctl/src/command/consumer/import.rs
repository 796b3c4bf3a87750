//! `gwctl consumer import`, and the request and the report that `gwctl key import` shares with it.

use std::io::ErrorKind;

use base::text_file;
use clap::Args;
use import::SheetOptions;
use model::{
    Violation,
    api::{ImportConsumers, ImportRequest, ImportResult, ImportRow},
    check::VIOLATIONS_MAX,
};

use crate::{
    client::{Call, Client},
    command::write::WriteOptions,
    error::{CommandError, Detail, NOT_FOUND, check_lagging},
    global::Global,
    input,
    output::{self, number::quantity},
    text::sanitize,
};

/// The maximum number of errors that a refusal lists.
const LISTED_ERRORS_MAX: usize = 20;

/// The options of `gwctl consumer import`.
#[derive(Debug, Args)]
pub(crate) struct Import {
    /// CSV file with a header, or `-` for standard input.
    #[arg(value_name = "FILE|-")]
    file: String,
    /// Column with the id of the consumer. The default is `name`.
    #[arg(long = "name", value_name = "COLUMN")]
    name_column: Option<String>,
    /// Column with an existing API key. The default is `key`.
    #[arg(long = "key", value_name = "COLUMN")]
    key_column: Option<String>,
    /// Column with an existing group. The default is `group`.
    #[arg(long = "group", value_name = "COLUMN")]
    group_column: Option<String>,
    /// Column that becomes a label, as each column `label:NAME` does. Repeat it for several.
    #[arg(long = "label", value_name = "COLUMN")]
    label_columns: Vec<String>,
    /// Create no consumers: each id is the name of an existing one.
    #[arg(long)]
    keys_only: bool,
    #[command(flatten)]
    options: ImportOptions,
}

/// The options of all imports of keys.
#[derive(Debug, Args)]
pub(crate) struct ImportOptions {
    /// Also import keys that look like something else, such as a word or a row of a table.
    #[arg(long)]
    pub(crate) verbatim: bool,
    /// Also import keys that were revoked after an earlier import.
    #[arg(long)]
    restore: bool,
    /// Only check the file, and count the changes.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    write_options: WriteOptions,
}

impl Import {
    /// Runs the command.
    pub(super) async fn run(self, global: &Global) -> Result<(), CommandError> {
        let client = global.client()?;
        let columns = SheetOptions {
            name: self.name_column,
            key: self.key_column,
            group: self.group_column,
            labels: self.label_columns,
            is_verbatim: self.options.verbatim,
        };
        let sheet = import::consumers(&read_table(&self.file)?, &columns)
            .map_err(|error| CommandError::refused(format!("{}: {error}", self.file)))?;
        for note in &sheet.notes {
            output::note(&sanitize(note));
        }

        let mut request = ImportRequest {
            keys_only: self.keys_only,
            ..self.options.request(sheet.rows)
        };
        // With bad rows, the node only checks the others, so that one run names all errors.
        request.dry_run |= !sheet.errors.is_empty();
        let result = self.options.send(global, &client, &request).await;
        if !sheet.errors.is_empty() {
            // The rows come first, even if no node can be reached.
            let refusal = result.err().filter(|error| !violations(error).is_empty());
            let refusal = refusal.unwrap_or_else(|| CommandError::refused(""));
            return Err(list_errors(refusal, sheet.errors));
        }

        let mut result = result.map_err(|refusal| list_errors(refusal, Vec::new()))?;
        result.warnings.extend(sheet.warnings);
        let verb = if request.dry_run {
            "Would create"
        } else {
            "Created"
        };
        let consumers = quantity(result.new_consumers, "consumer");
        let keys = quantity(result.new_keys, "key");
        let summary = format!("{verb} {consumers} and {keys}.");
        report(global, &summary, &result)
    }
}

impl ImportOptions {
    pub(crate) fn request(&self, rows: Vec<ImportRow>) -> ImportRequest {
        ImportRequest {
            rows,
            keys_only: false,
            restore: self.restore,
            dry_run: self.dry_run,
        }
    }

    pub(crate) async fn send(
        &self,
        global: &Global,
        client: &Client,
        request: &ImportRequest,
    ) -> Result<ImportResult, CommandError> {
        let parameters = self.write_options.parameters(global);
        let call = Call::new(&ImportConsumers {}, request, &parameters);
        client.send(call).await.map_err(|error| {
            if error.exit == NOT_FOUND || error.code == "method_not_allowed" {
                return error
                    .hint("a node of 0.4.0 lacks this import: upgrade it, or use its gwctl");
            }
            error
        })
    }
}

fn read_table(file: &str) -> Result<String, CommandError> {
    if file == "-" {
        return input::read(file);
    }
    text_file::read(file).map_err(|cause| {
        let error = CommandError::from(model_files::Error::unreadable(file, &cause));
        if cause.kind() != ErrorKind::InvalidData {
            return error;
        }
        error.hint(
            "a workbook such as .xlsx can't be read, nor can CSV in Windows-1252. In the \
             spreadsheet, save the table as \"CSV UTF-8\"",
        )
    })
}

fn violations(refusal: &CommandError) -> Vec<Violation> {
    let details = refusal.lines.iter();
    details
        .filter_map(|detail| match detail {
            Detail::Violation(violation) => Some(violation.clone()),
            Detail::Text(_) => None,
        })
        .collect()
}

/// Adds the errors that gwctl has found to those of the node, and lists the first of them.
pub(crate) fn list_errors(refusal: CommandError, mut errors: Vec<Violation>) -> CommandError {
    let from_node = violations(&refusal);
    let at_least = if from_node.len() >= VIOLATIONS_MAX {
        "at least "
    } else {
        ""
    };
    errors.extend(from_node);
    if errors.is_empty() {
        return refusal;
    }

    // The paths are `line N`, so a shorter path has a smaller number.
    errors.sort_by_cached_key(|error| (error.path.len(), error.path.clone()));
    let count = quantity(errors.len(), "error");
    let mut text = format!("nothing was imported, because the file has {at_least}{count}");
    if errors.len() > LISTED_ERRORS_MAX {
        text.push_str(&format!(". These are the first {LISTED_ERRORS_MAX}"));
        errors.truncate(LISTED_ERRORS_MAX);
    }
    CommandError { text, ..refusal }.with_violations(errors)
}

/// Prints the summary of an import, and what the import has not created.
pub(crate) fn report(
    global: &Global,
    summary: &str,
    result: &ImportResult,
) -> Result<(), CommandError> {
    output::print(global.output, result, |result| {
        let mut text = format!("{summary}\n");
        if result.existing_consumers > 0 || result.existing_keys > 0 {
            let consumers = quantity(result.existing_consumers, "consumer");
            let keys = quantity(result.existing_keys, "key");
            text.push_str(&format!("Already there: {consumers} and {keys}.\n"));
        }
        if result.revoked_keys > 0 {
            let keys = quantity(result.revoked_keys, "key");
            text.push_str(&format!(
                "Left out: {keys}, revoked after an earlier import. To undo that, add --restore.\n"
            ));
        }
        text
    })?;
    output::warn(&result.warnings);
    check_lagging(&result.lagging)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_errors_are_listed_by_line_and_all_are_counted() {
        let error = |line: usize| Violation::new(format!("line {line}"), "bad");
        let refusal = CommandError::refused("no").with_violations((9..40).map(error).collect());
        let listed = list_errors(refusal, vec![error(100), error(2)]);

        assert!(listed.text.contains("33 errors"), "{listed}");
        let paths: Vec<&str> = listed.violation_paths().collect();
        assert_eq!(paths.len(), LISTED_ERRORS_MAX);
        assert_eq!(paths[..3], ["line 2", "line 9", "line 10"]);
    }

    #[test]
    fn a_workbook_and_another_encoding_get_the_way_out() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let read = |bytes: &[u8]| {
            std::fs::write(file.path(), bytes).unwrap();
            read_table(file.path().to_str().unwrap())
        };
        for bytes in [&b"PK\x03\x04\x14\0"[..], b"name\nM\xfcller\n"] {
            let error = read(bytes).unwrap_err().to_string();
            assert!(error.contains("CSV UTF-8"), "{error}");
        }
        assert_eq!(read(b"\xff\xfea\0\t\0b\0").unwrap(), "a\tb");
    }
}
