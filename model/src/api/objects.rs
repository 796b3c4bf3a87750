//! Operations on the objects of the config.

use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{
    ApplyRequest, CONFIG_READ, CONFIG_WRITE, FilesRequest, Object, ObjectSpec, Objects, WriteResult,
};
use crate::{Kind, Name, Revision, document::DOCUMENT_BYTES_MAX, duration::OptionalText};

/// The maximum size of a body with files or revocation lists, in bytes. JSON escapes some of their
/// characters.
const FILES_BYTES_MAX: usize = 32 << 20;

crate::operations! {
    /// List the objects of a kind, in pages and without secrets.
    ListObjects {
        /// The kind of the objects.
        pub kind: Kind,
        /// The maximum number of objects in the page. The default is 1,000.
        #[schemars(range(min = 1, max = 10_000))]
        pub limit: Option<usize>,
        /// List only names that sort after this string, such as `next` of the previous page.
        pub after: Option<String>,
        /// A filter. All words must match: `text`, `field:text`, `field=one,other` or `field>1`.
        pub q: Option<String>,
        /// The field to sort by, with `-` in front for descending order. A sorted list has one
        /// page.
        pub sort: Option<String>,
        /// For routes and consumers: add their requests of this period, such as `1h`.
        #[serde(default, with = "OptionalText")]
        pub traffic: Option<Duration>,
        /// The end of the period of `traffic`, in seconds since the Unix epoch. The default is now.
        pub to_s: Option<u64>,
        /// For keys: add the time of their last use.
        pub last_use: Option<bool>,
    }: GET "/v1/{kind}", Viewer => 200 Objects, common = CONFIG_READ, admits_teams = true;

    /// Get an object, without its secrets.
    GetObject {
        /// The kind of the object.
        pub kind: Kind,
        /// The name of the object.
        pub name: Name,
    }: GET "/v1/{kind}/{name}", Viewer => 200 Object, common = CONFIG_READ, admits_teams = true;

    /// Create or replace an object.
    PutObject {
        /// The kind of the object.
        pub kind: Kind,
        /// The name of the object.
        pub name: Name,
    }: PUT "/v1/{kind}/{name}", Operator, ObjectSpec => 200 WriteResult,
        common = CONFIG_WRITE, takes_if_match = true, has_document = true,
        body_bytes_max = FILES_BYTES_MAX, admits_teams = true;

    /// Delete an object. Deleting a key revokes it, and its successors from self-service.
    DeleteObject {
        /// The kind of the object.
        pub kind: Kind,
        /// The name of the object.
        pub name: Name,
        /// For a consumer: also revoke its keys, in the same change.
        pub with_keys: Option<bool>,
        /// For a key: keep its successors.
        pub keep_successors: Option<bool>,
        /// Only check the deletion and return its changes, without applying them.
        pub dry_run: Option<bool>,
    }: DELETE "/v1/{kind}/{name}", Operator => 200 WriteResult,
        common = CONFIG_WRITE, takes_if_match = true, admits_teams = true;

    /// Store a description of an API, or replace it.
    PutSchema {
        /// The name of the schema.
        pub name: Name,
        /// Leave out the operations that are not supported, and list them in `warnings`.
        pub skip_unsupported: Option<bool>,
        /// Only check the files and return the effects, without storing them.
        pub dry_run: Option<bool>,
    }: PUT "/v1/schemas/{name}", Operator, FilesRequest => 200 WriteResult,
        common = CONFIG_WRITE, takes_if_match = true, has_document = true,
        body_bytes_max = FILES_BYTES_MAX, admits_teams = true;

    /// Store rules of the firewall, or replace them.
    PutRuleSet {
        /// The name of the rule set.
        pub name: Name,
        /// Only check the files and return the effects, without storing them.
        pub dry_run: Option<bool>,
    }: PUT "/v1/rule_sets/{name}", Operator, FilesRequest => 200 WriteResult,
        common = CONFIG_WRITE, takes_if_match = true, has_document = true,
        body_bytes_max = FILES_BYTES_MAX;

    /// Apply a document, as a whole or not at all.
    Apply: POST "/v1/apply", Operator, ApplyRequest => 200 WriteResult,
        common = CONFIG_WRITE, takes_if_match = true, has_document = true,
        body_bytes_max = DOCUMENT_BYTES_MAX, admits_teams = true;

    /// Export the config of the platform or a team as a document, without keys and certificates.
    ExportConfig {
        /// Export the config of this revision.
        pub revision: Option<Revision>,
        /// The format of the response. The default is `json`.
        pub format: Option<ExportFormat>,
    }: GET "/v1/config", Viewer => 200 Value,
        common = CONFIG_READ, other_media_type = Some("application/yaml"), admits_teams = true;
}

impl ListObjects {
    /// The numeric fields that require the `traffic` parameter.
    pub const TRAFFIC_FIELDS: [&'static str; 6] =
        ["requests", "4xx", "errors", "p99", "average", "last_use"];

    /// Returns the numeric fields of a kind, for `q` and `sort`. `expires_in` is in seconds: 0 or
    /// less for an expired key, and infinite for a key without an expiry.
    pub fn numeric_fields(kind: Kind) -> Vec<&'static str> {
        match kind {
            Kind::Key => vec!["changed", "expires_in"],
            _ => [["changed"].as_slice(), Self::TRAFFIC_FIELDS.as_slice()].concat(),
        }
    }

    /// Returns all fields of a kind that `q` and `sort` can name.
    pub fn fields(kind: Kind) -> Vec<&'static str> {
        let mut fields = Self::text_fields(kind).to_vec();
        fields.extend(Self::numeric_fields(kind));
        fields
    }

    /// Returns the searchable string fields of a kind. Other fields may contain credentials, which
    /// a viewer could guess character by character.
    pub fn text_fields(kind: Kind) -> &'static [&'static str] {
        match kind {
            Kind::Route => &[
                "name",
                "host",
                "path",
                "upstream",
                "policy",
                "label",
                "site",
                "schema",
                "rule_set",
                "address_list",
            ],
            Kind::Consumer => &["name", "group", "alias", "label"],
            Kind::Upstream => &["name", "target"],
            Kind::Key => &["name", "consumer", "label", "hint", "origin"],
            Kind::Policy => &["name", "type"],
            Kind::Requirement => &["name", "policy"],
            _ => &["name"],
        }
    }

    /// Returns a request for the first page of all objects of a kind.
    pub fn new(kind: Kind) -> Self {
        Self {
            kind,
            limit: None,
            after: None,
            q: None,
            sort: None,
            traffic: None,
            to_s: None,
            last_use: None,
        }
    }
}

/// The format of an exported config.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ExportFormat {
    /// JSON.
    Json,
    /// YAML, with the media type `application/yaml`.
    Yaml,
}
