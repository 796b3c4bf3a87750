//! Reads input from files, directories and standard input.

pub(crate) mod field;
pub(crate) mod pem;
pub(crate) mod shape;

use std::{
    io::{self, BufRead, Read, Write},
    path::Path,
};

use base::secret::{BYTES_MAX, Form, clean, read_file};
use model::Name;
use model_files::Error;
pub(crate) use model_files::{Source, ValueOptions, document, folder, is_stdin_read, parse_text};

use crate::{error::CommandError, text::sanitize};

/// Reads a file, or standard input for `-`.
pub(crate) fn read(path: &str) -> Result<String, CommandError> {
    Ok(model_files::read(path)?)
}

/// Reads a secret from a file, or from the next line of standard input for `-`. Unlike command line
/// options, other users cannot see it in the process list.
pub(crate) fn secret(file: &str, form: Form) -> Result<String, CommandError> {
    if file != "-" {
        return read_file(Path::new(file), form)
            .map_err(|error| CommandError::usage(format!("{file}: {error}")));
    }

    let line = read_secret_line(io::stdin().lock(), form)
        .map_err(|error| Error::unreadable("standard input", &error))?;
    clean_secret("the next line of standard input", line, form)
}

/// Reads the next line, together with the blank lines before a token.
fn read_secret_line(input: impl BufRead, form: Form) -> io::Result<Vec<u8>> {
    let mut line = Vec::new();
    // Read one extra byte to detect a secret that is too long.
    let mut input = input.take(BYTES_MAX + 1);
    let mut start = 0;
    while input.read_until(b'\n', &mut line)? > 0 {
        if form != Form::Token || line[start..].iter().any(u8::is_ascii_graphic) {
            break;
        }
        start = line.len();
    }
    // In UTF-16, this byte is only half of a character.
    if line.contains(&0) {
        input.read_to_end(&mut line)?;
    }
    Ok(line)
}

/// Cleans and checks a secret. `source` says where it comes from, for the error message.
pub(crate) fn clean_secret(
    source: &str,
    input: impl AsRef<[u8]>,
    form: Form,
) -> Result<String, CommandError> {
    clean(input.as_ref(), form).map_err(|error| CommandError::usage(format!("{source}: {error}")))
}

/// Parses the name of an object. An invalid name is a usage error.
pub(crate) fn parse_name(name: &str) -> Result<Name, CommandError> {
    Name::new(name).map_err(|error| CommandError::usage(error.to_string()))
}

/// Reads the answer to a prompt from standard input. Returns true for yes.
pub(crate) fn read_confirmation() -> Result<bool, CommandError> {
    let mut answer = String::new();
    io::stdin()
        .read_line(&mut answer)
        .map_err(|error| CommandError::usage(format!("the answer can't be read: {error}")))?;
    Ok(is_yes(&answer))
}

/// Shows the losses of a refused change, and asks whether to confirm them. Fails after a no.
pub(crate) fn ask_to_unprotect(
    refusal: &CommandError,
    names: &[String],
) -> Result<(), CommandError> {
    let mut question = "This change ends a protection or leaves a gap in one:\n".to_owned();
    for line in &refusal.lines {
        question += &format!("  - {}\n", sanitize(&line.to_string()));
    }
    question += &format!("Unprotect {}? [y/N] ", sanitize(&names.join(", ")));
    // Without the question, the user gives no answer, which counts as a no.
    let _ = io::stderr().write_all(question.as_bytes());

    if !read_confirmation()? {
        return Err(CommandError::refused("nothing was changed"));
    }
    Ok(())
}

fn is_yes(answer: &str) -> bool {
    matches!(answer.trim().to_lowercase().as_str(), "y" | "yes")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blank_lines_are_skipped_only_before_a_token() {
        let read = |form| read_secret_line(&b" \r\n\na\nb\n"[..], form).unwrap();
        assert_eq!(read(Form::Token), b" \r\n\na\n");
        assert_eq!(read(Form::Passphrase), b" \r\n");
    }

    #[test]
    fn only_yes_means_yes() {
        assert!(is_yes("y\n") && is_yes(" YES "));
        assert!(!is_yes("") && !is_yes("n\n") && !is_yes("yess"));
    }
}
