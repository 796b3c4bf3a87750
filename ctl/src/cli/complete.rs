//! Shell completion, including the names of existing objects.
//!
//! Each time the user presses the tab key, the completion script runs gwctl with the words of the
//! command line.

use std::{ffi::OsStr, time::Duration};

use clap::{Command, CommandFactory};
use clap_complete::{
    CompleteEnv,
    engine::{ArgValueCompleter, CompletionCandidate},
    env::Shells,
};
use model::{
    Kind,
    api::{ListObjects, Object},
};

use crate::{cli::Cli, client::Client, error::CommandError, output::command_name};

/// The environment variable that marks a call from a completion script.
const VARIABLE: &str = "GWCTL_COMPLETE";
/// The maximum number of names that are suggested.
const NAMES_MAX: usize = 100;
/// The timeout for a request, because the user is waiting for the suggestions.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Options that select a cluster, or a team in it.
const CLUSTER_OPTIONS: [&str; 4] = ["--context", "--socket", "--address", "--team"];

/// Prints the suggestions and exits, if a completion script started this process.
pub(crate) fn complete_if_requested() {
    CompleteEnv::with_factory(|| add_name_completion(Cli::command(), None))
        .var(VARIABLE)
        .complete();
}

/// Returns the completion script for this shell.
pub(crate) fn script(shell: clap_complete::Shell) -> Result<String, CommandError> {
    let shell = shell.to_string();
    let shells = Shells::builtins();
    let completer = shells
        .completer(&shell)
        .ok_or_else(|| CommandError::usage(format!("there is no completion for {shell}")))?;

    let mut script = Vec::new();
    completer
        .write_registration(VARIABLE, "gwctl", "gwctl", "gwctl", &mut script)
        .map_err(|error| CommandError::refused(error.to_string()))?;
    Ok(String::from_utf8_lossy(&script).into_owned())
}

/// Adds completion to all arguments that are names of objects. `kind` is the kind of the enclosing
/// command, for example routes for subcommands of `route`.
fn add_name_completion(command: Command, kind: Option<Kind>) -> Command {
    let kind = match command.get_name() {
        // `add` takes a new name, so existing names are not suggested.
        "add" => None,
        name => Kind::ALL
            .into_iter()
            .find(|kind| command_name(*kind) == name)
            .or(kind),
    };

    let kind_of_argument = move |argument: &str| match argument {
        "name" => kind,
        "upstream" => Some(Kind::Upstream),
        "site" => Some(Kind::Site),
        "policy" => Some(Kind::Policy),
        "group" => Some(Kind::Group),
        "consumer" => Some(Kind::Consumer),
        _ => None,
    };
    command
        .mut_args(
            |argument| match kind_of_argument(argument.get_id().as_str()) {
                Some(kind) => argument.add(ArgValueCompleter::new(move |prefix: &OsStr| {
                    fetch_name_candidates(kind, prefix)
                })),
                None => argument,
            },
        )
        .mut_subcommands(|command| add_name_completion(command, kind))
}

/// Returns the names of objects that begin with `prefix`. Returns nothing if no node responds.
fn fetch_name_candidates(kind: Kind, prefix: &OsStr) -> Vec<CompletionCandidate> {
    let Some(prefix) = prefix.to_str() else {
        return Vec::new();
    };
    fetch_objects_after(kind, prefix)
        .unwrap_or_default()
        .into_iter()
        .map(|object| object.name.to_string())
        .take_while(|name| name.starts_with(prefix))
        .map(CompletionCandidate::new)
        .collect()
}

/// Fetches one page of objects. Names are sorted, so all names with this prefix directly follow it.
fn fetch_objects_after(kind: Kind, prefix: &str) -> Option<Vec<Object>> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .ok()?;
    let client = client().ok()?;

    let list = ListObjects {
        limit: Some(NAMES_MAX),
        after: Some(prefix.to_owned()),
        ..ListObjects::new(kind)
    };
    let page = runtime.block_on(client.call(&list)).ok()?;
    Some(page.items)
}

/// Returns a client for the cluster that the incomplete command line selects.
fn client() -> Result<Client, CommandError> {
    let words: Vec<String> = std::env::args().collect();

    // The line can't be parsed yet, so copy its options to a command that needs no arguments.
    let mut line = vec!["gwctl".to_owned(), "version".to_owned()];
    for pair in words.windows(2) {
        if CLUSTER_OPTIONS.contains(&pair[0].as_str()) {
            line.extend_from_slice(pair);
        }
    }

    let cli = Cli::from_line(line).map_err(|error| CommandError::usage(error.to_string()))?;
    let mut global = cli.global;
    global.timeout = TIMEOUT;
    global.client()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn existing_names_are_completed() {
        let root = add_name_completion(Cli::command(), None);
        let completes = |path: &[&str], argument: &str| {
            let command = path.iter().fold(&root, |command, name| {
                command.find_subcommand(name).unwrap()
            });
            let argument = command
                .get_arguments()
                .find(|found| found.get_id() == argument)
                .unwrap();
            argument.get::<ArgValueCompleter>().is_some()
        };
        assert!(completes(&["route", "get"], "name"));
        assert!(completes(&["tcp-route", "set"], "name"));
        assert!(completes(&["route", "add"], "upstream"));
        assert!(!completes(&["route", "add"], "name"));
        assert!(!completes(&["context", "use"], "name"));
    }

    #[test]
    fn each_shell_has_a_script() {
        for shell in [
            clap_complete::Shell::Bash,
            clap_complete::Shell::Zsh,
            clap_complete::Shell::Fish,
        ] {
            assert!(script(shell).unwrap().contains(VARIABLE));
        }
    }
}
