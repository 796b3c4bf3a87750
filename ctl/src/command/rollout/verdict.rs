//! Waits for the verdict on a guarded change.

use std::{
    io::{IsTerminal, Write},
    time::Duration,
};

use model::{
    Revision,
    api::{
        CommonParameters, Consistency, GetChange, GetRollouts, NoBody, OpenChange, WaitFor,
        WriteResult,
    },
    rollout::{GuardReport, Verdict},
};
use serde::Serialize;

use super::format;
use crate::{
    client::{Call, Client},
    error::{CommandError, TIMEOUT, UNAVAILABLE, check_lagging},
    global::Global,
    output::{self, Format, changes, fit},
    text::{sanitize, shorten},
};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The timeout of a poll. It is longer than the connect timeout, so a poll skips a frozen node.
const POLL_TIMEOUT: Duration = Duration::from_secs(4);
/// How long a node may wait for a majority during a poll.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(2);
/// While the guard runs, only every n-th poll reads the change, which can be large.
const POLLS_PER_READ: u64 = 10;
/// The wait ends after this many failed polls in a row. Polls during an outage don't count.
const FAILED_POLLS_MAX: usize = 60;
/// The width of the progress line if the width of the terminal is not known.
const DEFAULT_WIDTH: usize = 80;

/// The output for programs.
#[derive(Serialize)]
struct GuardedResult<'r> {
    #[serde(flatten)]
    result: &'r WriteResult,
    #[serde(skip_serializing_if = "Option::is_none")]
    guard: Option<&'r GuardReport>,
}

/// Says how to follow a guard that gwctl does not wait for.
pub(crate) fn follow_hint(revision: Revision) -> String {
    format!(
        "the cluster continues alone; see `gwctl rollout status`, and then `gwctl history \
         {revision}`"
    )
}

/// Prints the result of a guarded write, waits for the verdict and prints it. Fails if the change
/// was reverted, or has done harm. `needs_confirmation` is true if an undecided change waits for a person.
pub(crate) async fn report(
    global: &Global,
    applied: &WriteResult,
    needs_confirmation: bool,
) -> Result<(), CommandError> {
    let is_text = global.output == Format::Table;
    if is_text {
        changes::print_result(global.output, applied)?;
    } else {
        output::warn(&applied.warnings);
    }

    let outcome = tokio::select! {
        biased;
        Ok(()) = tokio::signal::ctrl_c() => {
            Err(CommandError::unknown("interrupted before the verdict"))
        }
        outcome = wait(global, applied.revision) => outcome,
    };
    let document = GuardedResult {
        result: applied,
        guard: outcome.as_ref().ok(),
    };
    output::print(global.output, &document, |document| {
        document
            .guard
            .map(|guard| format::rows(&guard.rows))
            .unwrap_or_default()
    })?;

    let guard = outcome.map_err(|error| error.hint(follow_hint(applied.revision)))?;
    if guard.verdict == Verdict::Reverted {
        return Err(CommandError::reverted(guard.message));
    }
    if guard.reason.is_some() {
        return Err(CommandError::harmful(guard.message).hint(format!(
            "repair the change, or start the old targets and run `gwctl revert {}`",
            applied.revision
        )));
    }

    let sentence = sanitize(&guard.message);
    if is_text {
        output::write(&format!("{sentence}\n"))?;
    } else {
        output::note(&sentence);
    }
    if guard.verdict == Verdict::Undecided && needs_confirmation {
        output::note(
            "This change is reverted unless it is confirmed in time. To keep it: gwctl confirm",
        );
    }
    check_lagging(&applied.lagging)
}

/// The state of a guard that a poll has found.
enum GuardState {
    Running(OpenChange),
    Ended(GuardReport),
}

/// Polls until there is a verdict. Waits without a limit for nodes and for a quorum.
async fn wait(global: &Global, revision: Revision) -> Result<GuardReport, CommandError> {
    let client = global.client()?.with_timeout(POLL_TIMEOUT);
    let mut progress = ProgressLine {
        is_terminal: std::io::stderr().is_terminal(),
        shown: String::new(),
    };
    let mut polls = 0_u64;
    let mut failed_polls = 0;
    loop {
        polls += 1;
        let must_read = polls.is_multiple_of(POLLS_PER_READ);
        match poll(&client, revision, must_read).await {
            Ok(GuardState::Ended(report)) => return Ok(report),
            Ok(GuardState::Running(change)) => {
                failed_polls = 0;
                let line = if progress.is_terminal {
                    format::progress(&change)
                } else {
                    format::phase(&change)
                };
                progress.show(line);
            }
            Err(error) => {
                if is_outage(&error) {
                    progress.show("Waiting for a node that has a quorum".to_owned());
                } else {
                    failed_polls += 1;
                }
                if failed_polls == FAILED_POLLS_MAX {
                    return Err(CommandError::unknown(format!(
                        "the verdict is unknown: {}",
                        error.text
                    )));
                }
                client.addresses.rotate();
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// True for errors that end when a node or the quorum is back.
fn is_outage(error: &CommandError) -> bool {
    matches!(error.exit, UNAVAILABLE | TIMEOUT) && error.code != "removed"
}

/// Fetches the state of the guard. An isolated node would report a running guard forever, so
/// `must_read` asks for a linearizable read of the change even then.
async fn poll(
    client: &Client,
    revision: Revision,
    must_read: bool,
) -> Result<GuardState, CommandError> {
    let open = client.call(&GetRollouts {}).await?.change;
    let running = open.filter(|change| change.revision == revision && change.guard_ms.is_some());
    if running.is_none() || must_read {
        let common = CommonParameters {
            consistency: Some(Consistency::Linearizable),
            timeout: Some(QUORUM_TIMEOUT),
            wait: Some(WaitFor::All),
            ..CommonParameters::default()
        };
        let call = Call::new(&GetChange { revision }, &NoBody, &common);
        if let Some(report) = client.send(call).await?.guard {
            return Ok(GuardState::Ended(report));
        }
    }

    let change = running
        .ok_or_else(|| CommandError::not_found(format!("revision {revision} has no guard")))?;
    Ok(GuardState::Running(change))
}

/// Shows progress on standard error. A terminal gets one line that is redrawn, and removed on drop.
/// Otherwise, a line is written if it differs from the last one.
struct ProgressLine {
    is_terminal: bool,
    /// The last line that was written.
    shown: String,
}

impl ProgressLine {
    fn show(&mut self, line: String) {
        if self.is_terminal {
            let width = fit::terminal_width().unwrap_or(DEFAULT_WIDTH);
            // Leave the last column free, because a wrapped line can't be redrawn.
            redraw(&shorten(&line, width - 1));
        } else if self.shown != line {
            output::note(&line);
            self.shown = line;
        }
    }
}

impl Drop for ProgressLine {
    fn drop(&mut self) {
        if self.is_terminal {
            redraw("");
        }
    }
}

/// Replaces the current line of the terminal.
fn redraw(line: &str) {
    let _ = write!(std::io::stderr(), "\r{line}\x1b[K");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_verdict_is_a_member_of_the_result() {
        let result = WriteResult {
            revision: Revision(42),
            guarded: true,
            ..WriteResult::default()
        };
        let guard = GuardReport::reverted_by("ana", result.revision);
        let json = serde_json::to_value(GuardedResult {
            result: &result,
            guard: Some(&guard),
        })
        .unwrap();
        assert_eq!(json["revision"], 42);
        assert_eq!(json["guard"]["verdict"], "reverted");
    }

    #[test]
    fn only_outages_are_waited_for_without_a_limit() {
        for (status, expected) in [(503, true), (504, true), (401, false), (404, false)] {
            assert_eq!(
                is_outage(&CommandError::from_response(status, b"")),
                expected,
                "{status}"
            );
        }
        assert!(!is_outage(&CommandError {
            code: "removed".into(),
            ..CommandError::unavailable("")
        }));
    }
}
