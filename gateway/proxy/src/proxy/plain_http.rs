//! Answers plain HTTP requests for routes that authenticate, before a policy asks for a password or
//! accepts a key.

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
            return self.redirect_to_https(head, matched, target);
        }
        self.record_client(&head.headers);
        Err(ErrorResponse::https_required(reason).into())
    }
}
