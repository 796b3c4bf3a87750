//! Keeps plain HTTP away from the hosts that require a client certificate.

use gateway_core::message::{forwarded, matcher::Head};
use model::route::{Listener, Scheme};

use crate::compiled::{Action, CompiledConfig, Matched};

/// The path of HTTP-01 challenges, before the token (RFC 8555, section 8.3).
const CHALLENGE_PREFIX: &str = "/.well-known/acme-challenge/";

impl CompiledConfig {
    /// True if a request must be refused, because it would get around the mTLS of its host. A
    /// trusted proxy that has ended TLS is responsible for the client certificate.
    pub fn bypasses_mtls(&self, head: &Head<'_>, matched: Matched<'_>) -> bool {
        if head.arrival.listener == Listener::ProxyTls
            || !self.certificates.requires_client(head.host)
        {
            return false;
        }

        let is_safe = match head.arrival.scheme(head.headers) {
            Scheme::Http => matched.route.https_redirect,
            Scheme::Https => forwarded::reports_only_https(head.headers),
        };
        let redirects = matches!(matched.route.action, Action::Redirect(_));
        !is_safe && !redirects && !is_challenge(head.path, matched)
    }
}

/// True for an ACME challenge that has its own route, such as to certbot or cert-manager.
fn is_challenge(path: &str, matched: Matched<'_>) -> bool {
    let Some(token) = path.strip_prefix(CHALLENGE_PREFIX) else {
        return false;
    };
    let is_token = token
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'));
    is_token && matched.route.matches[matched.index].path.first_segment() == Some(".well-known")
}
