//! The media types that are compressed.

use base::media_type;
use http::HeaderValue;
use policy::Violations;

/// The types that are compressed by default: all kinds of text. Images, videos, archives and most
/// fonts are already compressed.
const DEFAULT_TYPES: [&str; 19] = [
    "text/*",
    "+json",
    "+xml",
    "+yaml",
    "application/json",
    "application/x-ndjson",
    "application/json-seq",
    "application/javascript",
    "application/x-javascript",
    "application/xml",
    "application/yaml",
    "application/graphql",
    "application/wasm",
    "application/vnd.ms-fontobject",
    "font/ttf",
    "font/otf",
    "image/bmp",
    "image/x-icon",
    "image/vnd.microsoft.icon",
];
/// gRPC compresses its messages itself. Another compression would hide their boundaries.
const GRPC: &[u8] = b"application/grpc";

/// A list of media types.
#[derive(Debug)]
pub(super) struct Types(Box<[Type]>);

#[derive(Debug)]
enum Type {
    /// `*/*`.
    Any,
    /// `text/*`, stored as `text/`.
    Group(Box<[u8]>),
    /// `+json` (RFC 6839).
    Suffix(Box<[u8]>),
    Exact(Box<[u8]>),
}

impl Types {
    pub(super) fn default_types() -> Self {
        let types = DEFAULT_TYPES.iter().filter_map(|text| Type::read(text));
        Self(types.collect())
    }

    pub(super) fn compile(texts: &[String], path: &str, violations: &mut Violations) -> Self {
        let parse = |text: &str| {
            Type::read(text).ok_or_else(|| {
                format!("{text:?} is not a media type: write text/html, text/*, +json or */*")
            })
        };
        Self(violations.parse_each(path, texts, parse).into())
    }

    /// True if a body with this `Content-Type` should be compressed.
    pub(super) fn matches(&self, content_type: &HeaderValue) -> bool {
        let essence = media_type::essence(content_type.as_bytes());
        !starts_with_ignoring_case(essence, GRPC)
            && self.0.iter().any(|pattern| pattern.matches(essence))
    }
}

fn starts_with_ignoring_case(text: &[u8], prefix: &[u8]) -> bool {
    text.get(..prefix.len())
        .is_some_and(|beginning| beginning.eq_ignore_ascii_case(prefix))
}

fn ends_with_ignoring_case(text: &[u8], suffix: &[u8]) -> bool {
    text.len()
        .checked_sub(suffix.len())
        .is_some_and(|start| text[start..].eq_ignore_ascii_case(suffix))
}

/// True if the text can be a type, a subtype or a suffix.
fn is_token(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"!#$&^_.+-".contains(&byte);
    !text.is_empty() && text.bytes().all(is_allowed)
}

impl Type {
    fn read(text: &str) -> Option<Self> {
        if let Some(suffix) = text.strip_prefix('+') {
            return is_token(suffix).then(|| Self::Suffix(text.as_bytes().into()));
        }
        match text.split_once('/')? {
            ("*", "*") => Some(Self::Any),
            (kind, "*") => {
                is_token(kind).then(|| Self::Group(format!("{kind}/").into_bytes().into()))
            }
            (kind, subtype) => {
                (is_token(kind) && is_token(subtype)).then(|| Self::Exact(text.as_bytes().into()))
            }
        }
    }

    fn matches(&self, essence: &[u8]) -> bool {
        match self {
            Self::Any => essence.contains(&b'/'),
            Self::Group(kind) => starts_with_ignoring_case(essence, kind),
            Self::Suffix(suffix) => ends_with_ignoring_case(essence, suffix),
            Self::Exact(exact) => essence.eq_ignore_ascii_case(exact),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_compressed_and_compressed_formats_are_not() {
        let types = Types::default_types();
        assert_eq!(types.0.len(), DEFAULT_TYPES.len());
        for (kind, takes) in [
            ("text/html; charset=utf-8", true),
            ("TEXT/CSS", true),
            ("text/event-stream", true),
            ("application/json", true),
            ("application/problem+json", true),
            ("image/svg+xml;a=b", true),
            ("application/wasm", true),
            ("image/png", false),
            ("application/zip", false),
            ("application/octet-stream", false),
            ("font/woff2", false),
            ("application/grpc", false),
            ("application/grpc-web+json", false),
            ("json", false),
            ("", false),
        ] {
            assert_eq!(
                types.matches(&HeaderValue::from_static(kind)),
                takes,
                "{kind}"
            );
        }
    }

    #[test]
    fn a_policy_can_list_its_own_types() {
        let mut violations = Violations::default();
        let types = |list: &[&str], violations: &mut Violations| {
            let list: Vec<String> = list.iter().map(|text| (*text).to_owned()).collect();
            Types::compile(&list, "t", violations)
        };
        let own = types(&["application/x-own", "model/*", "+cbor"], &mut violations);
        for (kind, takes) in [
            ("application/x-own", true),
            ("model/gltf+json", true),
            ("a/b+CBOR", true),
            ("text/html", false),
        ] {
            assert_eq!(
                own.matches(&HeaderValue::from_static(kind)),
                takes,
                "{kind}"
            );
        }

        let all = types(&["*/*"], &mut violations);
        assert!(all.matches(&HeaderValue::from_static("image/png")));
        assert!(!all.matches(&HeaderValue::from_static("application/grpc+proto")));
        assert_eq!(violations.len(), 0);

        types(&["text", "*/html", "a/b c", "+"], &mut violations);
        let paths: Vec<String> = violations
            .into_vec()
            .into_iter()
            .map(|found| found.path)
            .collect();
        assert_eq!(paths, ["t[0]", "t[1]", "t[2]", "t[3]"]);
    }
}
