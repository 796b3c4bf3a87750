//! The field `allow` of policies that accept the API keys of consumers.

use std::collections::BTreeSet;

use model::Name;
use policy::Violations;
use schemars::JsonSchema;
use serde::Deserialize;

/// The callers to accept: members of a group, or single consumers.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(inline)]
pub(crate) struct Allow {
    /// Names of groups.
    #[serde(default)]
    groups: BTreeSet<Name>,
    /// Names of consumers.
    #[serde(default)]
    consumers: BTreeSet<Name>,
}

impl Allow {
    /// Reports an error if the field names nobody.
    pub(crate) fn check(&self, violations: &mut Violations) {
        if self.groups.is_empty() && self.consumers.is_empty() {
            let message = "would refuse every request: name groups or consumers";
            violations.add("allow", message.to_owned());
        }
    }

    /// True if the field names this consumer, or any of these groups.
    pub(crate) fn contains(&self, consumer: &Name, groups: &[Name]) -> bool {
        self.consumers.contains(consumer) || groups.iter().any(|group| self.groups.contains(group))
    }
}
