//! `gwctl`: the command line client for Phalanx clusters.
//!
//! Each module imports only from those after it: `cli`, `command`, `global`, `client`, `output`,
//! `input`, `failure`, `text`.

// These macros panic if the output cannot be written.
#![cfg_attr(not(test), deny(clippy::print_stdout, clippy::print_stderr))]

mod cli;
mod client;
mod command;
mod failure;
mod global;
mod input;
mod output;
mod text;

use std::process::ExitCode;

use crate::{cli::Cli, failure::Failure};

fn main() -> ExitCode {
    cli::complete::complete_if_requested();
    let cli = match Cli::from_line(std::env::args_os()) {
        Ok(cli) => cli,
        Err(error) => {
            // Ignore write errors, so that a closed pipe does not change the exit code.
            let _ = error.print();
            return ExitCode::from(if error.use_stderr() {
                failure::USAGE
            } else {
                0
            });
        }
    };
    let result = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::refused(format!("can't start the runtime: {error}")))
        .and_then(|runtime| runtime.block_on(cli.run()));
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            if !failure.text.is_empty() {
                output::note(failure.to_string().trim_end());
            }
            ExitCode::from(failure.exit)
        }
    }
}
