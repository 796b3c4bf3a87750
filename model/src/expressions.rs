//! Finds the references of `secret('NAME')` in expressions and templates, without compiling them.
//!
//! No reference is missed: all texts of a policy are read, and the compiler accepts only the
//! secrets that [`base::secret_calls`] finds. With a missed reference, a secret could be used in
//! spite of the restrictions for test requests (trials) and for a frozen config.

use serde_json::Value;

use crate::{Kind, Name, ObjectSchema, policy::Reference};

/// Returns the references of `secret('NAME')` in an expression or template.
pub(crate) fn secrets_in_text(field: &str, text: &str) -> Vec<Reference> {
    let mut references = Vec::new();
    for name in base::secret_calls::find_names(text) {
        let Ok(name) = Name::new(name) else { continue };
        references.push(Reference {
            is_in_expression: true,
            ..Reference::new(field, Kind::Secret, &name)
        });
    }
    references.dedup();
    references
}

/// Returns the references of `secret('NAME')` in all texts of an object. The marks in the schema
/// don't matter, because the compiler does not know them.
pub fn secret_references(schema: &ObjectSchema, object: &Value) -> Vec<Reference> {
    let mut references = Vec::new();
    let root = schema.root(object);
    root.walk(&mut String::new(), object, &mut |path, _, value| {
        if let Value::String(text) = value {
            references.extend(secrets_in_text(path, text));
        }
    });
    references
}

#[cfg(test)]
mod tests {
    use schemars::json_schema;
    use serde_json::json;

    use super::*;

    #[test]
    fn secrets_are_found_in_all_texts_with_their_paths() {
        let schema = ObjectSchema::new(|_| {
            json_schema!({"properties": {
                "allow": {"items": {"properties": {"when": {"x-text": "expression"}}}},
                "headers": {"x-text": "template"},
            }})
        });
        let when = r#"a.`'` || secureEquals(secret("a"), hmac.sha1(secret('b'), 'c'))"#;
        let policy = json!({
            "allow": [{}, {"when": when}],
            "headers": {"x": "it's {hmac.sha1(secret('d'), '}')}", "y": "no secret('e')"},
            "text": "hmac.sha1(secret('f'), 'g')",
        });
        let found = secret_references(&schema, &policy);
        let found: Vec<_> = found
            .iter()
            .map(|one| (one.field.as_str(), one.name.as_str()))
            .collect();
        assert_eq!(
            found,
            [
                ("allow[1].when", "a"),
                ("allow[1].when", "b"),
                ("headers.x", "d"),
                ("text", "f")
            ]
        );
    }
}
