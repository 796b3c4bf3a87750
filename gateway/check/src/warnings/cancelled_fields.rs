//! Warns about fields that have no effect because of another object or a node setting, such as
//! `sticky` on an upstream that only TCP routes use. Such fields are not refused, because the same
//! upstream or policy may work on other routes and nodes.

use std::collections::{BTreeMap, BTreeSet};

use gateway_routes::teams::visible_name;
use model::{
    Config, Kind, Name, Route, Upstream, Visibility, size,
    upstream::{Balance, HashKey, Sticky},
};

use crate::affected::Affected;

/// The objects that a change puts or deletes.
type Changed<'c> = BTreeSet<(Kind, &'c Name)>;

/// Returns the warnings that involve a changed object. `body_bytes_max` is the node's setting.
pub(crate) fn warnings(
    affected: &Affected<'_>,
    changed: &Changed<'_>,
    visibility: &Visibility,
    body_bytes_max: Option<u64>,
) -> Vec<String> {
    let config = affected.kinds.config;
    let mut warnings = http_fields_for_tcp(config, changed);
    if may_break_sessions(config, changed) {
        warnings.extend(broken_sessions(config, changed, visibility));
    }
    if let Some(node_limit) = body_bytes_max {
        warnings.extend(unreachable_body_limits(affected, changed, node_limit));
    }
    warnings
}

/// Finds the changed policies that allow larger bodies than the node does.
fn unreachable_body_limits(
    affected: &Affected<'_>,
    changed: &Changed<'_>,
    node_limit: u64,
) -> Vec<String> {
    let mut warnings = Vec::new();
    for (_, name) in changed.iter().filter(|(kind, _)| *kind == Kind::Policy) {
        let limit = affected
            .policy(name)
            .and_then(|policy| policy.declaration().body_bytes_max);
        if limit.is_some_and(|limit| limit > node_limit) {
            warnings.push(format!(
                "policy {name}: the setting body_bytes_max already refuses bodies above {}: lower \
                 `max`, or ask an admin of the nodes to raise the setting",
                size::format(node_limit)
            ));
        }
    }
    warnings
}

/// Finds the fields for HTTP in upstreams that only TCP routes use.
fn http_fields_for_tcp(config: &Config, changed: &Changed<'_>) -> Vec<String> {
    let mut routes = config.users_of_any(Kind::TcpRoute, changed.iter().copied());
    let edited = changed.iter().filter(|(kind, _)| *kind == Kind::TcpRoute);
    routes.extend(edited.map(|(_, name)| *name));

    let mut warnings = Vec::new();
    for (route, entry) in config.tcp_routes.select(routes) {
        for (name, _) in entry.spec.weighted_upstreams() {
            if !changed.contains(&(Kind::TcpRoute, route))
                && !changed.contains(&(Kind::Upstream, name))
            {
                continue;
            }
            let Some(spec) = config.upstreams.get(name).map(|entry| &entry.spec) else {
                continue;
            };

            let fields = http_only_fields(spec);
            if fields.is_empty() || has_http_route(config, name) {
                continue;
            }
            for (field, advice) in fields {
                warnings.push(format!(
                    "TCP route {route}: {field} of upstream {name} is only for HTTP: {advice}"
                ));
            }
        }
    }
    warnings
}

fn has_http_route(config: &Config, upstream: &Name) -> bool {
    config
        .users_of(Kind::Route, Kind::Upstream, upstream)
        .filter_map(|route| config.routes.get(route))
        .any(|entry| entry.spec.calls().any(|call| call.upstream == upstream))
}

/// Returns the fields that an upstream sets and that TCP routes ignore, each with advice.
fn http_only_fields(spec: &Upstream) -> Vec<(&'static str, &'static str)> {
    const USE_IDLE_TIMEOUT: &str = "use idle_timeout of the route";

    let mut fields = Vec::new();
    if spec.sticky.is_some() {
        fields.push(("sticky", "use maglev by address"));
    }
    if matches!(&spec.balance, Balance::Maglev(hashing) if hashing.by != HashKey::Address) {
        fields.push(("balance.maglev.by", "write address"));
    }
    if spec.limits.requests > 0 {
        fields.push(("limits.requests", "use limits.connections"));
    }
    if spec.timeout.idle.is_some() {
        fields.push(("timeout.idle", USE_IDLE_TIMEOUT));
    }
    if spec.timeout.response.is_some() {
        fields.push(("timeout.response", USE_IDLE_TIMEOUT));
    }
    if !spec.timeout.request.is_zero() {
        fields.push(("timeout.request", USE_IDLE_TIMEOUT));
    }
    if spec.hedge.is_some() {
        fields.push(("hedge", "delete it"));
    }
    if spec.token.is_some() {
        fields.push(("token", "delete it"));
    }
    fields
}

/// False if no changed route has a sticky upstream, and no changed upstream can be beside one.
fn may_break_sessions(config: &Config, changed: &Changed<'_>) -> bool {
    let is_sticky = |upstream: &Name| sticky_config(config, upstream).is_some();
    if changed.iter().any(|(kind, _)| *kind == Kind::Upstream) {
        return config.upstreams.keys().any(is_sticky);
    }
    let names = changed.iter().filter(|(kind, _)| *kind == Kind::Route);
    let mut routes = names.filter_map(|(_, name)| config.routes.get(*name));
    routes.any(|entry| entry.spec.forwards_to().any(is_sticky))
}

/// Finds splits in which only some upstreams are sticky, and routes that overwrite each other's
/// cookie.
fn broken_sessions(config: &Config, changed: &Changed<'_>, visibility: &Visibility) -> Vec<String> {
    let is_changed = |name: &Name, route: &Route| {
        changed.contains(&(Kind::Route, name))
            || route
                .forwards_to()
                .any(|upstream| changed.contains(&(Kind::Upstream, upstream)))
    };

    let mut warnings = Vec::new();
    // The first route that uses each cookie, by the hosts, name and path of the cookie.
    let mut first_routes = BTreeMap::new();
    for (name, entry) in &config.routes {
        let route: &Route = &entry.spec;
        let Some(cookie) = route
            .forwards_to()
            .find_map(|upstream| sticky_config(config, upstream))
        else {
            continue;
        };
        if is_changed(name, route)
            && let Some(upstream) = split_without_sticky(config, route)
        {
            warnings.push(format!(
                "route {name}: sticky sessions change between its upstreams: give upstream \
                 {upstream} `sticky` too"
            ));
        }

        let key = (&route.hosts, &cookie.cookie, &cookie.path);
        let (first_name, first_route) = *first_routes.entry(key).or_insert((name, route));
        if (is_changed(name, route) || is_changed(first_name, first_route))
            && are_separate_services(route, first_route)
        {
            let [first_name, name] = [first_name, name].map(|name| visible_name(name, visibility));
            warnings.push(format!(
                "routes {first_name} and {name} overwrite each other's sticky cookie {}: give \
                 their upstreams different cookies",
                cookie.cookie
            ));
        }
    }
    warnings
}

fn sticky_config<'c>(config: &'c Config, upstream: &Name) -> Option<&'c Sticky> {
    config.upstreams.get(upstream)?.spec.sticky.as_ref()
}

/// Returns an upstream without `sticky` that shares its requests with a sticky one, which means
/// that their splits have the same `when` condition.
fn split_without_sticky<'r>(config: &Config, route: &'r Route) -> Option<&'r Name> {
    let mut sticky_conditions = Vec::new();
    let mut non_sticky_splits = Vec::new();
    for split in route.upstreams.iter().filter(|split| split.weight > 0) {
        match &split.upstream {
            Some(name) if sticky_config(config, name).is_some() => {
                sticky_conditions.push(&split.when)
            }
            Some(_) => non_sticky_splits.push(split),
            None => {}
        }
    }
    let shared = non_sticky_splits
        .into_iter()
        .find(|split| sticky_conditions.contains(&&split.when))?;
    shared.upstream.as_ref()
}

/// True for routes with different paths and upstreams. Routes with the same paths usually have
/// different clients, such as testers.
fn are_separate_services(first: &Route, second: &Route) -> bool {
    let paths = first.matches_or_any().map(|matching| &matching.path);
    let has_same_paths = paths.eq(second.matches_or_any().map(|matching| &matching.path));
    let shares_upstream = first
        .forwards_to()
        .any(|name| second.forwards_to().any(|other_name| other_name == name));
    !has_same_paths && !shares_upstream
}

#[cfg(test)]
mod tests {
    use gateway_routes::route::PolicyKinds;
    use model::Op;
    use serde_json::{Value, json};
    use testkit::put;

    use super::*;

    #[test]
    fn a_field_that_another_object_or_a_setting_cancels_gets_a_warning() {
        let targets = json!([{"address": "10.0.0.1:80"}]);
        let sticky = json!({"targets": targets, "sticky": {"cookie": "node"}});
        let before = Config::default().with_ops(&[
            put(Kind::Upstream, "a", &sticky),
            put(Kind::Upstream, "b", &sticky),
            put(Kind::Upstream, "plain", &json!({"targets": targets})),
            put(Kind::Route, "shop", &json!({"upstream": "a"})),
        ]);
        let split = |second: Value| json!({"upstreams": [{"upstream": "a"}, second]});
        let catalog = policies_standard::standard();

        for (kind, spec, expected) in [
            (
                Kind::Route,
                split(json!({"upstream": "plain"})),
                "give upstream plain `sticky`",
            ),
            (
                Kind::Route,
                split(json!({"upstream": "plain", "when": "false"})),
                "",
            ),
            (Kind::Route, split(json!({"upstream": "b"})), ""),
            (
                Kind::Route,
                json!({"upstream": "b", "match": [{"path": {"prefix": "/b"}}]}),
                "overwrite",
            ),
            (Kind::Route, json!({"upstream": "b", "hosts": ["b"]}), ""),
            (
                Kind::TcpRoute,
                json!({"upstream": "b"}),
                "sticky of upstream b",
            ),
            (Kind::TcpRoute, json!({"upstream": "a"}), ""),
            (
                Kind::Policy,
                json!({"type": "body-limit", "max": "2KiB"}),
                "above 1KiB: lower `max`, or ask an admin",
            ),
            (
                Kind::Policy,
                json!({"type": "body-limit", "max": "1KiB"}),
                "",
            ),
        ] {
            let ops = [put(kind, "x", &spec)];
            let config = before.with_ops(&ops);
            let affected = Affected::new(PolicyKinds::new(&catalog, &config), &ops, None);
            let found = warnings(
                &affected,
                &ops.iter().map(Op::target).collect(),
                &Visibility::ALL,
                Some(1024),
            )
            .concat();
            assert!(
                found.contains(expected) && found.is_empty() == expected.is_empty(),
                "{spec}: {found}"
            );
        }
    }
}
