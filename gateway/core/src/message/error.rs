//! Errors of the data plane at startup, and error responses for clients.

use std::{borrow::Cow, io, net::SocketAddr, path::PathBuf, time::SystemTime};

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, header};
use model::Code;
use serde::{Serialize, Serializer, ser::SerializeMap};

use crate::message::{
    body::ResponseBody,
    h1,
    reason::Reason,
    refusal::{Form, Refusal},
};

/// The data plane could not start.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The gateway can't listen on this address.
    #[error("can't listen on {address}: {error}")]
    Listen {
        /// The address.
        address: SocketAddr,
        /// The cause.
        error: io::Error,
    },
    /// The file for the access log can't be opened.
    #[error("can't write the access log to {path}: {error}", path = path.display())]
    AccessLog {
        /// The file.
        path: PathBuf,
        /// The cause.
        error: io::Error,
    },
    /// The thread of a worker, or its runtime, can't be started.
    #[error("can't start a worker: {0}")]
    Worker(io::Error),
    /// The setting `io_uring` is `on`, but the kernel is too old or forbids io_uring.
    #[error(
        "io_uring is not available: {0}. Allow io_uring_setup and io_uring_enter, or set io_uring \
         to auto"
    )]
    IoUring(io::Error),
    /// The process has already registered metrics with the same names.
    #[error("can't register metrics: {0}")]
    Metrics(#[from] prometheus::Error),
}

/// The header `X-Request-Id`.
pub const X_REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");
const PROBLEM_JSON: HeaderValue = HeaderValue::from_static("application/problem+json");
/// The `Allow` header of [`ErrorResponse::NO_TRACE`] (RFC 9110, section 15.5.6).
const METHODS_WITHOUT_TRACE: HeaderValue =
    HeaderValue::from_static("GET, HEAD, POST, PUT, PATCH, DELETE, OPTIONS");
const CLOSE: HeaderValue = HeaderValue::from_static("close");
/// Enough for most problem documents.
const PROBLEM_BYTES: usize = 384;

/// An error response of the gateway itself. Clients can read the text, so it contains no addresses,
/// no names of upstreams and no internal error messages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ErrorResponse {
    /// The HTTP status.
    pub status: StatusCode,
    /// The kind of the error, which determines the gRPC status.
    pub code: Code,
    /// The reason in logs and metrics.
    pub reason: Reason,
    title: &'static str,
    detail: Cow<'static, str>,
    /// True if the connection is closed after the response.
    closes_connection: bool,
    /// A policy's overrides for the status, the title or the body.
    form: Option<Box<Form>>,
}

impl ErrorResponse {
    const fn new(status: StatusCode, code: Code, reason: Reason, title: &'static str) -> Self {
        Self {
            status,
            code,
            reason,
            title,
            detail: Cow::Borrowed(""),
            closes_connection: false,
            form: None,
        }
    }

    /// An invalid request, after which the connection is closed.
    fn invalid(status: StatusCode, reason: Reason, title: &'static str) -> Self {
        Self {
            closes_connection: true,
            ..Self::new(status, Code::Invalid, reason, title)
        }
    }

    /// The route authenticates, so it does not accept plain HTTP.
    pub fn https_required(reason: Reason) -> Self {
        Self::new(
            StatusCode::FORBIDDEN,
            Code::Denied,
            reason,
            "This request needs HTTPS",
        )
    }

    /// The request violates a rule of HTTP that matters for security. The connection is closed
    /// after the response.
    pub fn bad_request(detail: impl Into<Cow<'static, str>>) -> Self {
        let title = "The request is not valid";
        Self {
            detail: detail.into(),
            ..Self::invalid(StatusCode::BAD_REQUEST, Reason::Invalid, title)
        }
    }

    /// The URL of the request is too long.
    pub(crate) fn target_too_long() -> Self {
        Self::invalid(
            StatusCode::URI_TOO_LONG,
            Reason::TargetTooLong,
            "The request target is too long",
        )
    }

    /// The gateway does not support the request's version of HTTP (RFC 9110, section 15.6.6).
    fn unsupported_version() -> Self {
        let title = "The gateway does not support this version of HTTP";
        Self::invalid(
            StatusCode::HTTP_VERSION_NOT_SUPPORTED,
            Reason::HttpVersion,
            title,
        )
    }

    /// The request has an `Expect` header with an unknown expectation (RFC 9110, section 10.1.1).
    pub fn expectation() -> Self {
        let title = "The gateway does not support this value of the Expect header";
        Self::invalid(StatusCode::EXPECTATION_FAILED, Reason::Expectation, title)
    }

    /// The request has too many or too large headers.
    pub fn headers_too_many() -> Self {
        let title = "The request has too many or too large headers";
        let detail = "The headers exceed a limit of the gateway. Its operator can raise the \
                      setting headers_max for their number, or head_bytes_max for their size";
        let status = StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE;
        Self {
            detail: Cow::Borrowed(detail),
            ..Self::invalid(status, Reason::HeadersTooLarge, title)
        }
    }

    /// Creates the error for an invalid request head.
    pub fn from_head(error: h1::ParseError) -> Self {
        match error {
            h1::ParseError::HeadTooLarge | h1::ParseError::HeadersTooMany => {
                Self::headers_too_many()
            }
            h1::ParseError::TargetTooLong => Self::target_too_long(),
            h1::ParseError::Version => Self::unsupported_version(),
            error => Self::bad_request(error.detail()),
        }
    }

    /// No route matches the request.
    pub const NO_ROUTE: Self = Self::new(
        StatusCode::NOT_FOUND,
        Code::NotFound,
        Reason::NoRoute,
        "No route matches this request",
    );
    /// The node has no config yet. Unlike after a 404, clients and load balancers may retry, and
    /// caches don't store the response (RFC 9110, section 15.1).
    pub const NO_CONFIG: Self = Self::new(
        StatusCode::SERVICE_UNAVAILABLE,
        Code::Unavailable,
        Reason::NoConfig,
        "The gateway has no config yet",
    );
    /// The target speaks only HTTP/2, and does not support the upgrade that the client requests.
    pub const NO_UPGRADE: Self = Self::new(
        StatusCode::BAD_GATEWAY,
        Code::Unavailable,
        Reason::NoUpgrade,
        "The upstream speaks HTTP/2 and does not support this upgrade",
    );
    /// The target would show a credential of the gateway in its response to TRACE.
    pub const NO_TRACE: Self = Self::new(
        StatusCode::METHOD_NOT_ALLOWED,
        Code::Invalid,
        Reason::Invalid,
        "The method TRACE is not allowed here",
    );
    /// The request has passed through too many Phalanx gateways.
    pub const LOOP: Self = Self::new(
        StatusCode::LOOP_DETECTED,
        Code::Unavailable,
        Reason::Loop,
        "The request is in a loop between gateways",
    );
    /// The route redirects the request to the URL that the client requested.
    pub const REDIRECT_LOOP: Self = Self::new(
        StatusCode::LOOP_DETECTED,
        Code::Unavailable,
        Reason::RedirectLoop,
        "The redirect for this URL leads back to the same URL",
    );
    /// The host needs a different client certificate than this connection has (RFC 9110,
    /// section 15.5.20).
    pub const MISDIRECTED: Self = Self::new(
        StatusCode::MISDIRECTED_REQUEST,
        Code::Denied,
        Reason::Misdirected,
        "This host needs a separate connection",
    );
    /// The host requires a client certificate, which plain HTTP can't carry.
    pub const MTLS_REQUIRED: Self = Self::new(
        StatusCode::FORBIDDEN,
        Code::Denied,
        Reason::MtlsRequired,
        "This host needs HTTPS with a client certificate",
    );
    /// The budget for open requests has no memory or file descriptor left for this client.
    pub const OVER_BUDGET: Self = Self::new(
        StatusCode::SERVICE_UNAVAILABLE,
        Code::Unavailable,
        Reason::OverBudget,
        "The gateway has too many open requests",
    );
    /// The upstream has reached its limit of requests or connections.
    pub const OVERFLOW: Self = Self::new(
        StatusCode::SERVICE_UNAVAILABLE,
        Code::Unavailable,
        Reason::Overflow,
        "The upstream has reached its limit of requests or connections",
    );

    /// No target is available, or the gateway lacks something that the request needs.
    pub const fn unavailable(reason: Reason) -> Self {
        let title = "No upstream is available for this route";
        Self::new(
            StatusCode::SERVICE_UNAVAILABLE,
            Code::Unavailable,
            reason,
            title,
        )
    }

    /// The target could not be reached, did not respond in time, or sent an invalid response.
    pub fn from_target(reason: Reason) -> Self {
        let title = match reason {
            Reason::Overflow => return Self::OVERFLOW,
            Reason::ResponseTimeout | Reason::RequestTimeout => {
                let title = "The upstream did not respond in time";
                return Self::new(StatusCode::GATEWAY_TIMEOUT, Code::Timeout, reason, title);
            }
            Reason::TransformFailed => "The gateway can't transform the response of the upstream",
            Reason::SoapFault => "The upstream has failed to process the request",
            _ => "The upstream could not be reached or sent an invalid response",
        };
        Self::new(StatusCode::BAD_GATEWAY, Code::Unavailable, reason, title)
    }

    /// A panic has ended the request. The connection is closed after the response, because its
    /// state may be inconsistent.
    pub fn panic() -> Self {
        Self {
            closes_connection: true,
            ..Self::refusal(Code::Internal, Reason::Panic, "", None)
        }
    }

    /// The request body is too large.
    pub fn body_too_large(bytes_max: u64) -> Self {
        let refusal = Refusal::body_too_large(bytes_max);
        Self::refusal(refusal.code, refusal.reason, refusal.detail, refusal.form)
    }

    /// A policy rejected the request.
    pub fn refusal(
        code: Code,
        reason: Reason,
        detail: impl Into<Cow<'static, str>>,
        form: Option<Box<Form>>,
    ) -> Self {
        let mut title = match code {
            Code::Ok | Code::Invalid => "The request is not valid",
            Code::Unauthenticated => "The request's credentials are missing or not valid",
            Code::Denied => "The request is not allowed",
            Code::NotFound => "Not found",
            Code::Conflict => "The request conflicts with the current state",
            Code::Exhausted => "Too many requests",
            Code::Unavailable => "The service is temporarily unavailable",
            Code::Timeout => "The request took too long",
            Code::Internal => "The gateway has failed to handle the request",
        };
        let mut status =
            StatusCode::from_u16(code.http_status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        if let Some(form) = &form {
            status = form.status.unwrap_or(status);
            title = form.title.unwrap_or(title);
        }

        Self {
            detail: detail.into(),
            form,
            ..Self::new(status, code, reason, title)
        }
    }

    /// Returns the code in the problem document, or `None` if the response has another body that
    /// must stay.
    pub fn problem(&self) -> Option<&'static str> {
        let form = self.form.as_ref();
        let has_other_body = form.is_some_and(|form| form.body.is_some() && !form.is_default_body);
        (!has_other_body).then_some(self.reason.code())
    }

    /// Returns the problem document (RFC 9457).
    fn problem_document(&self, request_id: &HeaderValue) -> Vec<u8> {
        let form = self.form.as_deref();
        let problem = form.and_then(|form| form.problem);
        let document = ProblemDocument {
            code: self.reason.code(),
            detail: &self.detail,
            request_id: request_id.to_str().unwrap_or_default(),
            status: self.status.as_u16(),
            title: problem.map_or(self.title, |problem| problem.title),
            uri: problem.map(|problem| problem.uri),
            members: form.map(|form| &form.members),
        };
        let mut bytes = Vec::with_capacity(PROBLEM_BYTES);
        serde_json::to_writer(&mut bytes, &document).expect("the names of members are texts");
        bytes
    }

    /// Returns the complete response as bytes, for an invalid request head. The connection is
    /// closed after it.
    pub fn message(&self, request_id: &HeaderValue) -> Bytes {
        let document = self.problem_document(request_id);
        let id = request_id.to_str().unwrap_or_default();
        let date = httpdate::fmt_http_date(SystemTime::now());
        let head = format!(
            "HTTP/1.1 {}\r\ncontent-type: application/problem+json\r\nx-request-id: {id}\r\n\
             connection: close\r\n\
             content-length: {}\r\ndate: {date}\r\n\r\n",
            self.status,
            document.len(),
        );
        Bytes::from([head.as_bytes(), &document].concat())
    }

    /// Returns the detail of the error, or its title if there is no detail.
    pub fn text(&self) -> &str {
        if self.detail.is_empty() {
            self.title
        } else {
            &self.detail
        }
    }

    /// Returns the response to the client.
    pub fn response(&self, request_id: &HeaderValue) -> Response<ResponseBody> {
        let custom_body = self.form.as_ref().and_then(|form| form.body.clone());
        let (content_type, body) = custom_body
            .unwrap_or_else(|| (PROBLEM_JSON, Bytes::from(self.problem_document(request_id))));
        let mut response = Response::new(ResponseBody::full(body));
        *response.status_mut() = self.status;

        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, content_type);
        if *self == Self::NO_TRACE {
            headers.insert(header::ALLOW, METHODS_WITHOUT_TRACE);
        }
        self.add_common_headers(headers, request_id);
        response
    }

    /// Adds the headers that all responses of the gateway itself have.
    pub(crate) fn add_common_headers(&self, headers: &mut HeaderMap, request_id: &HeaderValue) {
        headers.insert(X_REQUEST_ID, request_id.clone());
        if self.closes_connection {
            headers.insert(header::CONNECTION, CLOSE);
        }
    }
}

/// A problem document. A flood of refusals writes one for each request, so it borrows its parts.
struct ProblemDocument<'e> {
    code: &'static str,
    detail: &'e str,
    request_id: &'e str,
    status: u16,
    title: &'static str,
    /// The member `type`, if it does not follow from the code.
    uri: Option<&'static str>,
    /// The members of a policy. They replace those with the same name.
    members: Option<&'e serde_json::Map<String, serde_json::Value>>,
}

impl ProblemDocument<'_> {
    fn write_unless_replaced<M: SerializeMap>(
        &self,
        map: &mut M,
        name: &str,
        value: impl Serialize,
    ) -> Result<(), M::Error> {
        if self
            .members
            .is_some_and(|members| members.contains_key(name))
        {
            return Ok(());
        }
        map.serialize_entry(name, &value)
    }
}

impl Serialize for ProblemDocument<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        self.write_unless_replaced(&mut map, "code", self.code)?;
        if !self.detail.is_empty() {
            self.write_unless_replaced(&mut map, "detail", self.detail)?;
        }
        self.write_unless_replaced(&mut map, "request_id", self.request_id)?;
        self.write_unless_replaced(&mut map, "status", self.status)?;
        self.write_unless_replaced(&mut map, "title", self.title)?;
        if let Some(uri) = self.uri {
            self.write_unless_replaced(&mut map, "type", uri)?;
        } else {
            let uri = format_args!("urn:phalanx:problem:{}", self.code);
            self.write_unless_replaced(&mut map, "type", uri)?;
        }
        for (name, value) in self.members.into_iter().flatten() {
            map.serialize_entry(name, value)?;
        }
        map.end()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_of_a_policy_replaces_the_member_with_its_name() {
        let mut form = Form::default();
        form.members.insert("detail".into(), "of the policy".into());
        form.members.insert("errors".into(), 2.into());
        let form = Some(Box::new(form));
        let error = ErrorResponse::refusal(Code::Invalid, Reason::Invalid, "replaced", form);

        let document = error.problem_document(&HeaderValue::from_static("a\"b"));
        let code = Reason::Invalid.code();
        let expected = serde_json::json!({
            "type": format!("urn:phalanx:problem:{code}"),
            "title": "The request is not valid",
            "status": 400,
            "code": code,
            "request_id": "a\"b",
            "detail": "of the policy",
            "errors": 2,
        });
        let parsed: serde_json::Value = serde_json::from_slice(&document).unwrap();
        assert_eq!(parsed, expected);
        assert_eq!(document.len(), expected.to_string().len());
    }
}
