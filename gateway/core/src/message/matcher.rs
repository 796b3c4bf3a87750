//! The compiled conditions of a route, apart from the host. They can also explain why a request
//! does not match.
//!
//! Targets may interpret an ambiguous request, such as `?a=1&a=2`, in several ways. So methods,
//! headers and parameters are matched in one [`Reading`] at a time.

use std::{borrow::Cow, cmp::Reverse};

use base::{
    percent,
    regex::{Extent, Regex},
};
use http::{HeaderMap, HeaderName, Method};
use model::{
    cluster::Role,
    route::{Listener, Match, Scheme, ValueMatch},
};
use smallvec::SmallVec;

use super::{
    pattern::{Coverage, PathPattern},
    reading::Reading,
};
use crate::{message::forwarded, support::violations::Violations};

/// The parts of a request on which its route depends.
#[derive(Debug, Clone, Copy)]
pub struct Head<'a> {
    /// The method of the request.
    pub method: &'a Method,
    /// The host in lower case without port, as returned by `crate::message::host::canonical`.
    pub host: &'a str,
    /// The path, as returned by [`crate::message::path::normalise`].
    pub path: &'a str,
    /// The query without its `?`.
    pub query: Option<&'a str>,
    /// The headers.
    pub headers: &'a HeaderMap,
    /// How the request arrived.
    pub arrival: Arrival,
}

/// How a request arrived at the gateway.
#[derive(Debug, Clone, Copy)]
pub struct Arrival {
    /// The listener that accepted the connection.
    pub listener: Listener,
    /// The port of the listener.
    pub port: u16,
    /// True if the peer is a trusted proxy. Its `X-Forwarded-Proto` header is then the scheme.
    pub is_trusted: bool,
}

impl Arrival {
    /// A request without TLS from a client that is not a trusted proxy.
    pub const PLAIN: Self = Self {
        listener: Listener::Proxy,
        port: 80,
        is_trusted: false,
    };

    /// Returns the scheme of the URL that the client requested.
    pub fn scheme(self, headers: &HeaderMap) -> Scheme {
        if self.is_trusted
            && let Some(reported) = forwarded::scheme(headers)
        {
            return reported;
        }
        match self.listener {
            Listener::Proxy => Scheme::Http,
            Listener::ProxyTls => Scheme::Https,
        }
    }
}

/// A compiled match of a route.
#[derive(Debug)]
pub struct CompiledMatch {
    /// The condition for the path.
    pub path: PathPattern,
    /// All other conditions. Boxed because most matches have none, which makes them smaller.
    others: Option<Box<OtherConditions>>,
}

/// The conditions apart from host and path.
#[derive(Debug)]
struct OtherConditions {
    scheme: Option<Scheme>,
    listener: Option<Listener>,
    port: Option<u16>,
    methods: SmallVec<Method, 1>,
    headers: Box<[(HeaderName, ValueMatcher)]>,
    query: Box<[(Box<str>, ValueMatcher)]>,
}

/// A condition for a header or query parameter.
#[derive(Debug)]
enum ValueMatcher {
    Exact(Box<str>),
    Regex(Box<Regex>),
    /// The header or parameter must be present (`true`) or absent (`false`).
    Present(bool),
}

/// How specific a match is. The fields are compared in this order, and the lowest rank wins.
#[derive(Default, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    connection_conditions: Reverse<usize>,
    has_methods: Reverse<bool>,
    header_conditions: Reverse<usize>,
    query_conditions: Reverse<usize>,
}

impl CompiledMatch {
    /// Compiles a match. `scheme` limits it to requests with this scheme. `is_raw` is true for a
    /// route with `raw_path`. Violations are reported below `config_path`.
    pub fn compile(
        spec: &Match,
        scheme: Option<Scheme>,
        is_raw: bool,
        config_path: &str,
        violations: &mut Violations,
    ) -> Option<Self> {
        let earlier_violations = violations.len();
        let pattern = PathPattern::compile(
            spec.path.as_ref(),
            is_raw,
            &format!("{config_path}.path"),
            violations,
        );
        let others = OtherConditions::compile(spec, scheme, config_path, violations);
        if violations.len() > earlier_violations {
            return None;
        }

        Some(Self {
            path: pattern?,
            others: (!others.is_empty()).then(|| Box::new(others)),
        })
    }

    /// Returns the rank of this match among matches with an equally specific host and path. Lower
    /// ranks are tried first. Scheme, listener and port count only with `counts_connection`.
    pub fn rank(&self, counts_connection: bool) -> impl Ord + use<> {
        let Some(others) = &self.others else {
            return Rank::default();
        };
        let connection_conditions = if counts_connection {
            others.connection_conditions()
        } else {
            0
        };
        Rank {
            connection_conditions: Reverse(connection_conditions),
            has_methods: Reverse(!others.methods.is_empty()),
            header_conditions: Reverse(others.headers.len()),
            query_conditions: Reverse(others.query.len()),
        }
    }

    /// True if all conditions apart from host and path are met in this reading of the request.
    pub fn matches_other_conditions(&self, head: &Head<'_>, reading: &Reading) -> bool {
        self.others
            .as_ref()
            .is_none_or(|others| others.matches(head, reading))
    }

    /// Returns how many of a set of requests meet the conditions apart from host and path: none,
    /// some or all. The requests have this method (`None` for any), any query, and the headers and
    /// connection of `head`.
    pub fn coverage(&self, method: Option<&Method>, head: &Head<'_>) -> Coverage {
        let Some(others) = &self.others else {
            return Coverage::All;
        };
        let method_coverage = match method {
            _ if others.methods.is_empty() => Coverage::All,
            Some(method) if others.methods.contains(method) => Coverage::All,
            Some(_) => return Coverage::None,
            None => Coverage::Part,
        };

        if !others.matches_connection_and_headers(head, &Reading::default()) {
            Coverage::None
        } else if others.query.is_empty() {
            method_coverage
        } else {
            Coverage::Part
        }
    }

    /// Returns the methods of the match. An empty list stands for all methods.
    pub fn methods(&self) -> &[Method] {
        self.others.as_ref().map_or(&[], |others| &*others.methods)
    }

    /// Explains the first condition that is not met, apart from the host. Returns `None` if all are
    /// met.
    pub fn explain_mismatch(&self, head: &Head<'_>, role: Role) -> Option<String> {
        if !self.path.matches(head.path) {
            return Some(format!("path: want {}, have {}", self.path, head.path));
        }
        self.others.as_ref()?.explain_mismatch(head, role)
    }

    /// Describes the match, for example `GET prefix /orders`.
    pub fn describe(&self, role: Role) -> String {
        let Some(others) = &self.others else {
            return self.path.to_string();
        };

        let mut parts = Vec::new();
        if !others.methods.is_empty() {
            parts.push(others.describe_methods());
        }
        parts.push(self.path.to_string());
        if let Some(scheme) = others.scheme {
            parts.push(format!("scheme {}", scheme.as_str()));
        }
        if let Some(listener) = others.listener {
            parts.push(format!("listener {}", listener.as_str()));
        }
        if let Some(port) = others.port {
            parts.push(format!("port {port}"));
        }
        for (name, matcher) in &others.headers {
            let condition = matcher.describe(name.as_str(), role);
            parts.push(format!("header {name} {condition}"));
        }
        for (name, matcher) in &others.query {
            let condition = matcher.describe(name, role);
            parts.push(format!("query {name} {condition}"));
        }
        parts.join(" ")
    }
}

impl OtherConditions {
    /// Compiles the conditions. Invalid conditions are reported, and left out.
    fn compile(
        spec: &Match,
        scheme: Option<Scheme>,
        config_path: &str,
        violations: &mut Violations,
    ) -> Self {
        let mut methods = SmallVec::with_capacity(spec.methods.len());
        for (index, method) in spec.methods.iter().enumerate() {
            match Method::from_bytes(method.as_bytes()) {
                Ok(method) => methods.push(method),
                Err(_) => violations.add(
                    format!("{config_path}.methods[{index}]"),
                    format!("{method:?} is not a valid method"),
                ),
            }
        }

        let mut headers = Vec::with_capacity(spec.headers.len());
        for (name, value) in &spec.headers {
            let config_path = format!("{config_path}.headers.{name}");
            let matcher = ValueMatcher::compile(value, &config_path, violations);
            let Ok(header) = HeaderName::from_bytes(name.as_bytes()) else {
                violations.add(config_path, format!("{name:?} is not a valid header name"));
                continue;
            };
            if let Some(matcher) = matcher {
                headers.push((header, matcher));
            }
        }

        let mut query = Vec::with_capacity(spec.query.len());
        for (name, value) in &spec.query {
            let config_path = format!("{config_path}.query.{name}");
            if let Some(matcher) = ValueMatcher::compile(value, &config_path, violations) {
                query.push((name.as_str().into(), matcher));
            }
        }

        Self {
            scheme,
            listener: spec.listener,
            port: spec.port,
            methods,
            headers: headers.into_boxed_slice(),
            query: query.into_boxed_slice(),
        }
    }

    fn is_empty(&self) -> bool {
        self.connection_conditions() == 0
            && self.methods.is_empty()
            && self.headers.is_empty()
            && self.query.is_empty()
    }

    /// Counts the conditions for the scheme, the listener and the port.
    fn connection_conditions(&self) -> usize {
        let conditions = [
            self.scheme.is_some(),
            self.listener.is_some(),
            self.port.is_some(),
        ];
        conditions.into_iter().filter(|is_set| *is_set).count()
    }

    fn matches(&self, head: &Head<'_>, reading: &Reading) -> bool {
        self.matches_method(head, reading)
            && self.matches_connection_and_headers(head, reading)
            && self.matches_query(head, reading)
    }

    fn matches_method(&self, head: &Head<'_>, reading: &Reading) -> bool {
        if self.methods.is_empty() {
            return true;
        }
        let method = reading.method(head.method.as_str(), head.query, head.headers);
        self.methods
            .iter()
            .any(|expected| expected.as_str() == method)
    }

    fn matches_connection_and_headers(&self, head: &Head<'_>, reading: &Reading) -> bool {
        self.matches_connection(head) && self.matches_headers(head, reading)
    }

    fn matches_connection(&self, head: &Head<'_>) -> bool {
        let arrival = head.arrival;
        let matches_listener = self
            .listener
            .is_none_or(|expected| expected == arrival.listener);
        let matches_port = self.port.is_none_or(|expected| expected == arrival.port);
        if !matches_listener || !matches_port {
            return false;
        }
        self.scheme
            .is_none_or(|expected| expected == arrival.scheme(head.headers))
    }

    fn matches_headers(&self, head: &Head<'_>, reading: &Reading) -> bool {
        self.headers.iter().all(|(name, matcher)| {
            let value = reading.header(head.headers, name.as_str());
            matcher.matches(value.as_deref())
        })
    }

    fn matches_query(&self, head: &Head<'_>, reading: &Reading) -> bool {
        self.query.iter().all(|(name, matcher)| {
            let value = reading.parameter(head.query, name);
            matcher.matches(value.as_deref())
        })
    }

    /// Explains the first unmet condition for the scheme, the listener or the port.
    fn explain_connection_mismatch(&self, head: &Head<'_>) -> Option<String> {
        let scheme = head.arrival.scheme(head.headers);
        let listener = head.arrival.listener;
        if let Some(expected) = self.scheme.filter(|expected| *expected != scheme) {
            return Some(format!(
                "scheme: want {}, have {}",
                expected.as_str(),
                scheme.as_str()
            ));
        }
        if let Some(expected) = self.listener.filter(|expected| *expected != listener) {
            return Some(format!(
                "listener: want {}, have {}",
                expected.as_str(),
                listener.as_str()
            ));
        }
        if let Some(expected) = self.port.filter(|expected| *expected != head.arrival.port) {
            return Some(format!("port: want {expected}, have {}", head.arrival.port));
        }
        None
    }

    fn explain_mismatch(&self, head: &Head<'_>, role: Role) -> Option<String> {
        if let Some(mismatch) = self.explain_connection_mismatch(head) {
            return Some(mismatch);
        }
        if !self.methods.is_empty() && !self.methods.contains(head.method) {
            return Some(format!(
                "method: want {}, have {}",
                self.describe_methods(),
                head.method
            ));
        }

        let reading = Reading::default();
        for (name, matcher) in &self.headers {
            let actual = reading.header(head.headers, name.as_str());
            if !matcher.matches(actual.as_deref()) {
                let expected = matcher.describe(name.as_str(), role);
                let actual = format_value(actual);
                return Some(format!("header {name}: want {expected}, have {actual}"));
            }
        }

        for (name, matcher) in &self.query {
            let actual = reading.parameter(head.query, name);
            if !matcher.matches(actual.as_deref()) {
                let expected = matcher.describe(name, role);
                let actual = format_value(actual);
                return Some(format!("query {name}: want {expected}, have {actual}"));
            }
        }
        None
    }

    fn describe_methods(&self) -> String {
        self.methods
            .iter()
            .map(Method::as_str)
            .collect::<Vec<_>>()
            .join("|")
    }
}

impl ValueMatcher {
    fn compile(spec: &ValueMatch, config_path: &str, violations: &mut Violations) -> Option<Self> {
        Some(match spec {
            ValueMatch::Exact(text) => Self::Exact(text.as_str().into()),
            ValueMatch::Regex(text) => Self::Regex(Box::new(regex(text, config_path, violations)?)),
            ValueMatch::Present(present) => Self::Present(*present),
        })
    }

    fn matches(&self, actual: Option<&[u8]>) -> bool {
        match self {
            Self::Exact(expected) => actual == Some(expected.as_bytes()),
            // An invalid byte must not hide a value from `.*bot.*`.
            Self::Regex(regex) => {
                actual.is_some_and(|actual| regex.is_match(&String::from_utf8_lossy(actual)))
            }
            Self::Present(expected) => actual.is_some() == *expected,
        }
    }

    /// Describes the condition for this header or query parameter. Values are hidden from viewers,
    /// and from everybody if the name suggests a credential.
    fn describe(&self, name: &str, role: Role) -> String {
        let is_hidden = !role.may_see_values() || model::credential::is_credential(name);
        match self {
            Self::Exact(_) | Self::Regex(_) if is_hidden => "(hidden)".to_owned(),
            Self::Exact(expected) => format!("{expected:?}"),
            Self::Regex(regex) => format!("regex {}", regex.as_str()),
            Self::Present(true) => "any".to_owned(),
            Self::Present(false) => "none".to_owned(),
        }
    }
}

/// Compiles a regular expression that must match the whole string.
pub fn regex(text: &str, config_path: &str, violations: &mut Violations) -> Option<Regex> {
    match Regex::new(text, Extent::Whole) {
        Ok(regex) => Some(regex),
        Err(error) => {
            violations.add(
                config_path.to_owned(),
                model::check::regex_error(text, &error),
            );
            None
        }
    }
}

/// Returns the first value of a query parameter, decoded like a form (`+` is a space). This is for
/// values that only the gateway uses. Decisions about parameters that a target also reads need a
/// [`Reading`].
pub fn parameter<'a>(query: Option<&'a str>, name: &str) -> Option<Cow<'a, [u8]>> {
    parameters(query, name).next()
}

/// Returns the decoded values of all query parameters with this name.
pub fn parameters<'a>(query: Option<&'a str>, name: &str) -> impl Iterator<Item = Cow<'a, [u8]>> {
    query
        .unwrap_or_default()
        .split('&')
        .filter(|pair| !pair.is_empty())
        .map(|pair| pair.split_once('=').unwrap_or((pair, "")))
        .filter(move |&(key, _)| *percent::decode_form(key) == *name.as_bytes())
        .map(|(_, value)| percent::decode_form(value))
}

fn format_value(actual: Option<Cow<'_, [u8]>>) -> String {
    match actual {
        Some(value) => format!("{:?}", String::from_utf8_lossy(&value)),
        None => "none".to_owned(),
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    fn explain_mismatch(
        spec: &str,
        method: &str,
        path: &str,
        query: Option<&str>,
        headers: &[(&str, &str)],
    ) -> Option<String> {
        let mut violations = Violations::default();
        let spec: Match = serde_json::from_str(spec).unwrap();
        let compiled =
            CompiledMatch::compile(&spec, spec.scheme, false, "m", &mut violations).unwrap();
        let mut map = HeaderMap::new();
        for (name, value) in headers {
            map.try_append(
                HeaderName::from_bytes(name.as_bytes()).unwrap(),
                base::header_value::from_text(*value).unwrap(),
            )
            .unwrap();
        }

        let method = Method::from_bytes(method.as_bytes()).unwrap();
        let arrival = Arrival {
            listener: Listener::Proxy,
            port: 80,
            is_trusted: true,
        };
        let head = Head {
            method: &method,
            host: "h",
            path,
            query,
            headers: &map,
            arrival,
        };
        let mismatch = compiled.explain_mismatch(&head, Role::Operator);
        assert_eq!(
            mismatch.is_none(),
            compiled.path.matches(path)
                && compiled.matches_other_conditions(&head, &Reading::default())
        );
        mismatch
    }

    #[test]
    fn an_invalid_byte_does_not_hide_a_value_from_a_regex() {
        let spec = r#"{"query":{"a":{"regex":".*bot.*"}}}"#;
        assert_eq!(
            explain_mismatch(spec, "GET", "/", Some("a=bot%FF"), &[]),
            None
        );
    }

    #[test]
    fn each_unmet_condition_is_explained() {
        let spec = r#"{"methods":["GET","POST"]}"#;
        assert_eq!(explain_mismatch(spec, "GET", "/", None, &[]), None);
        assert_eq!(
            explain_mismatch(spec, "PUT", "/", None, &[]).unwrap(),
            "method: want GET|POST, have PUT"
        );

        let spec = r#"{"headers":{"X-Beta":{"exact":"1"}}}"#;
        assert_eq!(
            explain_mismatch(spec, "GET", "/", None, &[("x-beta", "1")]),
            None
        );
        assert_eq!(
            explain_mismatch(spec, "GET", "/", None, &[]).unwrap(),
            "header x-beta: want \"1\", have none"
        );

        let twice = explain_mismatch(spec, "GET", "/", None, &[("x-beta", "1"), ("x-beta", "2")]);
        assert_eq!(twice.unwrap(), "header x-beta: want \"1\", have \"1, 2\"");
        let spec = r#"{"headers":{"X-Api-Key":{"exact":"hush"}}}"#;
        assert_eq!(
            explain_mismatch(spec, "GET", "/", None, &[]).unwrap(),
            "header x-api-key: want (hidden), have none"
        );

        let spec = r#"{"scheme":"https","listener":"proxy"}"#;
        assert_eq!(
            explain_mismatch(spec, "GET", "/", None, &[("x-forwarded-proto", "https")]),
            None
        );
        assert_eq!(
            explain_mismatch(spec, "GET", "/", None, &[]).unwrap(),
            "scheme: want https, have http"
        );

        let listener = explain_mismatch(r#"{"listener":"proxy-tls"}"#, "GET", "/", None, &[]);
        assert_eq!(listener.unwrap(), "listener: want proxy-tls, have proxy");
        let spec =
            r#"{"headers":{"a":{"regex":"v[0-9]+"},"b":{"present":true},"c":{"present":false}}}"#;
        assert_eq!(
            explain_mismatch(spec, "GET", "/", None, &[("a", "v12"), ("b", "")]),
            None
        );
        assert!(
            explain_mismatch(spec, "GET", "/", None, &[("a", "xv12"), ("b", "")])
                .unwrap()
                .contains("regex v[0-9]+")
        );
        assert!(
            explain_mismatch(spec, "GET", "/", None, &[("a", "v1")])
                .unwrap()
                .starts_with("header b: want any")
        );
        assert!(
            explain_mismatch(spec, "GET", "/", None, &[("a", "v1"), ("b", ""), ("c", "")])
                .is_some()
        );
    }

    #[test]
    fn the_first_value_of_a_query_parameter_is_decoded() {
        let spec = r#"{"query":{"a b":{"exact":"c d"}}}"#;
        for (query, matches) in [
            (Some("a+b=c%20d"), true),
            (Some("x&a%20b=c+d&a+b=no"), true),
            (Some("a+b=no&a+b=c+d"), false),
            (Some("A+b=c+d"), false),
            (Some("a+b"), false),
            (None, false),
        ] {
            assert_eq!(
                explain_mismatch(spec, "GET", "/", query, &[]).is_none(),
                matches,
                "{query:?}"
            );
        }
        assert_eq!(&*percent::decode_form("%zz%4"), b"%zz%4");
        assert_eq!(
            explain_mismatch(
                r#"{"query":{"a":{"present":true}}}"#,
                "GET",
                "/",
                Some("a"),
                &[]
            ),
            None
        );
    }

    #[test]
    fn invalid_matches_are_reported_with_their_paths() {
        let mut violations = Violations::default();
        let text = r#"{"path":{"regex":")("},"methods":["G T"],"headers":{"a b":{"exact":"x"},"c":{"regex":"("}}}"#;
        let spec: Match = serde_json::from_str(text).unwrap();
        assert!(CompiledMatch::compile(&spec, None, false, "m", &mut violations).is_none());

        let paths: Vec<String> = violations
            .into_vec()
            .into_iter()
            .map(|violation| violation.path)
            .collect();
        assert_eq!(
            paths,
            [
                "m.path.regex",
                "m.methods[0]",
                "m.headers.a b",
                "m.headers.c"
            ]
        );
    }
}
