//! Compiles the fixed responses of `respond`.
//!
//! From an entry of `upstreams`, gRPC clients get a 5xx as `UNAVAILABLE`, and 504 as
//! `DEADLINE_EXCEEDED`.

use bytes::Bytes;
use gateway_core::{
    message::{changes, header_map},
    support::violations::Violations,
};
use http::{HeaderMap, HeaderValue, StatusCode, header};
use model::route::{Respond, ResponseChanges};
use serde_json::Value;

/// The tags by which browsers recognize a page without a type (WHATWG MIME Sniffing, section 7.1).
const HTML_TAGS: [&str; 17] = [
    "!doctype", "!--", "a", "b", "body", "br", "div", "font", "h1", "head", "html", "iframe", "p",
    "script", "style", "table", "title",
];

/// A fixed response.
#[derive(Debug)]
pub struct CompiledResponse {
    /// The status, from 200 to 599.
    pub status: StatusCode,
    /// The headers.
    pub headers: HeaderMap,
    /// The body.
    pub body: Bytes,
}

impl CompiledResponse {
    /// Compiles the field `respond` of the route or split at `path`. With `is_type_added`, the
    /// body gets no default type: see [`adds_type`].
    pub(super) fn compile(
        spec: &Respond,
        is_type_added: bool,
        path: &str,
        violations: &mut Violations,
    ) -> Option<Self> {
        let mut headers = HeaderMap::new();
        // Nothing is lost here, because validation in `model` rejects more headers than this.
        for (name, value) in spec.headers.iter().take(header_map::CONFIGURED_MAX) {
            let location = format!("{path}.respond.headers.{name}");
            if let Some((name, value)) = changes::header(name, value, location, violations) {
                headers.insert(name, value);
            }
        }
        let has_type = is_type_added || headers.contains_key(header::CONTENT_TYPE);
        if !spec.body.is_empty() && !has_type {
            let content_type = HeaderValue::from_static(default_type(&spec.body));
            headers.insert(header::CONTENT_TYPE, content_type);
        }

        let status = StatusCode::from_u16(spec.status).ok()?;
        Some(Self {
            status,
            headers,
            body: Bytes::copy_from_slice(spec.body.as_bytes()),
        })
    }
}

/// True if these changes add a `Content-Type`, which a default type would duplicate.
pub(super) fn adds_type(changes: &ResponseChanges) -> bool {
    let mut names = changes.headers.add.keys();
    names.any(|name| name.eq_ignore_ascii_case(header::CONTENT_TYPE.as_str()))
}

/// Returns the type as which clients read this body if it has no `Content-Type`.
fn default_type(body: &str) -> &'static str {
    let body = body.trim_ascii_start();
    // A text such as `42` is valid JSON, but probably meant as plain text.
    let is_json = body.starts_with(['{', '[']) && serde_json::from_str::<Value>(body).is_ok();
    if is_json {
        return "application/json";
    }

    let is_tag_end = |c: char| c == '>' || c.is_ascii_whitespace();
    let first_tag = body
        .strip_prefix('<')
        .and_then(|markup| markup.split_once(is_tag_end))
        .map(|(tag, _)| tag.to_ascii_lowercase());
    match first_tag.as_deref() {
        Some("?xml") => "application/xml",
        Some(tag) if HTML_TAGS.contains(&tag) => "text/html; charset=utf-8",
        _ => "text/plain; charset=utf-8",
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn content_type(spec: Value) -> Option<HeaderValue> {
        let spec: Respond = serde_json::from_value(spec).unwrap();
        let mut compiled = CompiledResponse::compile(&spec, false, "", &mut Violations::default())?;
        compiled.headers.remove(header::CONTENT_TYPE)
    }

    #[test]
    fn a_body_is_text_unless_it_is_a_document_of_another_type() {
        let text = "text/plain; charset=utf-8";
        let html = "text/html; charset=utf-8";
        for (body, expected) in [
            ("Contact: mailto:security@a.example\n", text),
            ("42", text),
            ("[notice] back at noon", text),
            ("<ann@a.example> can help", text),
            ("<none>", text),
            (" {\"ok\": true}\n", "application/json"),
            ("[]", "application/json"),
            ("\n<!DOCTYPE html>\n<p>Hi", html),
            ("<h1>Back at noon</h1>", html),
            ("<?xml version=\"1.0\"?><a/>", "application/xml"),
        ] {
            let found = content_type(json!({"status": 200, "body": body}));
            assert_eq!(found.unwrap(), expected, "{body}");
        }
    }

    #[test]
    fn a_type_that_the_route_adds_is_the_only_one() {
        let spec: Respond = serde_json::from_value(json!({"status": 200, "body": "a"})).unwrap();
        for (name, has_default) in [("Content-Type", false), ("x-type", true)] {
            let changes = json!({"headers": {"add": {name: "text/css"}}});
            let changes: ResponseChanges = serde_json::from_value(changes).unwrap();
            let mut violations = Violations::default();
            let fixed = CompiledResponse::compile(&spec, adds_type(&changes), "", &mut violations);
            let headers = fixed.unwrap().headers;
            assert_eq!(headers.contains_key(header::CONTENT_TYPE), has_default);
        }
    }

    #[test]
    fn a_configured_type_stays_and_an_empty_body_gets_none() {
        let headers = json!({"Content-Type": "text/csv"});
        let found = content_type(json!({"status": 200, "headers": headers, "body": "[]"}));
        assert_eq!(found.unwrap(), "text/csv");
        assert_eq!(content_type(json!({"status": 200})), None);
    }
}
