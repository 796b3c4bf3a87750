//! The values that built-in policies leave in [`Hooks::notes`](crate::Hooks::notes), for
//! policies of other crates and for the proxy.

use http::{HeaderMap, HeaderName, HeaderValue, Method};

/// The CORS access that the route grants the request's origin.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum OriginAccess {
    /// No access.
    #[default]
    None,
    /// Its pages may send requests, with credentials that they add themselves.
    WithoutCredentials,
    /// Its pages may also use the credentials of the browser.
    WithCredentials,
}

/// The host's note on a preflight: what its answer may allow. Browsers apply an answer to all
/// requests for the URL, whichever routes these take.
#[derive(Debug, Clone, Default)]
pub struct PreflightScope {
    /// The methods for which the answering policy decides.
    pub methods: Vec<Method>,
    /// True if GET, HEAD or POST takes a route without this policy. Browsers need no permission for
    /// these methods, so a cached permission for headers would reach that route.
    pub is_url_shared: bool,
}

/// The response may be compressed, so a cache can keep its compressed forms.
#[derive(Debug, Clone, Copy)]
pub struct MayBeCompressed;

/// The changes of policies that no declaration covers, so they count as personal. The chain leaves
/// this note for caches.
#[derive(Debug, Clone, Default)]
pub struct PersonalChanges {
    /// The request headers that were set or removed. They count as identity headers.
    pub headers: Vec<HeaderName>,
    /// True if a cache must not take the request for an anonymous one.
    pub is_identified: bool,
    /// True if the target's `public` does not hold for the client's request: the target has got
    /// another URL, method or body, or a hook may change the response.
    pub is_private: bool,
}

/// The ids that policies have accepted from the client. `gwctl request` finds a failed request by
/// them, and shows them to viewers.
#[derive(Debug, Clone, Default)]
pub struct AcceptedIds(pub Vec<HeaderValue>);

/// Why the policy refuses the request, such as the rule that has matched. `gwctl request` shows it
/// to viewers, so it must not contain values of the request. The client never gets it.
#[derive(Debug, Clone)]
pub struct RefusalCause(pub String);

/// The host's note for [`Exchange::private_cookies`](crate::Exchange::private_cookies).
#[derive(Debug, Clone)]
pub struct PrivateCookies(pub(crate) HeaderMap);
