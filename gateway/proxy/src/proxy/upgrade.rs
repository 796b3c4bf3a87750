//! Upgrades to other protocols, like WebSocket (RFC 9110, section 7.8). After the target's `101
//! Switching Protocols`, bytes are copied in both directions.

use std::{rc::Rc, time::Duration};

use bytes::BytesMut;
use gateway_core::{
    message::{
        body::ResponseBody,
        error::X_REQUEST_ID,
        h1::io::{Io, WithFirstBytes},
        headers,
        websocket::{Key, UPGRADE},
    },
    observe::metrics::End,
    support::{held_resource::HeldResource, limits::Limit, timer},
};
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode, Version, header};
use upstream::{
    attempt::response::OpenRequest,
    connection::{breaker::ConnectionPermit, raw_body::RawBody},
};

use crate::proxy::{
    owned_streams::OwnedStream,
    relay::{Preamble, Relay, Side},
    services::Services,
};

/// Protocols that clients can't upgrade to, by their names without a version. Requests in a tunnel
/// for HTTP or TLS would bypass all routes and policies (h2c smuggling). All protocols that begin
/// with `h2` are refused too.
const REFUSED_PROTOCOLS: [&[u8]; 2] = [b"http", b"tls"];

/// True if clients can upgrade to this protocol, which has the form `name` or `name/version`.
fn is_permitted(protocol: &[u8]) -> bool {
    let name = protocol
        .split(|byte| *byte == b'/')
        .next()
        .unwrap_or_default();
    // The characters of a token (RFC 9110, section 5.6.2), and the slash before the version.
    let is_token = |byte: &u8| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~/".contains(byte);
    if name.is_empty() || !protocol.iter().all(is_token) {
        return false;
    }

    let is_http2 = matches!(name, [b'h' | b'H', b'2', ..]);
    let is_refused = REFUSED_PROTOCOLS
        .iter()
        .any(|refused| name.eq_ignore_ascii_case(refused));
    !is_http2 && !is_refused
}

/// Splits a line of the `Upgrade` header into its protocols.
fn split_protocols(line: &HeaderValue) -> impl Iterator<Item = &[u8]> {
    line.as_bytes()
        .split(|byte| *byte == b',')
        .map(<[u8]>::trim_ascii)
}

/// An upgrade that a client has requested.
pub(crate) struct RequestedUpgrade {
    /// The protocols of which the target may choose one.
    protocols: HeaderValue,
    /// The id of the request.
    id: Option<HeaderValue>,
    /// For HTTP/2, the WebSocket key that the target's `Sec-WebSocket-Accept` must match.
    key: Option<Key>,
}

/// Returns the upgrade that the request asks for, over HTTP/1.1 or by an extended CONNECT over
/// HTTP/2. Also prepares the headers for the target: `Upgrade` keeps only the permitted protocols,
/// and is removed if there are none.
pub(crate) fn requested<B>(request: &mut Request<B>) -> Option<RequestedUpgrade> {
    let key = request.extensions_mut().remove::<Key>();
    let can_upgrade = request.version() == Version::HTTP_11 || key.is_some();
    let headers = request.headers_mut();
    if can_upgrade && let Some(protocols) = permitted_protocols(headers) {
        headers.insert(header::UPGRADE, protocols.clone());
        headers.insert(header::CONNECTION, UPGRADE);
        let id = headers.get(X_REQUEST_ID).cloned();
        Some(RequestedUpgrade { protocols, id, key })
    } else {
        headers.remove(header::UPGRADE);
        None
    }
}

/// Returns the permitted protocols in the `Upgrade` header of a request or a 426 response (RFC
/// 9110, sections 7.8 and 15.5.22).
pub(crate) fn permitted_protocols(headers: &HeaderMap) -> Option<HeaderValue> {
    let permitted: Vec<&[u8]> = headers
        .get_all(header::UPGRADE)
        .iter()
        .flat_map(split_protocols)
        .filter(|protocol| is_permitted(protocol))
        .collect();
    if permitted.is_empty() {
        return None;
    }
    HeaderValue::from_bytes(&permitted.join(&b", "[..])).ok()
}

impl RequestedUpgrade {
    fn offers(&self, protocol: &[u8]) -> bool {
        split_protocols(&self.protocols).any(|offered| offered.eq_ignore_ascii_case(protocol))
    }

    /// True if the target has accepted a requested protocol.
    pub(crate) fn is_accepted_by(&self, response: &Response<RawBody>) -> bool {
        let headers = response.headers();
        let chosen = headers.get(header::UPGRADE);
        response.status() == StatusCode::SWITCHING_PROTOCOLS
            && chosen.is_some_and(|chosen| self.offers(chosen.as_bytes()))
            && self.key.as_ref().is_none_or(|key| key.is_accepted(headers))
    }
}

/// An upgraded connection: from now on, the gateway copies bytes between the client and the target.
pub(crate) struct Tunnel {
    /// The id of the request that asked for the upgrade.
    pub(crate) id: Option<HeaderValue>,
    /// The connection to the target, with the bytes that were read after its response head.
    target: WithFirstBytes,
    /// The permit, if the upstream limits its connections.
    permit: Option<Rc<ConnectionPermit>>,
    /// Permits of concurrency limits, which the tunnel holds until it ends.
    resources: Vec<Box<dyn HeldResource>>,
    open_request: OpenRequest,
    /// Closes the tunnel when the caller loses access.
    watched_stream: Option<Rc<OwnedStream>>,
}

impl Tunnel {
    /// Copies bytes in both directions, until both sides have ended. A half-closed or blocked
    /// tunnel also ends after `stall_timeout` without data.
    pub(crate) async fn run(self, services: &Services, mut client: impl Side) {
        services.metrics.tunnels.add(1);
        let Self {
            mut target,
            permit,
            resources,
            open_request,
            watched_stream,
            ..
        } = self;
        // These guards count the tunnel until it ends.
        let _in_flight = (permit, resources, open_request);

        let revoked = async {
            match watched_stream {
                Some(watched_stream) => watched_stream.revoked().await,
                None => std::future::pending().await,
            }
        };
        let mut relay = Relay::<&mut dyn Side>::new(
            &mut client,
            &mut target,
            Preamble::default(),
            // A tunnel may be idle for any time.
            Duration::ZERO,
        );
        relay.stall_ms = Some(timer::millis(services.settings.limits.stall_timeout));
        tokio::select! {
            end = relay.run(services, |_| ()) => match end {
                End::Idle => services.metrics.count_limit(Limit::StallTimeout),
                end => tracing::debug!(?end, "a tunnel has ended"),
            },
            () = revoked => tracing::info!(
                "closed a tunnel, because its caller has lost the access"
            ),
        }
    }
}

/// Opens a tunnel after the target's 101 response. Returns the response for the client and the
/// tunnel, or `None` if the connection to the target has closed.
pub(super) fn open(
    upgrade: RequestedUpgrade,
    response: Response<RawBody>,
    open_request: OpenRequest,
    resources: Vec<Box<dyn HeldResource>>,
    watched_stream: Option<Rc<OwnedStream>>,
) -> Option<(Response<ResponseBody>, Box<Tunnel>)> {
    let (mut head, body) = response.into_parts();
    let (target, permit) = match body {
        RawBody::Http1(body) => body.into_tunnel()?,
        RawBody::WebSocket(stream) => (
            WithFirstBytes::new(BytesMut::new(), Io::Layered(stream)),
            None,
        ),
        RawBody::Http2(_) | RawBody::Peeked(_) => return None,
    };
    let tunnel = Tunnel {
        id: upgrade.id,
        target,
        permit,
        resources,
        open_request,
        watched_stream,
    };

    let is_upgrade = true;
    headers::clean_response(&mut head.headers, is_upgrade);
    head.headers.insert(header::CONNECTION, UPGRADE);
    let response = Response::from_parts(head, ResponseBody::empty());
    Some((response, Box::new(tunnel)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_upgrades_that_bypass_routes_are_refused() {
        for (protocols, permitted) in [
            ("websocket", Some("websocket")),
            ("tcp", Some("tcp")),
            ("SPDY/3.1", Some("SPDY/3.1")),
            ("h2c, websocket, TLS/1.0, foo/2", Some("websocket, foo/2")),
            ("httpd-status", Some("httpd-status")),
            ("h2c", None),
            ("h2", None),
            ("/1.0", None),
            ("x;h2c", None),
            ("H2C-14", None),
            ("HTTP/2.0", None),
            ("tls/1.2", None),
            ("a b", None),
            ("", None),
        ] {
            let headers = HeaderMap::from_iter([(header::UPGRADE, protocols.parse().unwrap())]);
            let found = permitted_protocols(&headers);
            assert_eq!(
                found.as_ref().map(|found| found.to_str().unwrap()),
                permitted,
                "{protocols}"
            );
        }
    }
}
