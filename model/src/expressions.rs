//! Finds the references of `secret('NAME')` in expressions and templates, without compiling them.
//!
//! The search misses no reference: the compiler accepts only this spelling, and all texts of a policy
//! are searched. A missed reference would escape the rules for trials and freezes.

use serde_json::Value;

use crate::{Kind, Name, ObjectSchema, policy::Reference};

/// Every expression that uses a secret contains this text.
pub(crate) const SECRET_CALL: &str = "secret(";

/// Returns the references of `secret('NAME')` in an expression or template. The compiler accepts no
/// other spelling, except for double quotes.
pub(crate) fn secrets_in_text(field: &str, text: &str) -> Vec<Reference> {
    if !text.contains("hmac") && !text.contains("secureEquals") {
        return Vec::new();
    }
    let reference = |rest: &str| {
        let (name, _) = rest.strip_prefix(['\'', '"'])?.split_once(['\'', '"'])?;
        Some(Reference {
            is_in_expression: true,
            ..Reference::new(field, Kind::Secret, &Name::new(name).ok()?)
        })
    };
    let mut references: Vec<Reference> = text.split(SECRET_CALL).skip(1).filter_map(reference).collect();
    references.dedup();
    references
}

/// Returns the references of `secret('NAME')` in all texts of an object. The marks in the schema don't
/// matter, because the compiler does not know them.
pub fn secret_references(schema: &ObjectSchema, object: &Value) -> Vec<Reference> {
    let mut references = Vec::new();
    schema.root(object).walk(&mut String::new(), object, &mut |path, _, value| {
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
        let found: Vec<_> = found.iter().map(|one| (one.field.as_str(), one.name.as_str())).collect();
        assert_eq!(
            found,
            [("allow[1].when", "a"), ("allow[1].when", "b"), ("headers.x", "d"), ("text", "f")]
        );
    }
}
