//! Policies: named request-handling settings that routes can share. Only the data plane knows what
//! the settings of each type mean.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::{Kind, Name, ObjectSchema, id::is_valid_name, rotating_key::KeyAlgorithm};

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

impl Policy {
    /// True if the policy has `shadow: true`, so that it refuses nothing and protects nothing.
    pub fn is_shadow(&self) -> bool {
        self.body.get("shadow").is_some_and(|value| *value == true)
    }

    /// Returns the texts by which the policy can refer to an object: its keys and string values at
    /// any depth, and the secrets in its expressions.
    pub fn possible_names(&self) -> BTreeSet<&str> {
        let mut names: BTreeSet<&str> = self.body.keys().map(String::as_str).collect();
        let mut pending: Vec<&Value> = self.body.values().collect();
        while let Some(value) = pending.pop() {
            match value {
                Value::Array(values) => pending.extend(values),
                Value::Object(fields) => {
                    names.extend(fields.keys().map(String::as_str));
                    pending.extend(fields.values());
                }
                Value::String(text) => {
                    names.insert(text.as_str());
                    names.extend(base::secret_calls::find_names(text));
                }
                _ => {}
            }
        }
        names.retain(|name| is_valid_name(name.as_bytes()));
        names
    }

    /// Returns the first field that contains this string value, at any depth.
    pub(crate) fn field_with(&self, text: &str) -> Option<&str> {
        fn contains(value: &Value, text: &str) -> bool {
            match value {
                Value::Array(values) => values.iter().any(|value| contains(value, text)),
                Value::Object(fields) => fields.values().any(|value| contains(value, text)),
                value => value == text,
            }
        }

        self.body
            .iter()
            .find(|(_, value)| contains(value, text))
            .map(|(field, _)| field.as_str())
    }
}

/// Describes the settings of policy types. The data plane implements it. Only validation and
/// background tasks use it: applying a change never depends on it.
///
/// The methods return `None` if the type is unknown, or if the settings can't be parsed.
pub trait PolicyCatalog {
    /// Returns the objects that the policy references.
    fn references(&self, policy: &Policy) -> Option<Vec<Reference>>;

    /// Returns the types whose policies may reference an object that is not among their
    /// [possible names](Policy::possible_names), for example by a default.
    fn types_with_implied_references(&self) -> Vec<&str> {
        Vec::new()
    }

    /// Returns which credentials the policy accepts and issues.
    fn credentials(&self, name: &Name, policy: &Policy) -> Option<CredentialUse>;

    /// Returns the schema of the type with this name.
    fn schema(&self, _policy_type: &str) -> Option<&ObjectSchema> {
        None
    }

    /// Returns the regular expressions in a text that may be an expression or a template.
    fn regexes_in_expressions(&self, _text: &str) -> Vec<String> {
        Vec::new()
    }

    /// True if the type with this name exists, and does not declare that teams may have it.
    fn is_closed_to_teams(&self, _policy_type: &str) -> bool {
        false
    }
}

/// An empty catalog, for binaries without a data plane.
#[derive(Debug, Clone, Copy)]
pub struct NoPolicyTypes;

impl PolicyCatalog for NoPolicyTypes {
    fn references(&self, _: &Policy) -> Option<Vec<Reference>> {
        None
    }

    fn credentials(&self, _: &Name, _: &Policy) -> Option<CredentialUse> {
        None
    }
}

/// An object that a policy references. It must exist, and can't be deleted while referenced.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reference {
    /// The path of the field within the policy, such as `client.secret`.
    pub field: String,
    /// The kind of the object: a secret, upstream, policy, group, consumer, or one with files.
    pub kind: Kind,
    /// The name of the object.
    pub name: Name,
    /// True if the field is an expression or template, and not just the name.
    pub is_in_expression: bool,
}

impl Reference {
    /// Creates the reference of the field with this path.
    pub fn new(field: impl Into<String>, kind: Kind, name: &Name) -> Self {
        Self {
            field: field.into(),
            kind,
            name: name.clone(),
            is_in_expression: false,
        }
    }

    /// Creates the references of a field that has a list of names.
    pub fn list<'a>(
        field: &str,
        kind: Kind,
        names: impl IntoIterator<Item = &'a Name>,
    ) -> Vec<Self> {
        names
            .into_iter()
            .enumerate()
            .map(|(index, name)| Self::new(format!("{field}[{index}]"), kind, name))
            .collect()
    }
}

/// Which credentials a policy accepts and issues. The cluster manages these credentials.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CredentialUse {
    /// True if clients can authenticate with the API keys of consumers.
    pub accepts_api_keys: bool,
    /// True if the policy accepts API keys, and its field `allow` does not say whose.
    pub lacks_allow: bool,
    /// The issuer (`iss`) of the tokens that the policy accepts or issues, as used in revocations.
    pub issuer: Option<String>,
    /// True if anybody can get a token of this issuer, and the policy requires no consumer.
    pub accepts_strangers: bool,
    /// True if the policy itself issues these tokens, to consumers.
    pub issues_tokens: bool,
    /// The keys that the cluster must create and rotate for the policy.
    pub rotating_keys: Option<KeyAlgorithm>,
    /// True if clients can replace their API keys.
    pub rotates_api_keys: bool,
    /// True for a limit that gives each API key its own count.
    pub counts_by_api_key: bool,
    /// The header, cookie or query parameter from which the policy reads API keys.
    pub api_key_source: Option<String>,
    /// The names of the headers by which a limit counts, and the words of its expressions.
    pub counted_names: Vec<String>,
}

/// A catalog for tests. Each type except `unknown` reads the fields `policies`, `upstream`,
/// `secret` and `signs`.
#[cfg(test)]
pub(crate) struct TestCatalog;

#[cfg(test)]
impl PolicyCatalog for TestCatalog {
    fn is_closed_to_teams(&self, policy_type: &str) -> bool {
        policy_type == "jwt"
    }

    fn references(&self, policy: &Policy) -> Option<Vec<Reference>> {
        let name = |value: &Value| Name::new(value.as_str().unwrap()).unwrap();
        let list = policy.body.get("policies").and_then(Value::as_array);
        let list: Vec<Name> = list.into_iter().flatten().map(name).collect();
        let mut references = Reference::list("policies", Kind::Policy, &list);
        for (field, kind) in [("upstream", Kind::Upstream), ("secret", Kind::Secret)] {
            if let Some(value) = policy.body.get(field) {
                references.push(Reference::new(field, kind, &name(value)));
            }
        }
        (policy.kind != "unknown").then_some(references)
    }

    fn credentials(&self, _: &Name, policy: &Policy) -> Option<CredentialUse> {
        let rotating_keys = policy
            .body
            .get("signs")
            .map(|value| KeyAlgorithm::deserialize(value).unwrap());
        let issues_tokens = rotating_keys.is_some();
        (policy.kind != "unknown").then(|| CredentialUse {
            issues_tokens,
            rotating_keys,
            ..Default::default()
        })
    }
}
