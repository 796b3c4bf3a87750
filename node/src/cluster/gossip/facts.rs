//! The facts that a node announces about itself, and their encoding as JSON.

use model::{NodeId, Revision};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// The maximum size of a text among the facts, in bytes.
const TEXT_BYTES_MAX: usize = 1024;

/// The facts that a node announces about itself. Unknown facts are ignored, and missing ones have
/// their default, because members have different versions during an upgrade.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Facts {
    /// `starting`, `ready` or `draining`.
    pub(crate) phase: String,
    /// The version of Phalanx.
    pub(crate) version: String,
    /// The config revision that the node's state machine has applied.
    pub(crate) applied: Revision,
    /// The config revision that the node's data plane has installed.
    pub(crate) installed: Revision,
    /// The Raft leader, as the node sees it.
    pub(crate) leader: Option<NodeId>,
    /// When the node's certificate expires, in milliseconds since the Unix epoch.
    pub(crate) certificate_expires_at_ms: u64,
    /// The CA that signed the node's certificate: see `identity::ca_fingerprint`.
    pub(crate) ca: String,
    /// `host:port` at which other members reach the node.
    pub(crate) advertise: String,
    /// `host:port` of the node's admin API.
    pub(crate) admin: String,
    /// The policy types of the node's build, separated by spaces. Empty if they are unknown.
    pub(crate) policy_types: String,
}

/// Encodes the facts. Leaves out those that the receiver would ignore.
pub fn encode(facts: &Facts) -> Vec<u8> {
    let Ok(Value::Object(mut fields)) = serde_json::to_value(facts) else { return Vec::new() };
    fields.retain(|_, value| is_printable(value));
    Value::Object(fields).to_string().into_bytes()
}

/// Decodes the facts of another member. Ignores a fact if its text is too long or has control
/// characters. Returns `None` if the bytes are not a JSON object, or a fact has the wrong type.
pub fn decode(bytes: &[u8]) -> Option<Facts> {
    let mut fields: Map<String, Value> = serde_json::from_slice(bytes).ok()?;
    fields.retain(|_, value| is_printable(value));
    serde_json::from_value(Value::Object(fields)).ok()
}

/// True if the value can be shown on a terminal.
fn is_printable(value: &Value) -> bool {
    match value {
        Value::String(text) => text.len() <= TEXT_BYTES_MAX && !text.chars().any(char::is_control),
        Value::Array(items) => items.iter().all(is_printable),
        Value::Object(fields) => fields.values().all(is_printable),
        Value::Null | Value::Bool(_) | Value::Number(_) => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_long_and_unprintable_facts_are_ignored() {
        let long = "x".repeat(TEXT_BYTES_MAX + 1);
        let sent = serde_json::json!({"phase": "ready", "new": 1, "version": "\u{1b}[2J", "admin": long});
        let expected = Facts { phase: "ready".to_owned(), ..Facts::default() };
        assert_eq!(decode(sent.to_string().as_bytes()).as_ref(), Some(&expected));
        assert!(encode(&Facts { policy_types: long, ..expected }).len() < TEXT_BYTES_MAX);
    }

    #[test]
    fn malformed_facts_are_refused() {
        for bytes in ["", "[]", "{", r#"{"applied": "seven"}"#, "[".repeat(4_000).as_str()] {
            assert_eq!(decode(bytes.as_bytes()), None, "{bytes}");
        }
    }
}
