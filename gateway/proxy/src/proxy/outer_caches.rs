//! Tells the caches in front of the gateway, such as a CDN, what a response depends on. They see
//! the client's request, and not the request that the target has answered.

use gateway_core::message::{
    changed_body::{CDN_DIRECTIVES, make_private},
    vary,
};
use gateway_routes::{CompiledConfig, Matched};
use http::{HeaderMap, HeaderName, Response, header};
use policy::{
    CONSUMER_HEADER, Declaration, Dependence, credential_source::CredentialSource,
    notes::PersonalChanges,
};
use smallvec::SmallVec;

static X_CONSUMER: HeaderName = HeaderName::from_static(CONSUMER_HEADER);

/// The request headers that routing has examined, also for routes that have not matched. With other
/// values, the same URL can have another route.
#[derive(Clone)]
pub(super) struct RoutingHeaders(pub(super) Vec<HeaderName>);

impl RoutingHeaders {
    /// Adds the headers to `Vary`, even without a lifetime, because many caches have a default.
    pub(super) fn add_to_vary(&self, response: &mut HeaderMap) {
        for name in &self.0 {
            vary::add(response, name);
        }
    }
}

/// The clients that may get a stored copy of a response, by the response's headers.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Audience {
    /// No shared cache stores the response.
    Nobody,
    /// Shared caches store it, unless the request has `Authorization` (RFC 9111, section 3.5).
    Unstated,
    /// The response is explicitly `public`.
    Public,
}

impl Audience {
    fn from_headers(headers: &HeaderMap) -> Self {
        let mut has_lifetime = false;
        let mut is_for_cdn = false;
        let mut is_private = false;
        let mut is_public = false;
        // One pass over all headers is faster than a look-up for each name.
        for (name, value) in headers {
            match *name {
                header::CACHE_CONTROL => {
                    has_lifetime = true;
                    for directive in value.as_bytes().split(|byte| *byte == b',') {
                        let directive = directive.trim_ascii();
                        is_private |= directive.eq_ignore_ascii_case(b"private")
                            || directive.eq_ignore_ascii_case(b"no-store");
                        is_public |= directive.eq_ignore_ascii_case(b"public");
                    }
                }
                // With `Last-Modified`, a cache can choose a lifetime itself (RFC 9111, section
                // 4.2.2).
                header::EXPIRES | header::LAST_MODIFIED => has_lifetime = true,
                _ => is_for_cdn |= CDN_DIRECTIVES.contains(name),
            }
        }

        // Headers for CDNs can allow what `Cache-Control` forbids, so the response may be stored
        // after all.
        if is_public && !is_private {
            Self::Public
        } else if is_for_cdn || (has_lifetime && !is_private) {
            Self::Unstated
        } else {
            Self::Nobody
        }
    }
}

/// Adds the headers by which policies distinguish callers to `Vary`. If the response depends on
/// something that no other cache can compare, such as a header that the gateway has computed, it
/// becomes `private`.
///
/// `changes` are the changes of policies that no declaration covers. They count as personal.
pub(super) fn describe<B>(
    compiled: &CompiledConfig,
    matched: Matched<'_>,
    changes: Option<&PersonalChanges>,
    response: &mut Response<B>,
) {
    let route = matched.route;
    let headers = response.headers_mut();
    let audience = Audience::from_headers(headers);
    let is_public = audience == Audience::Public;

    // These responses become private even without a lifetime, because many caches have a default.
    let has_private_changes = changes.is_some_and(|changes| changes.is_private || !is_public);
    if route.selects_by_request() || has_private_changes {
        make_private(response);
        return;
    }
    if audience == Audience::Nobody || vary::is_wildcard(headers) {
        return;
    }

    let declarations: SmallVec<&Declaration, 8> = compiled.declarations(matched).collect();
    for policy in &declarations {
        for name in &policy.varies_by {
            vary::add(headers, name);
        }
    }

    let by_policies = policy_dependence(compiled, matched, &declarations);
    let by_route = route.dependence();
    // Only an explicit `public` says that all callers get the same response.
    let is_per_caller = !is_public || by_policies.max(by_route) != Dependence::None;
    // `public` overrules the route's own dependence on the request, but not a policy's dependence.
    let is_per_request =
        by_policies == Dependence::Request || (by_route == Dependence::Request && !is_public);
    let is_personalised = is_per_caller && changes.is_some();
    if is_per_request
        || is_personalised
        || varies_by_computed(matched, &declarations, changes, headers)
    {
        make_private(response);
        return;
    }

    if is_per_caller {
        for policy in &declarations {
            vary_by_credentials(policy, headers);
        }
    }
}

/// Returns the strongest dependence among the policies of a route and of its steps.
fn policy_dependence(
    compiled: &CompiledConfig,
    matched: Matched<'_>,
    declarations: &[&Declaration],
) -> Dependence {
    let step_dependences = matched
        .route
        .steps()
        .iter()
        .flat_map(|step| &step.policies)
        .filter_map(|name| {
            compiled
                .policies
                .get(name)?
                .declaration()
                .assumed_dependence()
        });
    declarations
        .iter()
        .map(|policy| policy.dependence)
        .chain(step_dependences)
        .max()
        .unwrap_or_default()
}

/// True if `Vary` names a request header that the gateway computes. Outer caches never see it.
fn varies_by_computed(
    matched: Matched<'_>,
    declarations: &[&Declaration],
    changes: Option<&PersonalChanges>,
    headers: &HeaderMap,
) -> bool {
    let varies_by = |name: &HeaderName| vary::contains(headers, name);
    let route_changes = &matched.route.request;
    let mut identity_headers = declarations
        .iter()
        .flat_map(|declaration| &declaration.identity_headers);

    changes.is_some_and(|changes| changes.headers.iter().any(varies_by))
        || varies_by(&X_CONSUMER)
        || (route_changes.is_personal() && route_changes.written().any(varies_by))
        || identity_headers.any(varies_by)
}

/// Adds the headers from which a policy reads credentials to `Vary`.
fn vary_by_credentials(policy: &Declaration, headers: &mut HeaderMap) {
    // An auth service may take any header that it gets for a credential.
    if policy.delegates_authentication || !policy.identity_headers.is_empty() {
        for name in &policy.reads {
            vary::add(headers, name);
        }
    }
    for source in &policy.credentials {
        match source {
            CredentialSource::Cookie(_) => vary::add(headers, &header::COOKIE),
            CredentialSource::Subprotocol(_) => {}
            _ => {
                if let Some(name) = source.header() {
                    vary::add(headers, name);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn any_header_that_lets_a_shared_cache_store_a_response_gives_it_an_audience() {
        let private = ("cache-control", "public, Private");
        for (lines, expected) in [
            (&[][..], Audience::Nobody),
            (&[private], Audience::Nobody),
            (&[("cache-control", "no-store")], Audience::Nobody),
            (&[("cache-control", "max-age=1")], Audience::Unstated),
            (&[("cache-control", "max-age=1, Public")], Audience::Public),
            (&[("expires", "0")], Audience::Unstated),
            (&[("last-modified", "0")], Audience::Unstated),
            (&[("x-accel-expires", "1")], Audience::Unstated),
            (&[private, ("cdn-cache-control", "a")], Audience::Unstated),
            (&[private, ("surrogate-control", "a")], Audience::Unstated),
        ] {
            let mut headers = HeaderMap::new();
            for (name, value) in lines {
                headers.insert(*name, HeaderValue::from_static(value));
            }
            assert!(Audience::from_headers(&headers) == expected, "{lines:?}");
        }
    }
}
