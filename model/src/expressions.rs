//! What the model must know about expressions, which only the data plane can compile.
//!
//! The functions search the texts of an object. They may also find a match in a text that is not an
//! expression.

use serde_json::{Map, Value};

use crate::{Kind, Name, policy::Reference};

/// The kinds of objects that can have expressions.
pub(crate) const KINDS: [Kind; 4] = [Kind::Route, Kind::Policy, Kind::Group, Kind::Sink];

/// The functions and names of feature level 2, without white space, quotes and `?`. A function such as
/// `hmac.sha1` is covered by its last part, and `secret` by the functions that take it.
const LEVEL_2: [&str; 13] = [
    "sha1(",
    "sha256(",
    "sha512(",
    "secureEquals(",
    "hex.encode(",
    "hex.decode(",
    "base64.encode(",
    "base64.decode(",
    "base64url.encode(",
    "base64url.decode(",
    "request.cookies",
    "request[cookies",
    "raw_body",
];

/// Returns the feature level of an object's expressions, or `None` if 0.1.0 can compile them.
pub(crate) fn level(kind: Kind, object: &Value) -> Option<u64> {
    // In 0.1.0, `transform` and `soap` were the only policies that knew `body`. Groups override policies.
    let is_body_new = match kind {
        Kind::Policy => !matches!(object["type"].as_str(), Some("transform" | "soap")),
        _ => kind == Kind::Group,
    };
    let is_new = |field: &str, text: &str| {
        has_level_2_word(text)
            || (is_body_new && matches!(field, "when" | "expression" | "value") && reads_body(text))
    };
    (KINDS.contains(&kind) && any_text("", object, &is_new)).then_some(2)
}

/// True if `test` accepts a text in the value, with the name of its field.
fn any_text(field: &str, value: &Value, test: &dyn Fn(&str, &str) -> bool) -> bool {
    match value {
        Value::String(text) => test(field, text),
        Value::Array(values) => values.iter().any(|value| any_text(field, value, test)),
        Value::Object(fields) => fields.iter().any(|(field, value)| any_text(field, value, test)),
        _ => false,
    }
}

fn has_level_2_word(text: &str) -> bool {
    let plain = text.replace(|one: char| one.is_whitespace() || "'\"`?".contains(one), "");
    LEVEL_2.iter().any(|word| plain.contains(word))
}

/// True if the text has the name `body`, other than as a member or at the start of a string.
fn reads_body(text: &str) -> bool {
    let is_in_name = |one: char| one.is_ascii_alphanumeric() || one == '_';
    text.match_indices("body").any(|(at, word)| {
        !text[..at].ends_with(|last: char| is_in_name(last) || ".'\"".contains(last))
            && !text[at + word.len()..].starts_with(is_in_name)
    })
}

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
    fn only_new_functions_and_names_need_level_2() {
        for (kind, when, expected) in [
            ("authorize", "request.headers['body'] == request.query.body + 'sha256-a'", None),
            ("transform", "body.a == 1", None),
            ("authorize", "type(body) == map", Some(2)),
            ("authorize", "raw_body.size() > 1", Some(2)),
            ("transform", "hmac.sha256 ('a', 'b') == b''", Some(2)),
            ("transform", "has(request.?cookies.a)", Some(2)),
            ("transform", "request['cookies'].a == ''", Some(2)),
        ] {
            let policy = json!({"type": kind, "rules": [{"when": when}]});
            assert_eq!(level(Kind::Policy, &policy), expected, "{when}");
        }
    }

    #[test]
    fn secrets_are_found_with_the_path_of_their_field() {
        let when = r#"secureEquals(secret("a"), hmac.sha1(secret('b'), 'c'))"#;
        let policy = json!({"allow": [{}, {"when": when}], "text": "no secret('d')"});
        let found = secret_references(policy.as_object().unwrap());
        let found: Vec<_> = found.iter().map(|one| (one.field.as_str(), one.name.as_str())).collect();
        assert_eq!(found, [("allow[1].when", "a"), ("allow[1].when", "b")]);
    }
}
