//! gRPC (grpc/doc/PROTOCOL-HTTP2.md): recognises calls, reads their timeouts, and creates error
//! responses for them.

pub mod compression;

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode, header};
use http_body::{Body, Frame, SizeHint};
use model::Code;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

use crate::message::{
    body::{BodyError, BodyStream, FramePoll, ResponseBody},
    error::ErrorResponse,
    header_map,
    reason::Reason,
};

/// The header or trailer with the status of a call, as a number.
pub const GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");
/// The header or trailer with the percent-encoded error message of a call.
pub const GRPC_MESSAGE: HeaderName = HeaderName::from_static("grpc-message");
const GRPC_TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");
/// The maximum number of digits in `grpc-timeout`.
const TIMEOUT_DIGITS_MAX: usize = 8;
/// The prefix of all content types of gRPC and gRPC-Web.
const CONTENT_TYPE_PREFIX: &[u8] = b"application/grpc";

// The gRPC statuses for which `Code` has no equivalent (grpc/doc/statuscodes.md).
const CANCELLED: u8 = 1;
const UNIMPLEMENTED: u8 = 12;

// The values of `grpc-message` for incomplete responses.
const TIMED_OUT: &str = "The upstream did not respond in time";
const INCOMPLETE: &str = "The upstream ended the response early";

/// Returns the HTTP status that the `grpc-status` in these headers or trailers counts as
/// (google/rpc/code.proto), or `None` if they have none.
pub fn http_status(headers: &HeaderMap) -> Option<StatusCode> {
    let status = match headers.get(GRPC_STATUS)?.as_bytes() {
        b"0" => 200,                // OK
        b"1" => 499,                // CANCELLED
        b"3" | b"9" | b"11" => 400, // INVALID_ARGUMENT, FAILED_PRECONDITION, OUT_OF_RANGE
        b"4" => 504,                // DEADLINE_EXCEEDED
        b"5" => 404,                // NOT_FOUND
        b"6" | b"10" => 409,        // ALREADY_EXISTS, ABORTED
        b"7" => 403,                // PERMISSION_DENIED
        b"8" => 429,                // RESOURCE_EXHAUSTED
        b"12" => 501,               // UNIMPLEMENTED
        b"14" => 503,               // UNAVAILABLE
        b"16" => 401,               // UNAUTHENTICATED
        _ => 500,
    };
    StatusCode::from_u16(status).ok()
}

/// True if the head of a response has a 5xx, or a gRPC status that counts as one.
pub fn is_server_error(status: StatusCode, headers: &HeaderMap) -> bool {
    status.is_server_error() || http_status(headers).is_some_and(|grpc| grpc.is_server_error())
}

/// A gRPC or gRPC-Web request. Its errors are sent as gRPC statuses.
#[derive(Debug, Clone)]
pub struct Call {
    /// The content type of the request, which error responses repeat.
    content_type: HeaderValue,
    /// The client's timeout, from the arrival of the request.
    pub timeout: Option<Duration>,
    /// True if the request has `grpc-timeout`, even an invalid one, which a target may still
    /// accept.
    has_deadline: bool,
}

impl Call {
    /// Recognises gRPC requests. Returns `None` for all other requests.
    pub fn from_request(method: &Method, headers: &HeaderMap) -> Option<Self> {
        if *method != Method::POST {
            return None;
        }
        let content_type = headers.get(header::CONTENT_TYPE)?;
        if !is_grpc(content_type) {
            return None;
        }
        Some(Self {
            content_type: content_type.clone(),
            timeout: parse_timeout(headers),
            has_deadline: headers.contains_key(GRPC_TIMEOUT),
        })
    }

    /// Returns the HTTP status that the `grpc-status` in these headers or trailers counts as. If
    /// the client has chosen the deadline, its end is a 408, since the target may not be at fault.
    pub fn http_status(&self, headers: &HeaderMap) -> Option<StatusCode> {
        match http_status(headers)? {
            StatusCode::GATEWAY_TIMEOUT if self.has_deadline => Some(StatusCode::REQUEST_TIMEOUT),
            status => Some(status),
        }
    }

    /// True if a call of this duration has reached the client's deadline. The target's timer may be
    /// a bit early, so 90% of the timeout is enough.
    pub fn is_past_deadline(&self, duration: Duration) -> bool {
        // An invalid timeout counts as zero, because the target may have read any value from it.
        let timeout = self.timeout.unwrap_or_default();
        self.has_deadline && duration >= timeout / 10 * 9
    }

    /// True if a target may have ended its response with this error because of the client's
    /// deadline.
    pub fn may_have_expired(&self, error: &BodyError) -> bool {
        let (status, _text) = status_for_error(error);
        self.has_deadline && status == CANCELLED
    }

    /// Converts an HTTP redirect or error to a gRPC status, and keeps its other headers. A redirect
    /// counts as a request to log in. Other responses stay unchanged.
    pub fn convert(&self, response: &mut Response<ResponseBody>) {
        let status = response.status();
        let code = match status.as_u16() {
            300..400 | 401 => Code::Unauthenticated,
            429 => Code::Exhausted,
            400..500 => Code::Denied,
            504 => Code::Timeout,
            500.. => Code::Unavailable,
            _ => return,
        };
        *response.status_mut() = StatusCode::OK;
        *response.body_mut() = ResponseBody::empty();

        let headers = response.headers_mut();
        headers.remove(header::CONTENT_LENGTH);
        headers.remove(header::CONTENT_ENCODING);
        headers.insert(header::CONTENT_TYPE, self.content_type.clone());
        headers
            .entry(GRPC_STATUS)
            .or_insert(HeaderValue::from(u16::from(code.grpc_status())));
        headers
            .entry(GRPC_MESSAGE)
            .or_insert_with(|| encode_message(&format!("The call was refused with {status}.")));
    }

    /// Returns an error response, which has only headers ("Trailers-Only").
    pub fn refusal(
        &self,
        error: &ErrorResponse,
        request_id: &HeaderValue,
    ) -> Response<ResponseBody> {
        let status = status_for_refusal(error).into();
        let mut response = self.status_response(HeaderMap::new(), status, error.text());
        error.add_common_headers(response.headers_mut(), request_id);
        response
    }

    /// Returns a response that ends the call, and has only headers. `status` applies unless
    /// `headers` has a `grpc-status`. `text` becomes the `grpc-message` unless it is empty.
    pub fn status_response(
        &self,
        mut headers: HeaderMap,
        status: u32,
        text: &str,
    ) -> Response<ResponseBody> {
        headers.insert(header::CONTENT_TYPE, self.content_type.clone());
        headers
            .entry(GRPC_STATUS)
            .or_insert(HeaderValue::from(status));
        if !text.is_empty() {
            headers.insert(GRPC_MESSAGE, encode_message(text));
        }

        let mut response = Response::new(ResponseBody::empty());
        *response.headers_mut() = headers;
        response
    }
}

/// Returns the gRPC status for an error of the gateway (grpc/doc/statuscodes.md).
fn status_for_refusal(error: &ErrorResponse) -> u8 {
    if matches!(error.reason, Reason::BodyTooLarge) {
        Code::Exhausted.grpc_status()
    } else if *error == ErrorResponse::NO_ROUTE {
        // gRPC servers report an unknown method with this status.
        UNIMPLEMENTED
    } else {
        error.code.grpc_status()
    }
}

/// True for `application/grpc`, with or without a message format, and for gRPC-Web.
pub fn is_grpc(content_type: &HeaderValue) -> bool {
    let Some((prefix, rest)) = content_type
        .as_bytes()
        .split_at_checked(CONTENT_TYPE_PREFIX.len())
    else {
        return false;
    };
    // The rest is, for example, `+proto`, `; charset=utf-8` or `-web`.
    prefix.eq_ignore_ascii_case(CONTENT_TYPE_PREFIX)
        && matches!(rest.first(), None | Some(b'+' | b';' | b' ' | b'-'))
}

/// Parses `grpc-timeout`: at most eight digits and a unit, such as `250m` for 250 milliseconds.
fn parse_timeout(headers: &HeaderMap) -> Option<Duration> {
    let (unit, digits) = headers.get(GRPC_TIMEOUT)?.as_bytes().split_last()?;
    if !(1..=TIMEOUT_DIGITS_MAX).contains(&digits.len()) || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }

    let number = digits.iter().fold(0, |number: u64, digit| {
        number * 10 + u64::from(digit - b'0')
    });
    match unit {
        b'H' => Some(Duration::from_secs(number * 3_600)),
        b'M' => Some(Duration::from_secs(number * 60)),
        b'S' => Some(Duration::from_secs(number)),
        b'm' => Some(Duration::from_millis(number)),
        b'u' => Some(Duration::from_micros(number)),
        b'n' => Some(Duration::from_nanos(number)),
        _ => None,
    }
}

/// A response body that always ends with a gRPC status. If the target's response is incomplete, the
/// client gets an error status instead of an aborted stream.
#[derive(Debug)]
pub struct WithStatus<B> {
    /// `None` after an error was converted to trailers.
    body: Option<B>,
}

impl<B> WithStatus<B> {
    /// Wraps the body of a response to a gRPC call.
    pub fn new(body: B) -> Self {
        Self { body: Some(body) }
    }
}

impl<B> Body for WithStatus<B>
where
    B: Body<Data = Bytes, Error = BodyError> + Unpin,
{
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> FramePoll {
        let Some(body) = &mut self.body else {
            return Poll::Ready(None);
        };
        let frame = ready!(Pin::new(body).poll_frame(cx));
        let Some(Err(error)) = frame else {
            return Poll::Ready(frame);
        };

        // Dropping the body also ends the stream to the target.
        self.body = None;
        let (status, text) = status_for_error(&error);
        let mut trailers = header_map::with_capacity(2);
        trailers.insert(GRPC_STATUS, HeaderValue::from(u16::from(status)));
        trailers.insert(GRPC_MESSAGE, encode_message(text));
        Poll::Ready(Some(Ok(Frame::trailers(trailers))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        match &self.body {
            Some(body) => body.size_hint(),
            None => SizeHint::with_exact(0),
        }
    }
}

impl BodyStream for WithStatus<ResponseBody> {
    fn inner(&mut self) -> Option<&mut ResponseBody> {
        self.body.as_mut()
    }
}

/// Returns the gRPC status and message for an incomplete response (grpc/doc/PROTOCOL-HTTP2.md,
/// "HTTP2 Transport Mapping").
fn status_for_error(error: &BodyError) -> (u8, &str) {
    let reset_reason = match error {
        BodyError::Timeout => return (Code::Timeout.grpc_status(), TIMED_OUT),
        BodyError::Gateway(error) => return (status_for_refusal(error), error.text()),
        // The error of a connection says nothing about this call.
        BodyError::Http2(error) if error.is_reset() => error.reason(),
        _ => None,
    };
    let status = match reset_reason {
        None | Some(h2::Reason::REFUSED_STREAM) => Code::Unavailable.grpc_status(),
        Some(h2::Reason::CANCEL) => CANCELLED,
        Some(h2::Reason::ENHANCE_YOUR_CALM) => Code::Exhausted.grpc_status(),
        Some(h2::Reason::INADEQUATE_SECURITY) => Code::Denied.grpc_status(),
        Some(_) => Code::Internal.grpc_status(),
    };
    (status, INCOMPLETE)
}

/// Encodes a status message: everything except printable ASCII, and `%` itself, is percent-encoded.
fn encode_message(text: &str) -> HeaderValue {
    const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');
    let encoded = utf8_percent_encode(text, ESCAPED).to_string();
    // The string is printable ASCII now, so this can't fail.
    base::header_value::from_text(encoded).unwrap_or(HeaderValue::from_static(""))
}

/// Copies the status of a call from the trailers to the head, for a response that is in memory.
pub fn copy_status(trailers: &HeaderMap, headers: &mut HeaderMap) {
    let status = trailers
        .iter()
        .filter(|(name, _)| name.as_str().starts_with("grpc-"));
    headers.extend(status.map(|(name, value)| (name.clone(), value.clone())));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_are_recognised_by_their_content_type() {
        for (kind, is) in [
            ("application/grpc", true),
            ("application/grpc+proto", true),
            ("Application/gRPC;charset=utf-8", true),
            ("application/grpc-web-text+proto", true),
            ("application/grpcx", false),
            ("application/json", false),
            ("application/grp", false),
        ] {
            assert_eq!(is_grpc(&HeaderValue::from_static(kind)), is, "{kind}");
        }
        let headers = HeaderMap::from_iter([(
            header::CONTENT_TYPE,
            HeaderValue::from_static("application/grpc"),
        )]);
        assert!(
            Call::from_request(&Method::POST, &headers).is_some()
                && Call::from_request(&Method::GET, &headers).is_none()
        );
    }

    #[test]
    fn timeouts_are_parsed() {
        for (text, want) in [
            ("1S", Some(Duration::from_secs(1))),
            ("99999999H", Some(Duration::from_secs(99_999_999 * 3_600))),
            ("0m", Some(Duration::ZERO)),
            ("250m", Some(Duration::from_millis(250))),
            ("3M", Some(Duration::from_secs(180))),
            ("5u", Some(Duration::from_micros(5))),
            ("7n", Some(Duration::from_nanos(7))),
            ("100000000S", None),
            ("S", None),
            ("1", None),
            ("-1S", None),
            ("1s", None),
            ("", None),
        ] {
            let headers = HeaderMap::from_iter([(GRPC_TIMEOUT, HeaderValue::from_static(text))]);
            assert_eq!(parse_timeout(&headers), want, "{text:?}");
        }
    }

    #[test]
    fn a_deadline_of_the_client_is_no_failure_of_the_target() {
        let headers = HeaderMap::from_iter([(GRPC_STATUS, HeaderValue::from_static("4"))]);
        let call = |timeout: Option<&'static str>| {
            let headers = [
                (header::CONTENT_TYPE, Some("application/grpc")),
                (GRPC_TIMEOUT, timeout),
            ];
            let line =
                |(name, value): (_, Option<_>)| Some((name, HeaderValue::from_static(value?)));
            Call::from_request(
                &Method::POST,
                &headers.into_iter().filter_map(line).collect(),
            )
            .unwrap()
        };
        let is_past = |timeout| call(timeout).is_past_deadline(Duration::from_secs(1));
        assert_eq!(
            [None, Some("1S"), Some("60S")].map(is_past),
            [false, true, false]
        );
        assert_eq!(
            call(None).http_status(&headers),
            Some(StatusCode::GATEWAY_TIMEOUT)
        );
        assert_eq!(
            call(Some("000000001n")).http_status(&headers),
            Some(StatusCode::REQUEST_TIMEOUT)
        );
    }

    #[test]
    fn a_message_is_percent_encoded() {
        assert_eq!(encode_message("a b%c\n~"), "a b%25c%0A~");
        assert_eq!(encode_message("ü"), "%C3%BC");
    }

    #[test]
    fn error_responses_have_a_grpc_status() {
        let id = HeaderValue::from_static("1");
        for (error, status) in [
            (ErrorResponse::NO_ROUTE, "12"),
            (ErrorResponse::from_target(Reason::TargetClosed), "14"),
            (ErrorResponse::from_target(Reason::ResponseTimeout), "4"),
            (ErrorResponse::bad_request("x"), "3"),
            (ErrorResponse::body_too_large(1), "8"),
            (
                ErrorResponse::refusal(Code::Exhausted, Reason::Overloaded, "", None),
                "8",
            ),
            (
                ErrorResponse::refusal(Code::Unauthenticated, Reason::RuleDenied, "", None),
                "16",
            ),
            (
                ErrorResponse::refusal(Code::Denied, Reason::RuleDenied, "", None),
                "7",
            ),
        ] {
            let call = Call {
                content_type: HeaderValue::from_static("application/grpc+proto"),
                timeout: None,
                has_deadline: false,
            };
            let response = call.refusal(&error, &id);
            assert_eq!(response.status(), StatusCode::OK);
            assert_eq!(response.headers()[GRPC_STATUS], status, "{error:?}");
            assert_eq!(
                response.headers()[header::CONTENT_TYPE],
                "application/grpc+proto"
            );
        }
    }
}
