//! Prints results: tables for people, and JSON, YAML or CSV for programs.

pub(crate) mod changes;
pub(crate) mod csv;
pub(crate) mod diff;
pub(crate) mod fit;
pub(crate) mod guide;
pub(crate) mod number;
pub(crate) mod progress;
pub(crate) mod table;
pub(crate) mod time;
pub(crate) mod tokens;

use std::{io::Write, pin::pin, time::Duration};

use clap::ValueEnum;
use model::{Kind, api::Items};
use serde::Serialize;

use crate::{
    error::CommandError,
    text::{affects_terminal, sanitize},
};

/// Output formats.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub(crate) enum Format {
    // These are not doc comments, because a help text for each value would double the length of
    // every help page.
    #[default]
    #[value(alias = "wide")]
    Table,
    Json,
    Yaml,
    Csv,
}

/// Writes `text` to standard output. A closed pipe is not an error.
pub(crate) fn write(text: &str) -> Result<(), CommandError> {
    let mut out = std::io::stdout().lock();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => Err(CommandError::refused(
            format!("can't write the output: {error}"),
        )),
        _ => Ok(()),
    }
}

/// Writes a line to standard error. Errors are ignored.
pub(crate) fn note(line: &str) {
    let _ = writeln!(std::io::stderr(), "{}", base::key_material::hide(line));
}

/// Reports a step on standard error, and adds dots to its line until `work` is done.
pub(crate) async fn step<T>(
    title: &str,
    work: impl Future<Output = Result<T, CommandError>>,
) -> Result<T, CommandError> {
    const DOT_INTERVAL: Duration = Duration::from_millis(500);

    let _ = write!(std::io::stderr(), "{title} ...");
    let mut work = pin!(work);
    loop {
        if let Ok(result) = tokio::time::timeout(DOT_INTERVAL, &mut work).await {
            note(if result.is_ok() { " done" } else { " failed" });
            return result;
        }
        let _ = write!(std::io::stderr(), ".");
    }
}

/// Writes each line of `text` to standard error.
pub(crate) fn note_lines(text: &str) {
    for line in text.lines() {
        note(line);
    }
}

/// Prints the warnings in a response to standard error.
pub(crate) fn warn(warnings: &[String]) {
    for warning in warnings {
        note(&format!("warning: {}", sanitize(warning)));
    }
}

/// Prints `value` in the selected format. `table` formats it for people, or as CSV if the command
/// supports that format.
pub(crate) fn print<T: Serialize>(
    format: Format,
    value: &T,
    table: impl FnOnce(&T) -> String,
) -> Result<(), CommandError> {
    let text = match format {
        Format::Table | Format::Csv => table(value),
        Format::Json => json(value)?,
        Format::Yaml => yaml(value)?,
    };
    write(&text)
}

/// Prints a list in the selected format. In JSON and YAML, the list is the member `items`.
pub(crate) fn print_list<T: Serialize>(
    format: Format,
    items: &[T],
    table: impl FnOnce(&[T]) -> String,
) -> Result<(), CommandError> {
    let list = Items {
        items: items.iter().collect(),
    };
    print(format, &list, |_| table(items))
}

/// Formats a value as JSON that is safe for a terminal.
fn json<T: Serialize>(value: &T) -> Result<String, CommandError> {
    let text = serde_json::to_string_pretty(value)
        .map_err(|error| CommandError::refused(format!("not JSON: {error}")))?;
    Ok(escape(&text) + "\n")
}

/// Formats a value as YAML.
pub(crate) fn yaml<T: Serialize>(value: &T) -> Result<String, CommandError> {
    yaml::to_string(value).map_err(|error| CommandError::refused(format!("not YAML: {error}")))
}

/// Escapes characters in JSON that could affect a terminal. JSON allows some of them in strings,
/// such as U+009B, which starts a terminal control sequence.
pub(crate) fn escape(json: &str) -> String {
    let mut escaped = String::with_capacity(json.len());
    for character in json.chars() {
        // serde_json has escaped the control characters below the space within strings. Any others
        // are the line breaks between values.
        if character > '~' && affects_terminal(character) {
            escaped.push_str(&format!("\\u{:04x}", u32::from(character)));
        } else {
            escaped.push(character);
        }
    }
    escaped
}

/// Returns the subcommand name for a kind, for example `tcp-route`.
pub(crate) fn command_name(kind: Kind) -> String {
    kind.singular().replace('_', "-")
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn untrusted_text_keeps_its_value_but_cannot_affect_a_terminal() {
        let value = json!({"path": "/\u{9b}2J\u{202e}\u{7f}\u{1b}"});
        let json = escape(&value.to_string());
        assert!(json.bytes().all(|byte| byte.is_ascii_graphic()), "{json}");
        assert_eq!(serde_json::from_str::<Value>(&json).unwrap(), value);
    }
}
