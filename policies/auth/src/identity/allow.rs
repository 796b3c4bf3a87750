//! The field `allow` of policies that accept the API keys of consumers.

use std::{borrow::Cow, collections::BTreeSet, fmt};

use model::{Kind, Name};
use policy::{BuildContext, Purpose, Violations};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{
    Deserialize, Deserializer,
    de::{self, MapAccess, Unexpected, Visitor, value::MapAccessDeserializer},
};

/// The consumers whose API keys a policy accepts.
#[derive(Debug)]
pub(crate) enum Allow {
    /// All consumers of the policy's owner.
    All,
    Listed(Callers),
}

/// The callers to accept: members of a group, or single consumers.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(inline)]
pub(crate) struct Callers {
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
        if let Self::Listed(callers) = self
            && callers.groups.is_empty()
            && callers.consumers.is_empty()
        {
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
        let Self::Listed(callers) = self else {
            return;
        };
        let Some(config) = context.config else {
            return;
        };
        let owner = config.owner(context.name.as_str());
        let Some(team) = owner.team() else {
            return;
        };

        for (kind, names) in [
            (Kind::Group, &callers.groups),
            (Kind::Consumer, &callers.consumers),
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

    /// True if the field accepts this consumer, or any of these groups.
    pub(crate) fn contains(&self, consumer: &Name, groups: &[Name]) -> bool {
        match self {
            Self::All => true,
            Self::Listed(callers) => {
                callers.consumers.contains(consumer)
                    || groups.iter().any(|group| callers.groups.contains(group))
            }
        }
    }
}

// An untagged enum would hide the errors within the lists, such as a mistyped field.
impl<'de> Deserialize<'de> for Allow {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(AllowVisitor)
    }
}

struct AllowVisitor;

impl<'de> Visitor<'de> for AllowVisitor {
    type Value = Allow;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("all, or callers such as {groups: [gold], consumers: [acme]}")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Allow, E> {
        if text == "all" {
            Ok(Allow::All)
        } else {
            Err(E::invalid_value(Unexpected::Str(text), &self))
        }
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Allow, A::Error> {
        Callers::deserialize(MapAccessDeserializer::new(map)).map(Allow::Listed)
    }
}

impl JsonSchema for Allow {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        "Allow".into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        let callers = generator.subschema_for::<Callers>();
        json_schema!({"anyOf": [{"type": "string", "enum": ["all"], "x-level": 4}, callers]})
    }
}
