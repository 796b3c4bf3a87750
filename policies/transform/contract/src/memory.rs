//! Limits the memory of a document while it is compiled. Aliases and references multiply its size.

use std::cell::Cell;

use serde_json::Value;

/// The maximum memory for each stage: reading, converting and compiling.
const BYTES_MAX: usize = 256 << 20;
/// The memory of an object without its members, in bytes.
pub(crate) const OBJECT_BYTES: usize = 640;
/// The memory of a value without its content, in bytes.
pub(crate) const VALUE_BYTES: usize = 64;

/// The remaining memory of a stage, in bytes. `None` once the budget is exceeded.
#[derive(Debug)]
pub(crate) struct MemoryBudget(Cell<Option<usize>>);

impl Default for MemoryBudget {
    fn default() -> Self {
        Self(Cell::new(Some(BYTES_MAX)))
    }
}

impl MemoryBudget {
    /// Charges memory. Returns `false` if the budget is exceeded: the stage should skip its work.
    pub(crate) fn spend(&self, bytes: usize) -> bool {
        let left = self.0.get().and_then(|left| left.checked_sub(bytes));
        self.0.set(left);
        left.is_some()
    }

    pub(crate) fn is_exceeded(&self) -> bool {
        self.0.get().is_none()
    }

    /// Returns an error if the budget is exceeded.
    pub(crate) fn check(&self) -> Result<(), String> {
        if !self.is_exceeded() {
            return Ok(());
        }
        let limit_mib = BYTES_MAX >> 20;
        Err(format!(
            "with all its aliases and references, the document needs more than {limit_mib} MiB: \
             split it"
        ))
    }
}

/// Returns the approximate memory of a copy of a value, in bytes.
pub(crate) fn value_bytes(value: &Value) -> usize {
    let content = match value {
        Value::String(text) => text.len(),
        Value::Array(elements) => elements.iter().map(value_bytes).sum(),
        Value::Object(members) => {
            let sizes = members
                .iter()
                .map(|(name, member)| name.len() + value_bytes(member));
            OBJECT_BYTES + sizes.sum::<usize>()
        }
        _ => 0,
    };
    VALUE_BYTES + content
}
