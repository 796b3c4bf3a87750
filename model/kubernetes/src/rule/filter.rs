//! Translates the filters of rules and backends. Invalid values are mostly not refused here. They
//! are copied into the document (see [`Fragment`]), where the config checks report them.

use std::collections::BTreeMap;

use model::{
    Route, TextOrSecret,
    route::{HeaderChanges, Mirror, MirrorChanges, PathRewrite, Redirect},
    template,
};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Value, json};

use super::{Action, ActionError, Fragment, References, fragment::parse_or_keep, set};
use crate::spec::Reference;

/// The maximum `max_age` of a policy `cors`, in seconds.
const CORS_AGE_MAX_S: u64 = 86_400;
const DEFAULT_REDIRECT_STATUS: u16 = 302;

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
) -> Result<Option<Action>, ActionError> {
    let mut action = Action::new(Route::default());
    let mut policies = Vec::new();
    let mut mirrors = Vec::new();
    for filter in filters {
        match filter["type"].as_str().unwrap_or_default() {
            "RequestRedirect" => {
                let redirect = translate_redirect(required_object(filter, "requestRedirect")?)?;
                action.typed.redirect = Some(Box::new(redirect.typed));
                action.verbatim["redirect"] = redirect.verbatim;
            }
            "RequestMirror" => {
                let filter = required_object(filter, "requestMirror")?;
                mirrors.extend(translate_mirror(filter, settings, references)?);
            }
            "CORS" => {
                policies.push(references.cors(translate_cors(required_object(filter, "cors")?)))
            }
            "ExtensionRef" => {
                let Some(policy) = references.policy(&parse(filter, "extensionRef")?) else {
                    return Ok(None);
                };
                if !policies.contains(&policy) {
                    policies.push(policy);
                }
            }
            _ => add_change(&mut action, filter)?,
        }
    }

    action.typed.policies = policies;
    if !mirrors.is_empty() {
        let (typed, verbatim) = Fragment::unzip(mirrors);
        action.typed.mirror = typed;
        action.verbatim["mirror"] = verbatim.into();
    }
    Ok(Some(action))
}

/// Returns `request` and `response` of an entry in `upstreams`.
pub(super) fn for_backend(filters: &[Value]) -> Result<Action, ActionError> {
    let mut action = Action::new(Route::default());
    for filter in filters {
        add_change(&mut action, filter)?;
    }
    Ok(action)
}

/// Adds a filter that changes requests or responses. An empty header modifier is written as
/// `headers: {}`, which serializing the typed route would omit.
fn add_change(action: &mut Action, filter: &Value) -> Result<(), ActionError> {
    let Fragment {
        typed: route,
        verbatim,
    } = action;
    match filter["type"].as_str().unwrap_or_default() {
        "RequestHeaderModifier" => {
            route.request.headers = header_changes(parse(filter, "requestHeaderModifier")?);
            if route.request.headers == HeaderChanges::default() {
                verbatim["request"]["headers"] = json!({});
            }
        }
        "ResponseHeaderModifier" => {
            route.response.headers = header_changes(parse(filter, "responseHeaderModifier")?);
            if route.response.headers == HeaderChanges::default() {
                verbatim["response"]["headers"] = json!({});
            }
        }
        "URLRewrite" => {
            let rewrite = required_object(filter, "urlRewrite")?;
            let hostname = &rewrite["hostname"];
            if !hostname.is_null() {
                route.request.host = parse_or_keep(hostname, &mut verbatim["request"], "host");
            }
            if let Some(path) = translate_path(&rewrite["path"])? {
                route.request.path = Some(path);
            }
        }
        kind => {
            return Err(ActionError::UnsupportedFilter(kind.to_owned()));
        }
    }
    Ok(())
}

fn required_object<'f>(parent: &'f Value, field: &str) -> Result<&'f Value, ActionError> {
    let value = &parent[field];
    if !value.is_object() {
        return Err(ActionError::MissingField(field.to_owned()));
    }
    Ok(value)
}

fn parse<T: DeserializeOwned>(parent: &Value, field: &str) -> Result<T, ActionError> {
    T::deserialize(required_object(parent, field)?).map_err(|error| ActionError::UnreadableField {
        field: field.to_owned(),
        error,
    })
}

fn header_changes(modifier: HeaderModifier) -> HeaderChanges {
    HeaderChanges {
        remove: modifier.remove,
        set: header_values(&modifier.set),
        add: header_values(&modifier.add),
    }
}

/// Of entries with the same name, the first counts.
fn header_values(headers: &[Header]) -> BTreeMap<String, TextOrSecret> {
    let mut values = BTreeMap::new();
    for header in headers {
        let value = TextOrSecret::Text(template::escape(&header.value));
        values
            .entry(header.name.to_ascii_lowercase())
            .or_insert(value);
    }
    values
}

/// Translates an HTTPPathModifier, if there is one.
fn translate_path(modifier: &Value) -> Result<Option<PathRewrite>, ActionError> {
    if modifier.is_null() {
        Ok(None)
    } else if let Some(prefix) = modifier["replacePrefixMatch"].as_str() {
        Ok(Some(PathRewrite::Prefix(encode_path(prefix))))
    } else if let Some(full) = modifier["replaceFullPath"].as_str() {
        Ok(Some(PathRewrite::Full(encode_path(full))))
    } else {
        Err(ActionError::MissingPath)
    }
}

/// Encodes the characters that would begin an expression or a query.
fn encode_path(path: &str) -> String {
    if path.is_empty() {
        return "/".to_owned();
    }
    path.replace('{', "%7B")
        .replace('}', "%7D")
        .replace('?', "%3F")
}

fn translate_redirect(filter: &Value) -> Result<Fragment<Redirect>, ActionError> {
    let mut verbatim = json!({});
    let status = parse_or_keep(&filter["statusCode"], &mut verbatim, "status");
    let typed = Redirect {
        status: status.unwrap_or(DEFAULT_REDIRECT_STATUS),
        scheme: parse_or_keep(&filter["scheme"], &mut verbatim, "scheme"),
        host: parse_or_keep(&filter["hostname"], &mut verbatim, "host"),
        port: parse_or_keep(&filter["port"], &mut verbatim, "port"),
        path: translate_path(&filter["path"])?,
    };
    Ok(Fragment { typed, verbatim })
}

/// Returns an entry of `mirror`, or `None` if the backend is invalid or gets no copies.
fn translate_mirror(
    filter: &Value,
    settings: &Value,
    references: &mut dyn References,
) -> Result<Option<Fragment<Mirror>>, ActionError> {
    let backend: Reference = parse(filter, "backendRef")?;
    let Some(upstream) = references.upstream(&backend, settings) else {
        return Ok(None);
    };

    // The filter has `percent` or `fraction`. Round up, so that a tiny fraction still gets copies.
    let fraction = &filter["fraction"];
    let numerator = filter["percent"]
        .as_u64()
        .or(fraction["numerator"].as_u64())
        .unwrap_or(100);
    let denominator = fraction["denominator"].as_u64().unwrap_or(100).max(1);
    let percent = numerator.saturating_mul(100).div_ceil(denominator);
    if percent == 0 {
        return Ok(None);
    }

    let mut verbatim = json!({});
    let typed = Mirror {
        upstream,
        // If the number overflows, `verbatim` replaces this placeholder, and the checks refuse it.
        percent: parse_or_keep(&json!(percent), &mut verbatim, "percent").unwrap_or(u32::MAX),
        request: MirrorChanges::default(),
    };
    Ok(Some(Fragment { typed, verbatim }))
}

fn translate_cors(filter: &Value) -> Value {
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

    if let Some(age_s) = filter["maxAge"].as_u64() {
        policy["max_age"] = format!("{}s", age_s.min(CORS_AGE_MAX_S)).into();
    }
    policy
}
