//! Rejections of requests by policies and limits, and their responses.

use std::borrow::Cow;

use bytes::Bytes;
use http::{HeaderName, HeaderValue, StatusCode, header};
use model::Code;

use super::reason::Reason;

/// A rejection of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    /// The kind of the rejection, which determines the HTTP status.
    pub code: Code,
    /// The reason in logs and metrics. It can be more precise than the response.
    pub reason: Reason,
    /// The text for the client. It must not help an attacker to guess credentials.
    pub detail: Cow<'static, str>,
    /// Additional response headers, such as `WWW-Authenticate`.
    pub headers: Vec<(HeaderName, HeaderValue)>,
    /// Differences from the default response for this kind.
    pub form: Option<Box<Form>>,
}

/// The type of a problem document (RFC 9457, section 3.1).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProblemType {
    /// The member `type`.
    pub uri: &'static str,
    /// The member `title`.
    pub title: &'static str,
}

/// Differences from the default response for a rejection.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Form {
    /// The HTTP status.
    pub status: Option<StatusCode>,
    /// The title of the problem document.
    pub title: Option<&'static str>,
    /// The type of the problem as a URI, and its title.
    pub problem: Option<ProblemType>,
    /// Additional members of the problem document.
    pub members: serde_json::Map<String, serde_json::Value>,
    /// A body instead of the problem document, with its content type.
    pub body: Option<(HeaderValue, Bytes)>,
    /// True if policies may replace `body`, as they may replace a problem document.
    pub is_default_body: bool,
}

impl Refusal {
    /// Creates a rejection without additional headers.
    pub fn new(code: Code, reason: Reason, detail: impl Into<Cow<'static, str>>) -> Self {
        Self {
            code,
            reason,
            detail: detail.into(),
            headers: Vec::new(),
            form: None,
        }
    }

    /// Adds a response header.
    #[must_use]
    pub fn with_header(mut self, name: HeaderName, value: HeaderValue) -> Self {
        self.headers.push((name, value));
        self
    }

    /// Replaces the HTTP status that follows from the code.
    #[must_use]
    pub fn with_status(mut self, status: StatusCode) -> Self {
        self.form.get_or_insert_default().status = Some(status);
        self
    }

    /// The 503 for a request whose credential can't be checked now.
    pub fn unverifiable(reason: Reason, detail: &'static str) -> Self {
        Self::new(Code::Unavailable, reason, detail)
            .with_header(header::RETRY_AFTER, HeaderValue::from_static("5"))
    }

    /// The request body is too large.
    pub fn body_too_large(bytes_max: u64) -> Self {
        let form = Form {
            status: Some(StatusCode::PAYLOAD_TOO_LARGE),
            title: Some("The request body is too large"),
            ..Form::default()
        };
        let detail = format!(
            "The request body may have at most {}.",
            model::size::format(bytes_max)
        );
        Self {
            form: Some(Box::new(form)),
            ..Self::new(Code::Invalid, Reason::BodyTooLarge, detail)
        }
    }

    /// The 415 for a body whose `Content-Type` is not JSON, or is ambiguous.
    pub fn not_json() -> Self {
        let text =
            "Send the body as JSON, with exactly one header `Content-Type: application/json`.";
        Self::new(Code::Invalid, Reason::Invalid, text)
            .with_status(StatusCode::UNSUPPORTED_MEDIA_TYPE)
    }

    /// The 503 for a request that exceeds its client's share of a memory budget. `purpose`
    /// completes the message, as in "no memory left *to read the body*".
    pub fn no_memory(purpose: &str) -> Self {
        let detail = format!("The gateway has no memory left {purpose}. Try again later.");
        Self::new(Code::Unavailable, Reason::OverBudget, detail)
    }
}
