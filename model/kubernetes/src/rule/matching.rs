//! Translates the `matches` of a rule.

use std::collections::BTreeMap;

use model::route::{Match, PathMatch, ValueMatch};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::Fragment;
use crate::key::ResourceKind;

/// Matches the content types of gRPC and gRPC-Web.
const GRPC_CONTENT_TYPE: &str = "(?i)application/grpc.*";

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", expecting = "struct Match")]
struct MatchSpec {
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

/// The `type` of a comparison.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
enum Operator {
    Exact,
    Prefix,
    Regex,
}

impl Operator {
    fn parse(kind: &str) -> Result<Self, MatchError> {
        match kind {
            "Exact" => Ok(Self::Exact),
            "PathPrefix" => Ok(Self::Prefix),
            "RegularExpression" => Ok(Self::Regex),
            _ => Err(MatchError::UnsupportedType(kind.to_owned())),
        }
    }
}

/// Why a match can't be translated.
#[derive(Debug, thiserror::Error)]
pub enum MatchError {
    /// The rule is not an object, or `matches` is not a list.
    #[error("the rule has no readable list of matches")]
    NoList,
    /// The match does not fit its CRD.
    #[error("a match is unreadable: {0}")]
    Unreadable(serde_json::Error),
    /// An HTTPRoute has a gRPC method, or a GRPCRoute has an HTTP method.
    #[error("the method of a match does not fit the kind of the route")]
    WrongMethod,
    /// This type of comparison is unknown.
    #[error("matches of the type {0} are not supported")]
    UnsupportedType(String),
}

/// Returns the entries of `match` for a rule of an HTTPRoute or GRPCRoute. There is at least one.
///
/// # Errors
/// A match that is unreadable, or has an unknown type, becomes an error.
pub fn matches(kind: ResourceKind, rule: &Value) -> Vec<Result<Fragment<Match>, MatchError>> {
    match &rule["matches"] {
        Value::Array(list) if !list.is_empty() => {
            list.iter().map(|entry| translate(kind, entry)).collect()
        }
        // A rule without matches takes all requests.
        Value::Array(_) | Value::Null if rule.is_object() => vec![translate(kind, &json!({}))],
        _ => vec![Err(MatchError::NoList)],
    }
}

fn translate(kind: ResourceKind, entry: &Value) -> Result<Fragment<Match>, MatchError> {
    let mut spec = MatchSpec::deserialize(entry).map_err(MatchError::Unreadable)?;
    let mut typed = Match {
        path: Some(http_path(spec.path.unwrap_or_default())?),
        ..Match::ANY
    };

    let mut names_service = false;
    match spec.method {
        None => {}
        Some(Method::Http(method)) if kind == ResourceKind::HttpRoute => typed.methods.push(method),
        Some(Method::Grpc {
            kind: operator,
            service,
            method,
        }) if kind == ResourceKind::GrpcRoute => {
            let operator = Operator::parse(operator.as_deref().unwrap_or("Exact"))?;
            typed.path = Some(grpc_path(operator, service.as_deref(), method.as_deref()));
            names_service = service.is_some() && operator != Operator::Regex;
        }
        Some(_) => {
            return Err(MatchError::WrongMethod);
        }
    }

    // Without the name of a service, the path would also fit the requests of an HTTPRoute.
    if kind == ResourceKind::GrpcRoute && !names_service {
        spec.headers.push(Comparison {
            kind: Some("RegularExpression".to_owned()),
            name: "content-type".to_owned(),
            value: Some(GRPC_CONTENT_TYPE.to_owned()),
        });
    }
    for header in &mut spec.headers {
        header.name.make_ascii_lowercase();
    }

    let mut verbatim = json!({});
    typed.headers = value_matches(spec.headers, &mut verbatim, "headers")?;
    typed.query = value_matches(spec.query_params, &mut verbatim, "query")?;
    Ok(Fragment { typed, verbatim })
}

/// Translates comparisons of headers or query parameters. A comparison without an equivalent is
/// kept in `field` of `verbatim`.
fn value_matches(
    comparisons: Vec<Comparison>,
    verbatim: &mut Value,
    field: &str,
) -> Result<BTreeMap<String, ValueMatch>, MatchError> {
    // Of entries with the same name, the first counts. Insert in reverse, so that it overwrites.
    let mut by_name = BTreeMap::new();
    for comparison in comparisons.into_iter().rev() {
        let operator = Operator::parse(comparison.kind.as_deref().unwrap_or("Exact"))?;
        by_name.insert(comparison.name, (operator, comparison.value));
    }

    let mut matches = BTreeMap::new();
    for (name, comparison) in by_name {
        match comparison {
            (Operator::Exact, Some(value)) => {
                matches.insert(name, ValueMatch::Exact(value));
            }
            (Operator::Regex, Some(regex)) => {
                matches.insert(name, ValueMatch::Regex(regex));
            }
            // Written as `{"prefix": …}` or `{"exact": null}`, which the config checks then report.
            invalid => verbatim[field][name] = json!(BTreeMap::from([invalid])),
        }
    }
    Ok(matches)
}

fn http_path(comparison: Comparison) -> Result<PathMatch, MatchError> {
    let operator = Operator::parse(comparison.kind.as_deref().unwrap_or("PathPrefix"))?;
    let path = comparison.value.unwrap_or_else(|| "/".to_owned());
    Ok(match operator {
        Operator::Exact => PathMatch::Exact(path),
        Operator::Prefix => PathMatch::Prefix(path),
        Operator::Regex => PathMatch::Regex(path),
    })
}

fn grpc_path(operator: Operator, service: Option<&str>, method: Option<&str>) -> PathMatch {
    if operator == Operator::Regex {
        let service = segment_regex(service);
        let method = segment_regex(method);
        return PathMatch::Regex(format!("/(?:{service})/(?:{method})"));
    }

    // Protobuf allows a leading dot in a fully qualified name, but the path has none.
    let service = service.map(|service| service.trim_start_matches('.'));
    match (service, method) {
        (Some(service), Some(method)) => PathMatch::Exact(format!("/{service}/{method}")),
        (None, Some(method)) => PathMatch::Template(format!("/{{service}}/{method}")),
        (service, None) => PathMatch::Prefix(format!("/{}", service.unwrap_or_default())),
    }
}

/// Returns the regex for a service or method. An anchor inside the path would never match.
fn segment_regex(regex: Option<&str>) -> &str {
    regex
        .unwrap_or("[^/]+")
        .trim_start_matches('^')
        .trim_end_matches('$')
}
