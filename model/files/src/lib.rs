//! Reads config documents from files, folders and standard input, for `gwctl` and `gwnode`.
//!
//! [`document`] merges them, and replaces the tags `!value` and `!sub`. [`Origins`] finds the file
//! and line of an error. [`LocalFiles`] reads the files that a `from` names.

mod document;
pub mod folder;
mod local;
mod reference;
mod source;
mod values;

use std::{
    fmt, io,
    path::Path,
    sync::atomic::{AtomicBool, Ordering},
};

use base::text_file;
use serde_json::Value;

pub use self::{
    document::{Draft, MergedDocument, Origins, document},
    local::{LocalFiles, read_texts},
    reference::FileReference,
    source::Source,
    values::ValueOptions,
};

/// The path that stands for standard input.
const STDIN_PATH: &str = "-";

/// Why the files can't be used.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Error {
    /// True if an option is wrong or a file can't be read, and false if the content is wrong.
    pub is_usage: bool,
    /// The error message.
    pub text: String,
    /// The individual errors, each with its file.
    pub lines: Vec<String>,
    /// A next step for the user.
    pub hint: Option<String>,
}

impl Error {
    fn invalid(text: impl Into<String>) -> Self {
        Self {
            text: text.into(),
            ..Self::default()
        }
    }

    fn usage(text: impl Into<String>) -> Self {
        Self {
            is_usage: true,
            ..Self::invalid(text)
        }
    }

    fn hint(self, hint: impl Into<String>) -> Self {
        Self {
            hint: Some(hint.into()),
            ..self
        }
    }

    /// Creates the error for a source that can't be read.
    pub fn unreadable(source: &str, error: &io::Error) -> Self {
        Self::usage(format!("{source}: {error}"))
    }

    fn unreadable_path(path: &Path, error: &io::Error) -> Self {
        Self::unreadable(&path.to_string_lossy(), error)
    }
}

/// Writes the message and the hint in one line, without the individual errors.
impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.hint {
            Some(hint) => write!(f, "{}: {hint}", self.text),
            None => f.write_str(&self.text),
        }
    }
}

static IS_STDIN_READ: AtomicBool = AtomicBool::new(false);

/// True if standard input was already consumed.
pub fn is_stdin_read() -> bool {
    IS_STDIN_READ.load(Ordering::Relaxed)
}

/// Records that standard input is read. Fails the second time.
fn claim_stdin() -> Result<(), Error> {
    let was_read = IS_STDIN_READ.swap(true, Ordering::Relaxed);
    if was_read {
        return Err(Error::usage(
            "only one option can be `-`, because standard input can only be read once",
        ));
    }
    Ok(())
}

/// Reads a text file, or standard input for `-`.
///
/// # Errors
/// Fails if the input is unreadable or not text, or if standard input was already read.
pub fn read(path: &str) -> Result<String, Error> {
    if path != STDIN_PATH {
        return text_file::read(path).map_err(|error| Error::unreadable(path, &error));
    }

    claim_stdin()?;
    text_file::read_from(io::stdin()).map_err(|error| Error::unreadable("standard input", &error))
}

/// Parses YAML or JSON. `origin` is the name of the source for error messages.
///
/// # Errors
/// Fails if the syntax is invalid, or if the text exceeds a limit.
pub fn parse_text(origin: &str, text: &str) -> Result<Value, Error> {
    model::document::parse(text)
        .map_err(|violation| Error::invalid(format!("{origin}: {}", violation.message)))
}
