//! Answers plain HTTP requests for routes that authenticate, before a policy asks for a password or
//! accepts a key.
//!
//! A browser that opens a page gets 308 to port 443, or to the port of `proxy_tls` if its URL names
//! the port of `proxy`. Other clients get 403, and `gwctl doctor` reports them if they have sent a
//! credential.

use std::net::SocketAddr;

use gateway_core::{
    client::client_address::is_private,
    message::{
        body::ResponseBody, error::ErrorResponse, forwarded, matcher::Head,
        navigation::is_navigation, reason::Reason,
    },
};
use gateway_routes::Matched;
use http::{HeaderName, HeaderValue, Response, request::Parts};

use super::{Flow, Rejection, RequestTarget};

impl Flow<'_> {
    /// Returns why the request must not be served over plain HTTP. A route with `https_redirect`
    /// redirects it anyway.
    #[inline]
    pub(super) fn needs_https(
        &self,
        head: &Parts,
        matched: Matched<'_>,
        target: &RequestTarget<'_>,
    ) -> Option<Reason> {
        if matched.route.https_redirect {
            return None;
        }
        let request = Head {
            method: &head.method,
            host: &target.host,
            path: &target.path,
            query: target.query,
            headers: &head.headers,
            arrival: self.connection.arrival(),
        };
        self.compiled.needs_https(&request, matched)
    }

    /// Redirects a browser, and refuses other clients: a program would follow the redirect, and
    /// nobody would notice that it sends each key in the clear first. `removed` has the headers
    /// that the peer was not trusted to send.
    #[cold]
    pub(super) fn refuse_plain_http(
        &mut self,
        head: &Parts,
        removed: &[(HeaderName, HeaderValue)],
        matched: Matched<'_>,
        target: &RequestTarget<'_>,
        mut reason: Reason,
    ) -> Result<Response<ResponseBody>, Rejection> {
        if is_private(self.connection.peer.ip()) && forwarded::claims_https(removed) {
            // An unlisted proxy has ended TLS, so a redirect would lead to the same URL.
            reason = Reason::ProxyUnlisted;
        } else if is_navigation(&head.method, &head.headers) {
            let plain_port = self.connection.arrival().port;
            let listen_tls = &self.services.settings.listen_tls;
            let authority = target.authority.as_ref();
            let port = authority.and_then(|value| https_port(value, plain_port, listen_tls));
            return self.redirect_to_https(head, matched, target, port);
        }
        self.record_client(&head.headers);
        Err(ErrorResponse::https_required(reason).into())
    }
}

/// Returns the port of the TLS listener if the client has named the port of the plain listener.
/// Otherwise something may translate the ports, as from 443 to 8443, so the result is `None`.
fn https_port(authority: &HeaderValue, plain_port: u16, listen_tls: &[SocketAddr]) -> Option<u16> {
    let (_, port) = authority.to_str().ok()?.rsplit_once(':')?;
    if port.parse::<u16>() != Ok(plain_port)
        || listen_tls.iter().any(|address| address.port() == 443)
    {
        return None;
    }
    listen_tls.first().map(SocketAddr::port)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_browser_that_names_the_plain_port_is_sent_to_the_tls_port() {
        let listen_tls = [8443, 443].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        for (authority, listeners, expected) in [
            ("a.example:8080", 1, Some(8443)),
            ("a.example:8080", 2, None),
            ("a.example:8081", 1, None),
            ("a.example", 1, None),
        ] {
            let value = HeaderValue::from_static(authority);
            let port = https_port(&value, 8080, &listen_tls[..listeners]);
            assert_eq!(port, expected, "{authority}");
        }
    }
}
