//! `edit`: opens an object in the user's editor.

use std::{io::Write, process::Command};

use base::command_line::shell_quote;
use clap::Args;
use model::{
    Kind,
    api::{ObjectSpec, PutObject},
};
use tempfile::TempPath;

use super::fetch_existing;
use crate::{
    client::{Call, Client},
    command::write::{GuardOptions, WriteOptions},
    error::{CONFLICT, CommandError, Detail, TIMEOUT},
    global::Global,
    input::{self, parse_name},
    output::{self, command_name},
};

/// `gwctl edit KIND NAME`, which is the same as `gwctl KIND edit NAME`.
#[derive(Debug, Args)]
pub(crate) struct Edit {
    /// Kind of the object, such as `route` or `upstream`.
    #[arg(value_parser = parse_kind)]
    kind: Kind,
    /// Name of the object.
    name: String,
    #[command(flatten)]
    write_options: WriteOptions,
    #[command(flatten)]
    guard_options: GuardOptions,
}

impl Edit {
    /// Runs the command.
    pub(crate) async fn run(self, global: &Global) -> Result<(), CommandError> {
        run(
            global,
            &global.client()?,
            self.kind,
            &self.name,
            &self.write_options,
            &self.guard_options,
        )
        .await
    }
}

/// Parses a kind that can be edited, in singular or plural.
fn parse_kind(text: &str) -> Result<Kind, String> {
    let kinds = Kind::ALL
        .into_iter()
        .filter(|kind| !kind.is_about_api_keys() && !kind.has_files());
    let name = text.replace('-', "_");
    kinds
        .clone()
        .find(|kind| kind.singular() == name || kind.plural() == name)
        .ok_or_else(|| {
            let choices: Vec<String> = kinds.map(command_name).collect();
            format!("the kind must be one of {}", choices.join(", "))
        })
}

/// Opens an object in an editor and applies the changes. If they are refused, the edited text is
/// saved to a file.
pub(super) async fn run(
    global: &Global,
    client: &Client,
    kind: Kind,
    name: &str,
    write_options: &WriteOptions,
    guard_options: &GuardOptions,
) -> Result<(), CommandError> {
    let put = PutObject {
        kind,
        name: parse_name(name)?,
    };

    let object = fetch_existing(client, kind, name).await?;
    let revision = object.changed.0;
    let mut spec = object.spec;
    if kind == Kind::Certificate {
        // `leaf` and `crls` are read-only information that the server adds.
        input::field::drop_field(&mut spec, "leaf");
        input::field::drop_field(&mut spec, "crls");
    }

    let before = format!(
        "# {} {name}, revision {revision}\n\
         # Save and close to apply your changes. Close without saving to cancel.\n{}",
        command_name(kind),
        output::yaml(&spec)?,
    );
    let (after, file) = run_editor(&editor(), name, &before)?;
    if after == before {
        return output::write("Nothing was changed.\n");
    }

    let write = async {
        let spec = input::parse_text("your text", &after)?;
        let call = Call::new(
            &put,
            &ObjectSpec(spec),
            &guard_options.parameters(write_options, global),
        );
        client.send(call.if_match(Some(revision))).await
    };
    match write.await {
        Ok(applied) => guard_options.report(global, &applied).await,
        Err(error) => {
            let set_command = format!("{} set {name}", command_name(kind));
            Err(save_edits(error, file, &set_command, revision))
        }
    }
}

/// Returns the command that starts the user's editor.
fn editor() -> String {
    ["VISUAL", "EDITOR"]
        .into_iter()
        .filter_map(|name| std::env::var(name).ok())
        .find(|command| !command.trim().is_empty())
        .unwrap_or_else(|| "vi".to_owned())
}

/// Opens the text in the editor, in a file that only the user can read. Returns the edited text.
fn run_editor(editor: &str, name: &str, text: &str) -> Result<(String, TempPath), CommandError> {
    let failed = |error: std::io::Error| {
        CommandError::usage(format!("cannot edit a temporary file: {error}"))
    };
    let mut file = tempfile::Builder::new()
        .prefix(&format!("gwctl-{name}-"))
        .suffix(".yaml")
        .tempfile()
        .map_err(failed)?;
    file.write_all(text.as_bytes()).map_err(failed)?;

    let path = file.into_temp_path();
    // The variable may contain arguments, as in `code --wait`.
    let status = Command::new("sh")
        .arg("-c")
        .arg(format!("{editor} \"$1\""))
        .arg("sh")
        .arg(&path)
        .status()
        .map_err(failed)?;
    if !status.success() {
        return Err(CommandError::refused(format!(
            "the editor `{editor}` failed; nothing was changed"
        ))
        .hint("set $VISUAL or $EDITOR to your editor"));
    }
    let text = input::read(&path.display().to_string())?;
    Ok((text, path))
}

/// Keeps the edited text in a file, and adds a hint on how to apply it with `set_command`.
fn save_edits(
    mut error: CommandError,
    file: TempPath,
    set_command: &str,
    revision: u64,
) -> CommandError {
    let path = match file.keep() {
        Ok(path) => path.display().to_string(),
        Err(unsaved) => {
            let reason = format!("your text could not be saved: {}", unsaved.error);
            error.lines.push(Detail::Text(reason));
            return error;
        }
    };

    let apply = format!("gwctl {set_command} -f {}", shell_quote(&path));
    if error.is_unprotected()
        && let Some(add_flag) = &error.hint
    {
        let hint = format!(
            "{add_flag} to `{apply} --if-match {revision}`. Otherwise correct your text in {path} \
             first"
        );
        return error.hint(hint);
    }

    let hint = match error.exit {
        // The text is based on an old revision.
        CONFLICT if error.is_collision() => format!(
            "another user has changed the object. Your text is in {path}: add the other user's \
             change to it, then run `{apply}`"
        ),
        // Something else blocks the change for now, and the error says what.
        CONFLICT => {
            format!("your text is in {path}: afterwards, run `{apply} --if-match {revision}`")
        }
        TIMEOUT => format!(
            "the change may have been made. If not, your text is in {path}: run `{apply} \
             --if-match {revision}`"
        ),
        _ => {
            format!("your text is in {path}: correct it, then run `{apply} --if-match {revision}`")
        }
    };
    error.hint(hint)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_edited_text_is_returned_and_kept_on_failure() {
        let (text, path) = run_editor("sed -i s/a/b/", "orders", "a: 1\n").unwrap();
        assert_eq!(text, "b: 1\n");
        let kept = save_edits(CommandError::refused("wrong"), path, "route set orders", 7)
            .hint
            .unwrap();
        assert!(kept.contains("--if-match 7"), "{kept}");
        let file = kept
            .split_whitespace()
            .find(|word| word.starts_with('/'))
            .unwrap()
            .trim_end_matches(':');
        assert_eq!(std::fs::read_to_string(file).unwrap(), "b: 1\n");
        std::fs::remove_file(file).unwrap();
        assert!(run_editor("false", "orders", "a: 1\n").is_err());
    }

    #[test]
    fn kinds_are_read_in_singular_and_plural() {
        for text in ["tcp-route", "tcp-routes", "tcp_route"] {
            assert_eq!(parse_kind(text), Ok(Kind::TcpRoute));
        }
        assert!(parse_kind("key").unwrap_err().contains("tcp-route"));
    }
}
