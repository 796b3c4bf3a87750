//! Tells the caches in front of the gateway, such as a CDN, what a response depends on. They see the
//! client's request, and not the request that the target has answered.

use gateway_core::message::{
    changed_body::{CDN_DIRECTIVES, make_private},
    vary,
};
use http::{HeaderMap, HeaderName, Response, header};
use policy::{CONSUMER_HEADER, Dependence, credential_source::CredentialSource};

use crate::plan::{Matched, Plan};

/// The clients that may get a stored copy of a response, by the response's headers.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Audience {
    /// No shared cache stores the response.
    Nobody,
    /// Shared caches store it, unless the request has `Authorization` (RFC 9111, section 3.5).
    Unstated,
    Public,
}

impl Audience {
    fn from_headers(headers: &HeaderMap) -> Self {
        if CDN_DIRECTIVES.iter().any(|name| headers.contains_key(name)) {
            return Self::Unstated;
        }
        let lines = headers.get_all(header::CACHE_CONTROL).iter();
        let mut directives = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b',')).peekable();
        // With `Last-Modified`, a cache can choose a lifetime itself (RFC 9111, section 4.2.2).
        let has_lifetime = directives.peek().is_some()
            || headers.contains_key(header::EXPIRES)
            || headers.contains_key(header::LAST_MODIFIED);
        let mut audience = if has_lifetime { Self::Unstated } else { Self::Nobody };
        for directive in directives.map(<[u8]>::trim_ascii) {
            if directive.eq_ignore_ascii_case(b"private") || directive.eq_ignore_ascii_case(b"no-store") {
                return Self::Nobody;
            }
            if directive.eq_ignore_ascii_case(b"public") {
                audience = Self::Public;
            }
        }
        audience
    }
}

/// Adds the headers by which policies distinguish callers to `Vary`. If the target varies by a header
/// that the gateway has computed, no other cache can compare that header, so the response becomes `private`.
pub(super) fn describe<B>(plan: &Plan, matched: Matched<'_>, response: &mut Response<B>) {
    let (route, headers) = (matched.route, response.headers_mut());
    let audience = Audience::from_headers(headers);
    if audience == Audience::Nobody || vary::is_wildcard(headers) {
        return;
    }
    let mut is_private = vary::contains(headers, &HeaderName::from_static(CONSUMER_HEADER))
        || (route.request.is_personal() && route.request.written().any(|name| vary::contains(headers, name)));
    let mut is_per_caller = audience != Audience::Public || route.dependence() == Dependence::Caller;
    for policy in plan.declarations(matched) {
        is_private |= policy.identity_headers.iter().any(|name| vary::contains(headers, name));
        is_per_caller |= policy.dependence == Dependence::Caller;
        policy.varies_by.iter().for_each(|name| vary::add(headers, name));
    }
    if is_private {
        return make_private(response);
    }
    let policies = plan.declarations(matched).filter(|_| is_per_caller);
    for source in policies.flat_map(|policy| &policy.credentials) {
        match source {
            CredentialSource::Cookie(_) => vary::add(headers, &header::COOKIE),
            CredentialSource::Subprotocol(_) => {}
            _ => source.header().iter().for_each(|name| vary::add(headers, name)),
        }
    }
}
