//! Redacts config values that can be credentials for users with the role viewer. Redaction depends
//! on the field, not on names chosen by users ([ADR
//! 0084](../../docs/adr/0084-viewers-see-structure.md)).

mod literals;

use serde_json::Value;

pub use self::literals::{hide_in_expression, hide_in_path, hide_in_template, hide_in_urls};
use crate::{Kind, Violation};

/// The placeholder that viewers see instead of a credential. Objects that contain it are refused,
/// because storing them would overwrite the credential.
pub const HIDDEN: &str = "<hidden from viewers>";

/// Substrings that mark a name as a credential.
const CREDENTIAL_SUBSTRINGS: [&str; 14] = [
    "authorization",
    "authentication",
    "apikey",
    "bearer",
    "cookie",
    "credential",
    "jwt",
    "passw",
    "passphrase",
    "secret",
    "session",
    "signature",
    "token",
    "websocket-protocol",
];
/// Whole words that mark a name as a credential, as in `x-auth-user`.
const CREDENTIAL_WORDS: [&str; 10] =
    ["auth", "cred", "creds", "key", "pass", "pin", "pwd", "sid", "sig", "sign"];

/// Returns true if a header, cookie or query parameter with this name usually contains a
/// credential.
pub fn is_credential(name: &str) -> bool {
    let bytes = name.as_bytes();
    let has_part = |part: &str| bytes.windows(part.len()).any(|at| at.eq_ignore_ascii_case(part.as_bytes()));
    let mut words = name.split(|char: char| !char.is_ascii_alphanumeric());
    CREDENTIAL_SUBSTRINGS.into_iter().any(has_part)
        || words.any(|word| CREDENTIAL_WORDS.into_iter().any(|known| known.eq_ignore_ascii_case(word)))
}

/// Replaces all values in an object that can be credentials by [`HIDDEN`]: values that are sent or
/// compared, literals in expressions, and parts of URLs.
pub fn hide(kind: Kind, spec: &mut Value) {
    for_each_string(&mut vec![kind.plural()], false, spec, &mut |_, text, shown| *text = shown);
}

/// True if the name or format of a redacted value clearly indicates a credential.
pub(crate) fn has_evident_credential(kind: Kind, mut spec: Value) -> bool {
    let mut is_found = false;
    for_each_string(&mut vec![kind.plural()], false, &mut spec, &mut |path, text, shown| {
        is_found |= *text != shown
            && (path.iter().any(|name| is_credential(name))
                || is_credential(text)
                || text.contains("://")
                || text.to_ascii_lowercase().starts_with("basic "));
    });
    is_found
}

/// Calls `visit` with the path, the value and the redacted value of each string. Paths contain
/// field names but no list indexes. `is_item` is true for a list element.
fn for_each_string<'v>(
    path: &mut Vec<&'v str>,
    is_item: bool,
    value: &'v mut Value,
    visit: &mut impl FnMut(&[&str], &mut String, String),
) {
    match value {
        Value::Object(fields) => {
            for (name, value) in fields {
                path.push(name);
                for_each_string(path, false, value, visit);
                path.pop();
            }
        }
        Value::Array(items) => items.iter_mut().for_each(|item| for_each_string(path, true, item, visit)),
        Value::String(text) => {
            let shown = redact(path, is_item, text);
            visit(path, text, shown);
        }
        _ => {}
    }
}

/// Returns a field's value as viewers see it. The first matching pattern wins, so fields with
/// user-chosen keys come first.
fn redact(path: &[&str], is_item: bool, text: &str) -> String {
    let hide_all: fn(&str) -> String = |_| HIDDEN.to_owned();
    let hide: fn(&str) -> String = match path {
        _ if text.is_empty() => str::to_owned,
        // A PEM file can have a key next to its certificates.
        _ if text.contains("PRIVATE KEY-----") => hide_all,
        ["routes", "compose", "steps", _, field @ ..] => match field {
            ["default", ..] => hide_all,
            ["headers" | "query", _] => hide_in_template,
            ["body" | "when"] | ["each", "in"] => hide_in_expression,
            ["path"] => hide_in_path,
            _ => str::to_owned,
        },
        // Lists contain names, for example of headers to remove.
        _ if is_item => hide_in_urls,
        ["policies", "keys", "set", .., "kty" | "kid" | "alg" | "crv" | "use"]
        | ["routes", "match", "path", _]
        | ["policies", "origins", "regex"] => str::to_owned,
        ["routes" | "consumers", "labels", _] | [.., "edit", "rename", _] => hide_in_urls,
        [.., "edit", "set", _] => hide_in_expression,
        [.., "headers" | "query", _, "exact" | "regex"]
        | ["policies", "keys", "set", ..]
        | ["routes", "respond", ..]
        | ["sinks", "path"]
        | ["sinks" | "upstreams", "headers", _]
        | [.., "refusal", "headers", _]
        | [.., "refusal", "body"]
        | [.., "parameters", _] => hide_all,
        [.., "headers" | "query", "set" | "add", _] | [.., "headers", _] => hide_in_template,
        [.., "when" | "body" | "status" | "expression" | "always" | "access_log"]
        | [.., "expression", "value"]
        | [.., "response_body", "reserve" | "value"]
        | ["policies", "consumer" | "groups"] => hide_in_expression,
        [.., "path"] | [.., "path", _] => hide_in_path,
        [.., "url"] => literals::hide_in_request_url,
        _ => hide_in_urls,
    };
    hide(text)
}

/// Returns a violation for each value in `spec` that contains [`HIDDEN`]. `path` is the path of
/// `spec`.
pub(crate) fn hidden(path: &str, spec: &Value) -> Vec<Violation> {
    match spec {
        Value::Object(fields) => {
            fields.iter().flat_map(|(name, value)| hidden(&format!("{path}.{name}"), value)).collect()
        }
        Value::Array(items) => {
            let items = items.iter().enumerate();
            items.flat_map(|(index, value)| hidden(&format!("{path}[{index}]"), value)).collect()
        }
        Value::String(text) if text.contains(HIDDEN) => {
            let message =
                format!("`{HIDDEN}` is a placeholder. Write the credential, or export again as operator.");
            vec![Violation { path: path.to_owned(), message }]
        }
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn names_of_credentials_are_recognised() {
        for name in
            ["Authorization", "x-api-key", "X-ApiKey", "PHPSESSID-token", "x_auth_user", "sid", "sessionid"]
        {
            assert!(is_credential(name), "{name}");
        }
        for name in ["x-author", "x-inside", "x-shipping-region", "x-keyboard", "accept", "x-design"] {
            assert!(!is_credential(name), "{name}");
        }
    }

    #[test]
    fn values_are_hidden_whatever_their_names_are_and_the_structure_stays() {
        let route = json!({
            "match": [{"path": {"regex": "/a?b=c"}, "headers": {"set": {"exact": "%"}, "a": {"present": true}}}],
            "request": {
                "headers": {"remove": ["authorization"], "set": {"secret": "%", "x-user": "{caller.subject}"}},
                "path": {"full": "/a/{request.params.id}?b=%"},
            },
            "compose": {"steps": {"query": {
                "upstream": "u",
                "query": {"remove": "%"},
                "body": "{'client': '%'}",
                "default": {"a": ["%"]},
            }}},
            "respond": {"status": 200, "headers": {"a": "%"}, "body": "%"},
        });
        let policy = json!({
            "type": "any",
            "request": {"when": "a == '%'", "edit": {"set": {"path": "'%'"}, "rename": {"body": "a"}}},
            "client": {"id": "a", "secret": "name"},
            "url": "https://%@a.example/b?%",
            "keys": {"set": {"keys": [{"kty": "EC", "d": "%"}]}},
        });
        let sink = json!({"headers": {"a": "%", "b": {"secret": "name"}}, "logs": {"headers": ["a"]}});
        let upstream = json!({"headers": {"a": "{hush}", "b": {"secret": "name", "prefix": "Bearer "}}});
        let mut shown = upstream.clone();
        hide(Kind::Upstream, &mut shown);
        assert_eq!(shown, json!({"headers": {"a": HIDDEN, "b": upstream["headers"]["b"]}}));
        for (kind, spec) in [(Kind::Route, route), (Kind::Policy, policy), (Kind::Sink, sink)] {
            let with = |text| serde_json::from_str::<Value>(&spec.to_string().replace('%', text)).unwrap();
            let mut shown = with("hush");
            hide(kind, &mut shown);
            assert_eq!(shown, with(HIDDEN));
        }
    }

    #[test]
    fn a_token_in_the_path_of_a_url_is_hidden() {
        let url = |token: &str| format!("https://keycloak-prod-7:8443/keys/{token}/jwks");
        let mut policy = json!({"keys": {"url": url("x7Kq2hushhushhush")}});
        hide(Kind::Policy, &mut policy);
        assert_eq!(policy["keys"]["url"], url(HIDDEN));
    }

    #[test]
    fn not_every_hidden_value_is_an_evident_credential() {
        let has = |name: &str, value: &str| {
            has_evident_credential(Kind::Route, json!({"request": {"headers": {"set": {name: value}}}}))
        };
        assert!(has("x-api-key", "a") && has("x-a", "Bearer a") && has("x-a", "Basic a"));
        assert!(!has("x-team", "blue") && !has("authorization", "{caller.subject}"));
    }

    #[test]
    fn each_placeholder_is_a_violation() {
        let spec = json!({"a": [{"b": format!("/x?token={HIDDEN}")}, "c"], "d": HIDDEN});
        let paths: Vec<String> = hidden("routes.r", &spec).into_iter().map(|one| one.path).collect();
        assert_eq!(paths, ["routes.r.a[0].b", "routes.r.d"]);
    }
}
