//! The status of Kubernetes objects, and its merge with the status that an object already has.

use serde_json::{Value, json};

use crate::{
    objects::Version,
    written_status::{describes_generation, items},
};

/// Longer messages of conditions are truncated.
const MESSAGE_CHARS_MAX: usize = 2_000;
/// The types of conditions that the controller writes. It keeps all others.
const OWN_TYPES: [&str; 6] = [
    "Accepted",
    "Programmed",
    "ResolvedRefs",
    "Conflicted",
    "PartiallyInvalid",
    LOST_REQUESTS,
];
/// The type of the condition that warns about overlapping routes: this route loses requests to
/// another route, or takes requests that another route protects.
const LOST_REQUESTS: &str = "phalanx.internal/LostRequests";
const PENDING_MESSAGE: &str = "not all nodes serve this generation yet. Possible reasons: a \
    freeze, an unconfirmed change, a late node, or a refused change. See gwctl cluster status and \
    gwctl doctor";

/// The reason and the message of a condition, usually a condition that reports a failure.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ConditionError {
    pub(crate) reason: &'static str,
    pub(crate) message: String,
}

impl ConditionError {
    pub(crate) fn new(reason: &'static str, message: impl Into<String>) -> Self {
        Self {
            reason,
            message: message.into(),
        }
    }

    /// Returns a condition with this reason and message.
    pub(crate) fn condition(&self, kind: &str, is_true: bool) -> Value {
        let message: String = self.message.chars().take(MESSAGE_CHARS_MAX).collect();
        let status = if is_true { "True" } else { "False" };
        json!({"type": kind, "status": status, "reason": self.reason, "message": message})
    }
}

/// Returns a condition that is true unless there is an error.
pub(crate) fn condition(kind: &'static str, error: Option<&ConditionError>) -> Value {
    match error {
        Some(error) => error.condition(kind, false),
        // By convention, the reason of a successful condition repeats its type.
        None => ConditionError::new(kind, "").condition(kind, true),
    }
}

/// A list in a status in which each controller has its own entries.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct SharedList {
    /// The name of the list in the status.
    field: &'static str,
    /// The field that identifies an entry.
    reference: &'static str,
    entries_max: usize,
}

/// The list in the status of a route.
pub(crate) const PARENTS: SharedList = SharedList {
    field: "parents",
    reference: "parentRef",
    entries_max: 32,
};
/// The list in the status of a policy.
pub(crate) const ANCESTORS: SharedList = SharedList {
    field: "ancestors",
    reference: "ancestorRef",
    entries_max: 16,
};

/// The status that an object has once all members serve the config of its translation.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Status {
    version: Version,
    /// The fields of the status, or the controller's entries of the shared list. Conditions have no
    /// generation and no time yet.
    wanted: Value,
    /// For a route or policy: its list, and the name of the controller.
    shared: Option<(&'static SharedList, String)>,
}

impl Status {
    /// Creates the status of a GatewayClass or Gateway.
    pub(crate) fn new(version: &Version, wanted: Value) -> Self {
        Self {
            version: version.clone(),
            wanted,
            shared: None,
        }
    }

    /// Creates the status of a route or policy from references to Gateways, each with its
    /// conditions.
    pub(crate) fn shared(
        version: &Version,
        list: &'static SharedList,
        controller: &str,
        entries: Vec<(Value, Vec<Value>)>,
    ) -> Self {
        let field = list.reference;
        let entries = entries.into_iter().map(|(reference, conditions)| {
            json!({field: reference, "controllerName": controller, "conditions": conditions})
        });
        Self {
            version: version.clone(),
            wanted: entries.collect(),
            shared: Some((list, controller.to_owned())),
        }
    }

    /// Adds a warning about lost requests to each parent of a route.
    pub(crate) fn add_lost_requests(&mut self, message: &str) {
        let condition =
            ConditionError::new("RoutePriority", message).condition(LOST_REQUESTS, true);
        for parent in self.wanted.as_array_mut().into_iter().flatten() {
            if let Some(conditions) = parent["conditions"].as_array_mut() {
                conditions.push(condition.clone());
            }
        }
    }

    /// Returns the new `status` for an object whose `status` is `current`, or `None` if it is
    /// equal. Keeps the entries of other controllers, and the `lastTransitionTime` of unchanged
    /// conditions.
    ///
    /// `is_served` says that all members serve the config of this translation. Until then, a
    /// generation keeps the status that it has, and a new generation gets `Programmed: False`.
    /// `now` is a time as in RFC 3339.
    pub fn merge(&self, current: &Value, is_served: bool, now: &str) -> Option<Value> {
        if !is_served && self.has_observed_generation(current) {
            return None;
        }

        let stamp = Stamp {
            generation: self.version.generation,
            is_served,
            now,
        };
        let mut merged = if current.is_object() {
            current.clone()
        } else {
            json!({})
        };

        if let Some((list, controller)) = &self.shared {
            let current_entries = items(&current[list.field]);
            let entries = self.merge_entries(list, controller, current_entries, &stamp);
            if entries == current_entries {
                return None;
            }
            merged[list.field] = entries.into();
            return Some(merged);
        }

        let mut wanted = stamp.apply(&self.wanted, current);
        stamp.apply_to_listeners(&mut wanted, current);
        for (field, value) in wanted.as_object().into_iter().flatten() {
            // All fields are lists, and a missing list is empty.
            if items(value) != items(&current[field]) {
                merged[field] = value.clone();
            }
        }
        (merged != *current).then_some(merged)
    }

    /// True if the controller has written `current` for this generation.
    fn has_observed_generation(&self, current: &Value) -> bool {
        let is_observed = |owner: &Value| describes_generation(owner, self.version.generation);
        let Some((list, controller)) = &self.shared else {
            return is_observed(current);
        };
        let entries = items(&current[list.field]);
        entries
            .iter()
            .any(|entry| entry["controllerName"] == controller.as_str() && is_observed(entry))
    }

    /// Returns the shared list with this controller's entries updated, added or removed. Entries
    /// keep their positions, so that two controllers don't reorder the list forever.
    fn merge_entries(
        &self,
        list: &SharedList,
        controller: &str,
        current: &[Value],
        stamp: &Stamp<'_>,
    ) -> Vec<Value> {
        let mut unmatched: Vec<&Value> = items(&self.wanted).iter().collect();
        let mut entries = Vec::new();
        for old in current {
            if old["controllerName"] != controller {
                entries.push(old.clone());
                continue;
            }
            let position = unmatched
                .iter()
                .position(|new| new[list.reference] == old[list.reference]);
            if let Some(position) = position {
                let new = unmatched.remove(position);
                entries.push(stamp.apply(new, old));
            }
        }

        let free_slots = list.entries_max.saturating_sub(entries.len());
        for new in unmatched.into_iter().take(free_slots) {
            entries.push(stamp.apply(new, &Value::Null));
        }
        entries
    }
}

/// Adds `observedGeneration` and `lastTransitionTime` to conditions, and holds back `Programmed`
/// until all members serve the config.
struct Stamp<'n> {
    generation: u64,
    is_served: bool,
    now: &'n str,
}

impl Stamp<'_> {
    /// Returns `wanted` with complete `conditions`. `current` is the object that it replaces.
    fn apply(&self, wanted: &Value, current: &Value) -> Value {
        let current = items(&current["conditions"]);
        let own_conditions = items(&wanted["conditions"]).iter().map(|new| {
            let old = current.iter().find(|old| old["type"] == new["type"]);
            self.complete(new, old.unwrap_or(&Value::Null))
        });
        let foreign_conditions = current
            .iter()
            .filter(|old| OWN_TYPES.iter().all(|kind| old["type"] != *kind));

        let mut stamped = wanted.clone();
        stamped["conditions"] = own_conditions.chain(foreign_conditions.cloned()).collect();
        stamped
    }

    /// Completes the conditions of each listener in the status of a Gateway.
    fn apply_to_listeners(&self, wanted: &mut Value, current: &Value) {
        let Some(listeners) = wanted.get_mut("listeners").and_then(Value::as_array_mut) else {
            return;
        };
        for listener in listeners {
            let old = items(&current["listeners"])
                .iter()
                .find(|old| old["name"] == listener["name"]);
            *listener = self.apply(listener, old.unwrap_or(&Value::Null));
        }
    }

    /// Completes one condition. `old` is the current condition of its type, or null.
    fn complete(&self, wanted: &Value, old: &Value) -> Value {
        let mut new = wanted.clone();
        if new["type"] == "Programmed" && new["status"] == "True" && !self.is_served {
            new = ConditionError::new("Pending", PENDING_MESSAGE).condition("Programmed", false);
        }

        let since = match old["lastTransitionTime"].as_str() {
            Some(time) if old["status"] == new["status"] => time,
            _ => self.now,
        };
        new["lastTransitionTime"] = since.into();
        new["observedGeneration"] = self.generation.into();
        new
    }
}
