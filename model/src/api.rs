//! The admin API: its operations, and the JSON of their requests and responses.
//!
//! Each [`Operation`] is declared once, with [`crate::operations`]. The dispatch in a node, the
//! OpenAPI document, the requests of `gwctl` and the types of the console follow from that.

mod cache;
mod certificates;
mod cluster;
mod doctor;
mod explain;
mod files;
mod history;
mod import;
mod keys;
mod leases;
mod login;
mod node;
mod objects;
mod openapi;
mod operation;
mod parameters;
mod report;
mod requests;
mod rollouts;
mod session;
mod switches;
mod tap;
mod targets;
mod traffic;
mod trial;
mod unprotected;
mod waf;

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

pub use self::{
    cache::*, certificates::*, cluster::*, doctor::*, explain::*, files::*, history::*, import::*,
    keys::*, leases::*, login::*, node::*, objects::*, openapi::*, operation::*, parameters::*,
    report::*, requests::*, rollouts::*, session::*, switches::*, tap::*, targets::*, traffic::*,
    trial::*, unprotected::*, waf::*,
};
pub use crate::event::Verb;
use crate::{Kind, Name, NodeId, Revision, Violation, revocation::RevokedTokens};

/// A list response that has only `items`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "{T}List")]
pub struct Items<T> {
    /// The items of the list.
    pub items: Vec<T>,
}

/// An object of the configuration.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Object {
    /// The kind of the object.
    pub kind: Kind,
    /// The name of the object.
    pub name: Name,
    /// The team that owns the object, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub team: Option<String>,
    /// The revision that created the object.
    pub created: Revision,
    /// The revision that last changed the object. In quotes, it is the object's ETag.
    pub changed: Revision,
    /// The fields of the object. Secrets are omitted: the digest of a key and the private key of a
    /// certificate. For a certificate, `leaf` describes the first certificate of the chain, and
    /// `crls` the revocation lists.
    pub spec: Value,
    /// In a list with the parameter `traffic`: the requests of this route or consumer, if it had
    /// any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub traffic: Option<TrafficRow>,
    /// In a list of routes: the policies that requirements add to some or all requests of this
    /// route.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub required_policies: Vec<Name>,
    /// Those of `required_policies` that may run for only some requests of this route.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub partly_required: Vec<Name>,
}

/// A page of objects, ordered by name unless the parameter `sort` names another field.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Objects {
    /// The revision of the configuration that the page belongs to.
    pub revision: Revision,
    /// At most `limit` objects (1,000 by default, and 10,000 at most).
    pub items: Vec<Object>,
    /// The number of objects that match the parameter `q`, on all pages.
    #[serde(default)]
    pub total: usize,
    /// Pass this name as `after` to get the next page. Missing on the last page, and with `sort`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<Name>,
    /// Nodes whose part is missing, because they did not answer. Only for lists that ask all nodes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub silent: Vec<NodeId>,
}

/// A request that applies a whole document.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ApplyRequest {
    /// The document as YAML or JSON.
    pub document: String,
    /// Delete objects that are not in the document. Keys, certificates and the objects of other
    /// owners are never deleted.
    #[serde(default)]
    pub prune: bool,
    /// With `prune`: delete no objects of these kinds.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub keep: Vec<Kind>,
    /// Only return the changes, without applying them.
    #[serde(default)]
    pub dry_run: bool,
    /// For a dry run: the versions of files that the document names, but that are not uploaded.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub versions: Vec<PlannedVersion>,
}

/// The result of a write request.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct WriteResult {
    /// The revision that contains the change.
    pub revision: Revision,
    /// True if this request created the revision. If there was nothing to change, this is false.
    pub changed: bool,
    /// The number of changed objects. In a dry run: the number of objects that would be changed.
    #[serde(default)]
    pub counts: Counts,
    /// The changes for each object, deletions first, then updates. In a dry run: the changes that
    /// would be made. At most 10,000; `counts` includes all of them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub steps: Vec<Step>,
    /// With `wait`: the nodes that did not install the revision in time.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lagging: Vec<NodeId>,
    /// Objects that have no effect on the responding node, and rules that clients can bypass, in
    /// sentences.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// In a dry run: recent requests that would get another route, the most frequent first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reroutes: Vec<Reroute>,
    /// Requests that lose a protection by this change, the most frequent first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unprotected: Vec<Unprotected>,
    /// In a dry run: the value of `unprotect` that the change needs, if the request lacks it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unprotect: Vec<String>,
    /// True if the change has a guard. `GET /v1/history/{revision}` has the verdict when it has
    /// ended.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub guarded: bool,
}

/// How many objects a write creates, updates and deletes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Counts {
    /// Objects that did not exist before.
    pub create: usize,
    /// Objects that exist before and after.
    pub update: usize,
    /// Objects that no longer exist.
    pub delete: usize,
}

impl Counts {
    /// All objects together.
    pub fn total(self) -> usize {
        self.create + self.update + self.delete
    }
}

impl FromIterator<Verb> for Counts {
    fn from_iter<T: IntoIterator<Item = Verb>>(verbs: T) -> Self {
        let mut counts = Self::default();
        for verb in verbs {
            match verb {
                Verb::Create => counts.create += 1,
                Verb::Update => counts.update += 1,
                Verb::Delete => counts.delete += 1,
            }
        }
        counts
    }
}

/// The change of one object.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ObjectChange")]
pub struct Step {
    /// The change to the object.
    pub verb: Verb,
    /// Kind of the object.
    pub kind: Kind,
    /// Name of the object.
    pub name: Name,
    /// The fields before the write; missing for a new object.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub before: Option<Value>,
    /// The fields after the write; missing for a deleted object.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after: Option<Value>,
    /// For a schema, a rule set or a site: how its files change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub files: Option<FileChanges>,
}

/// A request that issues an API key.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct KeyRequest {
    /// The consumer that the key is for.
    pub consumer: Name,
    /// A label that helps people to tell keys apart.
    #[serde(default)]
    pub label: String,
    /// How long the key is valid, for example `30d`. By default, the key never expires.
    pub ttl: Option<String>,
    /// An API key of another gateway to import. By default, a new key is generated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub import: Option<String>,
    /// Import the key even if it looks like something else, such as a word or a row of a table.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub verbatim: bool,
}

/// A request that issues a new key for the same consumer.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct RotateKeyRequest {
    /// How long the old key stays valid, for example `7d`, which is the default.
    pub overlap: Option<String>,
}

/// A request that refuses tokens that were issued until now.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RevocationRequest {
    /// The issuer of the tokens (`iss`), or the name of a `token-issuer` policy.
    pub issuer: String,
    /// Which tokens of the issuer are refused.
    pub tokens: RevokedTokens,
    /// How long the revocation lasts, for example `12h`. By default, until it is deleted.
    pub ttl: Option<String>,
}

/// A request that stores a set of files.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FilesRequest {
    /// The file contents, by file name.
    pub files: BTreeMap<String, String>,
}

/// The id of an object that was created.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Created {
    /// The id of the object.
    pub id: Name,
    /// The revision of the configuration with the object.
    pub revision: Revision,
    /// The nodes that did not install the revision in time.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lagging: Vec<NodeId>,
}

/// A request that rotates the signing key of a `token-issuer` policy.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct RotateIssuerRequest {
    /// If true, the new key is used at once, and all tokens that were signed with earlier keys are
    /// refused. By default, the new key is used after a day, and earlier tokens stay valid.
    #[serde(default)]
    pub now: bool,
}

/// A new API key. The credential is only shown in this response.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NewKey {
    /// The id of the key.
    pub id: Name,
    /// The credential. Empty for an imported key.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub key: String,
    /// After a rotation: when both keys expire.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rotation: Option<KeyRotation>,
    /// Reasons why the key has no effect, in sentences.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The revision that contains the key.
    pub revision: Revision,
    /// With `wait`: the nodes that did not install the key in time.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lagging: Vec<NodeId>,
}

/// When the two keys of a rotation expire, in seconds since the Unix epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct KeyRotation {
    /// When the new key expires; missing if it never does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub new_expires_at_s: Option<u64>,
    /// When the old key expires.
    pub old_expires_at_s: u64,
}

/// An error response of the admin API (problem document, RFC 9457).
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Problem {
    /// `urn:phalanx:problem:` followed by `code`.
    #[serde(rename = "type")]
    pub kind: String,
    /// A short description of the error type.
    pub title: String,
    /// The HTTP status.
    pub status: u16,
    /// A description of this error, and what to do.
    pub detail: String,
    /// The error type for programs, for example `no_quorum`, `conflict` or `invalid`.
    pub code: String,
    /// All errors in the content of the request.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub violations: Vec<Violation>,
    /// For the code `unprotected`: the value of `unprotect` that confirms the change. Missing if
    /// the caller may not confirm it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unprotect: Vec<String>,
    /// The id of the request in the logs.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub request_id: String,
    /// Additional fields of this error type.
    #[serde(flatten)]
    pub more: BTreeMap<String, Value>,
}
