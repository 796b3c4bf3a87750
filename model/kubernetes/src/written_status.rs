//! Reads the status that an object has in Kubernetes.

use serde_json::Value;

/// True if a status, or one of its entries, was written for this generation.
pub(crate) fn describes_generation(owner: &Value, generation: u64) -> bool {
    find_condition(owner, "Accepted")
        .is_some_and(|accepted| accepted["observedGeneration"] == generation)
}

/// True if the status of a Gateway reports a listener as accepted and not conflicted in this
/// generation.
pub(crate) fn accepts_listener(status: &Value, name: &str, generation: u64) -> bool {
    items(&status["listeners"]).iter().any(|entry| {
        entry["name"] == name
            && describes_generation(entry, generation)
            && is_condition_true(entry, "Accepted")
            && !is_condition_true(entry, "Conflicted")
    })
}

fn is_condition_true(owner: &Value, kind: &str) -> bool {
    find_condition(owner, kind).is_some_and(|condition| condition["status"] == "True")
}

fn find_condition<'v>(owner: &'v Value, kind: &str) -> Option<&'v Value> {
    items(&owner["conditions"])
        .iter()
        .find(|condition| condition["type"] == kind)
}

/// Returns the elements of a JSON list. Any other value, such as a missing field, has none.
pub(crate) fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}
