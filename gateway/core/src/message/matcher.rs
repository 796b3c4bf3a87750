//! The compiled conditions of a route, apart from the host. They can also explain why a request
//! does not match.

use std::borrow::Cow;

use base::percent;
use http::{HeaderMap, HeaderName, Method};
use model::{
    cluster::Role,
    route::{Listener, Match, Scheme, ValueMatch},
};
use regex::Regex;
use smallvec::SmallVec;

use super::{
    pattern::{Coverage, PathPattern},
    reading::Reading,
};
use crate::{message::forwarded, support::violations::Violations};

/// The maximum memory for one compiled regular expression, in bytes.
const REGEX_BYTES_MAX: usize = 1 << 20;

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
        let connection_scheme = match self.listener {
            Listener::Proxy => Scheme::Http,
            Listener::ProxyTls => Scheme::Https,
        };
        let reported = if self.is_trusted {
            forwarded::scheme(headers)
        } else {
            None
        };
        reported.unwrap_or(connection_scheme)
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
    methods: SmallVec<[Method; 1]>,
    headers: Box<[(HeaderName, ValueMatcher)]>,
    query: Box<[(Box<str>, ValueMatcher)]>,
}

/// A condition for a header or query parameter.
#[derive(Debug)]
enum ValueMatcher {
    Exact(Box<str>),
    Regex(Box<Regex>),
    Present(bool),
}

impl CompiledMatch {
    /// Compiles a match. `scheme` limits it to requests with this scheme. `is_raw` is true for a
    /// route with `raw_path`.
    pub fn compile(
        spec: &Match,
        scheme: Option<Scheme>,
        is_raw: bool,
        path: &str,
        violations: &mut Violations,
    ) -> Option<Self> {
        let before = violations.len();
        let pattern = PathPattern::compile(
            spec.path.as_ref(),
            is_raw,
            &format!("{path}.path"),
            violations,
        );
        let mut methods = SmallVec::with_capacity(spec.methods.len());
        for (index, method) in spec.methods.iter().enumerate() {
            match Method::from_bytes(method.as_bytes()) {
                Ok(method) => methods.push(method),
                Err(_) => violations.add(
                    format!("{path}.methods[{index}]"),
                    format!("{method:?} is not a valid method"),
                ),
            }
        }

        let mut headers = Vec::with_capacity(spec.headers.len());
        for (name, value) in &spec.headers {
            let header_path = format!("{path}.headers.{name}");
            let value = ValueMatcher::compile(value, &header_path, violations);
            match HeaderName::from_bytes(name.as_bytes()) {
                Ok(name) => headers.extend(value.map(|value| (name, value))),
                Err(_) => {
                    violations.add(header_path, format!("{name:?} is not a valid header name"))
                }
            }
        }

        let mut query = Vec::with_capacity(spec.query.len());
        for (name, value) in &spec.query {
            let value = ValueMatcher::compile(value, &format!("{path}.query.{name}"), violations);
            query.extend(value.map(|value| (name.as_str().into(), value)));
        }
        if violations.len() > before {
            return None;
        }

        let listener = spec.listener;
        let port = spec.port;
        let has_connection = scheme.is_some() || listener.is_some() || port.is_some();
        let has_more =
            has_connection || !(methods.is_empty() && headers.is_empty() && query.is_empty());
        let others = has_more.then(|| {
            let headers = headers.into();
            let query = query.into();
            Box::new(OtherConditions {
                scheme,
                listener,
                port,
                methods,
                headers,
                query,
            })
        });
        Some(Self {
            path: pattern?,
            others,
        })
    }

    /// Returns the rank of this match among matches with an equally specific host and path. Lower
    /// ranks are tried first. Scheme, listener and port count only with `counts_connection`.
    pub fn rank(&self, counts_connection: bool) -> impl Ord + use<> {
        use std::cmp::Reverse;
        let rank = |others: &OtherConditions| {
            let has = [
                others.scheme.is_some(),
                others.listener.is_some(),
                others.port.is_some(),
            ];
            let connection = has
                .into_iter()
                .filter(|has| *has && counts_connection)
                .count();
            let headers = others.headers.len();
            let query = others.query.len();
            (
                Reverse(connection),
                others.methods.is_empty(),
                Reverse(headers),
                Reverse(query),
            )
        };
        self.others
            .as_deref()
            .map_or((Reverse(0), true, Reverse(0), Reverse(0)), rank)
    }

    /// True if all conditions apart from host and path are met in this reading of the request.
    pub fn matches_other_conditions(&self, head: &Head<'_>, reading: &Reading) -> bool {
        self.others
            .as_ref()
            .is_none_or(|others| others.matches(head, reading))
    }

    /// Returns whether none, some or all requests meet the conditions apart from host and path,
    /// given this method (`None` for any), any query, and the headers and connection of `head`.
    pub fn coverage(&self, method: Option<&Method>, head: &Head<'_>) -> Coverage {
        let Some(others) = &self.others else {
            return Coverage::All;
        };
        let has_method = if others.methods.is_empty() {
            Some(true)
        } else {
            method.map(|own| others.methods.contains(own))
        };
        match has_method {
            Some(false) => Coverage::None,
            _ if !others.matches_sender(head, &Reading::default()) => Coverage::None,
            Some(true) if others.query.is_empty() => Coverage::All,
            _ => Coverage::Part,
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
        let mut words = if others.methods.is_empty() {
            String::new()
        } else {
            others.describe_methods() + " "
        };
        words.push_str(&self.path.to_string());
        if let Some(scheme) = others.scheme {
            words.push_str(&format!(" scheme {}", scheme.as_str()));
        }
        if let Some(listener) = others.listener {
            words.push_str(&format!(" listener {}", listener.as_str()));
        }
        if let Some(port) = others.port {
            words.push_str(&format!(" port {port}"));
        }
        for (name, value) in &others.headers {
            words.push_str(&format!(
                " header {name} {}",
                value.describe(name.as_str(), role)
            ));
        }
        for (name, value) in &others.query {
            words.push_str(&format!(" query {name} {}", value.describe(name, role)));
        }
        words
    }
}

impl OtherConditions {
    fn matches(&self, head: &Head<'_>, reading: &Reading) -> bool {
        let has_method = || {
            let method = reading.method(head.method.as_str(), head.query, head.headers);
            self.methods.iter().any(|want| want.as_str() == method)
        };
        let mut query = self.query.iter();
        (self.methods.is_empty() || has_method())
            && self.matches_sender(head, reading)
            && query
                .all(|(name, value)| value.matches(reading.parameter(head.query, name).as_deref()))
    }

    /// True if the conditions for the connection and the headers are met.
    fn matches_sender(&self, head: &Head<'_>, reading: &Reading) -> bool {
        self.listener
            .is_none_or(|want| want == head.arrival.listener)
            && self.port.is_none_or(|want| want == head.arrival.port)
            && self
                .scheme
                .is_none_or(|want| want == head.arrival.scheme(head.headers))
            && self.headers.iter().all(|(name, value)| {
                value.matches(reading.header(head.headers, name.as_str()).as_deref())
            })
    }

    fn explain_mismatch(&self, head: &Head<'_>, role: Role) -> Option<String> {
        let scheme = head.arrival.scheme(head.headers);
        let listener = head.arrival.listener;
        if let Some(want) = self.scheme.filter(|want| *want != scheme) {
            return Some(format!(
                "scheme: want {}, have {}",
                want.as_str(),
                scheme.as_str()
            ));
        }
        if let Some(want) = self.listener.filter(|want| *want != listener) {
            return Some(format!(
                "listener: want {}, have {}",
                want.as_str(),
                listener.as_str()
            ));
        }
        if let Some(want) = self.port.filter(|want| *want != head.arrival.port) {
            return Some(format!("port: want {want}, have {}", head.arrival.port));
        }
        if !self.methods.is_empty() && !self.methods.contains(head.method) {
            return Some(format!(
                "method: want {}, have {}",
                self.describe_methods(),
                head.method
            ));
        }

        let reading = Reading::default();
        for (name, value) in &self.headers {
            let have = reading.header(head.headers, name.as_str());
            if !value.matches(have.as_deref()) {
                let want = value.describe(name.as_str(), role);
                return Some(format!(
                    "header {name}: want {want}, have {}",
                    format_value(have)
                ));
            }
        }

        for (name, value) in &self.query {
            let have = reading.parameter(head.query, name);
            if !value.matches(have.as_deref()) {
                let want = value.describe(name, role);
                return Some(format!(
                    "query {name}: want {want}, have {}",
                    format_value(have)
                ));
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
    fn compile(spec: &ValueMatch, path: &str, violations: &mut Violations) -> Option<Self> {
        Some(match spec {
            ValueMatch::Exact(text) => Self::Exact(text.as_str().into()),
            ValueMatch::Regex(text) => Self::Regex(Box::new(regex(text, path, violations)?)),
            ValueMatch::Present(present) => Self::Present(*present),
        })
    }

    fn matches(&self, have: Option<&[u8]>) -> bool {
        match self {
            Self::Exact(want) => have == Some(want.as_bytes()),
            Self::Regex(regex) => have
                .and_then(|have| std::str::from_utf8(have).ok())
                .is_some_and(|have| regex.is_match(have)),
            Self::Present(want) => have.is_some() == *want,
        }
    }

    /// Describes the condition for this header or query parameter. Values are hidden from viewers,
    /// and from everybody if the name suggests a credential.
    fn describe(&self, name: &str, role: Role) -> String {
        match self {
            Self::Exact(_) | Self::Regex(_)
                if !role.may_see_values() || model::credential::is_credential(name) =>
            {
                "(hidden)".to_owned()
            }
            Self::Exact(want) => format!("{want:?}"),
            Self::Regex(regex) => format!("regex {}", original_regex(regex)),
            Self::Present(true) => "any".to_owned(),
            Self::Present(false) => "none".to_owned(),
        }
    }
}

/// Compiles a regular expression that must match the whole string.
pub fn regex(text: &str, path: &str, violations: &mut Violations) -> Option<Regex> {
    // The expression must also be valid alone: `)(` is valid only inside the group below.
    let mut alone = regex::RegexBuilder::new(text);
    let alone = alone
        .size_limit(REGEX_BYTES_MAX)
        .nest_limit(model::check::REGEX_LEVELS_MAX)
        .build();
    let whole = alone.and_then(|_| {
        regex::RegexBuilder::new(&format!(r"\A(?:{text})\z"))
            .size_limit(REGEX_BYTES_MAX)
            .build()
    });
    whole
        .map_err(|error| violations.add(path.to_owned(), model::check::regex_error(text, &error)))
        .ok()
}

/// Returns the regular expression without the parts that [`regex`] has added.
pub(crate) fn original_regex(regex: &Regex) -> &str {
    let whole = regex.as_str();
    whole
        .strip_prefix(r"\A(?:")
        .and_then(|rest| rest.strip_suffix(r")\z"))
        .unwrap_or(whole)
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
        .into_iter()
        .flat_map(|query| query.split('&'))
        .filter_map(move |pair| {
            let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
            (*percent::decode_form(key) == *name.as_bytes() && !pair.is_empty())
                .then(|| percent::decode_form(value))
        })
}

fn format_value(have: Option<Cow<'_, [u8]>>) -> String {
    have.map_or_else(
        || "none".to_owned(),
        |have| format!("{:?}", String::from_utf8_lossy(&have)),
    )
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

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
                HeaderValue::from_str(value).unwrap(),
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
