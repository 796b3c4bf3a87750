//! Address lists: networks that policies name with `{list: NAME}`.
//!
//! A list is a version of the [files](crate::files) with one file, [`NETWORKS_FILE`]. The reader of
//! `from` writes that file, so the cluster stores neither comments nor databases of countries.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::files::Digest;

/// The only file of a stored list. It has a network in each line.
pub const NETWORKS_FILE: &str = "networks.txt";
/// The maximum number of networks in a list, after neighbours are merged.
pub const NETWORKS_MAX: usize = 1_000_000;
/// The maximum size of the files of all lists of an owner, which is enough for about four million
/// IPv4 networks. Each node holds the lists in memory, so a file counts for each list that has it.
pub const ADDRESS_LISTS_BYTES_MAX: u64 = 64 << 20;
/// More than the number of codes in ISO 3166-1.
const COUNTRIES_MAX: usize = 256;

/// Networks that policies can allow or deny. A document has either `from` or `digest`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(extend("x-level" = 4))]
pub struct AddressList {
    /// A text file, a folder of them, or a MaxMind database, relative to the document. `gwctl`
    /// uploads its networks, and sends their `digest`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("x-text" = "plain"))]
    pub from: Option<String>,
    /// The digest of files that the cluster has, as `gwctl export` prints it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub digest: Option<Digest>,
    /// The countries to take from a database, as codes of ISO 3166 such as `AT`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = COUNTRIES_MAX), inner(length(max = 2)), extend("x-text" = "plain"))]
    pub countries: Vec<String>,
    /// What happens to private and loopback ranges. By default, a list that has them can't deny.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub private: Option<PrivateRanges>,
}

/// What happens to the [private ranges](base::address_set::private_ranges) in a list.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum PrivateRanges {
    /// They stay in the list, also if it denies.
    Keep,
    /// They are dropped when `from` is read.
    Skip,
}
