//! The PROXY protocol, which sends the address of the client to a target.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The version of the PROXY protocol that is sent to targets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ProxyProtocol {
    /// Version 1: a line of text.
    V1,
    /// Version 2: a binary header.
    V2,
}
