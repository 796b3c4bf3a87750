//! The field `allow` of policies that accept the API keys of consumers.

use std::collections::BTreeSet;

use model::{Kind, Name};
use policy::{BuildContext, Purpose, Violations};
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

    /// Reports the names of other owners in the policy of a team. The names are not references,
    /// because the objects need not exist.
    pub(crate) fn check_owners(&self, context: BuildContext<'_>, violations: &mut Violations) {
        // A stored policy must still be served after a group was removed from `uses`.
        if context.purpose != Purpose::Check {
            return;
        }
        let Some(config) = context.config else {
            return;
        };
        let owner = config.owner(context.name.as_str());
        let Some(team) = owner.team() else {
            return;
        };

        for (kind, names) in [
            (Kind::Group, &self.groups),
            (Kind::Consumer, &self.consumers),
        ] {
            for name in names {
                if config.belongs_to(owner, name.as_str())
                    || config.uses(owner, kind).contains(name)
                {
                    continue;
                }
                let message = format!(
                    "{name} is no {kind} of team {team}: name one that begins with `{team}.`"
                );
                violations.add(format!("allow.{}", kind.plural()), message);
            }
        }
    }

    /// True if the field names this consumer, or any of these groups.
    pub(crate) fn contains(&self, consumer: &Name, groups: &[Name]) -> bool {
        self.consumers.contains(consumer) || groups.iter().any(|group| self.groups.contains(group))
    }
}
