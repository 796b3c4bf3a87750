//! Rules that the command lines of both binaries share.

use std::ffi::OsString;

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
