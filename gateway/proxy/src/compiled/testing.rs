//! Helpers for the tests of compiled configs.

use model::{Kind, Name, Op, document::canonical};
use serde_json::Value;

/// Returns the operation that stores an object, without checking it.
pub(crate) fn put(kind: Kind, name: &str, spec: &Value) -> Op {
    Op::Put {
        kind,
        name: Name::new(name).unwrap(),
        doc: canonical(spec),
    }
}
