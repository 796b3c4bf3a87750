//! Tells the caches in front of the gateway, such as a CDN, what a response depends on. They see
//! the client's request, and not the request that the target has answered.
//!
//! The headers by which routes match are not added to `Vary`. They would also be needed on the
//! routes that get the remaining requests, and the router reports only the route that has won.

use gateway_core::message::{
    changed_body::{CDN_DIRECTIVES, make_private},
    vary,
};
use http::{HeaderMap, HeaderName, Response, header};
use policy::{
    CONSUMER_HEADER, Dependence, credential_source::CredentialSource, notes::PersonalChanges,
};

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
        // These headers can allow what `Cache-Control` forbids.
        let is_for_cdn = CDN_DIRECTIVES.iter().any(|name| headers.contains_key(name));
        let fewest = if is_for_cdn {
            Self::Unstated
        } else {
            Self::Nobody
        };
        let lines = headers.get_all(header::CACHE_CONTROL).iter();
        let mut directives = lines
            .flat_map(|line| line.as_bytes().split(|byte| *byte == b','))
            .peekable();

        // With `Last-Modified`, a cache can choose a lifetime itself (RFC 9111, section 4.2.2).
        let has_lifetime = directives.peek().is_some()
            || headers.contains_key(header::EXPIRES)
            || headers.contains_key(header::LAST_MODIFIED);
        let mut audience = if has_lifetime { Self::Unstated } else { fewest };
        for directive in directives.map(<[u8]>::trim_ascii) {
            if directive.eq_ignore_ascii_case(b"private")
                || directive.eq_ignore_ascii_case(b"no-store")
            {
                return fewest;
            }
            if directive.eq_ignore_ascii_case(b"public") {
                audience = Self::Public;
            }
        }
        audience
    }
}

/// Adds the headers by which policies distinguish callers to `Vary`. If the response depends on
/// something that no other cache can compare, such as a header that the gateway has computed, it
/// becomes `private`.
pub(super) fn describe<B>(
    plan: &Plan,
    matched: Matched<'_>,
    changes: Option<&PersonalChanges>,
    response: &mut Response<B>,
) {
    let route = matched.route;
    let headers = response.headers_mut();
    let audience = Audience::from_headers(headers);
    let is_public = audience == Audience::Public;

    // Also without a lifetime, because many caches have a default.
    if route.selects_by_request() || changes.is_some_and(|changes| changes.is_private || !is_public)
    {
        return make_private(response);
    }
    if audience == Audience::Nobody || vary::is_wildcard(headers) {
        return;
    }

    let policies = || plan.declarations(matched);
    policies()
        .flat_map(|policy| &policy.varies_by)
        .for_each(|name| vary::add(headers, name));

    let of_steps = route.steps().iter().flat_map(|step| &step.policies);
    let of_steps =
        of_steps.filter_map(|name| plan.policies.get(name)?.declaration().assumed_dependence());
    let dependence = policies()
        .map(|policy| policy.dependence)
        .chain(of_steps)
        .max()
        .unwrap_or_default();
    let is_per_caller = !is_public || dependence.max(route.dependence()) != Dependence::None;
    let varies_by = |name: &HeaderName| vary::contains(headers, name);
    let is_private = dependence == Dependence::Request
        || (route.dependence() == Dependence::Request && !is_public)
        || changes.is_some_and(|changes| is_per_caller || changes.headers.iter().any(varies_by))
        || varies_by(&HeaderName::from_static(CONSUMER_HEADER))
        || (route.request.is_personal() && route.request.written().any(varies_by))
        || policies()
            .flat_map(|policy| &policy.identity_headers)
            .any(varies_by);
    if is_private {
        return make_private(response);
    }
    for policy in policies().filter(|_| is_per_caller) {
        // An auth service may take any header that it gets for a credential.
        if policy.delegates_authentication || !policy.identity_headers.is_empty() {
            policy
                .reads
                .iter()
                .for_each(|name| vary::add(headers, name));
        }
        for source in &policy.credentials {
            match source {
                CredentialSource::Cookie(_) => vary::add(headers, &header::COOKIE),
                CredentialSource::Subprotocol(_) => {}
                _ => source
                    .header()
                    .iter()
                    .for_each(|name| vary::add(headers, name)),
            }
        }
    }
}
