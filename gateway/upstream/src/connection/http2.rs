//! HTTP/2 to targets (RFC 9113): connection settings, and the conversion of requests.

use std::ops::RangeInclusive;

use gateway_core::{
    client::upload::RequestBody,
    message::http2::{self, WINDOW_MAX},
    support::limits::Limits,
};
use h2::{Reason, client};
use http::{
    Method, Request, Uri, Version, header,
    uri::{Authority, PathAndQuery, Scheme},
};
use http_body::Body;
use model::upstream::Http2;

use super::peer_settings::STREAMS_UNKNOWN;

/// The permitted sizes of frames (RFC 9113, section 6.5.2).
const FRAME_SIZES: RangeInclusive<u32> = 16_384..=16_777_215;

/// Tomcat, Jetty and Netty accept heads up to this size by default, and nginx single fields. Some
/// end the whole connection for a larger one.
const USUAL_HEAD_BYTES_MAX: usize = 8 * 1024;
/// The bytes that each field adds to the size of a head (RFC 9113, section 6.5.2).
const FIELD_OVERHEAD: usize = 32;

/// Clamps a size from the config. h2 panics if a value is out of range, and the config may come
/// from a node with other checks.
fn clamp(bytes: u64, range: RangeInclusive<u32>) -> u32 {
    u32::try_from(bytes)
        .unwrap_or(u32::MAX)
        .clamp(*range.start(), *range.end())
}

/// Returns the window with which each stream begins.
pub(super) fn stream_window(spec: &Http2) -> u32 {
    clamp(spec.stream_window, 1..=WINDOW_MAX)
}

/// Returns the window with which a connection begins.
pub(super) fn connection_window(spec: &Http2) -> u32 {
    http2::connection_window(stream_window(spec), spec.streams_max.max(1))
}

/// Returns the settings for connections of this upstream.
pub(crate) fn builder(limits: &Limits, spec: &Http2) -> client::Builder {
    let mut client = client::Builder::new();
    client.initial_window_size(stream_window(spec));
    client.initial_connection_window_size(connection_window(spec));
    client.max_frame_size(clamp(spec.frame_max, FRAME_SIZES));
    client.initial_max_send_streams(STREAMS_UNKNOWN);
    client.max_header_list_size(u32::try_from(limits.head_bytes_max).unwrap_or(u32::MAX));
    client.enable_push(false);

    // Each of these limits would end all streams. The transport replaces them.
    client.max_local_error_reset_streams(None);
    client.data_frame_budget(usize::MAX);
    client
}

/// Returns the head of a request in the form of HTTP/2 (RFC 9113, sections 8.2.2 and 8.3.1): the
/// `Host` header becomes the authority. A request without a `Host` gets this authority of the
/// target.
pub(crate) fn to_http2(request: &Request<RequestBody>, target: &str, secure: bool) -> Request<()> {
    let mut head = Request::new(());
    head.method_mut().clone_from(request.method());
    let headers = head.headers_mut();
    headers.clone_from(request.headers());
    http2::remove_connection_headers(headers);

    let needs_length = matches!(
        *request.method(),
        Method::POST | Method::PUT | Method::PATCH
    );
    if let Some(length) = request.body().size_hint().exact()
        && (length > 0 || needs_length)
    {
        headers
            .entry(header::CONTENT_LENGTH)
            .or_insert_with(|| length.into());
    }

    let host = headers
        .remove(header::HOST)
        .and_then(|host| Authority::try_from(host.as_bytes()).ok());
    let mut parts = request.uri().clone().into_parts();
    parts.authority = host.or_else(|| target.parse().ok());

    // Without an authority, h2 adds the scheme, but only to a request of HTTP/1.1.
    if parts.authority.is_some() {
        parts.scheme = Some(if secure { Scheme::HTTPS } else { Scheme::HTTP });
        *head.version_mut() = Version::HTTP_2;
    }
    parts
        .path_and_query
        .get_or_insert(PathAndQuery::from_static("/"));

    // Can't fail, because the parts fit together.
    *head.uri_mut() = Uri::from_parts(parts).unwrap_or_default();
    head
}

/// True if the head of the request is larger than many targets accept.
pub(crate) fn has_large_head<B>(request: &Request<B>) -> bool {
    let path = request.uri().path_and_query();
    let mut bytes = path.map_or(0, |path| path.as_str().len());
    // The method, the scheme and the path are fields too.
    bytes += 3 * (FIELD_OVERHEAD + ":method".len());
    for (name, value) in request.headers() {
        bytes += name.as_str().len() + value.len() + FIELD_OVERHEAD;
    }
    bytes > USUAL_HEAD_BYTES_MAX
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
pub(crate) fn not_processed(error: &h2::Error) -> Option<NotProcessed> {
    if !error.is_remote() {
        return None;
    }
    if error.is_go_away() {
        return Some(NotProcessed::GoneAway);
    }
    match error.reason()? {
        Reason::REFUSED_STREAM if error.is_reset() => Some(NotProcessed::Refused),
        Reason::HTTP_1_1_REQUIRED if error.is_reset() => Some(NotProcessed::NeedsHttp1),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn the_host_becomes_the_authority() {
        for (target, host) in [("/a/b?c=d", "a.example:8080"), ("/", "[::1]"), ("*", "a")] {
            let mut request = Request::new(RequestBody::Empty);
            *request.method_mut() = Method::OPTIONS;
            *request.uri_mut() = target.parse().unwrap();
            for (name, value) in [
                ("host", host),
                ("te", "trailers"),
                ("connection", "te"),
                ("x", "1"),
            ] {
                request
                    .headers_mut()
                    .insert(name, base::header_value::from_text(value).unwrap());
            }

            let request = to_http2(&request, "b:1", true);
            let headers = request.headers();
            assert!(!headers.contains_key("host") && !headers.contains_key("connection"));
            assert_eq!(
                (&headers["te"], &headers["x"]),
                (&TRAILERS, &HeaderValue::from_static("1"))
            );
            assert_eq!(request.uri().authority().unwrap().as_str(), host);
            assert_eq!(request.uri().scheme(), Some(&Scheme::HTTPS));
            assert_eq!(request.uri().path_and_query().unwrap().as_str(), target);
        }
        let without_host = to_http2(&Request::new(RequestBody::Empty), "b:1", false);
        assert_eq!(without_host.uri().to_string(), "http://b:1/");
    }

    #[test]
    fn a_request_gets_a_length_if_it_has_a_body_or_its_method_expects_one() {
        for (method, body, length) in [
            (Method::GET, "", None),
            (Method::GET, "a", Some("1")),
            (Method::POST, "", Some("0")),
            (Method::PUT, "", Some("0")),
            (Method::PATCH, "", Some("0")),
        ] {
            let mut request = Request::new(RequestBody::Full(Some(body.into())));
            *request.method_mut() = method;
            let head = to_http2(&request, "a", false);
            let found = head.headers().get(header::CONTENT_LENGTH);
            assert_eq!(
                found.map(|value| value.to_str().unwrap()),
                length,
                "{head:?}"
            );
        }
    }

    #[test]
    fn a_head_is_large_above_8_kib_with_its_path_and_the_overhead_of_its_fields() {
        for (path, value_bytes, is_large) in [
            ("/", 8_041, false),
            ("/", 8_042, true),
            ("/?a", 8_040, true),
        ] {
            let request = Request::get(path).header("x", "y".repeat(value_bytes));
            assert_eq!(
                has_large_head(&request.body(()).unwrap()),
                is_large,
                "{path} {value_bytes}"
            );
        }
    }

    #[test]
    fn sizes_from_the_config_are_clamped_to_the_range_of_http2() {
        for (bytes, want) in [
            (0, 16_384),
            (20_000, 20_000),
            (1 << 24, 16_777_215),
            (1 << 32, 16_777_215),
        ] {
            assert_eq!(clamp(bytes, FRAME_SIZES), want);
        }
    }

    const TRAILERS: HeaderValue = HeaderValue::from_static("trailers");
}
