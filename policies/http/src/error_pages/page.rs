//! Error pages in several formats, with placeholders for details of the error.

use std::fmt::Write;

use base::html;
use http::{HeaderValue, StatusCode};
use policy::Violations;
use schemars::JsonSchema;
use serde::Deserialize;

/// The formats of a page.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    Json,
    Text,
    Html,
}

impl Format {
    /// All formats, in the order of the enum. If a client accepts several equally, it gets the
    /// first. Browsers explicitly ask for HTML, so it comes last.
    pub(super) const ALL: [Self; 3] = [Self::Json, Self::Text, Self::Html];

    pub(super) fn content_type(self) -> HeaderValue {
        HeaderValue::from_static(match self {
            Self::Json => "application/json",
            Self::Text => "text/plain; charset=utf-8",
            Self::Html => "text/html; charset=utf-8",
        })
    }
}

/// A page in one or more formats. The client's `Accept` header decides which one it gets.
/// `{{status}}`, `{{title}}`, `{{code}}` and `{{request_id}}` are replaced.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(inline)]
pub(super) struct PageSpec {
    /// The page as JSON.
    #[schemars(length(max = 16_384), extend("x-text" = "plain"))]
    json: Option<String>,
    /// The page as plain text.
    #[schemars(length(max = 16_384), extend("x-text" = "plain"))]
    text: Option<String>,
    /// The page as HTML.
    #[schemars(length(max = 16_384), extend("x-text" = "plain"))]
    html: Option<String>,
}

/// A page, by format.
#[derive(Debug)]
pub(super) struct Page([Option<Box<[Piece]>>; Format::ALL.len()]);

/// A part of a page: fixed text, or a placeholder.
#[derive(Debug)]
enum Piece {
    Text(Box<str>),
    Status,
    Title,
    Code,
    RequestId,
}

/// The values for a page's placeholders.
pub(super) struct PlaceholderValues<'a> {
    pub(super) status: StatusCode,
    pub(super) code: &'a str,
    pub(super) request_id: &'a str,
}

impl PageSpec {
    pub(super) fn compile(self, path: &str, violations: &mut Violations) -> Option<Page> {
        if self.json.is_none() && self.text.is_none() && self.html.is_none() {
            violations.add(path.to_owned(), "needs html, json or text".to_owned());
            return None;
        }

        let mut compile = |field: &str, text: Option<String>| match parse_template(&text?) {
            Ok(pieces) => Some(pieces),
            Err(error) => {
                violations.add(format!("{path}.{field}"), error);
                None
            }
        };
        // In the order of `Format`, which indexes the array.
        Some(Page([
            compile("json", self.json),
            compile("text", self.text),
            compile("html", self.html),
        ]))
    }
}

/// Splits the text at its placeholders, which are names in double braces.
fn parse_template(text: &str) -> Result<Box<[Piece]>, String> {
    let mut pieces = Vec::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once("{{") {
        let Some((name, after)) = split_placeholder(after) else {
            // Other double braces are text: JSON can contain them too.
            pieces.push(Piece::Text(format!("{before}{{{{").into()));
            rest = after;
            continue;
        };

        let placeholder = match name {
            "status" => Piece::Status,
            "title" => Piece::Title,
            "code" => Piece::Code,
            "request_id" => Piece::RequestId,
            _ => {
                return Err(format!(
                    "{{{{{name}}}}} is not a placeholder: use status, title, code or request_id"
                ));
            }
        };
        pieces.extend([Piece::Text(before.into()), placeholder]);
        rest = after;
    }
    pieces.push(Piece::Text(rest.into()));
    Ok(pieces.into())
}

/// Splits the text after `{{` into the name of a placeholder and the text after `}}`.
fn split_placeholder(text: &str) -> Option<(&str, &str)> {
    let (inner, rest) = text.split_once("}}")?;
    let name = inner.trim();
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte == b'_';
    if name.is_empty() || !name.bytes().all(is_allowed) {
        return None;
    }
    Some((name, rest))
}

impl Page {
    pub(super) fn has(&self, format: Format) -> bool {
        self.0[format as usize].is_some()
    }

    /// Renders the page in this format, and escapes the placeholder values accordingly.
    pub(super) fn render(&self, format: Format, values: &PlaceholderValues<'_>) -> Option<String> {
        let pieces = self.0[format as usize].as_deref()?;
        let mut text = String::new();
        for piece in pieces {
            match piece {
                Piece::Text(piece) => text.push_str(piece),
                Piece::Status => text.push_str(values.status.as_str()),
                Piece::Title => escape(
                    values.status.canonical_reason().unwrap_or("Error"),
                    format,
                    &mut text,
                ),
                Piece::Code => escape(values.code, format, &mut text),
                Piece::RequestId => escape(values.request_id, format, &mut text),
            }
        }
        Some(text)
    }
}

/// Escapes a placeholder value. A request id is client-controlled if a trusted proxy has accepted
/// it.
fn escape(value: &str, format: Format, output: &mut String) {
    if format == Format::Html {
        output.push_str(&html::escape(value));
        return;
    }
    for character in value.chars() {
        match (format, character) {
            (Format::Json, '"' | '\\') => output.extend(['\\', character]),
            (Format::Json, control) if control.is_control() => {
                // Writing to a `String` can't fail.
                let _ = write!(output, "\\u{:04x}", u32::from(control));
            }
            (_, other) => output.push(other),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(format: &str, text: &str) -> Result<Page, Vec<String>> {
        let mut violations = Violations::default();
        let spec = serde_json::json!({format: text});
        let page = serde_json::from_value::<PageSpec>(spec)
            .unwrap()
            .compile("p", &mut violations);
        let wrong: Vec<String> = violations
            .into_vec()
            .into_iter()
            .map(|found| found.message)
            .collect();
        page.filter(|_| wrong.is_empty()).ok_or(wrong)
    }

    const EVIL: PlaceholderValues<'_> = PlaceholderValues {
        status: StatusCode::NOT_FOUND,
        code: "no_route",
        request_id: "<a href='\\\"'>&",
    };

    #[test]
    fn facts_are_inserted_and_escaped() {
        let html = page(
            "html",
            "<h1>{{status}} {{ title }}</h1>{{code}}<p id=\"{{request_id}}\">{{",
        )
        .unwrap();
        assert_eq!(
            html.render(Format::Html, &EVIL).unwrap(),
            "<h1>404 Not Found</h1>no_route<p id=\"&lt;a href=&#39;\\&quot;&#39;&gt;&amp;\">{{"
        );

        let json = page(
            "json",
            r#"{"a":{"b":{"id":"{{request_id}}","s":{{status}}}}}"#,
        )
        .unwrap();
        let text = json.render(Format::Json, &EVIL).unwrap();
        let read: serde_json::Value = serde_json::from_str(&text).unwrap();
        assert_eq!(
            read,
            serde_json::json!({"a": {"b": {"id": EVIL.request_id, "s": 404}}})
        );
        assert!(json.render(Format::Html, &EVIL).is_none());
    }

    #[test]
    fn unknown_placeholders_are_rejected() {
        assert!(page("html", "{{path}}").unwrap_err()[0].contains("path"));
        assert!(page("text", "{{ {{}} {{Status}} }}").is_ok());
    }
}
