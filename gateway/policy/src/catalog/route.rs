//! Routes that a policy adds to the configured routes.

use model::Route;

/// Splits a path such as `/.auth/me/usage` into the name of a policy, and the rest: `/usage`.
/// See [`HAS_ROUTE_ENDPOINTS`](crate::PolicyType::HAS_ROUTE_ENDPOINTS).
#[inline]
pub fn split_endpoint_path(path: &str) -> Option<(&str, &str)> {
    let below = path.strip_prefix("/.auth/")?;
    Some(below.split_at(below.find('/').unwrap_or(below.len())))
}

/// A route that a policy adds. It takes precedence over the routes of the config.
#[derive(Debug)]
pub struct PolicyRoute {
    /// The route. Its paths must begin with one of the [`PATHS`](crate::PolicyType::PATHS) of the
    /// type.
    pub route: Route,
    /// True if requests also count against the early limits of the configured route that would
    /// otherwise match. Users can't add policies to this route, so nothing else protects it.
    pub is_limited: bool,
}
