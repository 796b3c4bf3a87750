//! The columns of the list of routes.

use serde_json::Value;

use crate::output::table::{join_items, join_strings};

/// Returns the cells for hosts, paths, methods, policies and the action.
pub(super) fn cells(spec: &Value) -> Vec<String> {
    let matches = items(&spec["match"]);
    let mut methods: Vec<String> = Vec::new();
    for matcher in matches {
        for method in items(&matcher["methods"]).iter().filter_map(Value::as_str) {
            if !methods.iter().any(|listed| listed == method) {
                methods.push(method.to_owned());
            }
        }
    }

    vec![
        join_strings(&spec["hosts"]),
        join_items(matches.iter().map(|matcher| format_path(&matcher["path"]))),
        join_items(methods),
        join_strings(&spec["policies"]),
        format_action(spec) + &format_origin(&spec["kubernetes"]).unwrap_or_default(),
    ]
}

/// Returns the items of a list. A missing list has none.
fn items(list: &Value) -> &[Value] {
    list.as_array().map(Vec::as_slice).unwrap_or_default()
}

/// Names the object in Kubernetes from which a route was generated.
fn format_origin(origin: &Value) -> Option<String> {
    Some(format!(
        " (from {} {})",
        origin["kind"].as_str()?,
        origin["name"].as_str()?
    ))
}

/// Formats a path condition such as `{"exact": "/a"}`. A prefix, the usual kind, has no label.
fn format_path(path: &Value) -> String {
    match path.as_object().and_then(|path| path.iter().next()) {
        None => "/".to_owned(),
        Some((kind, path)) => {
            let path = path.as_str().unwrap_or_default();
            if kind == "prefix" {
                path.to_owned()
            } else {
                format!("{kind} {path}")
            }
        }
    }
}

fn format_action(spec: &Value) -> String {
    if let Some(status) = spec["respond"]["status"].as_u64() {
        return format!("response {status}");
    }
    if let Some(site) = spec["site"].as_str() {
        return format!("site {site}");
    }
    if let Some(steps) = spec["compose"]["steps"].as_object() {
        let mut upstreams: Vec<_> = steps
            .values()
            .filter_map(|step| step["upstream"].as_str())
            .collect();
        upstreams.sort_unstable();
        upstreams.dedup();
        return format!(
            "compose {}",
            join_items(upstreams.into_iter().map(str::to_owned))
        );
    }

    match &spec["redirect"] {
        Value::Null => upstreams(spec),
        redirect => format_redirect(redirect),
    }
}

fn format_redirect(redirect: &Value) -> String {
    let path = &redirect["path"];
    let path = path["full"]
        .as_str()
        .or_else(|| path["prefix"].as_str())
        .unwrap_or_default();
    let scheme = redirect["scheme"]
        .as_str()
        .map(|scheme| format!("{scheme}://"))
        .unwrap_or_default();
    let port = redirect["port"]
        .as_u64()
        .map(|port| format!(":{port}"))
        .unwrap_or_default();
    format!(
        "redirect {scheme}{}{port}{path}",
        redirect["host"].as_str().unwrap_or_default()
    )
}

/// Formats the upstreams of a route or TCP route. If there are several, their weights are included.
pub(crate) fn upstreams(spec: &Value) -> String {
    if let Some(upstream) = spec["upstream"].as_str() {
        return match spec["canary"]["upstream"].as_str() {
            Some(canary) => format!("{upstream}, canary {canary}"),
            None => upstream.to_owned(),
        };
    }
    join_items(items(&spec["upstreams"]).iter().map(format_weighted))
}

/// Formats an entry of `upstreams`, such as `shop:90`.
fn format_weighted(entry: &Value) -> String {
    let name = match entry["upstream"].as_str() {
        Some(name) => name.to_owned(),
        // An entry can respond or redirect instead of forwarding.
        None => format_action(entry),
    };
    let weight = entry["weight"].as_u64().unwrap_or(1);
    if entry["when"].is_string() {
        format!("{name}:{weight} (conditional)")
    } else {
        format!("{name}:{weight}")
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_list_shows_the_conditions_and_action_of_a_route() {
        let route = json!({
            "hosts": ["a", "b"],
            "match": [
                {"path": {"prefix": "/a"}, "methods": ["GET", "PUT"]},
                {"path": {"exact": "/b"}, "methods": ["GET"]},
            ],
            "policies": ["keys"],
            "upstreams": [{"upstream": "u", "weight": 9}, {"upstream": "v"}],
        });
        assert_eq!(
            cells(&route),
            ["a, b", "/a, exact /b", "GET, PUT", "keys", "u:9, v:1"]
        );
        for (spec, words) in [
            (
                json!({
                    "redirect": {
                        "scheme": "https",
                        "host": "a",
                        "port": 8443,
                        "path": {"full": "/b"},
                    },
                }),
                "redirect https://a:8443/b",
            ),
            (json!({"respond": {"status": 404}}), "response 404"),
            (json!({"site": "docs"}), "site docs"),
            (json!({"upstream": "u"}), "u"),
            (
                json!({"upstreams": [{"respond": {"status": 500}, "weight": 2}]}),
                "response 500:2",
            ),
            (
                json!({
                    "upstream": "u",
                    "kubernetes": {"kind": "HTTPRoute", "name": "shop/orders"},
                }),
                "u (from HTTPRoute shop/orders)",
            ),
            (
                json!({"upstreams": [{"upstream": "u", "when": "true"}, {"upstream": "v"}]}),
                "u:1 (conditional), v:1",
            ),
            (
                json!({"upstream": "u", "canary": {"upstream": "v"}}),
                "u, canary v",
            ),
            (
                json!({
                    "compose": {
                        "steps": {
                            "a": {"upstream": "v"},
                            "b": {"upstream": "u"},
                            "c": {"upstream": "u"},
                        },
                    },
                }),
                "compose u, v",
            ),
        ] {
            assert_eq!(cells(&spec)[4], words);
        }
    }
}
