//! Policies: named settings for the treatment of requests, which routes can share. Only the data
//! plane knows what the settings of each type mean.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::{Kind, Name};

/// The maximum number of policies of a route, or of a step of a composition.
pub(crate) const POLICIES_MAX: usize = 32;

/// A policy with its type and settings.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Policy {
    /// The type, for example `api-key`.
    #[serde(rename = "type")]
    pub kind: String,
    /// The settings: all other fields.
    #[serde(flatten)]
    pub body: Map<String, Value>,
}

/// The fields of policies that name other objects: the type of the policy, the path of the field, and
/// the kind of the object. A field can have one name or a list of names.
const REFERENCES: &[(&str, &[&str], Kind)] = &[
    ("any-of", &["policies"], Kind::Policy),
    ("forward-auth", &["upstream"], Kind::Upstream),
    ("introspect", &["client", "secret"], Kind::Secret),
    ("jwt", &["issuer", "policy"], Kind::Policy),
    ("jwt", &["keys", "secret"], Kind::Secret),
    ("login", &["client", "secret"], Kind::Secret),
    ("transcode", &["schema"], Kind::Schema),
    ("validate", &["schema"], Kind::Schema),
    ("waf", &["rules"], Kind::RuleSet),
];

impl Policy {
    /// Returns the issuer (`iss`) of the tokens of a `token-issuer` policy with this name. `None` for
    /// other policies.
    pub fn token_issuer(&self, name: &Name) -> Option<String> {
        let host = self.body.get("host").filter(|_| self.kind == "token-issuer")?.as_str()?;
        Some(format!("https://{host}/.auth/{name}"))
    }

    /// Returns the other objects that the policy names: the path of the field, the kind and the name.
    pub fn references(&self) -> Vec<(String, Kind, Name)> {
        let mut references = Vec::new();
        for (_, path, kind) in REFERENCES.iter().filter(|(of, ..)| *of == self.kind) {
            let first = path.first().and_then(|field| self.body.get(*field));
            let value = path.iter().skip(1).try_fold(first, |value, field| Some(value?.get(field)));
            let Some(value) = value.flatten() else { continue };
            let place = path.join(".");
            let mut add = |place: String, value: &Value| {
                // The data plane reports values that are no names.
                let name = value.as_str().and_then(|text| Name::new(text).ok());
                references.extend(name.map(|name| (place, *kind, name)));
            };
            match value {
                Value::Array(values) => {
                    values.iter().enumerate().for_each(|(at, value)| add(format!("{place}[{at}]"), value));
                }
                value => add(place, value),
            }
        }
        if self.kind == "authorize" {
            references.extend(self.authorized());
        }
        references
    }

    /// Returns the groups and consumers in the entries of an `authorize` policy. A mistyped one in `deny`
    /// would let everybody pass.
    fn authorized(&self) -> Vec<(String, Kind, Name)> {
        let mut references = Vec::new();
        for list in ["deny", "allow"] {
            let entries = self.body.get(list).and_then(Value::as_array).into_iter().flatten();
            for (at, entry) in entries.enumerate() {
                for (field, kind) in [("groups", Kind::Group), ("consumers", Kind::Consumer)] {
                    let names = entry.get(field).and_then(Value::as_array).into_iter().flatten().enumerate();
                    references.extend(names.filter_map(|(index, name)| {
                        let name = Name::new(name.as_str()?).ok()?;
                        Some((format!("{list}[{at}].{field}[{index}]"), kind, name))
                    }));
                }
            }
        }
        references
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn references_are_found_by_the_type_of_the_policy() {
        let references = |policy: &str| -> Vec<String> {
            let policy: Policy = serde_json::from_str(policy).unwrap();
            let references = policy.references().into_iter();
            references.map(|(place, kind, name)| format!("{place}: {kind} {name}")).collect()
        };
        assert_eq!(references(r#"{"type":"forward-auth","upstream":"u"}"#), ["upstream: upstream u"]);
        let list = references(r#"{"type":"any-of","policies":["a","b"]}"#);
        assert_eq!(list, ["policies[0]: policy a", "policies[1]: policy b"]);
        assert_eq!(references(r#"{"type":"jwt","issuer":{"policy":"p"}}"#), ["issuer.policy: policy p"]);
        assert_eq!(references(r#"{"type":"jwt","issuer":"https://a","keys":{"secret":7}}"#), [""; 0]);
        assert_eq!(references(r#"{"type":"cors","upstream":"u"}"#), [""; 0]);
        let rules = r#"{"type":"authorize","deny":[{"groups":["g"]}],"allow":[{},{"consumers":["c"]}]}"#;
        assert_eq!(references(rules), ["deny[0].groups[0]: group g", "allow[1].consumers[0]: consumer c"]);
    }
}
