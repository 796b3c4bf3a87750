//! Translates the filters of rules and backends. Values are passed on as they are where the checks
//! of the generated objects verify them.

use model::template;
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Value, json};

use super::{References, set};
use crate::spec::Reference;

/// The maximum `max_age` of a policy `cors`, in seconds.
const CORS_AGE_MAX_S: u64 = 86_400;

#[derive(Default, Deserialize)]
#[serde(default)]
struct HeaderModifier {
    set: Vec<Header>,
    add: Vec<Header>,
    remove: Vec<String>,
}

#[derive(Deserialize)]
struct Header {
    name: String,
    value: String,
}

/// Returns the fields of a route for the filters of a rule, or `None` if a policy is missing.
pub(super) fn for_rule(
    filters: &[Value],
    settings: &Value,
    references: &mut dyn References,
) -> Result<Option<Value>, String> {
    let mut route = json!({});
    let mut policies = Vec::new();
    let mut mirrors = Vec::new();
    for filter in filters {
        match filter["type"].as_str().unwrap_or_default() {
            "RequestRedirect" => route["redirect"] = redirect(object(filter, "requestRedirect")?)?,
            "RequestMirror" => mirrors.extend(mirror(
                object(filter, "requestMirror")?,
                settings,
                references,
            )?),
            "CORS" => policies.push(references.cors(cors(object(filter, "cors")?))),
            "ExtensionRef" => {
                let Some(policy) = references.policy(&parse(filter, "extensionRef")?) else {
                    return Ok(None);
                };
                if !policies.contains(&policy) {
                    policies.push(policy);
                }
            }
            _ => add_change(&mut route, filter)?,
        }
    }

    if !policies.is_empty() {
        route["policies"] = policies.into();
    }
    if !mirrors.is_empty() {
        route["mirror"] = mirrors.into();
    }
    Ok(Some(route))
}

/// Returns `request` and `response` of an entry in `upstreams`.
pub(super) fn for_backend(filters: &[Value]) -> Result<Value, String> {
    let mut share = json!({});
    filters
        .iter()
        .try_for_each(|filter| add_change(&mut share, filter))?;
    Ok(share)
}

/// Adds a filter that changes requests or responses.
fn add_change(to: &mut Value, filter: &Value) -> Result<(), String> {
    match filter["type"].as_str().unwrap_or_default() {
        "RequestHeaderModifier" => {
            to["request"]["headers"] = headers(&parse(filter, "requestHeaderModifier")?)
        }
        "ResponseHeaderModifier" => {
            to["response"]["headers"] = headers(&parse(filter, "responseHeaderModifier")?)
        }
        "URLRewrite" => {
            let rewrite = object(filter, "urlRewrite")?;
            for (field, value) in [
                ("host", rewrite["hostname"].clone()),
                ("path", path(&rewrite["path"])?),
            ] {
                if !value.is_null() {
                    to["request"][field] = value;
                }
            }
        }
        other => {
            return Err(format!(
                "the filter {other:?} is not supported in this place"
            ));
        }
    }
    Ok(())
}

fn object<'f>(parent: &'f Value, field: &str) -> Result<&'f Value, String> {
    Some(&parent[field])
        .filter(|value| value.is_object())
        .ok_or_else(|| format!("a filter lacks {field}"))
}

fn parse<T: DeserializeOwned>(parent: &Value, field: &str) -> Result<T, String> {
    T::deserialize(object(parent, field)?)
        .map_err(|error| format!("{field} is unreadable: {error}"))
}

fn headers(modifier: &HeaderModifier) -> Value {
    let mut changes = json!({});
    if !modifier.remove.is_empty() {
        changes["remove"] = json!(modifier.remove);
    }
    for (field, headers) in [("set", &modifier.set), ("add", &modifier.add)] {
        // Of entries with the same name, the first counts.
        for header in headers.iter().rev() {
            changes[field][header.name.to_ascii_lowercase()] =
                template::escape(&header.value).into();
        }
    }
    changes
}

/// Translates an HTTPPathModifier, or returns null if there is none.
fn path(modifier: &Value) -> Result<Value, String> {
    let (field, text) = match (
        modifier["replacePrefixMatch"].as_str(),
        modifier["replaceFullPath"].as_str(),
    ) {
        (Some(prefix), _) => ("prefix", prefix),
        (None, Some(full)) => ("full", full),
        (None, None) if modifier.is_null() => return Ok(Value::Null),
        (None, None) => {
            return Err("a new path needs replacePrefixMatch or replaceFullPath".to_owned());
        }
    };

    // Encoded, these characters begin no expression and no query.
    let text = text
        .replace('{', "%7B")
        .replace('}', "%7D")
        .replace('?', "%3F");
    let text = if text.is_empty() { "/" } else { text.as_str() };
    Ok(json!({field: text}))
}

fn redirect(filter: &Value) -> Result<Value, String> {
    let mut redirect = json!({"status": 302});
    for (field, from) in [
        ("status", "statusCode"),
        ("scheme", "scheme"),
        ("host", "hostname"),
        ("port", "port"),
    ] {
        set(&mut redirect, field, filter[from].clone());
    }
    set(&mut redirect, "path", path(&filter["path"])?);
    Ok(redirect)
}

/// Returns an entry of `mirror`, or `None` if the backend is invalid or gets no copies.
fn mirror(
    filter: &Value,
    settings: &Value,
    references: &mut dyn References,
) -> Result<Option<Value>, String> {
    let backend: Reference = parse(filter, "backendRef")?;
    let fraction = &filter["fraction"];
    let numerator = filter["percent"]
        .as_u64()
        .or(fraction["numerator"].as_u64())
        .unwrap_or(100);
    let percent = numerator
        .saturating_mul(100)
        .div_ceil(fraction["denominator"].as_u64().unwrap_or(100).max(1));
    let upstream = references
        .upstream(&backend, settings)
        .filter(|_| percent > 0);
    Ok(upstream.map(|upstream| json!({"upstream": upstream, "percent": percent})))
}

fn cors(filter: &Value) -> Value {
    // Unlike the policy, the filter allows no further methods or headers by default.
    let mut policy = json!({"type": "cors", "methods": [], "headers": []});
    for (field, from) in [
        ("origins", "allowOrigins"),
        ("methods", "allowMethods"),
        ("headers", "allowHeaders"),
        ("expose", "exposeHeaders"),
        ("credentials", "allowCredentials"),
    ] {
        set(&mut policy, field, filter[from].clone());
    }

    set(
        &mut policy,
        "max_age",
        json!(
            filter["maxAge"]
                .as_u64()
                .map(|age| format!("{}s", age.min(CORS_AGE_MAX_S)))
        ),
    );
    policy
}
