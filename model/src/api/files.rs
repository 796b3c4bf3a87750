//! Operations on the files of the config (docs/reference/files.md#uploads).

use std::{collections::BTreeMap, time::Duration};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::CONFIG_READ;
use crate::{
    Kind, Name,
    files::{Chunk, Digest, File},
};

/// The maximum size of a body with chunks or their digests.
const CHUNKS_BODY_BYTES_MAX: usize = 2 << 20;
/// The maximum number of digests in a request.
pub const DIGESTS_MAX: usize = 16_384;

crate::operations! {
    /// Find the chunks that an upload must send, because their owner does not have them.
    FindMissingChunks {
        /// The digest of the version.
        pub digest: Digest,
        /// The name of the object that will name the version. It decides the owner.
        pub object: Name,
    }: POST "/v1/uploads/{digest}/missing", Operator, ChunkDigests => 200 MissingChunks,
        body_bytes_max = CHUNKS_BODY_BYTES_MAX, admits_teams = true;

    /// Reserve room for the missing chunks of a version.
    BeginUpload {
        /// The digest of the version.
        pub digest: Digest,
        /// The name of the object that will name the version. It decides the owner.
        pub object: Name,
    }: PUT "/v1/uploads/{digest}", Operator, UploadRequest => 204, admits_teams = true;

    /// Add at most 256 chunks with 1 MiB in all to an upload.
    SendChunks {
        /// The digest of the version.
        pub digest: Digest,
        /// The name of the object that will name the version. It decides the owner.
        pub object: Name,
    }: POST "/v1/uploads/{digest}/chunks", Operator, Chunks => 204,
        body_bytes_max = CHUNKS_BODY_BYTES_MAX, admits_teams = true;

    /// Verify that a version is whole, so that objects can name it.
    FinishUpload {
        /// The digest of the version.
        pub digest: Digest,
        /// The name of the object that will name the version. It decides the owner.
        pub object: Name,
    }: POST "/v1/uploads/{digest}/finish", Operator, UploadRequest => 204, admits_teams = true;

    /// End an upload, and delete its chunks.
    AbortUpload {
        /// The digest of the version.
        pub digest: Digest,
        /// The name of the object that would have named the version. It decides the owner.
        pub object: Name,
    }: DELETE "/v1/uploads/{digest}", Operator => 204, admits_teams = true;

    /// List the files of an object.
    ListFiles {
        /// `schemas`, `rule_sets`, `sites` or `address_lists`.
        pub kind: Kind,
        /// The name of the object.
        pub name: Name,
    }: GET "/v1/files/{kind}/{name}", Viewer => 200 ListedFiles,
        common = CONFIG_READ, admits_teams = true;

    /// Get chunks of the files of an object. The response has the first ones, up to 4 MiB.
    GetChunks {
        /// `schemas`, `rule_sets`, `sites` or `address_lists`.
        pub kind: Kind,
        /// The name of the object.
        pub name: Name,
    }: POST "/v1/files/{kind}/{name}", Operator, ChunkDigests => 200 FoundChunks, admits_teams = true;
}

/// The digests of chunks.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ChunkDigests {
    /// At most 16,384 SHA-256 digests.
    pub digests: Vec<Digest>,
}

/// The bytes of chunks.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Chunks {
    /// Each has at most 512 KiB.
    pub chunks: Vec<Chunk>,
}

/// The chunks that an upload must send.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct MissingChunks {
    /// Their digests.
    pub digests: Vec<Digest>,
}

/// The first of the requested chunks.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct FoundChunks {
    /// Their bytes, in the order of the request.
    pub chunks: Vec<Chunk>,
}

/// What an upload needs room for.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct UploadRequest {
    /// To begin: the size of the missing chunks, each rounded up to a multiple of 4 KiB.
    #[serde(default)]
    pub bytes: u64,
    /// The other versions of the same change, which must not make room for this one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub alongside: Vec<Digest>,
}

/// A version that a dry run, an explanation or a trial assumes, although it is not uploaded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PlannedVersion {
    /// The digest of the version.
    pub digest: Digest,
    /// The missing chunks of its list and its files. Only a trial needs the files of a site.
    pub chunks: Vec<Chunk>,
}

/// The files of an object.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ListedFiles {
    /// The digest of the version.
    pub digest: Digest,
    /// The files by their paths.
    pub files: BTreeMap<Box<str>, File>,
}

/// How a write changes the files of an object.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FileChanges {
    /// The number of new files.
    pub added: usize,
    /// The number of files with other contents.
    pub changed: usize,
    /// The number of deleted files.
    pub deleted: usize,
    /// The first 20 of these files, as `+ PATH`, `~ PATH` or `- PATH`.
    pub examples: Vec<String>,
    /// The deleted files that a site still serves, if there are any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kept_assets: Option<KeptAssets>,
    /// For an address list, the number of its networks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub networks: Option<NetworkCounts>,
}

/// The number of networks in an address list, which is 0 without the list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NetworkCounts {
    /// The number before the write.
    pub before: usize,
    /// The number after the write.
    pub after: usize,
}

/// Deleted files below `assets`, which a site still serves for open tabs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct KeptAssets {
    /// The number of these files.
    pub count: usize,
    /// How long they are served after the change.
    #[serde(with = "crate::duration::Text")]
    pub keep: Duration,
}
