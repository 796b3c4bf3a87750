//! The intermediate representation of routes, shared by all import formats.
//!
//! A rule with a [`Problem`] is *closed*: it still takes its requests, but responds with 501 or
//! forwards them to the old gateway. So they can't reach a route with fewer checks.

use std::collections::BTreeMap;

use model::HostPattern;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use crate::{SourcePosition, field::put, host, path::Path, report::Origin, text::literal};

/// The maximum `max_age` of the policy `cors`, in seconds.
pub(crate) const CORS_AGE_MAX_S: u64 = 86_400;

/// A route of another gateway.
#[derive(Debug, Clone, Default)]
pub(crate) struct Rule {
    /// The preferred name of the route. It is changed if already taken.
    pub(crate) name: String,
    pub(crate) position: SourcePosition,
    /// The rules whose findings also apply to this one, such as the rule of an nginx server.
    pub(crate) parents: Vec<Origin>,
    /// The old gateway prefers rules with a lower rank. [`crate::order`] sets it.
    pub(crate) rank: usize,
    /// Host patterns. Empty for all hosts.
    pub(crate) hosts: Vec<String>,
    /// The hosts that the old route took only with a port, such as `a.example:8443`.
    pub(crate) hosts_with_port: Vec<String>,
    /// A request must match at least one condition.
    pub(crate) conditions: Vec<Condition>,
    pub(crate) treatment: Treatment,
    /// The reasons why the route is closed, each with a suggested fix.
    pub(crate) problems: Vec<Problem>,
    /// Notes for the comment above the route.
    pub(crate) notes: Vec<String>,
    /// Expressions for requests that get 403, for example because they belong to another rule but
    /// match this route first.
    pub(crate) refused: Vec<String>,
    /// Paths that the old route excluded, although its conditions match them. They are also in
    /// `refused`.
    pub(crate) excluded: Vec<Path>,
    /// True if the importer added this route, so it is left out of the route count.
    pub(crate) is_synthetic: bool,
    /// True for the rules of [`Rule::placeholder`].
    pub(crate) is_placeholder: bool,
    /// True if the user will edit the route later. No other route may then stand in for it, even
    /// if both currently behave the same.
    pub(crate) is_draft: bool,
    /// True if the policies must not be on the closed route, but only in its comment.
    pub(crate) has_invalid_policies: bool,
    /// True if nginx sends the decoded path to the target, even without a rewrite.
    pub(crate) is_path_decoded: bool,
}

/// A reason why a route is closed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Problem {
    pub(crate) position: SourcePosition,
    pub(crate) text: String,
    /// True if forwarding to the old gateway is no workaround, because the old gateway would see
    /// the address or the connection of Phalanx instead of the client's.
    pub(crate) needs_client_address: bool,
}

/// A condition for requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Condition {
    pub(crate) path: Path,
    /// Empty for all methods.
    pub(crate) methods: Vec<String>,
    /// `http` or `https`.
    pub(crate) scheme: Option<&'static str>,
    /// Header and query parameter conditions, in config document syntax.
    pub(crate) headers: BTreeMap<String, Value>,
    pub(crate) query: BTreeMap<String, Value>,
}

/// How a route handles its requests.
#[derive(Debug, Clone, PartialEq, Default)]
pub(crate) struct Treatment {
    /// Names of policies.
    pub(crate) policies: Vec<String>,
    pub(crate) https_redirect: bool,
    pub(crate) request: Headers,
    pub(crate) response: Headers,
    /// The `Host` for the upstream.
    pub(crate) host: Option<String>,
    pub(crate) rewrite: Rewrite,
    /// The fields `upstream`, `upstreams`, `mirror`, `timeout`, `site`, `redirect` or `respond`.
    pub(crate) action: Map<String, Value>,
}

/// Changes to headers.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Headers {
    pub(crate) remove: Vec<String>,
    pub(crate) set: BTreeMap<String, String>,
    pub(crate) add: BTreeMap<String, String>,
}

/// The rewrite of the upstream path.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) enum Rewrite {
    /// Keeps the request path.
    #[default]
    None,
    /// Replaces the matched prefix. Has no trailing slash.
    Prefix(String),
    /// Replaces the whole path.
    Full(String),
    /// A path template that refers to capture groups of the rule's regex.
    Parts(String),
}

impl Rewrite {
    /// Replaces the whole path. An empty path becomes `/`.
    pub(crate) fn full_or_root(path: String) -> Self {
        if path.is_empty() {
            Self::Full("/".to_owned())
        } else {
            Self::Full(path)
        }
    }
}

impl Treatment {
    pub(crate) fn forward_to(&mut self, upstream: &str) {
        self.action.insert("upstream".to_owned(), json!(upstream));
    }

    /// Replaces the action. `field` is `respond` or `redirect`.
    pub(crate) fn answer(&mut self, field: &str, value: Value) {
        self.action = Map::from_iter([(field.to_owned(), value)]);
    }

    /// True if the route forwards requests.
    pub(crate) fn forwards(&self) -> bool {
        self.action.contains_key("upstream") || self.action.contains_key("upstreams")
    }

    /// True if the route responds directly instead of forwarding.
    pub(crate) fn responds_directly(&self) -> bool {
        self.action.contains_key("respond") || self.action.contains_key("redirect")
    }
}

impl Rule {
    /// Creates a route for all requests.
    pub(crate) fn new(name: &str, position: &SourcePosition) -> Self {
        Self {
            name: name.to_owned(),
            position: position.clone(),
            ..Self::default()
        }
    }

    /// Creates a closed route in place of a protected route whose conditions can't be read. `hosts`
    /// and `condition` must match at least the requests of that route.
    pub(crate) fn placeholder(
        name: &str,
        position: &SourcePosition,
        hosts: Vec<String>,
        condition: Condition,
    ) -> Self {
        let mut rule = Self {
            hosts,
            conditions: vec![condition],
            is_synthetic: true,
            is_placeholder: true,
            ..Self::new(name, position)
        };
        let text = "this is a placeholder for a protected route that is left out. It keeps \
                    requests from routes with fewer checks, and may match more than the original";
        // The original may check the client's address.
        rule.close_without_fallback(position, text);
        rule
    }

    /// Returns the key by which findings refer to this rule and its copies.
    pub(crate) fn origin(&self) -> Origin {
        Origin {
            name: self.name.clone(),
            position: self.position.clone(),
        }
    }

    /// Closes the route until the user has solved a problem.
    pub(crate) fn close(&mut self, position: &SourcePosition, text: impl Into<String>) {
        self.problems.push(Problem {
            position: position.clone(),
            text: text.into(),
            needs_client_address: false,
        });
    }

    /// Closes the route, reporting the problem at the route's own position.
    pub(crate) fn close_itself(&mut self, text: impl Into<String>) {
        self.close(&self.position.clone(), text);
    }

    /// Returns true if a request can have this path. Otherwise, closes the route.
    pub(crate) fn check_path(&mut self, path: &str) -> bool {
        let is_normal = crate::path::is_normal(path);
        if !is_normal {
            self.close_itself(format!(
                "no request has the path `{path}` after it was normalised"
            ));
        }
        is_normal
    }

    /// Closes the route without falling back to the old gateway.
    pub(crate) fn close_without_fallback(
        &mut self,
        position: &SourcePosition,
        text: impl Into<String>,
    ) {
        self.problems.push(Problem {
            position: position.clone(),
            text: text.into(),
            needs_client_address: true,
        });
    }

    /// Adds a note for the comment above the route, unless the rule has it already.
    pub(crate) fn add_note(&mut self, note: &str) {
        if !self.notes.iter().any(|existing| existing == note) {
            self.notes.push(note.to_owned());
        }
    }

    /// Returns the host patterns, or the wildcard if there are none.
    pub(crate) fn patterns(&self) -> impl Iterator<Item = &str> {
        self.hosts
            .iter()
            .map(String::as_str)
            .chain(self.hosts.is_empty().then_some(host::ANY))
    }

    /// True if some host matches both rules.
    pub(crate) fn shares_host(&self, other: &Self) -> bool {
        self.patterns().any(|left| {
            other
                .patterns()
                .any(|right| HostPattern::new(left).overlaps(right))
        })
    }

    /// Returns the path rewrite. Closed routes and direct responses have none.
    pub(crate) fn rewrite(&self) -> &Rewrite {
        if self.problems.is_empty() && !self.treatment.responds_directly() {
            &self.treatment.rewrite
        } else {
            &Rewrite::None
        }
    }

    /// Returns the replacement of the matched prefix. Unlike [`Self::rewrite`], this includes
    /// closed routes, whose matches must suit the rewrite once the user opens them.
    pub(crate) fn new_prefix(&self) -> Option<&str> {
        match &self.treatment.rewrite {
            Rewrite::Prefix(prefix) if !self.treatment.responds_directly() => Some(prefix),
            _ => None,
        }
    }

    /// True if an entry of `upstreams` replaces the matched prefix.
    pub(crate) fn rewrites_prefix_for_one_upstream(&self) -> bool {
        let entries = self
            .treatment
            .action
            .get("upstreams")
            .and_then(Value::as_array);
        entries
            .into_iter()
            .flatten()
            .any(|entry| entry["request"]["path"]["prefix"].is_string())
    }

    /// True if a negated condition of the old route excludes all of these paths.
    pub(crate) fn excludes(&self, path: &Path) -> bool {
        self.excluded.iter().any(|excluded| excluded.covers(path))
    }

    /// True if it makes no difference which of the two rules takes a request. Unlike
    /// [`Self::has_same_handling`], this accounts for rewrites that depend on the matched path.
    pub(crate) fn treats_alike(&self, other: &Self) -> bool {
        // The same replacement gives different paths if the matched prefixes differ.
        let uses_match = matches!(self.rewrite(), Rewrite::Prefix(_) | Rewrite::Parts(_))
            || self.rewrites_prefix_for_one_upstream();
        !self.is_draft && !uses_match && self.has_same_handling(other)
    }

    /// True if the fields that handle a matched request are equal.
    pub(crate) fn has_same_handling(&self, other: &Self) -> bool {
        self.problems == other.problems
            && self.refused == other.refused
            && self.treatment == other.treatment
    }

    /// True if the route is closed, or has a fixed response.
    pub(crate) fn refuses_all(&self) -> bool {
        !self.problems.is_empty() || self.treatment.action.contains_key("respond")
    }
}

impl Condition {
    pub(crate) fn new(path: Path) -> Self {
        Self {
            path,
            methods: Vec::new(),
            scheme: None,
            headers: BTreeMap::new(),
            query: BTreeMap::new(),
        }
    }

    /// Returns the condition as an entry of a route's `match`.
    pub(crate) fn to_json(&self) -> Value {
        let mut fields = json!({});
        put(&mut fields, "path", self.path.to_json());
        put(&mut fields, "scheme", self.scheme);
        put(&mut fields, "methods", json!(self.methods));
        put(&mut fields, "headers", json!(self.headers));
        put(&mut fields, "query", json!(self.query));
        fields
    }

    /// The same condition in the expression language.
    pub(crate) fn to_expression(&self) -> String {
        let mut parts: Vec<String> = self.path.to_expression().into_iter().collect();
        if let Some(scheme) = self.scheme {
            parts.push(format!("request.scheme == '{scheme}'"));
        }
        if !self.methods.is_empty() {
            let methods: Vec<String> = self.methods.iter().map(|method| literal(method)).collect();
            parts.push(format!("request.method in [{}]", methods.join(", ")));
        }
        for (name, matcher) in &self.headers {
            parts.push(value_expression(
                "headers",
                &name.to_ascii_lowercase(),
                matcher,
            ));
        }
        for (name, matcher) in &self.query {
            parts.push(value_expression("query", name, matcher));
        }

        if parts.is_empty() {
            "true".to_owned()
        } else {
            parts.join(" && ")
        }
    }

    /// True if both have the same conditions apart from the path.
    pub(crate) fn equals_except_path(&self, other: &Self) -> bool {
        let with_same_path = Self {
            path: other.path.clone(),
            ..self.clone()
        };
        with_same_path == *other
    }

    /// False if no request matches both conditions. False positives are possible.
    pub(crate) fn may_overlap(&self, other: &Self) -> bool {
        let shares_method = self.methods.is_empty()
            || other.methods.is_empty()
            || self
                .methods
                .iter()
                .any(|method| other.methods.contains(method));
        let shares_scheme =
            self.scheme.is_none() || other.scheme.is_none() || self.scheme == other.scheme;
        if !shares_method || !shares_scheme {
            return false;
        }

        !values_conflict(&self.headers, &other.headers)
            && !values_conflict(&self.query, &other.query)
            && self.path.may_overlap(&other.path)
    }

    /// The rank by which Phalanx chooses among routes for the same host. Higher ranks win.
    pub(crate) fn rank(&self) -> impl Ord + use<> {
        let tie_breakers = (
            self.scheme.is_some(),
            !self.methods.is_empty(),
            self.headers.len(),
            self.query.len(),
        );
        (self.path.rank(), tie_breakers)
    }
}

/// Returns the expression for a condition on an entry of `request.headers` or `request.query`.
fn value_expression(map: &str, name: &str, matcher: &Value) -> String {
    let name = literal(name);
    let actual = format!("request.{map}[?{name}].orValue('')");
    if let Some(text) = matcher["exact"].as_str() {
        format!("{actual} == {}", literal(text))
    } else if let Some(pattern) = matcher["regex"].as_str() {
        format!("{actual}.matches({})", literal(&format!("^(?:{pattern})$")))
    } else if matcher["present"] == false {
        format!("!({name} in request.{map})")
    } else {
        format!("{name} in request.{map}")
    }
}

/// True if both sides require different exact values for the same name.
fn values_conflict(left: &BTreeMap<String, Value>, right: &BTreeMap<String, Value>) -> bool {
    left.iter().any(|(name, matcher)| {
        let Some(other_matcher) = right.get(name) else {
            return false;
        };
        matcher["exact"].is_string()
            && other_matcher["exact"].is_string()
            && matcher != other_matcher
    })
}

impl Headers {
    /// Sets the headers with the client's address and port that Kong and Traefik add by themselves,
    /// unless the config changes them.
    pub(crate) fn set_client_headers(&mut self) {
        for (name, value) in [
            ("x-real-ip", "{request.address}"),
            ("x-forwarded-port", "{request.port}"),
        ] {
            if !self.remove.iter().any(|removed| removed == name) {
                self.set
                    .entry(name.to_owned())
                    .or_insert_with(|| value.to_owned());
            }
        }
    }

    /// Returns the field `headers` of a route, or `None` if there are no changes.
    pub(crate) fn to_json(&self) -> Option<Value> {
        let mut fields = json!({});
        put(&mut fields, "remove", json!(self.remove));
        put(&mut fields, "set", json!(self.set));
        put(&mut fields, "add", json!(self.add));
        (fields != json!({})).then_some(fields)
    }
}
