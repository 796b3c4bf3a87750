//! Values that the gateway sends to a target: a text of the config, or a stored secret.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, de};
use serde_json::Value;

use crate::{Kind, Name, expressions::secrets_in_text, policy::Reference, texts};

/// The value of a header or parameter for a target. Integers, `true` and `false` count as texts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub enum TextOrSecret {
    /// A text, which is part of the config.
    Text(String),
    /// A stored secret.
    Secret(SecretText),
}

/// The value of a stored secret, after an optional prefix.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct SecretText {
    /// The name of the secret.
    pub secret: Name,
    /// A text before the value, such as `"Bearer "`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    #[schemars(extend("x-text" = "path"))]
    pub prefix: String,
}

impl TextOrSecret {
    /// Returns the secret, or `None` for a text.
    pub fn secret(&self) -> Option<&SecretText> {
        if let Self::Secret(secret) = self {
            Some(secret)
        } else {
            None
        }
    }
}

/// Returns the references to the secrets among `values`. `field` is the path of the map.
pub(crate) fn references(field: &str, values: &BTreeMap<String, TextOrSecret>) -> Vec<Reference> {
    let mut references = Vec::new();
    for (name, value) in values {
        match value {
            TextOrSecret::Text(text) => {
                references.extend(secrets_in_text(&format!("{field}.{name}"), text));
            }
            TextOrSecret::Secret(text) => {
                let path = format!("{field}.{name}.secret");
                references.push(Reference::new(path, Kind::Secret, &text.secret));
            }
        }
    }
    references
}

impl<'de> Deserialize<'de> for TextOrSecret {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        const FIELDS: &[&str] = &["secret", "prefix"];
        let value = Value::deserialize(from)?;
        // YAML reads an expression without quotes as a map, which has neither field.
        if FIELDS.iter().all(|name| value.get(name).is_none()) {
            let text = texts::to_text(value, "a string in quotes, or {secret: NAME}");
            return text.map(Self::Text).map_err(de::Error::custom);
        }

        if let Value::Object(fields) = &value
            && let Some(name) = fields.keys().find(|name| !FIELDS.contains(&name.as_str()))
        {
            return Err(de::Error::unknown_field(name, FIELDS));
        }
        if value.get("secret").is_none() {
            return Err(de::Error::missing_field("secret"));
        }
        SecretText::deserialize(&value)
            .map(Self::Secret)
            .map_err(de::Error::custom)
    }
}

impl JsonSchema for TextOrSecret {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> std::borrow::Cow<'static, str> {
        "TextOrSecret".into()
    }

    fn json_schema(generator: &mut schemars::SchemaGenerator) -> schemars::Schema {
        let secret = generator.subschema_for::<SecretText>();
        schemars::json_schema!({"anyOf": [{"type": ["string", "integer", "boolean"]}, secret]})
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::document::read_as;

    #[test]
    fn texts_and_secrets_are_written_as_they_were_read() {
        for value in [
            json!("a"),
            json!({"secret": "s"}),
            json!({"secret": "s", "prefix": "Bearer "}),
        ] {
            assert_eq!(json!(read_as::<TextOrSecret>("v", &value).unwrap()), value);
        }
    }

    #[test]
    fn other_maps_are_refused_with_what_to_write() {
        for (value, message) in [
            (
                json!({"caller.subject": null}),
                "must be a string in quotes, or {secret: NAME}",
            ),
            (json!({"prefix": "a"}), "lacks the field secret"),
            (json!({"secret": "s", "prefx": "a"}), "did you mean prefix?"),
        ] {
            let violations = read_as::<TextOrSecret>("v", &value).unwrap_err();
            assert!(violations[0].message.contains(message), "{violations:?}");
        }
    }
}
