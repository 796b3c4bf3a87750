//! Command errors: an exit code for scripts, and a message and hint for the user.

use std::fmt;

use model::{NodeId, Violation, api::Problem, gate};

use crate::text::sanitize;

/// The request was refused or is invalid.
pub(crate) const REFUSED: u8 = 1;
/// The command line is invalid.
pub(crate) const USAGE: u8 = 2;
/// The object does not exist.
pub(crate) const NOT_FOUND: u8 = 3;
/// The object already exists, or was changed in the meantime.
pub(crate) const CONFLICT: u8 = 4;
/// No node can be reached, or there is no quorum.
pub(crate) const UNAVAILABLE: u8 = 5;
/// The request timed out, so the outcome of a change is unknown.
pub(crate) const TIMEOUT: u8 = 6;
/// The token is not valid, or its role does not allow the request.
pub(crate) const AUTH: u8 = 7;

/// The command succeeded and found something, such as a problem or a pending change.
pub(crate) const FOUND: u8 = 8;
/// The change was made, and reverted during its guard.
pub(crate) const REVERTED: u8 = 9;
/// The change has done harm, but stays, because a revert would serve fewer clients.
const HARMFUL: u8 = 10;

/// The message for a change that lacks `--unprotect`.
const UNPROTECTED: &str =
    "this change ends a protection or leaves a gap in one; nothing was changed";

/// The error of a command.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct CommandError {
    /// The exit code.
    pub(crate) exit: u8,
    /// The error message.
    pub(crate) text: String,
    /// Details, one per line: the individual errors or reasons.
    pub(crate) lines: Vec<Detail>,
    /// The code of the problem document, if a node refused the request. Otherwise empty.
    pub(crate) code: String,
    /// A next step for the user. Only set if that step solves the problem.
    pub(crate) hint: Option<String>,
    /// The nodes on which the error occurred. Their names are appended to `text` before it is
    /// printed.
    pub(crate) nodes: Box<[NodeId]>,
}

/// A line below the message of an error.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Detail {
    /// A field that a node has refused.
    Violation(Violation),
    /// Any other line.
    Text(String),
}

impl fmt::Display for Detail {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Violation(violation) => write!(f, "{violation}"),
            Self::Text(text) => f.write_str(text),
        }
    }
}

impl CommandError {
    fn new(exit: u8, text: impl Into<String>) -> Self {
        Self {
            exit,
            text: text.into(),
            ..Self::default()
        }
    }

    /// Ends a successful command with [`FOUND`], without an error message.
    pub(crate) fn found() -> Self {
        Self::new(FOUND, "")
    }

    /// Creates an error for a refused or invalid request.
    pub(crate) fn refused(text: impl Into<String>) -> Self {
        Self::new(REFUSED, text)
    }

    /// Creates an error for a change that was reverted during its guard.
    pub(crate) fn reverted(text: impl Into<String>) -> Self {
        Self::new(REVERTED, text)
    }

    /// Creates an error for a change that stays, although its guard has found harm.
    pub(crate) fn harmful(text: impl Into<String>) -> Self {
        Self::new(HARMFUL, text)
    }

    /// Creates an error for an invalid command line.
    pub(crate) fn usage(text: impl Into<String>) -> Self {
        Self::new(USAGE, text)
    }

    /// Creates an error for an object that already exists or was changed in the meantime.
    pub(crate) fn conflict(text: impl Into<String>) -> Self {
        Self::new(CONFLICT, text)
    }

    /// Creates an error for a cluster that cannot be reached or cannot make changes.
    pub(crate) fn unavailable(text: impl Into<String>) -> Self {
        Self::new(UNAVAILABLE, text)
    }

    /// Creates an error for a change whose outcome is unknown.
    pub(crate) fn unknown(text: impl Into<String>) -> Self {
        Self::new(TIMEOUT, text)
    }

    /// Creates an error for an object that does not exist.
    pub(crate) fn not_found(text: impl Into<String>) -> Self {
        Self::new(NOT_FOUND, text)
    }

    /// Creates an error for a missing or failed login.
    pub(crate) fn unauthenticated(text: impl Into<String>) -> Self {
        Self::new(AUTH, text)
    }

    /// Creates an error for a change that needs `--unprotect` with these names.
    pub(crate) fn unprotected(names: &[String]) -> Self {
        Self {
            hint: unprotect_hint(names),
            ..Self::refused(UNPROTECTED)
        }
    }

    /// True if the object already exists or was changed concurrently. A pending confirmation has
    /// the same exit code, but is not a collision.
    pub(crate) fn is_collision(&self) -> bool {
        self.exit == CONFLICT && self.code != "unconfirmed"
    }

    /// True if the change ends a protection.
    pub(crate) fn is_unprotected(&self) -> bool {
        self.code == "unprotected"
    }

    /// Adds a hint about what to do next.
    pub(crate) fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }

    /// Replaces the details.
    pub(crate) fn with_lines(self, lines: Vec<String>) -> Self {
        let lines = lines.into_iter().map(Detail::Text).collect();
        Self { lines, ..self }
    }

    /// Replaces the details by the fields that a node has refused.
    pub(crate) fn with_violations(self, violations: Vec<Violation>) -> Self {
        let lines = violations.into_iter().map(Detail::Violation).collect();
        Self { lines, ..self }
    }

    /// Returns the paths of the fields that a node has refused.
    pub(crate) fn violation_paths(&self) -> impl Iterator<Item = &str> {
        self.lines.iter().filter_map(|line| match line {
            Detail::Violation(violation) => Some(violation.path.as_str()),
            Detail::Text(_) => None,
        })
    }

    /// Adds the file and line to each of a node's errors that is about a part of the document.
    pub(crate) fn locate(self, origins: &model_files::Origins) -> Self {
        self.format_violations(|violation| origins.locate_error(violation))
    }

    /// Replaces each violation by the text that `format` returns.
    pub(crate) fn format_violations(mut self, format: impl Fn(&Violation) -> String) -> Self {
        for line in &mut self.lines {
            if let Detail::Violation(violation) = line {
                *line = Detail::Text(format(violation));
            }
        }
        self
    }

    /// Adds the nodes on which the error occurred.
    pub(crate) fn on_nodes(self, nodes: &[NodeId]) -> Self {
        Self {
            nodes: nodes.into(),
            ..self
        }
    }

    /// Creates an error from the error response of a node.
    pub(crate) fn from_response(status: u16, body: &[u8]) -> Self {
        let problem = serde_json::from_slice::<Problem>(body).ok();
        let code = problem.as_ref().map_or("", |problem| problem.code.as_str());
        let exit = match (status, code) {
            (401 | 403, _) => AUTH,
            (404, _) => NOT_FOUND,
            (409 | 412, _) => CONFLICT,
            (504, _) | (_, "timeout" | "timed_out") => TIMEOUT,
            (502 | 503, _) => UNAVAILABLE,
            _ => REFUSED,
        };
        let Some(Problem {
            title,
            detail,
            request_id,
            violations,
            code,
            unprotect,
            ..
        }) = problem
        else {
            return Self::new(
                exit,
                format!("the node responded with status {status} and no description"),
            );
        };

        let hint = unprotect_hint(&unprotect);
        let mut text = if hint.is_some() {
            // The detail has advice for clients of the API.
            UNPROTECTED.to_owned()
        } else if detail.is_empty() {
            // The title only repeats the status.
            title
        } else {
            detail
        };
        // `gwctl request ID` looks up request ids, so a second id in its "not found" would confuse.
        if !request_id.is_empty() && exit != NOT_FOUND {
            text = format!("{text} (request {request_id})");
        }
        Self {
            code,
            hint,
            ..Self::new(exit, text).with_violations(violations)
        }
    }
}

fn unprotect_hint(names: &[String]) -> Option<String> {
    gate::flag(names).map(|flag| format!("if you mean that, add {flag}"))
}

impl From<model_files::Error> for CommandError {
    fn from(error: model_files::Error) -> Self {
        let exit = if error.is_usage { USAGE } else { REFUSED };
        Self {
            hint: error.hint,
            ..Self::new(exit, error.text).with_lines(error.lines)
        }
    }
}

impl fmt::Display for CommandError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "error: {}", sanitize(&self.text))?;
        for line in &self.lines {
            writeln!(f, "  - {}", sanitize(&line.to_string()))?;
        }
        match &self.hint {
            Some(hint) => writeln!(f, "hint: {}", sanitize(hint)),
            None => Ok(()),
        }
    }
}

/// Fails if some nodes did not install the change in time.
pub(crate) fn check_lagging(nodes: &[NodeId]) -> Result<(), CommandError> {
    if nodes.is_empty() {
        return Ok(());
    }
    let error = CommandError::unknown("the change was made, but not installed in time")
        .on_nodes(nodes)
        .hint("these nodes install it as soon as they can; `gwctl cluster wait` waits for them");
    Err(error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_responses_have_an_exit_code_and_show_all_violations() {
        for (status, exit) in [
            (400, 1),
            (401, 7),
            (403, 7),
            (404, 3),
            (409, 4),
            (412, 4),
            (503, 5),
            (504, 6),
        ] {
            assert_eq!(
                CommandError::from_response(status, b"").exit,
                exit,
                "{status}"
            );
        }

        let body = br#"{"type":"urn:phalanx:problem:invalid","title":"Invalid","status":400,"detail":"1 violation",
            "code":"invalid","violations":[{"path":"routes.a.upstream","message":"no such \u001b[31mupstream"}]}"#;
        let text = CommandError::from_response(400, body).to_string();
        assert!(text.contains("routes.a.upstream: no such"), "{text}");
        assert!(!text.contains('\u{1b}'), "{text:?}");
    }

    #[test]
    fn a_not_found_error_has_no_request_id() {
        let body =
            br#"{"type":"","title":"","status":0,"detail":"no","code":"","request_id":"fd"}"#;
        assert_eq!(CommandError::from_response(404, body).text, "no");
        assert_eq!(
            CommandError::from_response(500, body).text,
            "no (request fd)"
        );
    }
}
