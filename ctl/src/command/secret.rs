//! `gwctl secret`: stores secrets, and lists their names.
//!
//! Without `--verbatim`, `set` refuses quotes, `NAME=` and comments. The cluster refuses a public
//! key as the key of an HMAC.

use std::{
    fs::File,
    io::{self, Read},
    path::Path,
};

use base::{
    secret::{BYTES_MAX, Form},
    text_file::{self, DecodeError},
};
use clap::Subcommand;
use model::{
    Kind,
    api::{ObjectSpec, PutObject},
};
use serde_json::json;

use crate::{
    client::Call,
    command::{
        object::{delete, list},
        write::{WriteOptions, report},
    },
    error::CommandError,
    global::Global,
    input::{clean_secret, parse_name},
    output::{self, table::Columns},
};

/// Commands for secrets.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Store or replace a secret. Its value can't be read back.
    #[command(before_help = "\
Examples:
  gwctl secret set idp-shop < client-secret.txt
  gwctl secret set idp-shop client-secret.txt --wait all")]
    Set {
        /// Name of the secret.
        name: String,
        /// File with the secret, or `-` for standard input. White space around it is removed.
        #[arg(default_value = "-")]
        file: String,
        /// Store the text as it is, with quotes, spaces and a final line break.
        #[arg(long)]
        verbatim: bool,
        #[command(flatten)]
        write_options: WriteOptions,
    },
    /// List the names of all secrets.
    List,
    /// Delete a secret that no other object refers to.
    Delete {
        /// Name of the secret.
        name: String,
        #[command(flatten)]
        write_options: WriteOptions,
    },
}

impl Command {
    /// Runs the command.
    pub(crate) async fn run(self, global: &Global) -> Result<(), CommandError> {
        let client = global.client()?;
        match self {
            Self::Set {
                name,
                file,
                verbatim,
                write_options,
            } => {
                let put = PutObject {
                    kind: Kind::Secret,
                    name: parse_name(&name)?,
                };
                let value = read_value(&name, &file, verbatim)?;
                let spec = ObjectSpec(json!({"value": value}));
                let call = Call::new(&put, &spec, &write_options.parameters(global));
                let applied = client.send(call).await?;
                report(global, &applied).await
            }
            Self::List => {
                let items = list(&client, Kind::Secret).await?;
                output::print_list(global.output, &items, |items| {
                    Columns::new(items)
                        .column("NAME", |item| &item.name)
                        .column("CHANGED AT REVISION", |item| item.changed)
                        .text()
                })
            }
            Self::Delete {
                name,
                write_options,
            } => delete(global, &client, Kind::Secret, &name, &write_options).await,
        }
    }
}

/// Reads the value of a secret. If `file` does not exist, the user may have passed the secret
/// itself, so the error does not quote it.
fn read_value(name: &str, file: &str, is_verbatim: bool) -> Result<String, CommandError> {
    if file != "-" && !Path::new(file).exists() {
        return Err(CommandError::usage(
            "the argument after the name must be a file, but there is no such file",
        )
        .hint(format!(
            "pass the value on standard input: printf %s \"$VALUE\" | gwctl secret set {name}"
        )));
    }

    let source = if file == "-" { "standard input" } else { file };
    let bytes =
        read_bytes(file).map_err(|error| CommandError::usage(format!("{source}: {error}")))?;
    let text = decode(&bytes).map_err(|cause| {
        let message = format!("{source}: {cause}, but a secret must be text");
        CommandError::usage(message).hint(format!(
            "binary keys for TSIG, ACME accounts and Standard Webhooks are stored in base64: \
             base64 -w0 FILE | gwctl secret set {name}. Elsewhere, as in `jwt`, the text itself is \
             the key: create one with `openssl rand -hex 32`. If the file is text, save it as UTF-8"
        ))
    })?;
    if is_verbatim {
        return Ok(text);
    }

    let value = clean_secret(source, text, Form::Text)?;
    if let Some(cause) = find_script_error(&value) {
        return Err(CommandError::usage(format!("the secret {cause}"))
            .hint("pass only the value. If this really is the value, add --verbatim"));
    }
    Ok(value)
}

/// Reads a file, or standard input for `-`, up to one byte more than a secret can have.
fn read_bytes(file: &str) -> io::Result<Vec<u8>> {
    let input: Box<dyn Read> = match file {
        "-" => Box::new(io::stdin()),
        _ => Box::new(File::open(file)?),
    };
    let mut bytes = Vec::new();
    input.take(BYTES_MAX + 1).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Returns the text of a secret, or why it seems to be binary.
fn decode(bytes: &[u8]) -> Result<String, String> {
    let text = text_file::decode(bytes).map_err(|error| match error {
        DecodeError::Malformed { line, encoding } => {
            format!("line {line} has bytes that are not {encoding}")
        }
        DecodeError::Nul { line } => {
            format!("line {line} has a NUL byte, as in UTF-16 without a byte order mark")
        }
    })?;

    // Random bytes can begin like UTF-16, but then give hardly any ASCII.
    let ascii = text.chars().filter(char::is_ascii).count();
    if str::from_utf8(bytes).is_err() && 2 * ascii < text.chars().count() {
        return Err("the content is binary".to_owned());
    }
    Ok(text.into_owned())
}

/// True for a line of an environment file. Base64 has `=` only at its end.
fn is_assignment(line: &str) -> bool {
    let line = line.strip_prefix("export ").unwrap_or(line);
    let Some((name, _)) = line.trim_end_matches('=').split_once('=') else {
        return false;
    };
    let name = name.trim_end();
    let is_name_byte = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
    let is_usual = name == name.to_ascii_uppercase()
        || ["secret", "key", "token", "password"]
            .iter()
            .any(|word| name.ends_with(word));
    name.len() > 2 && name.bytes().all(is_name_byte) && is_usual
}

/// Describes a value that a script has probably written in place of the secret.
fn find_script_error(value: &str) -> Option<&'static str> {
    let is_quoted = |quote: char| {
        let inner = value
            .strip_prefix(quote)
            .and_then(|rest| rest.strip_suffix(quote));
        inner.is_some_and(|inner| !inner.contains(quote))
    };
    if is_quoted('"') || is_quoted('\'') {
        return Some("is in quotes, as from `echo` of cmd.exe, or from `jq` without `-r`");
    }

    let (comments, lines): (Vec<&str>, Vec<&str>) =
        text_file::lines(value).partition(|line| line.starts_with('#'));
    if lines.first().is_some_and(|line| is_assignment(line)) {
        return Some("begins with NAME=, like a line of an environment file");
    }
    // Lists of users, kubeconfigs and PEM files may have comments.
    let is_document = lines
        .iter()
        .any(|line| line.contains(':') || line.starts_with("-----"));
    if !comments.is_empty() && !lines.is_empty() && !is_document {
        return Some("has a line with a comment");
    }

    let is_absent = matches!(value, "null" | "NULL" | "None" | "undefined");
    is_absent.then_some("is a word for a missing value, as `jq` prints it for an unknown field")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_verbatim_secret_keeps_white_space_and_quotes() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let path = file.path().to_str().unwrap();
        for (content, expected) in [
            ("hush \r\n", Some("hush")),
            ("\n\u{a0}hush", Some("hush")),
            ("\"hush\" \r\n", None),
            ("\"hush", Some("\"hush")),
            ("null\n", None),
            ("nullable", Some("nullable")),
            ("SECRET=hush\n", None),
            ("export client_secret=hush==", None),
            ("HUSH2===", Some("HUSH2===")),
            ("session=hush", Some("session=hush")),
            ("# staging\nhush", None),
            ("#hush", Some("#hush")),
            ("# staff\nann:hush", Some("# staff\nann:hush")),
        ] {
            std::fs::write(path, content).unwrap();
            assert_eq!(read_value("a", path, false).ok().as_deref(), expected);
            assert_eq!(read_value("a", path, true).unwrap(), content);
        }
    }

    #[test]
    fn a_binary_secret_is_not_decoded_and_the_error_says_how_to_store_it() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let path = file.path().to_str().unwrap();
        for content in [b"\x9c\x41\x07\x88", b"\xff\xfe\x9c\x41"] {
            std::fs::write(path, content).unwrap();
            let error = read_value("a", path, true).unwrap_err();
            assert!(error.hint.unwrap().contains("base64"));
        }
        std::fs::write(path, b"\xff\xfeh\0i\0").unwrap();
        assert_eq!(read_value("a", path, false).unwrap(), "hi");
    }

    #[test]
    fn a_value_in_place_of_the_file_is_not_repeated() {
        let error = read_value("a", "hush/1", false).unwrap_err();
        let text = format!("{} {}", error.text, error.hint.unwrap());
        assert!(
            !text.contains("hush") && text.contains("standard input"),
            "{text}"
        );
    }
}
