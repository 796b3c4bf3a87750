//! `gwctl`: the command line client for Phalanx clusters.
//!
//! Each module imports only from those after it: `cli`, `command`, `global`, `client`, `output`,
//! `input`, `error`, `text`.
//!
//! [`Cli::run`] dispatches to a module of `command`. For example, `gwctl route add` takes these
//! steps, and docs/inside/life-of-a-change.md follows it from there to the data plane:
//!
//! - All kinds of objects share `add`, so `command/route.rs` continues with `Verbs::run`
//!   (`command/object.rs`) and `Put::run` (`command/object/put.rs`).
//! - `apply_options` calls `RouteSpec::change`, which translates the options to JSON. Then it
//!   applies `--remove`, `--set` and `--add`.
//! - `prepare_object` creates a `PUT` with `If-None-Match: *`. But `--to` also creates an upstream,
//!   so `prepare_with_upstream` then puts both objects into one document for `POST /v1/apply`.
//! - `send` in `client.rs` adds an idempotency key, and uses the first node that it can reach.
//! - `GuardOptions::report` in `command/write.rs` prints the changes, and waits for the verdict if
//!   the change has a guard.

// These macros panic if the output cannot be written.
#![cfg_attr(not(test), deny(clippy::print_stdout, clippy::print_stderr))]

mod cli;
mod client;
mod command;
mod error;
mod global;
mod input;
mod output;
mod text;

use std::process::ExitCode;

use crate::{cli::Cli, error::CommandError};

fn main() -> ExitCode {
    cli::complete::complete_if_requested();

    let cli = match Cli::from_line(std::env::args_os()) {
        Ok(cli) => cli,
        Err(error) => return report_usage(&error),
    };
    match run(cli) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => report_error(&error),
    }
}

fn run(cli: Cli) -> Result<(), CommandError> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| CommandError::refused(format!("can't start the runtime: {error}")))?;
    runtime.block_on(cli.run())
}

/// Prints a usage error, or the help or version, which clap also returns as errors.
fn report_usage(error: &clap::Error) -> ExitCode {
    if error.use_stderr() {
        // The error may quote a secret, which clap would print.
        output::note(error.to_string().trim_end());
        return ExitCode::from(error::USAGE);
    }
    // Ignore write errors, so that a closed pipe does not change the exit code.
    let _ = error.print();
    ExitCode::SUCCESS
}

fn report_error(error: &CommandError) -> ExitCode {
    // An error without a text only sets the exit code.
    if !error.text.is_empty() {
        output::note(error.to_string().trim_end());
    }
    ExitCode::from(error.exit)
}
