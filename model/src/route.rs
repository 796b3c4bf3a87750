//! Routes: which requests they match, how they change them, and where they send them.

mod canary;
mod changes;
mod redirect;
mod regex_prefix;
mod regex_segments;

use std::{collections::BTreeMap, time::Duration};

use schemars::{JsonSchema, Schema};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Value, json};

use crate::{
    Compose, Name,
    controller::KubernetesOrigin,
    defaults::is_default,
    pattern,
    policy::{POLICIES_MAX, Reference},
    rare::{Blank, Rare},
    text_or_secret,
};

pub use crate::listener::{Listener, PROXY_TLS};
pub use canary::Canary;
pub use changes::{
    HeaderChanges, MirrorChanges, PathRewrite, QueryChanges, RequestChanges, ResponseChanges,
    ResponseHeaderChanges,
};
pub use redirect::Redirect;
pub use regex_prefix::{class_contains, regex_prefix};
pub use regex_segments::{RegexSegment, regex_segments};

/// The maximum number of hosts of a route.
pub const HOSTS_MAX: usize = 64;
/// The maximum number of matches of a route.
pub const MATCHES_MAX: usize = 64;
/// The maximum number of methods, of headers and of query parameters in a match.
const PREDICATES_MAX: usize = 16;
const LABELS_MAX: usize = 16;
const LABEL_VALUE_LENGTH_MAX: usize = 253;
/// The `step` of an [`UpstreamCall`] that is not part of a composition.
const NO_STEP: &str = "";
pub(crate) const REDIRECT_STATUSES: [u16; 5] = [301, 302, 303, 307, 308];
/// Less than half of a small object, so that the body still fits when it is escaped.
const BODY_BYTES_MAX: usize = 24 << 10;

/// A route for HTTP requests. It needs exactly one action: `upstream`, `upstreams`, `redirect`,
/// `respond`, `compose` or `site`.
///
/// If several routes match a request, the most specific one is used, as in the Kubernetes Gateway
/// API (HTTPRoute, v1). These criteria are compared in this order:
///
/// 1. the host: an exact name, then the longest wildcard
/// 2. the kind of path: exact, template, then prefix or regular expression
/// 3. the length of the prefix, or of the literal beginning of the expression, which wins a tie
/// 4. whether the match has a scheme, listener or port
/// 5. whether the match has a method
/// 6. the number of headers, then the number of query parameters
/// 7. a route from `gwctl` before a route from Kubernetes
/// 8. the age of the route (the oldest is used), then its name
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(extend("anyOf" = [
    {"required": ["upstream"]},
    {"required": ["upstreams"]},
    {"required": ["redirect"]},
    {"required": ["respond"]},
    {"required": ["compose"]},
    {"required": ["site"]},
]))]
pub struct Route {
    /// Exact names (`api.example`) or wildcards for one or more leading labels (`*.example`). The
    /// default is all hosts.
    #[serde(
        default,
        deserialize_with = "exact_size_vec",
        skip_serializing_if = "Vec::is_empty"
    )]
    #[schemars(length(max = HOSTS_MAX), inner(pattern(pattern::HOST)))]
    #[schemars(extend("x-text" = "plain", "x-not-empty" = true))]
    #[schemars(extend("x-spelling" = "host"))]
    pub hosts: Vec<String>,
    /// A request must fit at least one of these matches. The default is all requests.
    #[serde(
        default,
        rename = "match",
        deserialize_with = "exact_size_vec",
        skip_serializing_if = "Vec::is_empty"
    )]
    #[schemars(length(max = MATCHES_MAX))]
    #[schemars(extend("x-not-empty" = true))]
    pub matches: Vec<Match>,
    /// Redirect plain HTTP requests to the same URL over HTTPS, before any policy runs.
    #[serde(default, skip_serializing_if = "is_default")]
    pub https_redirect: bool,
    /// Forward the path exactly as the client sent it, for targets such as GitLab, npm registries
    /// and S3 stores. Otherwise paths are normalized, and those with an encoded slash are refused.
    #[serde(default, skip_serializing_if = "is_default")]
    pub raw_path: bool,
    /// Groups of this route in `gwctl traffic`, as `{team: shop, version: v1}`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(transform = declare_labels)]
    pub labels: Rare<Labels>,
    /// Whether all nodes write the requests of this route to the access log: `true`, `false`, or an
    /// expression that selects requests. By default, each node decides.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub access_log: Option<AccessLog>,
    /// Names of policies. The gateway decides in which order they run.
    #[serde(
        default,
        deserialize_with = "exact_size_vec",
        skip_serializing_if = "Vec::is_empty"
    )]
    #[schemars(length(max = POLICIES_MAX))]
    pub policies: Vec<Name>,
    /// Changes to the request before it is forwarded.
    #[serde(default, skip_serializing_if = "is_default")]
    pub request: Rare<RequestChanges>,
    /// Changes to the response before it is sent.
    #[serde(default, skip_serializing_if = "is_default")]
    pub response: Rare<ResponseChanges>,
    /// Time limits of this route, such as `{request: 2s, attempt: 500ms}`. The default is the
    /// upstream's.
    #[serde(default, skip_serializing_if = "is_default")]
    pub timeout: Rare<RouteTimeout>,
    /// Forward to this upstream.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upstream: Option<Name>,
    /// Move the requests from `upstream` to a new version in steps.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub canary: Option<Box<Canary>>,
    /// Forward to these upstreams, chosen by their conditions and divided by weight.
    #[serde(
        default,
        deserialize_with = "exact_size_vec",
        skip_serializing_if = "Vec::is_empty"
    )]
    #[schemars(length(max = 64))]
    pub upstreams: Vec<SplitUpstream>,
    /// Also send copies of the requests to these upstreams, and ignore the responses.
    #[serde(
        default,
        deserialize_with = "exact_size_vec",
        skip_serializing_if = "Vec::is_empty"
    )]
    #[schemars(length(max = 4))]
    pub mirror: Vec<Mirror>,
    /// Answer with this redirect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub redirect: Option<Box<Redirect>>,
    /// Answer with this fixed response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub respond: Option<Box<Respond>>,
    /// Send requests to several upstreams, and build one response from theirs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub compose: Option<Box<Compose>>,
    /// Serve the files of this site.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("x-level" = 4))]
    pub site: Option<Name>,
    /// The rule in Kubernetes from which the controller has generated this route. Nobody else can
    /// set it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kubernetes: Option<Box<KubernetesOrigin>>,
}

/// The labels of a route or consumer, by their names.
pub type Labels = BTreeMap<Name, Box<str>>;

/// Adds the limits of [`Labels`] to their schema, and marks their values as visible to viewers.
pub(crate) fn declare_labels(schema: &mut Schema) {
    schema.insert("maxProperties".to_owned(), LABELS_MAX.into());
    let Some(Value::Object(patterns)) = schema.get_mut("patternProperties") else {
        return;
    };
    for value in patterns.values_mut() {
        *value = json!({
            "type": "string",
            "minLength": 1,
            "maxLength": LABEL_VALUE_LENGTH_MAX,
            "x-text": "plain",
        });
    }
}

impl Blank for Labels {
    const BLANK: &'static Self = &BTreeMap::new();
}

/// Deserializes a list without spare capacity: most have one element, but `Vec` allocates four.
fn exact_size_vec<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<Vec<T>, D::Error> {
    let mut list = Vec::deserialize(deserializer)?;
    list.shrink_to_fit();
    Ok(list)
}

/// Which requests of a route appear in the access log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(
    untagged,
    expecting = "true, false, or an expression such as status >= 500"
)]
pub enum AccessLog {
    /// All requests, or none.
    Switch(bool),
    /// The requests for which this expression is true. It can use the fields of a log line, such as
    /// `status`.
    When(#[schemars(extend("x-text" = "expression"))] Box<str>),
}

/// Conditions for a request, all of which must hold.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(expecting = "a match, as {path: {prefix: /orders}, methods: [GET]}")]
pub struct Match {
    /// The path. By default, all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<PathMatch>,
    /// The scheme of the URL that the client requested: `http` or `https`. A trusted proxy reports
    /// it in `X-Forwarded-Proto`. By default, both.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scheme: Option<Scheme>,
    /// The listener at which the request arrived: `proxy` or `proxy-tls`, named after its setting.
    /// By default, all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub listener: Option<Listener>,
    /// The port of the listener at which the request arrived. By default, all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub port: Option<u16>,
    /// The methods, of which the request must have one. By default, all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = PREDICATES_MAX), inner(pattern(pattern::METHOD)))]
    #[schemars(extend("x-text" = "plain", "x-not-empty" = true))]
    #[schemars(extend("x-spelling" = "method"))]
    pub methods: Vec<String>,
    /// Headers by name (in any case), with a condition for their value: `exact`, `regex` for the
    /// whole value, or `present`. For example, `{x-plan: {exact: gold}}`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(extend("maxProperties" = PREDICATES_MAX, "x-not-empty" = true))]
    pub headers: BTreeMap<String, ValueMatch>,
    /// Query parameters by name (in this case), with a condition for their first value, such as
    /// `{page: {present: true}}`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(extend("maxProperties" = PREDICATES_MAX, "x-not-empty" = true))]
    pub query: BTreeMap<String, ValueMatch>,
}

impl Match {
    /// A match that takes every request.
    pub const ANY: Self = Self {
        path: None,
        scheme: None,
        listener: None,
        port: None,
        methods: Vec::new(),
        headers: BTreeMap::new(),
        query: BTreeMap::new(),
    };
}

/// The scheme of the URL that a client requested. A trusted proxy in front of the gateway reports
/// it in `X-Forwarded-Proto`; otherwise the client's connection decides.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Scheme {
    /// `http`
    Http,
    /// `https`
    Https,
}

impl Scheme {
    /// Returns the scheme for a URL: `http` or `https`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::Https => "https",
        }
    }
}

/// A condition for the path, after it was normalized.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case", expecting = "a path, as {prefix: /orders}")]
pub enum PathMatch {
    /// Exactly this path.
    Exact(#[schemars(pattern("^/"), extend("x-text" = "plain"))] String),
    /// A path that begins with these segments: `/a` takes `/a` and `/a/b`, but not `/ab`. A
    /// trailing `/` makes no difference.
    Prefix(#[schemars(pattern("^/"), extend("x-text" = "plain"))] String),
    /// A regular expression that matches the whole path (crate `regex`: linear time).
    Regex(#[schemars(extend("x-text" = "regex"))] String),
    /// A path in which `{name}` stands for any one segment, and `{name...}` at the end for the
    /// rest.
    Template(#[schemars(pattern("^/"), extend("x-text" = "plain"))] String),
}

/// A condition for the value of a header or query parameter.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case", expecting = "a value, as {exact: gold}")]
pub enum ValueMatch {
    /// Exactly this value.
    Exact(String),
    /// A regular expression that matches the whole value.
    Regex(String),
    /// `true` if the header or parameter must be there, with any value; `false` if it must not.
    Present(bool),
}

/// An upstream of a route, with its weight and its own changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(expecting = "an upstream with its weight, as {upstream: orders, weight: 90}")]
pub struct SplitUpstream {
    /// Name of the upstream.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upstream: Option<Name>,
    /// Answers this share of the requests with a fixed response, instead of `upstream`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub respond: Option<Box<Respond>>,
    /// Its weight compared with the others. With 0, it gets no requests.
    #[serde(default = "WeightedUpstream::weight_default")]
    pub weight: u16,
    /// A condition, such as `body.model == 'large'`, that is evaluated after the policies. The
    /// upstreams whose condition is true share the request. If there are none, the upstreams
    /// without a condition do, or else the client gets 404.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("x-text" = "expression"))]
    pub when: Option<Box<str>>,
    /// Changes to the requests for this upstream, after the changes of the route. A path or host
    /// replaces the route's.
    #[serde(default, skip_serializing_if = "is_default")]
    pub request: Rare<RequestChanges>,
    /// Changes to the responses of this upstream, before the changes of the route.
    #[serde(default, skip_serializing_if = "is_default")]
    pub response: Rare<ResponseChanges>,
}

/// An upstream with its weight.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(expecting = "an upstream with its weight, as {upstream: orders, weight: 90}")]
pub struct WeightedUpstream {
    /// Name of the upstream.
    pub upstream: Name,
    /// Its weight compared with the others. With 0, it gets no requests.
    #[serde(default = "WeightedUpstream::weight_default")]
    pub weight: u16,
}

impl WeightedUpstream {
    fn weight_default() -> u16 {
        1
    }
}

/// An upstream that gets copies of requests (Gateway API, HTTPRequestMirrorFilter).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(expecting = "an upstream for copies, as {upstream: orders-v2, percent: 10}")]
pub struct Mirror {
    /// Name of the upstream.
    pub upstream: Name,
    /// The percentage of requests that are copied.
    #[serde(default = "Mirror::percent_default")]
    #[schemars(range(min = 1, max = 100))]
    pub percent: u32,
    /// Changes that only the copies get.
    #[serde(default, skip_serializing_if = "is_default")]
    pub request: MirrorChanges,
}

impl Mirror {
    fn percent_default() -> u32 {
        100
    }
}

/// Time limits for forwarding (Gateway API, HTTPRouteTimeouts). A limit that is longer than the
/// upstream's `timeout.response` replaces that too. 0s means no limit.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RouteTimeout {
    /// Time limit for the whole request with all attempts, instead of the upstream's
    /// `timeout.request`.
    #[serde(
        with = "crate::duration::OptionalText",
        skip_serializing_if = "Option::is_none"
    )]
    #[schemars(extend("x-maximum" = "1d"))]
    pub request: Option<Duration>,
    /// Time limit for one attempt, instead of the upstream's `timeout.attempt`. The Gateway API
    /// calls it `backendRequest`.
    #[serde(
        with = "crate::duration::OptionalText",
        skip_serializing_if = "Option::is_none"
    )]
    #[schemars(extend("x-maximum" = "1d"))]
    pub attempt: Option<Duration>,
}

impl Blank for RouteTimeout {
    const BLANK: &'static Self = &Self {
        request: None,
        attempt: None,
    };
}

/// A route's use of an upstream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UpstreamCall<'r> {
    /// The name of the composition step, or an empty string if the route is not a composition.
    pub step: &'r str,
    /// The upstream that receives the requests.
    pub upstream: &'r Name,
}

/// An [`UpstreamCall`] whose upstream can be replaced.
#[derive(Debug)]
pub struct UpstreamCallMut<'r> {
    /// The name of the composition step, or an empty string if the route is not a composition.
    pub step: &'r str,
    /// The upstream that receives the requests.
    pub upstream: &'r mut Name,
}

impl Route {
    /// Returns the upstreams to which the route forwards requests, including its canary.
    pub fn forwards_to(&self) -> impl Iterator<Item = &Name> {
        let canary = self.canary.iter().map(|canary| &canary.upstream);
        let splits = self.upstreams.iter().flat_map(|split| &split.upstream);
        self.upstream.iter().chain(canary).chain(splits)
    }

    /// Returns the route's upstreams, each with the composition step that uses it.
    pub fn calls(&self) -> impl Iterator<Item = UpstreamCall<'_>> {
        let steps = self
            .compose
            .iter()
            .flat_map(|compose| &compose.steps)
            .map(|(name, step)| UpstreamCall {
                step: name.as_str(),
                upstream: &step.upstream,
            });
        self.forwards_to()
            .map(|upstream| UpstreamCall {
                step: NO_STEP,
                upstream,
            })
            .chain(steps)
    }

    /// Like [`calls`](Self::calls), but with mutable upstream names.
    pub fn calls_mut(&mut self) -> impl Iterator<Item = UpstreamCallMut<'_>> {
        let canary = self.canary.iter_mut().map(|canary| &mut canary.upstream);
        let splits = self
            .upstreams
            .iter_mut()
            .flat_map(|split| &mut split.upstream);
        let upstreams = self.upstream.iter_mut().chain(canary).chain(splits);

        let steps = self
            .compose
            .iter_mut()
            .flat_map(|compose| &mut compose.steps)
            .map(|(name, step)| UpstreamCallMut {
                step: name.as_str(),
                upstream: &mut step.upstream,
            });
        upstreams
            .map(|upstream| UpstreamCallMut {
                step: NO_STEP,
                upstream,
            })
            .chain(steps)
    }

    /// Returns all upstreams that get requests from the route, including its mirrors.
    pub fn all_upstreams(&self) -> impl Iterator<Item = &Name> {
        let mirrors = self.mirror.iter().map(|mirror| &mirror.upstream);
        self.calls().map(|call| call.upstream).chain(mirrors)
    }

    /// Returns the references to the secrets that the route adds to requests.
    pub fn secret_references(&self) -> Vec<Reference> {
        let mut references = self.request.references("request");
        for (index, split) in self.upstreams.iter().enumerate() {
            let path = format!("upstreams[{index}].request");
            references.extend(split.request.references(&path));
        }
        for (index, mirror) in self.mirror.iter().enumerate() {
            let path = format!("mirror[{index}].request.headers");
            references.extend(mirror.request.headers.references(&path));
        }

        for (name, step) in self.compose.iter().flat_map(|compose| &compose.steps) {
            for (field, values) in [("headers", &step.headers), ("query", &step.query)] {
                let path = format!("compose.steps.{name}.{field}");
                references.extend(text_or_secret::references(&path, values));
            }
        }
        references
    }

    /// Returns the matches of the route, or [`Match::ANY`] if it has none.
    pub fn matches_or_any(&self) -> impl Iterator<Item = &Match> {
        static ANY: Match = Match::ANY;
        self.matches
            .iter()
            .chain(self.matches.is_empty().then_some(&ANY))
    }
}

/// A fixed response.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(expecting = "a response, as {status: 200, body: ok}")]
pub struct Respond {
    /// The status.
    #[schemars(range(min = 200, max = 599))]
    pub status: u16,
    /// Headers by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(extend("maxProperties" = 64))]
    pub headers: BTreeMap<String, String>,
    /// The body, as UTF-8 text. Without a `content-type` in `headers`, it is sent as JSON, HTML or
    /// XML if it is such a document, and else as `text/plain`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    #[schemars(length(max = BODY_BYTES_MAX))]
    pub body: String,
}
