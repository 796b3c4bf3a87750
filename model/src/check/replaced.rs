//! Finds routes whose `Authorization` header would be replaced by the token of an upstream.

use super::Violations;
use crate::{Change, Config, Kind, Name, Op, Route, route::HeaderChanges};

pub(super) fn check(after: &Config, change: &Change, violations: &mut Violations) {
    let has_token = |name: &Name| after.upstreams.get(name).is_some_and(|entry| entry.spec.token.is_some());
    let put = |wanted: Kind| {
        change.ops.iter().filter_map(move |op| match op {
            Op::Put { kind, name, .. } if *kind == wanted => Some(name),
            _ => None,
        })
    };
    let names: Vec<&Name> = if put(Kind::Upstream).any(has_token) {
        after.routes.keys().collect()
    } else {
        put(Kind::Route).collect()
    };
    for name in names {
        let Some(entry) = after.routes.get(name) else { continue };
        for location in replaced_headers(&entry.spec, &has_token) {
            violations.set_object(Kind::Route, name);
            violations.add(
                location,
                "has Authorization, which the token of the upstream replaces: delete the header, or `token` of the upstream",
            );
        }
    }
}

/// Returns the locations at which a route sends `Authorization` only to upstreams with a token.
fn replaced_headers(route: &Route, has_token: &dyn Fn(&Name) -> bool) -> Vec<String> {
    let is_authorization = |name: &String| name.eq_ignore_ascii_case("authorization");
    let sets = |changes: &HeaderChanges| changes.set.keys().chain(changes.add.keys()).any(is_authorization);
    let mut locations = Vec::new();
    let mut upstreams = route.upstream.iter().chain(route.upstreams.iter().map(|split| &split.upstream));
    if sets(&route.request.headers) && upstreams.clone().next().is_some() && upstreams.all(has_token) {
        locations.push("request.headers".to_owned());
    }
    for (at, split) in route.upstreams.iter().enumerate() {
        if sets(&split.request.headers) && has_token(&split.upstream) {
            locations.push(format!("upstreams[{at}].request.headers"));
        }
    }
    for (name, step) in route.compose.iter().flat_map(|compose| &compose.steps) {
        if step.headers.keys().chain(step.send.iter()).any(is_authorization) && has_token(&step.upstream) {
            locations.push(format!("compose.steps.{name}"));
        }
    }
    locations
}
