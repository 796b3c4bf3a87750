//! Reads the status that an object has in Kubernetes.

use serde_json::Value;

/// True if a status, or one of its entries, was written for this generation.
pub(crate) fn describes_generation(owner: &Value, generation: u64) -> bool {
    find_accepted(owner).is_some_and(|accepted| accepted["observedGeneration"] == generation)
}

/// True if the status of a Gateway says that a listener is accepted in this generation.
pub(crate) fn accepts_listener(status: &Value, name: &str, generation: u64) -> bool {
    items(&status["listeners"]).iter().any(|entry| {
        entry["name"] == name
            && describes_generation(entry, generation)
            && find_accepted(entry).is_some_and(|accepted| accepted["status"] == "True")
    })
}

/// Returns the condition `Accepted` of a status, or of one of its entries.
fn find_accepted(owner: &Value) -> Option<&Value> {
    items(&owner["conditions"])
        .iter()
        .find(|condition| condition["type"] == "Accepted")
}

/// Returns the elements of a JSON list. Any other value, such as a missing field, has none.
pub(crate) fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}
