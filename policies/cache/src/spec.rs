//! The config of `cache` policies.

mod ttl;

use std::time::Duration;

use cache_engine::{Cookies, Rules};
use http::HeaderName;
use policy::{Dependence, OneOrList, Review, Violations, message::changes};
use schemars::JsonSchema;
use serde::Deserialize;

use self::ttl::{Ttl, whole_seconds};
use crate::key::{
    Owner,
    query::{LIST_MAX, QueryRules},
};

/// The name of the policy type.
pub(crate) const TYPE_NAME: &str = "cache";

const MIB: u64 = 1 << 20;

/// The compiled settings of a policy.
#[derive(Debug)]
pub(crate) struct Settings {
    pub(crate) rules: Rules,
    /// How the cache is partitioned. If empty, all callers share one copy.
    pub(crate) owners: Vec<Owner>,
    pub(crate) query: QueryRules,
    /// Response headers with tags.
    pub(crate) tags: Vec<HeaderName>,
    /// The maximum size of a stored body.
    pub(crate) bytes_max: u64,
    /// True if clients can ask for a new response.
    pub(crate) honors_clients: bool,
    /// Stored responses must be revalidated if the last config confirmation is older than this.
    pub(crate) confirmed_within: Option<Duration>,
    pub(crate) has_status_header: bool,
}

impl Settings {
    /// Returns what stored responses may depend on, besides the URL.
    pub(crate) fn dependence(&self) -> Dependence {
        let is_caller = |owner: &Owner| !matches!(owner, Owner::Header(_));
        if self.owners.iter().any(is_caller) {
            Dependence::Caller
        } else {
            Dependence::None
        }
    }
}

/// Stores responses, and answers requests with them.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Spec {
    /// How long responses are fresh if the target does not say it: `30s` for the statuses 200, 301
    /// and 302, or by status, such as `{2xx: 30s, "404": 5s}`. An exact status overrides its class.
    /// Errors that one client can cause, such as 400, are stored only if their exact status is
    /// listed.
    #[serde(default)]
    ttl: Ttl,
    /// Use `ttl` and `stale` instead of the caching headers that targets send.
    #[serde(default, rename = "override")]
    overrides: bool,
    /// Responses are the same for all callers, as if the target had sent `public`.
    #[serde(default)]
    public: bool,
    /// Store a copy for each `consumer`, set of groups (`group`), `subject` of a token, or
    /// `{header: NAME}`. The default is one copy for all.
    #[serde(default)]
    by: OneOrList<StoredFor, LIST_MAX>,
    /// How long to use stale responses, if the target does not say it.
    #[serde(default)]
    stale: Stale,
    /// Responses are fresh for this part of the time since their `Last-Modified`, if nothing else
    /// applies. At most a day.
    #[serde(default)]
    #[schemars(range(min = 0, max = 1))]
    heuristic: f64,
    /// Which query parameters distinguish pages. The default is all parameters.
    #[serde(default)]
    query: QueryRules,
    /// Response headers with tags for purges. Clients get only `Cache-Groups`. A response can have
    /// 256 tags. A purge can't name a tag with a space or comma.
    #[serde(default = "tags_default")]
    #[schemars(length(max = LIST_MAX), extend("x-text" = "plain"))]
    tags: Vec<String>,
    /// What happens to responses that set cookies. A response that is not stored keeps its cookies.
    /// The default is `pass`.
    #[serde(default)]
    set_cookie: SetCookie,
    /// Larger bodies are not stored. Keep it below an eighth of the setting `cache_memory`, which
    /// is the room for arriving bodies in a full cache.
    #[serde(default = "max_default", with = "model::size::Text")]
    #[schemars(extend("x-maximum" = "1GiB"))]
    max: u64,
    /// With `honor`, clients can ask for a fresh response with `Cache-Control: no-cache` or
    /// `max-age`. The default is `ignore`.
    #[serde(default)]
    client_directives: ClientDirectives,
    /// What to do while this node is partitioned from the cluster, and may miss purges: `serve` the
    /// stored responses, or `revalidate` each with the target. The default is `serve`.
    #[serde(default)]
    on_partition: OnPartition,
    /// How long a node must be without contact to a majority of the cluster until it counts as
    /// partitioned.
    #[serde(default = "partition_after_default", with = "model::duration::Text")]
    // A shorter time would cause needless requests during a normal leader election.
    #[schemars(extend("x-minimum" = "5s"))]
    partition_after: Duration,
    /// Report in `Cache-Status` what the cache has done (RFC 9211).
    #[serde(default = "yes")]
    headers: bool,
}

/// For whom a copy is stored.
#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
#[schemars(rename = "StoredFor")]
enum StoredFor {
    /// The consumer.
    Consumer,
    /// The groups of the caller. Callers with the same set of groups share a copy.
    Group,
    /// The subject of the caller's token.
    Subject,
    /// Requests with the same value of this header.
    Header(#[schemars(extend("x-text" = "plain"))] String),
}

impl StoredFor {
    fn compile(&self, violations: &mut Violations) -> Option<Owner> {
        match self {
            Self::Consumer => Some(Owner::Consumer),
            Self::Group => Some(Owner::Group),
            Self::Subject => Some(Owner::Subject),
            Self::Header(name) => {
                changes::header_name(name, "by".to_owned(), violations).map(Owner::Header)
            }
        }
    }
}

/// For how long stale responses are used.
#[derive(Deserialize, JsonSchema, Default)]
#[serde(
    deny_unknown_fields,
    default,
    expecting = "for example {while_revalidate: 1m, if_error: 1h}"
)]
#[schemars(inline)]
struct Stale {
    /// While a new response is fetched.
    #[serde(with = "model::duration::Text")]
    #[schemars(extend("x-maximum" = "365d"))]
    while_revalidate: Duration,
    /// If the target fails.
    #[serde(with = "model::duration::Text")]
    #[schemars(extend("x-maximum" = "365d"))]
    if_error: Duration,
}

/// What happens to responses that set cookies.
#[derive(Deserialize, JsonSchema, Default, Clone, Copy)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
enum SetCookie {
    /// They are not stored.
    #[default]
    Pass,
    /// They are stored without the cookies, and clients don't get the cookies of stored responses.
    Strip,
    /// They are stored with the cookies.
    Store,
}

/// What the cache does with the `Cache-Control` of clients.
#[derive(Deserialize, JsonSchema, Default, Clone, Copy, PartialEq, Eq)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
enum ClientDirectives {
    /// Nothing.
    #[default]
    Ignore,
    /// Clients can ask for a new response.
    Honor,
}

/// What to do with stored responses while this node may miss purges.
#[derive(Deserialize, JsonSchema, Default, Clone, Copy, PartialEq, Eq)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
enum OnPartition {
    /// Use them.
    #[default]
    Serve,
    /// Ask the target before each use.
    Revalidate,
}

fn partition_after_default() -> Duration {
    Duration::from_secs(30)
}

fn tags_default() -> Vec<String> {
    vec!["cache-groups".to_owned(), "surrogate-key".to_owned()]
}

fn max_default() -> u64 {
    8 * MIB
}

fn yes() -> bool {
    true
}

impl Spec {
    /// Refuses fields without effect.
    pub(crate) fn review(&self, review: &mut Review) {
        self.query.review(review);
        review.refuse_wildcards("tags", &self.tags);
        let mut owners = self.by.0.iter();
        if owners.any(|owner| matches!(owner, StoredFor::Header(name) if name.contains('*'))) {
            review.refuse("by", "`*` is not a wildcard here: list each header");
        }

        if self.overrides && self.heuristic > 0.0 {
            review.refuse(
                "heuristic",
                "has no effect, because `override` uses only `ttl`: remove it",
            );
        }
        if self.on_partition == OnPartition::Serve
            && self.partition_after != partition_after_default()
        {
            review.refuse(
                "partition_after",
                "has no effect: set `on_partition: revalidate`, or remove it",
            );
        }
    }

    /// Reports fields that contradict each other.
    fn check(&self, violations: &mut Violations) {
        if self.overrides && self.ttl.is_empty() {
            let message = "needs ttl: without it, no response would be stored";
            violations.add("override", message.to_owned());
        }
        let only = self.query.only.as_deref().unwrap_or_default();
        if !self.query.ignore.is_empty() && !only.is_empty() {
            let message = "excludes only: name the parameters that count, or the others";
            violations.add("query.ignore", message.to_owned());
        }
    }

    /// Compiles the config.
    pub(crate) fn compile(self, violations: &mut Violations) -> Settings {
        self.check(violations);
        let ttl = self.ttl.compile("ttl", violations);
        let mut owners = Vec::new();
        for owner in &self.by.0 {
            owners.extend(owner.compile(violations));
        }
        let mut tags = Vec::new();
        for (index, name) in self.tags.iter().enumerate() {
            let path = format!("tags[{index}]");
            tags.extend(changes::header_name(name, path, violations));
        }

        let rules = Rules {
            ttl,
            overrides: self.overrides,
            is_public: self.public,
            heuristic: self.heuristic,
            while_revalidate: whole_seconds(
                self.stale.while_revalidate,
                "stale.while_revalidate".to_owned(),
                violations,
            ),
            if_error: whole_seconds(self.stale.if_error, "stale.if_error".to_owned(), violations),
            cookies: match self.set_cookie {
                SetCookie::Pass => Cookies::Pass,
                SetCookie::Strip => Cookies::Strip,
                SetCookie::Store => Cookies::Store,
            },
        };
        Settings {
            rules,
            owners,
            query: self.query,
            tags,
            bytes_max: self.max,
            honors_clients: self.client_directives == ClientDirectives::Honor,
            confirmed_within: (self.on_partition == OnPartition::Revalidate)
                .then_some(self.partition_after),
            has_status_header: self.headers,
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::KIT;

    #[test]
    fn settings_that_make_no_sense_are_reported() {
        for (fields, path) in [
            (r#""ttl": {"ok": "30s"}"#, "ttl.ok"),
            (r#""ttl": {"100": "30s"}"#, "ttl.100"),
            (r#""ttl": {"206": "30s"}"#, "ttl.206"),
            (r#""ttl": {"200": "soon"}"#, "ttl.200"),
            (r#""ttl": {"200": "1500ms"}"#, "ttl.200"),
            (r#""ttl": {"1xx": "30s"}"#, "ttl.1xx"),
            (r#""ttl": "soon""#, "ttl"),
            (r#""override": true"#, "override"),
            (r#""heuristic": 1.5"#, "heuristic"),
            (r#""max": "2GiB""#, "max"),
            (
                r#""query": {"ignore": ["a"], "only": ["b"]}"#,
                "query.ignore",
            ),
            (r#""by": {"header": "a b"}"#, "by"),
            (r#""tags": ["ok", "not ok"]"#, "tags[1]"),
            (r#""stale": {"if_error": "366d"}"#, "stale.if_error"),
            (r#""partition_after": "4s""#, "partition_after"),
        ] {
            let found = KIT
                .policy(&format!(r#"{{"type": "cache", {fields}}}"#))
                .unwrap_err();
            let paths: Vec<&str> = found
                .iter()
                .map(|violation| violation.path.as_str())
                .collect();
            assert_eq!(paths, [format!("policies.p.{path}")], "{fields}");
        }
    }

    #[test]
    fn a_copy_can_be_for_one_or_more_things() {
        for by in [
            r#""consumer""#,
            r#"["subject", {"header": "x-tenant"}]"#,
            "[]",
        ] {
            KIT.policy(&format!(r#"{{"type": "cache", "by": {by}}}"#))
                .unwrap();
        }
        assert!(KIT.policy(r#"{"type": "cache", "by": "color"}"#).is_err());
    }
}
