//! The columns of the list of routes.

use serde_json::Value;

use crate::output::table::{join_items, join_strings};

/// Returns the cells for hosts, paths, methods, policies and the action.
pub(super) fn cells(spec: &Value) -> Vec<String> {
    let matches = || spec["match"].as_array().into_iter().flatten();
    let mut methods: Vec<String> = Vec::new();
    for method in matches().flat_map(|one| one["methods"].as_array().into_iter().flatten()) {
        methods.extend(
            method
                .as_str()
                .map(str::to_owned)
                .filter(|method| !methods.contains(method)),
        );
    }

    vec![
        join_strings(&spec["hosts"]),
        join_items(matches().map(|one| path(&one["path"]))),
        join_items(methods),
        join_strings(&spec["policies"]),
        action(spec) + &origin(&spec["kubernetes"]).unwrap_or_default(),
    ]
}

/// Names the object in Kubernetes from which a route was generated.
fn origin(origin: &Value) -> Option<String> {
    Some(format!(
        " (from {} {})",
        origin["kind"].as_str()?,
        origin["name"].as_str()?
    ))
}

fn path(path: &Value) -> String {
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

fn action(spec: &Value) -> String {
    let redirect = &spec["redirect"];
    if let Some(status) = spec["respond"]["status"].as_u64() {
        return format!("response {status}");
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

    if redirect.is_null() {
        return upstreams(spec);
    }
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
    join_items(
        spec["upstreams"]
            .as_array()
            .into_iter()
            .flatten()
            .map(|one| {
                let name = one["upstream"]
                    .as_str()
                    .map_or_else(|| action(one), str::to_owned);
                let note = if one["when"].is_string() {
                    " (conditional)"
                } else {
                    ""
                };
                format!("{name}:{}{note}", one["weight"].as_u64().unwrap_or(1))
            }),
    )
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
