//! Files that policies need and that are too large for documents, such as API descriptions and the
//! rules of a firewall.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The maximum number of bytes of a stored file set.
pub const PACKED_BYTES_MAX: usize = 8 << 20;
/// The maximum number of bytes of all files in a set.
pub const UNPACKED_BYTES_MAX: usize = 16 << 20;
/// The maximum number of sets of one kind and one owner.
pub const SETS_MAX: usize = 64;

/// Files with names and contents. The data plane packs and unpacks them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FileSet {
    /// A JSON map from names to texts, compressed with Zstandard, in base64.
    pub packed: String,
    /// True if policies leave out the operations of a description that they don't support.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub skip_unsupported: bool,
}
