//! Rules that the command lines of both binaries share.

use clap::{Command, builder::Resettable};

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
