//! Invents the parts of requests: hosts, paths, and values that meet the conditions of a match.

use base::percent::encode_component;
use gateway_core::message::{
    forwarded::X_FORWARDED_PROTO,
    matcher::{Arrival, Head},
    pattern::PathPattern,
};
use http::{HeaderMap, HeaderName, HeaderValue};
use model::route::{Listener, Match, Scheme, ValueMatch, class_contains};
use regex_syntax::hir::{Hir, HirKind};

use crate::search::upstream_mapping::translate;

/// The host of requests for routes without hosts (RFC 6761, section 6.4).
const ANY_HOST: &str = "any.invalid";
/// The value of path variables, and of headers and parameters that only need to be present.
pub(crate) const ANY_VALUE: &str = "1";
/// The maximum size of the text for a repetition in a regular expression.
const EXAMPLE_BYTES_MAX: usize = 1_024;
/// A path segment that no config is likely to name.
pub(crate) const RARE_VALUE: &str = "x-1.y";

/// Describes an invented request, as `GET api.example/admin with header x-beta`. The values of
/// headers and parameters are left out, because they can be secret.
pub(crate) fn describe(head: &Head<'_>) -> String {
    let host = if head.host == ANY_HOST { "" } else { head.host };
    let mut text = format!("{} {host}{}", head.method, head.path);
    for name in head
        .headers
        .keys()
        .filter(|name| **name != X_FORWARDED_PROTO)
    {
        text += &format!(" with header {name}");
    }
    let pairs = head.query.unwrap_or_default().split('&');
    for (name, _) in pairs.filter_map(|pair| pair.split_once('=')) {
        text += &format!(" with parameter {name}");
    }
    if head.arrival.scheme(head.headers) == Scheme::Http {
        text += " over plain HTTP";
    }
    if head.arrival.port != 0 {
        text += &format!(" on port {}", head.arrival.port);
    }
    text
}

/// Returns a host that fits an exact name, a wildcard, or the empty pattern for all hosts.
pub(crate) fn example_host(pattern: &str) -> String {
    if pattern.is_empty() {
        ANY_HOST.to_owned()
    } else {
        pattern.replace('*', "any").to_ascii_lowercase()
    }
}

/// Returns a simple path for a pattern. A regex with assertions may not match it.
pub(crate) fn example_path(pattern: &PathPattern) -> Option<String> {
    let text = pattern.text();
    let mut path = match pattern {
        PathPattern::Exact(_) | PathPattern::Prefix(_) => text.to_owned(),
        // Translating an empty path fills every variable with `ANY_VALUE`.
        PathPattern::Template(_) => translate("", text, text)?,
        PathPattern::Regex(_) => matching_text(text)?,
    };
    // A leading `.*` must match the first slash.
    if !path.starts_with('/') {
        path.insert(0, '/');
    }
    Some(path)
}

/// Returns paths that differ from this one in a segment: as a whole, or in its last character.
pub(crate) fn with_other_segments(path: &str) -> impl Iterator<Item = String> {
    let segments: Vec<&str> = path.split('/').collect();
    (0..segments.len())
        .rev()
        .filter_map(move |index| {
            let mut similar = segments[index].to_owned();
            let last = match similar.pop()? {
                '7' => '8',
                '0'..='9' => '7',
                'q' => 'z',
                _ => 'q',
            };
            similar.push(last);
            Some([RARE_VALUE, &similar].map(|other| {
                [&segments[..index], &[other], &segments[index + 1..]]
                    .concat()
                    .join("/")
            }))
        })
        .flatten()
}

/// Returns the prefix and a path below it, because an exact route may take the prefix itself.
pub(crate) fn paths_with_prefix(prefix: &str) -> Vec<String> {
    let prefix = prefix.trim_end_matches('/');
    let itself = if prefix.is_empty() { "/" } else { prefix };
    vec![itself.to_owned(), format!("{prefix}/{ANY_VALUE}")]
}

/// The parts of a request, besides its method, host and path, that a match can have conditions for.
pub(crate) struct ConditionValues {
    pub(crate) headers: HeaderMap,
    pub(crate) query: String,
    pub(crate) arrival: Arrival,
}

/// Returns values that meet the conditions of a match, or `None` if no value is found for one.
pub(crate) fn meet_conditions(matcher: &Match) -> Option<ConditionValues> {
    let mut headers = HeaderMap::new();
    for (name, condition) in &matcher.headers {
        if let ExampleValue::Present(value) = matching_value(condition)? {
            let name = HeaderName::from_bytes(name.as_bytes()).ok()?;
            let value = HeaderValue::from_bytes(value.as_bytes()).ok()?;
            headers.try_append(name, value).ok()?;
        }
    }

    let mut pairs = Vec::new();
    for (name, condition) in &matcher.query {
        if let ExampleValue::Present(value) = matching_value(condition)? {
            let name = encode_component(name);
            pairs.push(format!("{name}={}", encode_component(&value)));
        }
    }

    let listener = match matcher.listener {
        Some(listener) => listener,
        None if matcher.scheme == Some(Scheme::Http) => Listener::Proxy,
        None => Listener::ProxyTls,
    };

    let mut arrival = Arrival {
        listener,
        port: matcher.port.unwrap_or_default(),
        is_trusted: false,
    };

    // With a trusted proxy, each scheme is possible on each listener.
    if let Some(scheme) = matcher.scheme {
        let mut names = matcher.headers.keys();
        if names.any(|name| name.eq_ignore_ascii_case(X_FORWARDED_PROTO.as_str())) {
            arrival.is_trusted = arrival.scheme(&headers) != scheme;
        } else {
            arrival.is_trusted = true;
            let value = HeaderValue::from_static(scheme.as_str());
            headers.try_insert(X_FORWARDED_PROTO, value).ok()?;
        }
    }
    Some(ConditionValues {
        headers,
        query: pairs.join("&"),
        arrival,
    })
}

/// How a header or query parameter meets its condition.
enum ExampleValue {
    Present(String),
    Absent,
}

/// Returns a value that meets a condition, or `None` if none is found.
fn matching_value(condition: &ValueMatch) -> Option<ExampleValue> {
    match condition {
        ValueMatch::Exact(value) => Some(ExampleValue::Present(value.clone())),
        ValueMatch::Present(true) => Some(ExampleValue::Present(ANY_VALUE.to_owned())),
        ValueMatch::Present(false) => Some(ExampleValue::Absent),
        ValueMatch::Regex(regex) => matching_text(regex).map(ExampleValue::Present),
    }
}

/// Returns a short text that a regular expression matches, apart from assertions such as `\b`.
fn matching_text(regex: &str) -> Option<String> {
    example(&base::regex::parse(regex).ok()?)
}

fn example(hir: &Hir) -> Option<String> {
    match hir.kind() {
        HirKind::Empty | HirKind::Look(_) => Some(String::new()),
        HirKind::Literal(literal) => String::from_utf8(literal.0.to_vec()).ok(),
        HirKind::Class(class) => {
            let mut bytes = (b'a'..=b'z').chain(b'0'..=b'~').chain(b' '..b'0');
            let byte = bytes.find(|byte| class_contains(class, *byte))?;
            Some(char::from(byte).to_string())
        }
        HirKind::Repetition(repetition) => {
            let text = example(&repetition.sub)?;
            let count = repetition.min.max(1) as usize;
            (text.len().saturating_mul(count) <= EXAMPLE_BYTES_MAX).then(|| text.repeat(count))
        }
        HirKind::Capture(capture) => example(&capture.sub),
        HirKind::Concat(parts) => parts.iter().map(example).collect(),
        HirKind::Alternation(choices) => choices.iter().find_map(example),
    }
}
