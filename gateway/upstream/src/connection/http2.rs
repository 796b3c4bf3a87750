//! HTTP/2 to targets (RFC 9113): connection settings, and the conversion of requests.

use std::error::Error;

use gateway_core::{
    client::upload::RequestBody,
    support::{limits::Limits, task},
};
use h2::Reason;
use http::{
    HeaderValue, Request, Uri, Version, header,
    uri::{Authority, PathAndQuery, Scheme},
};
use hyper::client::conn::http2 as client;
use hyper_util::rt::TokioTimer;
use model::upstream::Http2;
use panics::Operation;

use super::peer_settings::STREAMS_UNKNOWN;

/// The permitted sizes of flow-control windows and frames (RFC 9113, sections 6.9.1 and 6.5.2).
const WINDOWS: (u32, u32) = (1, (1 << 31) - 1);
const FRAMES: (u32, u32) = (1 << 14, (1 << 24) - 1);
/// How many bytes of one request body are buffered while the target accepts none.
const SEND_BYTES_MAX: usize = 256 * 1024;

const TE: HeaderValue = HeaderValue::from_static("te");

/// Runs hyper's tasks on the worker's thread.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LocalExecutor;

impl<F> hyper::rt::Executor<F> for LocalExecutor
where
    F: Future + 'static,
    F::Output: 'static,
{
    fn execute(&self, future: F) {
        task::spawn(Operation::Connection, future);
    }
}

/// Returns the settings for connections of this upstream. The connection's window is as large as
/// the windows of all its streams together, so that clients that read slowly do not block others.
pub(crate) fn builder(limits: &Limits, spec: &Http2) -> client::Builder<LocalExecutor> {
    // h2 panics if a value is out of range, and the config may come from a node with other checks.
    let within =
        |bytes: u64, (least, most): (u32, u32)| u32::try_from(bytes).unwrap_or(most).clamp(least, most);
    let mut client = client::Builder::new(LocalExecutor);
    let windows = spec.stream_window.saturating_mul(u64::from(spec.streams_max));
    client.initial_stream_window_size(within(spec.stream_window, WINDOWS));
    client.initial_connection_window_size(within(windows, WINDOWS));
    client.max_frame_size(within(spec.frame_max, FRAMES));
    if !spec.ping_interval.is_zero() {
        client.timer(TokioTimer::new());
        client.keep_alive_interval(spec.ping_interval).keep_alive_timeout(spec.ping_timeout);
    }
    client.max_send_buf_size(SEND_BYTES_MAX);
    client.initial_max_send_streams(STREAMS_UNKNOWN);
    client.max_header_list_size(u32::try_from(limits.head_bytes_max).unwrap_or(u32::MAX));
    client
}

/// Converts a request from HTTP/1.1 to HTTP/2 (RFC 9113, sections 8.2.2 and 8.3.1): the `Host`
/// header becomes the authority, and `Connection` is removed. A request without a `Host` gets this
/// authority of the target.
pub(crate) fn to_http2(request: &mut Request<RequestBody>, target: &str, secure: bool) {
    let headers = request.headers_mut();
    headers.remove(header::CONNECTION);
    let host = headers.remove(header::HOST);
    let host = host.and_then(|host| Authority::try_from(host.as_bytes()).ok());
    // Without an authority, hyper adds the scheme.
    let Some(authority) = host.or_else(|| target.parse().ok()) else { return };
    let mut parts = std::mem::take(request.uri_mut()).into_parts();
    parts.scheme = Some(if secure { Scheme::HTTPS } else { Scheme::HTTP });
    parts.authority = Some(authority);
    parts.path_and_query.get_or_insert(PathAndQuery::from_static("/"));
    // Can't fail, because all parts are set.
    *request.uri_mut() = Uri::from_parts(parts).unwrap_or_default();
    *request.version_mut() = Version::HTTP_2;
}

/// Reverts [`to_http2`] for a request that was not sent.
pub(crate) fn to_http1(request: &mut Request<RequestBody>) {
    let mut parts = std::mem::take(request.uri_mut()).into_parts();
    let host = parts.authority.take().and_then(|authority| HeaderValue::try_from(authority.as_str()).ok());
    parts.scheme = None;
    *request.uri_mut() = Uri::from_parts(parts).unwrap_or_default();
    *request.version_mut() = Version::HTTP_11;
    let headers = request.headers_mut();
    headers.insert(header::HOST, host.unwrap_or(HeaderValue::from_static("")));
    if headers.contains_key(header::TE) {
        headers.insert(header::CONNECTION, TE);
    }
}

/// Why a target has not processed a request (RFC 9113, section 8.7).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NotProcessed {
    /// The target is closing the connection, and the request came too late (GOAWAY).
    GoneAway,
    /// The target refused the request.
    Refused,
    /// The target processes this request only over HTTP/1.1.
    NeedsHttp1,
}

/// Returns the reason if the target guarantees that it has not processed the request.
pub(crate) fn not_processed(error: &hyper::Error) -> Option<NotProcessed> {
    let error = error.source()?.downcast_ref::<h2::Error>()?;
    if !error.is_remote() {
        None
    } else if error.is_go_away() {
        Some(NotProcessed::GoneAway)
    } else {
        match error.reason().filter(|_| error.is_reset())? {
            Reason::REFUSED_STREAM => Some(NotProcessed::Refused),
            Reason::HTTP_1_1_REQUIRED => Some(NotProcessed::NeedsHttp1),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use http::Method;

    use super::*;

    #[test]
    fn converting_a_request_to_http2_and_back_changes_nothing() {
        for (target, host) in [("/a/b?c=d", "a.example:8080"), ("/", "[::1]"), ("*", "a")] {
            let mut request = Request::new(RequestBody::Empty);
            *request.method_mut() = Method::OPTIONS;
            *request.uri_mut() = target.parse().unwrap();
            for (name, value) in [("host", host), ("te", "trailers"), ("connection", "te"), ("x", "1")] {
                request.headers_mut().insert(name, HeaderValue::from_str(value).unwrap());
            }
            let before = (request.uri().clone(), request.headers().clone());
            to_http2(&mut request, "b:1", true);
            let headers = request.headers();
            assert!(!headers.contains_key("host") && !headers.contains_key("connection"));
            assert_eq!((&headers["te"], &headers["x"]), (&TRAILERS, &HeaderValue::from_static("1")));
            assert_eq!(request.uri().authority().unwrap().as_str(), host);
            assert_eq!(request.uri().scheme(), Some(&Scheme::HTTPS));
            assert_eq!(request.uri().path_and_query().unwrap().as_str(), target);
            to_http1(&mut request);
            assert_eq!((request.uri().clone(), request.headers().clone()), before);
        }
        let mut without_host = Request::new(RequestBody::Empty);
        to_http2(&mut without_host, "b:1", false);
        assert_eq!(without_host.uri().to_string(), "http://b:1/");
    }

    const TRAILERS: HeaderValue = HeaderValue::from_static("trailers");
}
