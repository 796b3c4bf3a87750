//! Templates in the values of transformer plugins, such as `Bearer $(headers.a or headers.b)`.

use crate::text::literal;

/// The prefixes of headers that Kong sets after authentication. The client's request lacks them, or
/// has forged values.
const IDENTITY_HEADERS: [&str; 4] = [
    "x-consumer-",
    "x-credential-",
    "x-authenticated-",
    "x-anonymous-consumer",
];

/// Translates a value to an expression. Returns `None` if a template in it has no equivalent.
pub(super) fn translate(mut value: &str) -> Option<String> {
    let mut parts = Vec::new();
    while let Some((before, rest)) = value.split_once("$(") {
        let (lua, after) = rest.split_once(')')?;
        parts.extend((!before.is_empty()).then(|| literal(before)));
        parts.push(alternatives(lua)?);
        value = after;
    }
    parts.extend((!value.is_empty() || parts.is_empty()).then(|| literal(value)));
    Some(parts.join(" + "))
}

/// Translates operands that are joined by Lua's `or`: the first that exists is the result.
fn alternatives(lua: &str) -> Option<String> {
    let mut operands = lua.rsplit(" or ").map(str::trim);
    let last = operands.next()?;
    let mut expression = match entry(last) {
        Some((_, value)) => value,
        None => literal(unquote(last)?),
    };
    for operand in operands {
        let (exists, value) = entry(operand)?;
        expression = format!("({exists} ? {value} : {expression})");
    }
    Some(expression)
}

/// Translates `headers.name`, `headers["name"]`, a query parameter or the consumer. Returns the
/// condition that the value exists, and the value.
fn entry(operand: &str) -> Option<(String, String)> {
    let consumer = || {
        (
            "has(caller.consumer)".to_owned(),
            "caller.consumer".to_owned(),
        )
    };
    let (table, rest) = operand.split_at(operand.find(['.', '['])?);
    let is_name = |name: &&str| {
        name.chars()
            .all(|char| char.is_ascii_alphanumeric() || char == '_')
    };
    let key = match rest.strip_prefix('[') {
        Some(quoted) => unquote(quoted.strip_suffix(']')?)?,
        None => rest.strip_prefix('.').filter(is_name)?,
    };

    // Kong also finds a header by its name with underscores.
    let header = key.to_ascii_lowercase().replace('_', "-");
    let (map, key) = match table {
        "consumer" if key == "username" => return Some(consumer()),
        "headers" if header == "x-consumer-username" => return Some(consumer()),
        "headers"
            if IDENTITY_HEADERS
                .iter()
                .any(|prefix| header.starts_with(prefix)) =>
        {
            return None;
        }
        "headers" => ("request.headers", literal(&key.to_ascii_lowercase())),
        "query_params" => ("request.query", literal(key)),
        _ => return None,
    };
    Some((format!("{key} in {map}"), format!("{map}[{key}]")))
}

/// Returns the content of a Lua string without escapes.
fn unquote(text: &str) -> Option<&str> {
    let content = ['"', '\'']
        .into_iter()
        .find_map(|quote| text.strip_prefix(quote)?.strip_suffix(quote))?;
    (!content.contains(['"', '\'', '\\'])).then_some(content)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identity_headers_are_not_taken_from_the_client() {
        let consumer = translate(r#"$(headers["X-Consumer-Username"] or "anon")"#);
        assert_eq!(
            consumer.as_deref(),
            Some("(has(caller.consumer) ? caller.consumer : 'anon')")
        );
        for name in [
            "x-consumer-id",
            "x_credential_identifier",
            "X-Authenticated-Scope",
        ] {
            assert_eq!(
                translate(&format!("$(headers['{name}'] or 'a')")),
                None,
                "{name}"
            );
        }
    }
}
