//! Tests which roles and teams may call each operation.

use http::Method;

use super::*;
use crate::admin::api::all_endpoints;

const PUBLIC: [&str; 11] = [
    "GET /healthz",
    "GET /readyz",
    "GET /openapi.json",
    "GET /v1/login",
    "POST /v1/login",
    "GET /v1/session",
    "DELETE /v1/session",
    "GET /console",
    "GET /console/",
    "GET /console/{version}/{file}",
    "GET /console/{version}/{folder}/{file}",
];

/// The operations for viewers besides those with `GET`. They don't change the config.
const FOR_VIEWERS: [&str; 4] = [
    "POST /v1/explain",
    "POST /v1/explain/tcp",
    "POST /v1/session",
    "DELETE /v1/login",
];

fn operations() -> impl Iterator<Item = &'static Declaration> {
    let endpoints = all_endpoints(&policies_standard::standard());
    endpoints
        .iter()
        .map(|endpoint| &endpoint.signature.declaration)
}

fn title(operation: &Declaration) -> String {
    format!("{} {}", operation.method, operation.path)
}

/// Returns the sorted titles of the selected operations.
fn titles(is_selected: impl Fn(&Declaration) -> bool) -> Vec<String> {
    let mut titles: Vec<String> = operations()
        .filter(|operation| is_selected(operation))
        .map(title)
        .collect();
    titles.sort();
    titles
}

/// Returns a request with `kind` for `{kind}`, `name` for `{name}`, and `jobs` for the other
/// placeholders.
fn request(operation: &Declaration, kind: &str, name: &str) -> Request<()> {
    let segments = operation.path.split('/').map(|segment| match segment {
        "{kind}" => kind,
        "{name}" => name,
        _ if segment.starts_with('{') => "jobs",
        _ => segment,
    });
    let path = segments.collect::<Vec<_>>().join("/");
    Request::builder().uri(path).body(()).unwrap()
}

fn read_only(mut request: Request<()>) -> Request<()> {
    request
        .headers_mut()
        .insert(ROLE_HEADER, http::HeaderValue::from_static("viewer"));
    request
}

/// Returns the role that the docs promise for an operation.
fn expected_role(operation: &Declaration) -> Option<Role> {
    let title = title(operation);
    let path = operation.path;
    let is_below = |prefix: &str| path.starts_with(prefix);
    let is_about_cluster = is_below("/v1/cluster/") && path != "/v1/cluster/ca";
    if PUBLIC.contains(&title.as_str()) {
        None
    } else if is_about_cluster || is_below("/v1/tokens") || is_below("/v1/issuers/") {
        Some(Role::Admin)
    } else if operation.method == Method::GET || FOR_VIEWERS.contains(&title.as_str()) {
        Some(Role::Viewer)
    } else {
        Some(Role::Operator)
    }
}

#[test]
fn viewers_read_operators_change_the_config_and_admins_change_the_cluster() {
    for operation in operations() {
        let title = title(operation);
        let needed = expected_role(operation);
        assert_eq!(operation.role, needed, "{title}");

        for role in [Role::Viewer, Role::Operator, Role::Admin] {
            let caller = Caller::new("test", role);
            let request = request(operation, "routes", "a");
            assert_eq!(
                check_role(&caller, &request, operation).is_ok(),
                Some(role) >= needed,
                "{title} as {role:?}"
            );
            assert_eq!(
                check_role(&caller, &read_only(request), operation).is_ok(),
                Some(Role::Viewer) >= needed,
                "{title} as {role:?} that is limited to viewer"
            );
        }
    }
}

#[test]
fn a_viewer_can_send_no_large_body() {
    for operation in operations() {
        let bytes_max = operation.body_bytes_max_at(operation.path, Role::Viewer);
        assert!(bytes_max <= 1 << 20, "{}", title(operation));
    }
}

#[test]
fn only_admins_read_or_change_an_sso() {
    for operation in operations().filter(|operation| operation.path.contains("{kind}")) {
        let request = request(operation, "sso", "corp");
        for role in [Role::Viewer, Role::Operator, Role::Admin] {
            let checked = check_role(&Caller::new("test", role), &request, operation);
            assert_eq!(checked.is_ok(), role == Role::Admin, "{}", title(operation));
        }
    }
}

#[test]
fn a_registrar_only_registers_and_deregisters_targets_of_its_upstream() {
    let without_upstream = Caller::new("test", Role::Registrar);
    let registrar = Caller {
        upstream: Name::new("jobs").ok(),
        ..without_upstream.clone()
    };
    let allowed = |caller: &Caller, name: &str, change: fn(Request<()>) -> Request<()>| {
        titles(|operation| {
            let request = change(request(operation, "upstreams", name));
            check_role(caller, &request, operation).is_ok()
        })
    };

    assert_eq!(
        allowed(&registrar, "jobs", |request| request),
        [
            "DELETE /v1/upstreams/{name}/targets/{address}",
            "PUT /v1/upstreams/{name}/targets/{address}"
        ]
    );
    for name in ["other", "jobs2", "job"] {
        assert!(allowed(&registrar, name, |request| request).is_empty());
    }
    assert!(allowed(&registrar, "jobs", read_only).is_empty());
    assert!(allowed(&without_upstream, "jobs", |request| request).is_empty());
}

#[test]
fn a_caller_that_acts_as_a_team_has_the_limits_of_its_token() {
    let pay = Name::new("pay").unwrap();
    let web = Name::new("web").unwrap();
    let platform = Caller::new("test", Role::Admin);
    let team = Caller {
        visibility: Visibility::new(Some(pay.clone())),
        ..Caller::new("test", Role::Operator)
    };

    for operation in operations() {
        for (kind, is_open_kind) in [
            ("routes", true),
            ("teams", operation.method == Method::GET),
            ("sinks", false),
            ("certificates", false),
        ] {
            let request = request(operation, kind, "pay.a");
            let has_closed_kind = operation.path.contains("{kind}") && !is_open_kind;
            let is_open = operation.role.is_none() || (operation.admits_teams && !has_closed_kind);
            for (caller, requested, is_allowed) in [
                (&platform, None, true),
                (&platform, Some(&pay), is_open),
                (&team, None, is_open),
                (&team, Some(&pay), is_open),
                (&team, Some(&web), false),
            ] {
                assert_eq!(
                    check_team(caller, requested, &request, operation).is_ok(),
                    is_allowed,
                    "{} {} as {requested:?} by {caller:?}",
                    operation.method,
                    request.uri()
                );
            }
        }
    }
}

#[test]
fn an_invalid_team_in_the_query_is_not_ignored() {
    for query in ["team=", "team=a%20b", "team=pay&a=1&team=pay"] {
        let request = Request::get(format!("/v1/routes?{query}"));
        assert!(read_team(&request.body(()).unwrap()).is_err(), "{query}");
    }
}

#[test]
fn only_the_socket_forms_or_joins_a_cluster_and_a_removed_node_only_reports_its_state() {
    assert_eq!(
        titles(|operation| operation.is_socket_only),
        ["POST /v1/cluster/init", "POST /v1/cluster/join"]
    );
    assert_eq!(
        titles(|operation| operation.works_when_removed),
        ["GET /metrics", "GET /v1/cluster"]
    );
}
