//! Values that the gateway sends to a target: a text of the config, or a stored secret.

use std::{collections::BTreeMap, fmt};

use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, de};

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
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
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
        if let Self::Secret(secret) = self { Some(secret) } else { None }
    }
}

/// Returns the references to the secrets among `values`. `field` is the path of the map.
pub(crate) fn references(field: &str, values: &BTreeMap<String, TextOrSecret>) -> Vec<Reference> {
    let references = |(name, value): (&String, &TextOrSecret)| match value {
        TextOrSecret::Text(text) => secrets_in_text(&format!("{field}.{name}"), text),
        TextOrSecret::Secret(text) => {
            let reference = Reference::new(format!("{field}.{name}.secret"), Kind::Secret, &text.secret);
            vec![Reference { is_forwarded: true, ..reference }]
        }
    };
    values.iter().flat_map(references).collect()
}

impl<'de> Deserialize<'de> for TextOrSecret {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(Visitor)
    }
}

struct Visitor;

impl<'de> de::Visitor<'de> for Visitor {
    type Value = TextOrSecret;

    fn expecting(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        to.write_str("a text in quotes, or {secret: NAME}")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<TextOrSecret, E> {
        Ok(TextOrSecret::Text(text.to_owned()))
    }

    fn visit_bool<E: de::Error>(self, value: bool) -> Result<TextOrSecret, E> {
        Ok(TextOrSecret::Text(value.to_string()))
    }

    fn visit_i64<E: de::Error>(self, number: i64) -> Result<TextOrSecret, E> {
        Ok(TextOrSecret::Text(number.to_string()))
    }

    fn visit_u64<E: de::Error>(self, number: u64) -> Result<TextOrSecret, E> {
        Ok(TextOrSecret::Text(number.to_string()))
    }

    fn visit_seq<A: de::SeqAccess<'de>>(self, _: A) -> Result<TextOrSecret, A::Error> {
        Err(de::Error::custom(texts::IS_LIST))
    }

    fn visit_unit<E: de::Error>(self) -> Result<TextOrSecret, E> {
        Err(E::custom(texts::IS_EMPTY))
    }

    fn visit_map<A: de::MapAccess<'de>>(self, mut map: A) -> Result<TextOrSecret, A::Error> {
        let (mut secret, mut prefix, mut unknown) = (None, String::new(), None);
        while let Some(field) = map.next_key::<String>()? {
            match field.as_str() {
                "secret" => secret = Some(map.next_value::<Name>()?),
                "prefix" => prefix = map.next_value()?,
                _ => {
                    map.next_value::<serde_json::Value>()?;
                    unknown = Some(field);
                }
            }
        }
        match (secret, unknown) {
            (Some(secret), None) => Ok(TextOrSecret::Secret(SecretText { secret, prefix })),
            (Some(_), Some(field)) => Err(de::Error::unknown_field(&field, &["secret", "prefix"])),
            (None, None) => Err(de::Error::missing_field("secret")),
            // YAML reads an expression without quotes as a map.
            (None, Some(_)) => Err(de::Error::invalid_type(de::Unexpected::Map, &self)),
        }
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
        for value in [json!("a"), json!({"secret": "s"}), json!({"secret": "s", "prefix": "Bearer "})] {
            assert_eq!(json!(read_as::<TextOrSecret>("v", &value).unwrap()), value);
        }
    }

    #[test]
    fn other_maps_are_refused_with_what_to_write() {
        for (value, message) in [
            (json!({"caller.subject": null}), "must be a text in quotes, or {secret: NAME}"),
            (json!({"prefix": "a"}), "lacks the field secret"),
            (json!({"secret": "s", "prefx": "a"}), "did you mean prefix?"),
        ] {
            let violations = read_as::<TextOrSecret>("v", &value).unwrap_err();
            assert!(violations[0].message.contains(message), "{violations:?}");
        }
    }
}
