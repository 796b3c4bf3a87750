//! Reads input from files, directories and standard input.

pub(crate) mod field;
mod folder;

use std::{
    io::{self, ErrorKind},
    sync::atomic::{AtomicBool, Ordering},
};

use serde_json::Value;

pub(crate) use self::folder::document;
use crate::failure::Failure;

static IS_STDIN_READ: AtomicBool = AtomicBool::new(false);

/// True if standard input was already consumed.
pub(crate) fn is_stdin_read() -> bool {
    IS_STDIN_READ.load(Ordering::Relaxed)
}

/// Reads a file, or standard input for `-`.
pub(crate) fn read(path: &str) -> Result<String, Failure> {
    if path != "-" {
        return std::fs::read_to_string(path).map_err(|error| unreadable(path, &error));
    }
    if IS_STDIN_READ.swap(true, Ordering::Relaxed) {
        return Err(Failure::usage(
            "only one option can be `-`, because standard input can only be read once",
        ));
    }
    io::read_to_string(io::stdin()).map_err(|error| unreadable("standard input", &error))
}

fn unreadable(path: &str, error: &io::Error) -> Failure {
    match error.kind() {
        ErrorKind::InvalidData => Failure::usage(format!("{path}: the text is not UTF-8"))
            .hint("save it as UTF-8; some editors on Windows write UTF-16"),
        _ => Failure::usage(format!("{path}: {error}")),
    }
}

/// Parses a YAML or JSON file, or standard input for `-`.
pub(crate) fn parse(path: &str) -> Result<Value, Failure> {
    let text = read(path)?;
    let path = if path == "-" { "standard input" } else { path };
    parse_text(path, &text)
}

/// Parses YAML or JSON. `origin` is the name of the source for error messages.
pub(crate) fn parse_text(origin: &str, text: &str) -> Result<Value, Failure> {
    model::document::parse(text)
        .map_err(|violation| Failure::refused(format!("{origin}: {}", violation.message)))
}

/// Reads a secret from a file, or from the next line of standard input for `-`. Unlike command line
/// options, other users cannot see it in the process list.
pub(crate) fn secret(file: &str) -> Result<String, Failure> {
    let text = if file == "-" {
        let mut line = String::new();
        io::stdin().read_line(&mut line).map_err(|error| unreadable("standard input", &error))?;
        line
    } else {
        read(file)?
    };
    match text.trim() {
        "" if file == "-" => Err(Failure::usage("the next line of standard input is empty")),
        "" => Err(Failure::usage(format!("{file}: the file is empty"))),
        secret => Ok(secret.to_owned()),
    }
}
