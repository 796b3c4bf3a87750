//! The values that built-in policies leave in [`Hooks::notes`](crate::Hooks::notes), for
//! policies of other crates and for the proxy.

use http::HeaderValue;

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

/// The response may be compressed, so a cache can keep its compressed forms.
#[derive(Debug, Clone, Copy)]
pub struct MayBeCompressed;

/// The request had credentials, which a policy may have removed without identifying a caller. A
/// cache must not take the request for an anonymous one.
#[derive(Debug, Clone, Copy)]
pub struct HadCredentials;

/// The ids that policies have accepted from the client. `gwctl request` finds a failed request by
/// them, and shows them to viewers.
#[derive(Debug, Clone, Default)]
pub struct AcceptedIds(pub Vec<HeaderValue>);
