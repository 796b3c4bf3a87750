//! The view of a request that expressions get, and owned copies of it.
//!
//! A *fact* is a variable that expressions can read, such as `request.path`. Facts such as
//! `request.headers` are maps, whose *entries* are looked up by a key.

use std::{borrow::Cow, net::IpAddr, str};

use base::clock::Timestamp;
use expression::{EvalError, Name, Value};
use gateway_core::message::{pattern::PathPattern, reading::Reading, secrets::AddedSecrets};
use http::{
    HeaderMap, HeaderValue, Method,
    header::{COOKIE, HOST},
};
use model::route::Labels;

use super::{Fact, fact};
use crate::{Exchange, caller::Caller, directory::LabelSource};

/// The cost of searching one byte of a query or of cookies, in bytes of a plain string. Parsing
/// many short pairs is slower than scanning a string of the same length.
const PAIR_BYTE_COST: usize = 8;
/// The cost of searching one header, in the same unit.
const HEADER_COST: usize = 32;

/// The parts of a request that expressions can read.
#[derive(Debug, Clone, Copy)]
pub struct RequestView<'r> {
    /// The method.
    pub method: &'r Method,
    /// `http` or `https`.
    pub scheme: &'static str,
    /// The normalized host.
    pub host: &'r str,
    /// The normalized path.
    pub path: &'r str,
    /// The query, without the `?`.
    pub query: Option<&'r str>,
    /// The request headers.
    pub headers: &'r HeaderMap,
    /// The headers and parameters that have stored secrets. For expressions, they are missing.
    pub secrets: &'r AddedSecrets,
    /// The variables of the path template.
    pub params: Params<'r>,
    /// The client's address. `None` if a trusted proxy reports something that is not an address.
    pub address: Option<IpAddr>,
    /// The id of the request.
    pub id: Option<&'r HeaderValue>,
    /// The caller, once a policy has identified it.
    pub caller: Option<&'r Caller<'r>>,
    /// Where the labels of the caller's consumer are.
    pub labels: LabelSource<'r>,
    /// The present time.
    pub now: Timestamp,
}

/// The variables of the path template that a request has matched.
#[derive(Debug, Clone, Copy)]
pub enum Params<'r> {
    /// The path pattern.
    Pattern(&'r PathPattern),
    /// The names and the encoded values.
    Values(&'r [(Box<str>, String)]),
}

impl Params<'_> {
    /// Copies the names and the encoded values. `path` is the path of the request.
    fn to_values(self, path: &str) -> Vec<(Box<str>, String)> {
        match self {
            Self::Pattern(pattern) => pattern
                .variables(path)
                .into_iter()
                .map(|(name, value)| (name.into(), value.to_owned()))
                .collect(),
            Self::Values(values) => values.to_vec(),
        }
    }
}

impl RequestView<'_> {
    /// Returns a fact that has a single value. For maps, see [`entry`](Self::entry).
    pub fn value(&self, fact: Fact) -> Option<Value> {
        match fact {
            Fact::Method => Some(self.method.as_str().into()),
            Fact::Scheme => Some(self.scheme.into()),
            Fact::Host => Some(self.host.into()),
            Fact::Port => Some(i64::from(self.port()).into()),
            Fact::Authority => Some(self.authority().to_ascii_lowercase().into()),
            Fact::Path => Some(self.path.into()),
            Fact::QueryString => {
                let query = self.query.unwrap_or_default();
                Some(self.secrets.visible_query(query).into())
            }
            Fact::Address => Some(self.address?.to_string().into()),
            Fact::Id => Some(self.id?.to_str().ok()?.into()),
            Fact::Caller(fact) => self.caller?.fact(fact),
            Fact::CallerLabels => {
                let labels = self.caller_labels().into_iter().flatten();
                let members = labels.map(|(name, text)| (name.as_str(), Value::from(&**text)));
                Some(Value::object(members))
            }
            Fact::Now => i64::try_from(self.now.as_secs()).ok().map(Value::from),
            _ => None,
        }
    }

    fn caller_labels(&self) -> Option<&Labels> {
        self.labels.find(self.caller?.consumer.as_ref()?)
    }

    /// Returns the `Host` header, or an empty string.
    fn authority(&self) -> &str {
        self.headers
            .get(HOST)
            .and_then(|host| host.to_str().ok())
            .unwrap_or_default()
    }

    /// Returns the port of the URL that the client requested.
    fn port(&self) -> u16 {
        let explicit_port = self
            .authority()
            .rsplit_once(':')
            .and_then(|(_, port)| port.parse().ok());
        let default_port = if self.scheme == "https" { 443 } else { 80 };
        explicit_port.unwrap_or(default_port)
    }

    /// Returns a header, a cookie, a query parameter or a variable of the path, in the first
    /// reading of the request. Expressions that decide about it need a
    /// [`Decision`](super::Decision).
    ///
    /// # Errors
    ///
    /// Fails if the value is not UTF-8.
    pub fn entry(&self, fact: Fact, key: &str) -> Result<Option<Value>, EvalError> {
        if matches!(fact, Fact::Headers) && key.eq_ignore_ascii_case("host") {
            // A reading strips the port from `Host`, but links need it.
            return Ok(super::header(self.headers, "host"));
        }
        self.entry_in(&Reading::default(), fact, key)
    }

    /// Returns the [`entry`](Self::entry) in this reading of the request.
    pub(super) fn entry_in(
        &self,
        reading: &Reading,
        fact: Fact,
        key: &str,
    ) -> Result<Option<Value>, EvalError> {
        // Hiding stored secrets may need a copy, so do that only for the part that is read.
        let query = match self.query {
            Some(query) if fact == Fact::Query => Some(self.secrets.visible_query(query)),
            _ => None,
        };
        let headers = match fact {
            Fact::Headers | Fact::Cookies => self.secrets.visible_headers(self.headers),
            _ => Cow::Borrowed(self.headers),
        };

        let bytes = match fact {
            Fact::Query => reading.parameter(query.as_deref(), key),
            // A reading needs the name in lower case. Allocate only if it is not.
            Fact::Headers if key.bytes().any(|byte| byte.is_ascii_uppercase()) => {
                reading.header(&headers, &key.to_ascii_lowercase())
            }
            Fact::Headers => reading.header(&headers, key),
            Fact::Cookies => reading.cookie(&headers, key),
            Fact::Params => self
                .variable(key)
                .and_then(|encoded| reading.variable(key, encoded)),
            _ => None,
        };
        let Some(bytes) = bytes.or_else(|| self.hidden_entry(fact, key)) else {
            return Ok(None);
        };

        let text =
            str::from_utf8(&bytes).map_err(|_| EvalError::invalid("the value is not UTF-8"))?;
        Ok(Some(text.into()))
    }

    /// Returns a credential that a policy has removed from the query or the headers.
    fn hidden_entry(&self, fact: Fact, key: &str) -> Option<Cow<'_, [u8]>> {
        let hidden = &self.caller?.hidden;
        match fact {
            Fact::Query => hidden.parameter(key),
            Fact::Headers => hidden.header(key).map(Cow::Borrowed),
            _ => None,
        }
    }

    /// Returns the encoded value of a variable of the path.
    fn variable(&self, key: &str) -> Option<&str> {
        match self.params {
            Params::Pattern(pattern) => pattern.variable(key, self.path),
            Params::Values(values) => values
                .iter()
                .find(|(name, _)| **name == *key)
                .map(|(_, value)| value.as_str()),
        }
    }

    /// Estimates the cost of [`entry`](Self::entry), as the length of a string to scan.
    pub fn search_size(&self, fact: Fact) -> usize {
        match fact {
            Fact::Query => self
                .query
                .map_or(0, str::len)
                .saturating_mul(PAIR_BYTE_COST),
            Fact::Headers => self.headers.len().saturating_mul(HEADER_COST),
            Fact::Cookies => self
                .headers
                .get_all(COOKIE)
                .iter()
                .map(|line| line.len() * PAIR_BYTE_COST)
                .sum(),
            Fact::Params => self.path.len(),
            _ => 0,
        }
    }
}

/// The parts of a request that a set of expressions reads, so that [`RequestCopy`] can skip the
/// others. Parts that are cheap to copy are not listed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct FactSet {
    host: bool,
    authority: bool,
    path: bool,
    query: bool,
    headers: bool,
    params: bool,
    id: bool,
    caller: bool,
    labels: bool,
}

impl FactSet {
    /// Returns the facts that these variables need.
    pub fn of<'n>(names: impl IntoIterator<Item = &'n Name>) -> Self {
        let mut facts = Self::default();
        for name in names {
            match fact(name) {
                // The query and the headers can override the method.
                Some(Fact::Method) => {
                    facts.query = true;
                    facts.headers = true;
                }
                Some(Fact::Host) => facts.host = true,
                Some(Fact::Path) => facts.path = true,
                Some(Fact::Port | Fact::Authority) => facts.authority = true,
                Some(Fact::Query | Fact::QueryString) => facts.query = true,
                Some(Fact::Id) => facts.id = true,
                Some(Fact::Headers | Fact::Cookies) => facts.headers = true,
                Some(Fact::Params) => facts.params = true,
                Some(Fact::Caller(_)) => facts.caller = true,
                Some(Fact::CallerLabels) => {
                    facts.caller = true;
                    facts.labels = true;
                }
                _ => {}
            }
        }
        facts
    }
}

/// An owned copy of the request parts that expressions read, for later or for another thread.
#[derive(Debug, Clone)]
pub struct RequestCopy {
    method: Method,
    scheme: &'static str,
    host: Box<str>,
    path: Box<str>,
    query: Option<Box<str>>,
    headers: HeaderMap,
    params: Vec<(Box<str>, String)>,
    address: Option<IpAddr>,
    id: Option<HeaderValue>,
    caller: Option<Caller<'static>>,
    labels: Labels,
    now: Timestamp,
}

impl RequestCopy {
    /// Copies these facts about a request, and its method. The copy has no stored secrets.
    pub fn new(request: &RequestView<'_>, facts: FactSet) -> Self {
        let mut copy = Self {
            method: request.method.clone(),
            scheme: request.scheme,
            host: Box::default(),
            path: Box::default(),
            query: None,
            headers: HeaderMap::new(),
            params: Vec::new(),
            address: request.address,
            id: None,
            caller: None,
            labels: Labels::new(),
            now: request.now,
        };

        let secrets = request.secrets;
        if facts.host {
            copy.host = request.host.into();
        }
        if facts.path {
            copy.path = request.path.into();
        }
        if facts.query
            && let Some(query) = request.query
        {
            copy.query = Some(secrets.visible_query(query).into());
        }
        if facts.params {
            copy.params = request.params.to_values(request.path);
        }
        if facts.headers {
            copy.headers = secrets.visible_headers(request.headers).into_owned();
        } else if facts.authority
            && let Some(host) = request.headers.get(HOST)
        {
            copy.headers = HeaderMap::from_iter([(HOST, host.clone())]);
        }
        if facts.id {
            copy.id = request.id.cloned();
        }
        // Credentials that a policy has removed are kept in the caller: see `hidden_entry`.
        if facts.caller || facts.headers || facts.query {
            copy.caller = request.caller.map(Caller::detached);
        }
        if facts.labels
            && let Some(labels) = request.caller_labels()
        {
            copy.labels.clone_from(labels);
        }
        copy
    }

    /// Returns the request for expressions.
    pub fn view(&self) -> RequestView<'_> {
        RequestView {
            method: &self.method,
            scheme: self.scheme,
            host: &self.host,
            path: &self.path,
            query: self.query.as_deref(),
            headers: &self.headers,
            secrets: AddedSecrets::NONE,
            params: Params::Values(&self.params),
            address: self.address,
            id: self.id.as_ref(),
            caller: self.caller.as_ref(),
            labels: LabelSource::Copy(&self.labels),
            now: self.now,
        }
    }
}

impl Exchange<'_> {
    /// Limits the exchange to the consumers of the route's owner. A host calls this after the
    /// policies, before the route's own expressions read the request.
    pub fn enter_route(&mut self) {
        self.directory.owner = self.directory.owner_of(self.route);
    }

    /// Returns the request for expressions.
    pub fn view(&self) -> RequestView<'_> {
        RequestView {
            method: self.method,
            scheme: self.arrival.scheme(self.headers).as_str(),
            host: self.host,
            path: self.path,
            query: self.query.as_deref(),
            headers: self.headers,
            secrets: &self.hooks.secrets,
            params: Params::Pattern(self.pattern),
            address: self.client.exact(),
            id: Some(self.id),
            caller: self.caller.as_ref(),
            labels: self.directory.labels(),
            now: self.now,
        }
    }
}

#[cfg(test)]
mod tests {
    use expression::{Facts, Program};
    use gateway_core::support::violations::Violations;
    use model::Name as ObjectName;

    use super::*;
    use crate::facts::{MessageFacts, request_scope};

    #[test]
    fn a_copy_has_what_the_expressions_read() {
        let spec = serde_json::from_str(r#"{"template":"/a/{id}"}"#).unwrap();
        let pattern =
            PathPattern::compile(Some(&spec), false, "p", &mut Violations::default()).unwrap();
        let headers = HeaderMap::from_iter([
            (http::header::ACCEPT, "x".parse().unwrap()),
            (HOST, "h:8443".parse().unwrap()),
        ]);
        let id = HeaderValue::from_static("id");
        let name = |text: &str| ObjectName::new(text).unwrap();
        let caller = Caller {
            consumer: Some(name("c")),
            groups: vec![name("g")].into(),
            ..Caller::default()
        };
        let labels = Labels::from([(name("customer"), "4711".into())]);
        let request = RequestView {
            method: &Method::PUT,
            scheme: "https",
            host: "h",
            path: "/a/7",
            query: Some("q=1"),
            headers: &headers,
            secrets: AddedSecrets::NONE,
            params: Params::Pattern(&pattern),
            address: Some([192, 0, 2, 1].into()),
            id: Some(&id),
            caller: Some(&caller),
            labels: LabelSource::Copy(&labels),
            now: Timestamp::from_secs(3),
        };
        for text in [
            "request.method + request.scheme",
            "request.host",
            "request.port",
            "request.authority",
            "request.path",
            "request.query_string",
            "request.address",
            "request.id",
            "request.query.q",
            "request.headers.accept",
            "request.params.id",
            "caller.consumer",
            "caller.groups",
            "caller.labels.customer",
            "now",
        ] {
            let program = Program::compile(text, request_scope()).unwrap();
            let run = |request| {
                program
                    .run(&MessageFacts::head(request), 100)
                    .map(|value| value.to_json())
            };
            let copy = RequestCopy::new(&request, FactSet::of(program.names()));
            assert_eq!(run(copy.view()).unwrap(), run(request).unwrap(), "{text}");
            let again = RequestCopy::new(&copy.view(), FactSet::of(program.names()));
            assert_eq!(run(again.view()).unwrap(), run(request).unwrap(), "{text}");
        }

        let copy = RequestCopy::new(&request, FactSet::default());
        assert!(
            copy.headers.is_empty() && copy.caller.is_none(),
            "nothing is copied that nobody reads"
        );

        let program = Program::compile("caller.consumer", request_scope()).unwrap();
        let copy = RequestCopy::new(&request, FactSet::of(program.names()));
        assert!(copy.labels.is_empty());
    }

    #[test]
    fn searching_a_long_query_costs_more() {
        let program = Program::compile(
            "lists.range(100).all(i, !has(request.query.x))",
            request_scope(),
        )
        .unwrap();
        let run = |query: &str| {
            let request = RequestView {
                method: &Method::GET,
                scheme: "http",
                host: "h",
                path: "/",
                query: Some(query),
                headers: &HeaderMap::new(),
                secrets: AddedSecrets::NONE,
                params: Params::Values(&[]),
                address: None,
                id: None,
                caller: None,
                labels: LabelSource::None,
                now: Timestamp::EPOCH,
            };
            let mut left = 1_000_000;
            let facts = MessageFacts::head(request);
            assert!(facts.search_size(&program.names()[0]) >= query.len());
            program.run(&facts, &mut left).unwrap();
            1_000_000 - left
        };
        assert!(run(&"a&".repeat(5_000)) > 100 * run("a"));
    }
}
