//! Routes that a policy adds to the configured routes.

use model::Route;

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
