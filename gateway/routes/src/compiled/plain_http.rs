//! Keeps plain HTTP away from the hosts that require a client certificate, and from the routes
//! that authenticate at a host with a certificate.

use std::sync::Arc;

use gateway_core::message::{
    forwarded,
    matcher::{Head, parameter},
    reason::Reason,
};
use http::header;
use model::{
    route::{Listener, Scheme},
    tcp_route::PROXY_TLS,
};
use policy::{Stage, credential_source::CredentialSource};

use crate::compiled::{Action, CompiledConfig, Matched, route::PolicyKinds};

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

    /// Returns why a request must not reach the policies of its route: it has come over plain HTTP,
    /// they authenticate, and the client could use HTTPS.
    pub fn needs_https(&self, head: &Head<'_>, matched: Matched<'_>) -> Option<Reason> {
        let has_tls = || {
            let listeners = self.listeners.as_ref();
            listeners.is_some_and(|names| names.contains(PROXY_TLS))
        };
        if head.arrival.scheme(head.headers) == Scheme::Https
            || !has_tls()
            || !self.certificates.names(head.host)
            || is_for_plain_http(matched, head.host)
        {
            return None;
        }

        // Of the routes that policies add, only endpoints take credentials. The others complete or
        // end a login, and a refused logout would keep a session alive.
        let configured = self.routes.get(&matched.route.name);
        let is_configured = configured.is_some_and(|route| Arc::ptr_eq(route, matched.route));
        let stage = if is_configured {
            Stage::Authenticate
        } else {
            Stage::Endpoint
        };
        let kinds = PolicyKinds::new(&self.catalog, &self.config);
        let mut policies = matched.policies();
        if !policies.any(|name| kinds.enforcing_stage(name) == Some(stage)) {
            return None;
        }

        // Scanners send no credentials, so a reason of its own shows operators the real clients.
        let mut sources = self
            .declarations(matched)
            .flat_map(|declaration| &declaration.credentials);
        if !is_configured || sources.any(|source| may_have_credential(head, source)) {
            Some(Reason::CredentialUnencrypted)
        } else {
            Some(Reason::HttpsRequired)
        }
    }
}

/// True if the match explicitly asks for plain HTTP. A rule from Kubernetes does so by being
/// attached to no HTTPS listener for the host.
fn is_for_plain_http(matched: Matched<'_>, host: &str) -> bool {
    if let Some(origin) = matched.route.kubernetes() {
        return !origin.is_attached(Listener::ProxyTls, host);
    }

    let spec = matched.route.spec().matches.get(matched.index);
    spec.is_some_and(|spec| {
        spec.scheme == Some(Scheme::Http) || spec.listener == Some(Listener::Proxy)
    })
}

/// True if the request has the header or the parameter of this source.
fn may_have_credential(head: &Head<'_>, source: &CredentialSource) -> bool {
    match source {
        CredentialSource::Query(name) => parameter(head.query, name).is_some(),
        CredentialSource::Cookie(_) => head.headers.contains_key(header::COOKIE),
        _ => source
            .header()
            .is_some_and(|name| head.headers.contains_key(name)),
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
