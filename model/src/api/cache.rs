//! Types for cached responses.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Name, NodeId};

crate::operations! {
    /// Show how the nodes use their caches.
    GetCacheReport {
        /// Count only the requests of this policy. All policies share the memory and the pages.
        /// A team must name one of its policies, and gets 0 for the shared numbers.
        pub policy: Option<Name>,
    }: GET "/v1/cache", Viewer => 200 CacheReport, admits_teams = true;

    /// Show the cached responses for a URL, or why nothing is cached.
    GetStoredPages {
        /// The URL, such as `https://api.example/products/42`.
        pub url: String,
    }: GET "/v1/cache/pages", Viewer => 200 StoredPages;

    /// Purge cached responses on all nodes.
    PurgeCache: POST "/v1/cache/purge", Operator, PurgeRequest => 200 PurgeResult,
        common = &["timeout", "message", "wait"], admits_teams = true;
}

/// A request that purges cached responses on all nodes.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PurgeRequest {
    /// Responses with any of these tags.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tags: Vec<String>,
    /// Pages, with all their queries and variants, as `https://api.example/products/42`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub urls: Vec<String>,
    /// All pages below these paths, as `https://api.example/products/`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub prefixes: Vec<String>,
    /// All responses of these routes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub routes: Vec<Name>,
    /// If true, clients get the old responses while new ones are fetched.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub soft: bool,
}

/// The result of a purge.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PurgeResult {
    /// The sequence number of this purge. A node that has applied it no longer serves the purged
    /// responses.
    pub number: u64,
    /// With `wait`: the nodes that did not apply the purge in time.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lagging: Vec<NodeId>,
}

/// How all nodes use their caches.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct CacheReport {
    /// The nodes, by their ids.
    pub nodes: BTreeMap<NodeId, CacheUsage>,
    /// Nodes that did not answer.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub silent: Vec<NodeId>,
}

/// How a node uses its cache.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct CacheUsage {
    /// The memory of stored responses, in bytes.
    pub bytes: u64,
    /// The memory that the node may use.
    pub bytes_max: u64,
    /// The number of stored pages.
    pub pages: u64,
    /// How many pages were removed because there was no room for them.
    pub evictions: u64,
    /// The number of requests by cache status, such as `hit` and `miss`.
    pub requests: BTreeMap<String, u64>,
}

/// The maximum number of pages that a node reports for a URL. Any client can add pages with other
/// queries.
pub const STORED_PAGES_MAX: usize = 100;

/// What all nodes have stored for a URL.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct StoredPages {
    /// The cached pages of each node: one for each query, and for each caller with its own copy. If
    /// there are too many, the pages with the shortest URLs.
    pub nodes: BTreeMap<NodeId, Vec<StoredPage>>,
    /// Nodes that did not answer.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub silent: Vec<NodeId>,
}

/// A cached page of one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StoredPage {
    /// The route. Empty if no route takes the URL.
    pub route: String,
    /// The URL with its query.
    pub url: String,
    /// The stored responses, the newest first.
    pub variants: Vec<StoredVariant>,
    /// Why the last response was not stored. It is known for two minutes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub not_stored: Option<NotStored>,
}

/// Why a response was not stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NotStored {
    /// The word in `Cache-Status`, or `no-route` or `no-policy`.
    pub reason: String,
    /// A sentence for people.
    pub why: String,
}

/// A stored response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StoredVariant {
    /// The status.
    pub status: u16,
    /// The age in seconds.
    pub age_s: u32,
    /// For how many seconds it is still fresh. Negative if it is stale.
    pub fresh_for_s: i64,
    /// The source of its freshness lifetime.
    pub decided_by: String,
    /// The memory that it needs.
    pub bytes: u64,
    /// The request headers on which it depends.
    pub vary: Vec<String>,
    /// The tags.
    pub tags: Vec<String>,
    /// True if it is also served to requests with credentials.
    pub is_public: bool,
    /// True if it was purged.
    pub is_purged: bool,
}
