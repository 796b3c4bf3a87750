//! The import of consumers and their API keys.

use std::{collections::BTreeMap, fmt};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::CONFIG_WRITE;
use crate::{Name, NodeId, Revision, defaults::is_default, document::DOCUMENT_BYTES_MAX};

crate::operations! {
    /// Import consumers and API keys, as a whole or not at all. The path of a violation names its
    /// row, as `line 7`. The problem has the code `not_found` if `keys_only` names an unknown
    /// consumer, and `conflict` if another consumer has a key.
    ImportConsumers: POST "/v1/import", Operator, ImportRequest => 200 ImportResult,
        common = CONFIG_WRITE, has_document = true, body_bytes_max = DOCUMENT_BYTES_MAX,
        admits_teams = true;
}

/// A request that imports consumers and API keys in one revision. It changes no existing object.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ImportRequest {
    /// The rows. Several rows may give one consumer several keys.
    pub rows: Vec<ImportRow>,
    /// Create no consumers: each `consumer` is the name of an existing one. Below feature level 4,
    /// such an import is not remembered.
    #[serde(default, skip_serializing_if = "is_default")]
    pub keys_only: bool,
    /// Also import the keys that were revoked after an earlier import. Below feature level 4, such
    /// an import is not remembered, and does not raise the level.
    #[serde(default, skip_serializing_if = "is_default")]
    pub restore: bool,
    /// Only check the rows and count the changes, without applying them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub dry_run: bool,
}

/// A consumer to import, with at most one API key.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ImportRow {
    /// The number by which errors name the row, such as its line in a file.
    pub line: usize,
    /// The id of the consumer. `C-4711` gives the name `c-4711`. An id that differs from its name
    /// is stored as the label `id`.
    pub consumer: String,
    /// The names or aliases of the groups of a new consumer.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<String>,
    /// The labels of a new consumer.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<Name, String>,
    /// An API key of the consumer. The token of a team can't import keys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// A label that helps people to tell keys apart.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub key_label: String,
    /// How long the key is valid, for example `30d`. By default, the key never expires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl: Option<String>,
    /// Import the key even if it looks like something else, such as a word or a row of a table.
    #[serde(default, skip_serializing_if = "is_default")]
    pub verbatim: bool,
}

// The cells are left out, because any of them may have a key.
impl fmt::Debug for ImportRow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ImportRow(line {})", self.line)
    }
}

/// The result of an import. A dry run counts the changes that would be made.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ImportResult {
    /// The revision that contains the import.
    pub revision: Revision,
    /// True if this request created the revision.
    pub changed: bool,
    /// The consumers that the import has created.
    pub new_consumers: usize,
    /// The consumers that existed before. They keep their groups, labels and blocks.
    pub existing_consumers: usize,
    /// The keys that the import has added.
    pub new_keys: usize,
    /// The keys that their consumers had before.
    pub existing_keys: usize,
    /// The keys that are left out, because they were revoked after an earlier import. Their rows
    /// create no consumers.
    pub revoked_keys: usize,
    /// Rows that have no effect, with their lines, and other remarks, in sentences.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// With `wait`: the nodes that did not install the revision in time.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lagging: Vec<NodeId>,
}
