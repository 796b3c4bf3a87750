//! Routes that a policy adds to those of the config.

use model::{
    Name, Route,
    route::{Match, PathMatch, Respond},
};
use serde_json::Value;

/// A route that a policy adds. It takes precedence over the routes of the config.
#[derive(Debug)]
pub struct PolicyRoute {
    /// The route. Its paths must begin with one of the [`PATHS`](crate::PolicyType::PATHS) of the type.
    pub route: Route,
    /// True if requests also count against the early limits of the configured route that would
    /// otherwise match. Users can't add policies to this route, so nothing else protects it.
    pub is_limited: bool,
}

impl PolicyRoute {
    /// Creates a route that responds with 404. Without a host, it matches all hosts.
    pub fn not_found(host: Option<&str>, paths: impl IntoIterator<Item = PathMatch>) -> Self {
        let route = Route {
            hosts: host.into_iter().map(str::to_owned).collect(),
            matches: paths.into_iter().map(|path| Match { path: Some(path), ..Match::ANY }).collect(),
            respond: Some(Box::new(Respond { status: 404, ..Respond::default() })),
            ..Route::default()
        };
        Self { route, is_limited: false }
    }

    /// Creates a route on which only this policy runs, so that it can answer the requests.
    pub fn answered_by(policy: &Name, host: Option<&str>, paths: &[String]) -> Self {
        let mut own = Self::not_found(host, paths.iter().cloned().map(PathMatch::Exact));
        own.route.policies.push(policy.clone());
        own
    }

    /// Creates a route that responds with a public JSON document, and to CORS preflights for it.
    pub fn document(host: &str, paths: &[String], document: &Value) -> Self {
        let mut own = Self::not_found(Some(host), paths.iter().cloned().map(PathMatch::Exact));
        own.route
            .matches
            .iter_mut()
            .for_each(|one| one.methods = vec!["GET".into(), "HEAD".into(), "OPTIONS".into()]);
        let headers = [
            ("content-type", "application/json"),
            ("cache-control", "public, max-age=300"),
            ("access-control-allow-origin", "*"),
            ("access-control-allow-headers", "*, authorization"),
        ];
        let headers = headers.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        own.route.respond = Some(Box::new(Respond { status: 200, headers, body: document.to_string() }));
        own
    }

    /// Sets [`is_limited`](Self::is_limited).
    #[must_use]
    pub fn limited(self) -> Self {
        Self { is_limited: true, ..self }
    }
}
