//! Rules that the command lines of both binaries share.

use std::ffi::{OsStr, OsString};

use clap::{
    Command, Error,
    builder::Resettable,
    error::{ContextKind, ContextValue, ErrorKind},
};

/// Ignores empty environment variables. Compose files expand an unset variable to an empty string.
pub fn without_empty_variables(command: Command) -> Command {
    command
        .mut_args(|argument| {
            let value = argument.get_env().and_then(std::env::var_os);
            if value.is_some_and(|value| value.is_empty()) {
                argument.env(Resettable::Reset)
            } else {
                argument
            }
        })
        .mut_subcommands(without_empty_variables)
}

/// Quotes a name or a path for the shell, if necessary. Use it in each command that a message asks
/// the user to run.
pub fn shell_quote(word: impl AsRef<OsStr>) -> String {
    let word = word.as_ref().to_string_lossy();
    let is_simple = |byte: u8| byte.is_ascii_alphanumeric() || b"/._-+:@%#".contains(&byte);
    // `#` begins a comment only at the start of a word.
    if word.is_empty() || word.starts_with('#') || !word.bytes().all(is_simple) {
        return format!("'{}'", word.replace('\'', "'\\''"));
    }
    word.into_owned()
}

/// Returns the innermost subcommand of a command line. Options and values are skipped.
pub fn innermost_command<'c>(root: &'c Command, words: &[OsString]) -> &'c Command {
    let mut command = root;
    for word in words {
        if let Some(subcommand) = command.find_subcommand(word) {
            command = subcommand;
        }
    }
    command
}

/// True if the command has this long option, such as `--set`.
pub fn has_option(command: &Command, option: &str) -> bool {
    command
        .get_arguments()
        .any(|argument| argument.get_long() == option.strip_prefix("--"))
}

/// If `error` is about an option of another tool, suggests the option of `command` with that
/// meaning. Each synonym has the foreign options, separated by spaces, and the option to suggest.
pub fn suggest_option(command: &Command, synonyms: &[(&str, &str)], error: &mut Error) {
    if error.kind() != ErrorKind::UnknownArgument {
        return;
    }
    let Some(ContextValue::String(unknown)) = error.get(ContextKind::InvalidArg) else {
        return;
    };
    let synonym = synonyms.iter().find(|(foreign, own)| {
        foreign.split(' ').any(|option| option == unknown.as_str()) && has_option(command, own)
    });
    let Some(&(_, own)) = synonym else {
        return;
    };

    error.insert(
        ContextKind::SuggestedArg,
        ContextValue::String(own.to_owned()),
    );
    // The usage line repeats the option that clap has found similar.
    error.remove(ContextKind::Usage);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_words_that_a_shell_would_change_are_quoted() {
        for word in ["/var/lib/a-b_c.d", "10.0.0.1:7000", "gw#4"] {
            assert_eq!(shell_quote(word), word);
        }
        for word in ["", "#4", "a b", "a;b", "$a", "~", "*", "[::1]:80"] {
            assert_eq!(shell_quote(word), format!("'{word}'"));
        }
        assert_eq!(shell_quote("it's"), r"'it'\''s'");
    }
}
