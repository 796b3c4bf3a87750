//! Translates the `matches` of a rule.

use serde::Deserialize;
use serde_json::{Value, json};

use crate::key::ResourceKind;

/// Fits the content types of gRPC and gRPC-Web.
const GRPC_CONTENT_TYPE: &str = "(?i)application/grpc.*";

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Match {
    path: Option<Comparison>,
    method: Option<Method>,
    headers: Vec<Comparison>,
    query_params: Vec<Comparison>,
}

/// The condition for a path, a header or a query parameter.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Comparison {
    #[serde(rename = "type")]
    kind: Option<String>,
    name: String,
    value: Option<String>,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Method {
    Http(String),
    Grpc {
        #[serde(rename = "type")]
        kind: Option<String>,
        service: Option<String>,
        method: Option<String>,
    },
}

/// Returns the entries of `match` for a rule of an HTTPRoute or GRPCRoute. There is at least one.
/// A match that is unreadable, or has an unknown type, becomes an error.
pub fn matches(kind: ResourceKind, rule: &Value) -> Vec<Result<Value, String>> {
    match &rule["matches"] {
        Value::Array(list) if !list.is_empty() => {
            list.iter().map(|entry| translate(kind, entry)).collect()
        }
        Value::Array(_) | Value::Null if rule.is_object() => vec![translate(kind, &json!({}))],
        _ => vec![Err("the rule has no readable list of matches".to_owned())],
    }
}

fn translate(kind: ResourceKind, entry: &Value) -> Result<Value, String> {
    let matching =
        Match::deserialize(entry).map_err(|error| format!("a match is unreadable: {error}"))?;
    let mut result = json!({"path": {"prefix": "/"}});
    if let Some(path) = &matching.path {
        let field = comparison(path.kind.as_deref().unwrap_or("PathPrefix"))?;
        result["path"] = json!({field: path.value.as_deref().unwrap_or("/")});
    }
    match (&matching.method, kind) {
        (None, _) => {}
        (Some(Method::Http(method)), ResourceKind::HttpRoute) => {
            result["methods"] = json!([method])
        }
        (
            Some(Method::Grpc {
                kind,
                service,
                method,
            }),
            ResourceKind::GrpcRoute,
        ) => {
            result["path"] = grpc_path(
                kind.as_deref().unwrap_or("Exact"),
                service.as_deref(),
                method.as_deref(),
            )?;
        }
        _ => return Err("the method of a match does not fit the kind of the route".to_owned()),
    }

    // Without the name of a service, the path would also fit the requests of an HTTPRoute.
    let names_service = matches!(
        matching.method,
        Some(Method::Grpc {
            service: Some(_),
            ..
        })
    ) && result["path"]["regex"].is_null();
    if kind == ResourceKind::GrpcRoute && !names_service {
        result["headers"]["content-type"] = json!({"regex": GRPC_CONTENT_TYPE});
    }

    for (field, values) in [
        ("headers", &matching.headers),
        ("query", &matching.query_params),
    ] {
        // Of entries with the same name, the first counts.
        for entry in values.iter().rev() {
            let name = if field == "headers" {
                entry.name.to_ascii_lowercase()
            } else {
                entry.name.clone()
            };
            let operator = comparison(entry.kind.as_deref().unwrap_or("Exact"))?;
            result[field][name] = json!({operator: entry.value});
        }
    }
    Ok(result)
}

fn comparison(kind: &str) -> Result<&'static str, String> {
    match kind {
        "Exact" => Ok("exact"),
        "PathPrefix" => Ok("prefix"),
        "RegularExpression" => Ok("regex"),
        _ => Err(format!("matches of the type {kind} are not supported")),
    }
}

fn grpc_path(kind: &str, service: Option<&str>, method: Option<&str>) -> Result<Value, String> {
    if comparison(kind)? == "regex" {
        // Each part must match completely, and an anchor inside the path would never match.
        let part = |regex: Option<&str>| {
            regex
                .unwrap_or("[^/]+")
                .trim_start_matches('^')
                .trim_end_matches('$')
                .to_owned()
        };
        return Ok(json!({"regex": format!("/(?:{})/(?:{})", part(service), part(method))}));
    }
    Ok(
        match (
            service.map(|service| service.trim_start_matches('.')),
            method,
        ) {
            (Some(service), Some(method)) => json!({"exact": format!("/{service}/{method}")}),
            (None, Some(method)) => json!({"template": format!("/{{service}}/{method}")}),
            (service, None) => json!({"prefix": format!("/{}", service.unwrap_or_default())}),
        },
    )
}
