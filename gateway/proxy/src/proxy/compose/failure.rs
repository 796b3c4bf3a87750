//! Step failures, and the errors that the client gets for them.

use std::borrow::Cow;

use gateway_core::message::{error::ErrorResponse, reason::Reason};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use model::Code;

/// Why a step has no value.
#[derive(Debug, Clone)]
pub(crate) struct StepFailure {
    pub(super) cause: Cause,
    /// The target's response headers that are passed on to the client.
    pub(super) headers: Vec<(HeaderName, HeaderValue)>,
}

/// Returns the headers of a target's error response that tell the client how to proceed. A 401
/// response needs `WWW-Authenticate` (RFC 9110, section 15.5.2). `Proxy-Authenticate` is for the
/// gateway alone.
pub(super) fn error_headers_for_client(
    status: StatusCode,
    headers: &HeaderMap,
) -> Vec<(HeaderName, HeaderValue)> {
    let mut passed = Vec::new();
    if status == StatusCode::UNAUTHORIZED {
        for challenge in headers.get_all(header::WWW_AUTHENTICATE) {
            passed.push((header::WWW_AUTHENTICATE, challenge.clone()));
        }
    }
    if let Some(value) = headers.get(header::RETRY_AFTER) {
        passed.push((header::RETRY_AFTER, value.clone()));
    }
    passed
}

/// The cause of a failed step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Cause {
    /// The target responded with a non-2xx status.
    Status(StatusCode),
    /// There was no complete response, for this reason.
    Gateway(Reason),
    /// A policy of the step has refused the request, or could not change a message, for this
    /// reason.
    Policy(Reason),
    /// The response can't be parsed as a step value.
    Response(Cow<'static, str>),
    /// The client's body and the responses are larger than `max`.
    TooLarge,
    /// An expression failed, or gave a value that can't be sent.
    Expression(Cow<'static, str>),
    /// Like [`Expression`](Self::Expression), but all inputs are client-controlled.
    Request {
        why: Cow<'static, str>,
        /// True if a value is missing. Only then is `why` useful to the client.
        is_missing: bool,
    },
}

impl From<Cause> for StepFailure {
    fn from(cause: Cause) -> Self {
        Self {
            cause,
            headers: Vec::new(),
        }
    }
}

impl From<ErrorResponse> for StepFailure {
    fn from(error: ErrorResponse) -> Self {
        Cause::Gateway(error.reason).into()
    }
}

impl StepFailure {
    /// The failure of an expression, with its reason for the log.
    pub(super) fn expression(why: impl Into<Cow<'static, str>>) -> Self {
        Cause::Expression(why.into()).into()
    }

    /// True if the target responded with 404 or 410. An optional step then has its default value,
    /// and the response counts as complete.
    pub(super) fn is_not_found(&self) -> bool {
        matches!(
            self.cause,
            Cause::Status(StatusCode::NOT_FOUND | StatusCode::GONE)
        )
    }

    /// The status for the client if the step is required.
    pub(super) fn client_status(&self) -> StatusCode {
        match self.cause {
            Cause::Status(status) => match status.as_u16() {
                // The client can act on these statuses. Any other one is a problem between the
                // gateway and the target.
                401 | 403 | 404 | 409 | 410 | 412 | 422 | 428 | 429 | 451 | 503 | 508 => status,
                _ => StatusCode::BAD_GATEWAY,
            },
            Cause::Gateway(reason) | Cause::Policy(reason) => match reason {
                Reason::NoTarget
                | Reason::Overflow
                | Reason::Overloaded
                | Reason::OverBudget
                | Reason::Internal => StatusCode::SERVICE_UNAVAILABLE,
                Reason::ResponseTimeout | Reason::RequestTimeout | Reason::PolicyTimeout => {
                    StatusCode::GATEWAY_TIMEOUT
                }
                Reason::Loop => StatusCode::LOOP_DETECTED,
                _ => StatusCode::BAD_GATEWAY,
            },
            Cause::Request { .. } => StatusCode::BAD_REQUEST,
            Cause::Response(_) | Cause::TooLarge | Cause::Expression(_) => StatusCode::BAD_GATEWAY,
        }
    }

    /// The reason of the request if the step is required. A failure that any client can cause keeps
    /// its reason, so that it counts as a client error.
    pub(super) fn reason(&self) -> Reason {
        match self.cause {
            Cause::Gateway(reason @ (Reason::Loop | Reason::OverBudget)) => reason,
            _ => Reason::StepFailed,
        }
    }

    /// The error code for protocols without an HTTP status.
    pub(super) fn code(&self) -> Code {
        match self.client_status().as_u16() {
            400 | 412 | 422 | 428 => Code::Invalid,
            401 => Code::Unauthenticated,
            403 | 451 => Code::Denied,
            404 | 410 => Code::NotFound,
            409 => Code::Conflict,
            429 => Code::Exhausted,
            504 => Code::Timeout,
            _ => Code::Unavailable,
        }
    }

    /// The reason in `Incomplete-Parts`. It reveals no internal details.
    pub(super) fn public_reason(&self) -> &'static str {
        match (&self.cause, self.client_status().as_u16()) {
            (_, 504) => "timeout",
            (_, 429 | 503) => "unavailable",
            (Cause::Status(_), _) => "status",
            (Cause::Gateway(_), _) => "bad_gateway",
            (Cause::Policy(_), _) => "policy",
            (Cause::Response(_), _) => "invalid_response",
            (Cause::TooLarge, _) => "too_large",
            (Cause::Expression(_) | Cause::Request { .. }, _) => "expression",
        }
    }

    /// The reason in the access log.
    pub(crate) fn logged_reason(&self) -> &'static str {
        match self.cause {
            Cause::Gateway(reason) | Cause::Policy(reason) => reason.as_str(),
            _ => self.public_reason(),
        }
    }

    /// Describes the failure for the client. `step` is `None` if the response could not be built.
    pub(super) fn detail(&self, step: Option<&str>) -> String {
        match (&self.cause, step) {
            (Cause::Request { why, is_missing }, _) if *is_missing => {
                format!("The request is incomplete: {why}.")
            }
            (Cause::Request { .. }, Some(step)) => {
                format!("The request has a value that the step {step} can't use.")
            }
            (Cause::Request { .. }, None) => {
                "The request has a value that the response can't contain.".to_owned()
            }
            (_, Some(step)) => format!("The step {step} has failed."),
            (_, None) => "The responses of the steps don't fit together.".to_owned(),
        }
    }

    /// Describes the failure for operators.
    pub(crate) fn describe(&self) -> Cow<'static, str> {
        match &self.cause {
            Cause::Status(status) => {
                format!("the target responded with {}", status.as_u16()).into()
            }
            Cause::Gateway(reason) => format!("no response: {}", reason.as_str()).into(),
            Cause::Policy(reason) => {
                format!("a policy of the step has failed: {}", reason.as_str()).into()
            }
            Cause::Response(why) | Cause::Expression(why) | Cause::Request { why, .. } => {
                why.clone()
            }
            Cause::TooLarge => {
                "the client's body and the responses are larger than compose.max".into()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_that_any_client_can_cause_keeps_its_reason() {
        let reason = |reason| StepFailure::from(Cause::Gateway(reason)).reason();
        assert_eq!(reason(Reason::Loop), Reason::Loop);
        assert_eq!(reason(Reason::TargetClosed), Reason::StepFailed);
    }

    #[test]
    fn the_client_gets_a_status_that_tells_who_must_act() {
        let status = |status| Cause::Status(StatusCode::from_u16(status).unwrap());
        for same in [401, 403, 404, 409, 410, 412, 422, 428, 429, 451, 503] {
            assert_eq!(StepFailure::from(status(same)).client_status(), same);
        }
        for (cause, want, reason) in [
            (status(400), 502, "status"),
            (status(302), 502, "status"),
            (status(500), 502, "status"),
            (status(504), 502, "status"),
            (Cause::Gateway(Reason::NoTarget), 503, "unavailable"),
            (Cause::Gateway(Reason::Overflow), 503, "unavailable"),
            (Cause::Gateway(Reason::ConnectRefused), 502, "bad_gateway"),
            (Cause::Gateway(Reason::RequestTimeout), 504, "timeout"),
            (Cause::Policy(Reason::TransformFailed), 502, "policy"),
            (Cause::Policy(Reason::Overloaded), 503, "unavailable"),
            (Cause::TooLarge, 502, "too_large"),
            (Cause::Expression("".into()), 502, "expression"),
            (
                Cause::Request {
                    why: "".into(),
                    is_missing: true,
                },
                400,
                "expression",
            ),
        ] {
            let failure = StepFailure::from(cause);
            assert_eq!(
                (failure.client_status().as_u16(), failure.public_reason()),
                (want, reason),
                "{failure:?}"
            );
        }
    }

    #[test]
    fn the_client_learns_how_to_authenticate_but_not_the_gateway() {
        let mut headers = HeaderMap::new();
        for (name, value) in [
            ("www-authenticate", "Basic"),
            ("www-authenticate", "Bearer"),
            ("proxy-authenticate", "Basic"),
            ("retry-after", "7"),
        ] {
            headers
                .try_append(name, HeaderValue::from_static(value))
                .unwrap();
        }

        let names = |status| {
            let advice = error_headers_for_client(status, &headers);
            advice
                .iter()
                .map(|(_, value)| value.to_str().unwrap().to_owned())
                .collect::<Vec<_>>()
        };
        assert_eq!(names(StatusCode::UNAUTHORIZED), ["Basic", "Bearer", "7"]);
        assert_eq!(names(StatusCode::SERVICE_UNAVAILABLE), ["7"]);
    }
}
