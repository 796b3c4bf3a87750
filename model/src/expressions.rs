//! Finds the references of `secret('NAME')`, without compiling the expressions.
//!
//! The search misses no reference, because the compiler accepts only this spelling. It also finds a
//! call in a text that is not an expression.

use serde_json::{Map, Value};

use crate::{Kind, Name, policy::Reference};

/// Returns the references of `secret('NAME')` in an expression or template. The compiler accepts no
/// other spelling, except for double quotes.
pub(crate) fn secrets_in_text(field: &str, text: &str) -> Vec<Reference> {
    if !text.contains("hmac") && !text.contains("secureEquals") {
        return Vec::new();
    }
    let reference = |rest: &str| {
        let (name, _) = rest.strip_prefix(['\'', '"'])?.split_once(['\'', '"'])?;
        Some(Reference::new(field, Kind::Secret, &Name::new(name).ok()?))
    };
    let mut references: Vec<Reference> = text.split("secret(").skip(1).filter_map(reference).collect();
    references.dedup();
    references
}

/// Returns the references of `secret('NAME')` in the fields of a policy, at any depth.
pub fn secret_references(fields: &Map<String, Value>) -> Vec<Reference> {
    let mut references = Vec::new();
    for (name, value) in fields {
        let found = secrets_in_value(value).into_iter();
        references.extend(found.map(|one| Reference { field: format!("{name}{}", one.field), ..one }));
    }
    references
}

/// Returns references whose fields continue the path of the value.
fn secrets_in_value(value: &Value) -> Vec<Reference> {
    let within = |path: &str, one: Reference| Reference { field: format!("{path}{}", one.field), ..one };
    match value {
        Value::String(text) => secrets_in_text("", text),
        Value::Object(fields) => secret_references(fields).into_iter().map(|one| within(".", one)).collect(),
        Value::Array(values) => {
            let mut references = Vec::new();
            for (at, value) in values.iter().enumerate() {
                references
                    .extend(secrets_in_value(value).into_iter().map(|one| within(&format!("[{at}]"), one)));
            }
            references
        }
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn secrets_are_found_with_the_path_of_their_field() {
        let when = r#"secureEquals(secret("a"), hmac.sha1(secret('b'), 'c'))"#;
        let policy = json!({"allow": [{}, {"when": when}], "text": "no secret('d')"});
        let found = secret_references(policy.as_object().unwrap());
        let found: Vec<_> = found.iter().map(|one| (one.field.as_str(), one.name.as_str())).collect();
        assert_eq!(found, [("allow[1].when", "a"), ("allow[1].when", "b")]);
    }
}
