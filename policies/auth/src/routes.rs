//! The routes that policies add for their own endpoints.

use model::{
    Name, Route,
    route::{Match, PathMatch, Respond},
};
use policy::PolicyRoute;
use serde_json::Value;

/// Creates a route that responds with 404. Without a host, it matches all hosts.
pub(crate) fn not_found(
    host: Option<&str>,
    paths: impl IntoIterator<Item = PathMatch>,
) -> PolicyRoute {
    let route = Route {
        hosts: host.into_iter().map(str::to_owned).collect(),
        matches: paths
            .into_iter()
            .map(|path| Match {
                path: Some(path),
                ..Match::ANY
            })
            .collect(),
        respond: Some(Box::new(Respond {
            status: 404,
            ..Respond::default()
        })),
        ..Route::default()
    };
    PolicyRoute {
        route,
        is_limited: false,
    }
}

/// Creates a route on which only this policy runs, so that it can answer the requests.
pub(crate) fn answered_by(policy: &Name, host: Option<&str>, paths: &[String]) -> PolicyRoute {
    let mut endpoint = not_found(host, paths.iter().cloned().map(PathMatch::Exact));
    endpoint.route.policies.push(policy.clone());
    endpoint
}

/// Creates a route that responds with a public JSON document, and to CORS preflights for it.
pub(crate) fn document(host: &str, paths: &[String], document: &Value) -> PolicyRoute {
    let mut endpoint = not_found(Some(host), paths.iter().cloned().map(PathMatch::Exact));
    for condition in &mut endpoint.route.matches {
        condition.methods = vec!["GET".into(), "HEAD".into(), "OPTIONS".into()];
    }

    let headers = [
        ("content-type", "application/json"),
        ("cache-control", "public, max-age=300"),
        ("access-control-allow-origin", "*"),
        ("access-control-allow-headers", "*, authorization"),
    ];
    let headers = headers
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .into();
    endpoint.route.respond = Some(Box::new(Respond {
        status: 200,
        headers,
        body: document.to_string(),
    }));
    endpoint
}
