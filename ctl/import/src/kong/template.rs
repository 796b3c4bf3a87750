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

/// A value of the request, as expressions.
struct Operand {
    /// The condition that the value exists.
    exists: String,
    value: String,
}

impl Operand {
    fn consumer() -> Self {
        Self {
            exists: "has(caller.consumer)".to_owned(),
            value: "caller.consumer".to_owned(),
        }
    }
}

/// Translates a value to an expression. Returns `None` if a template in it has no equivalent.
pub(super) fn translate(mut value: &str) -> Option<String> {
    let mut parts = Vec::new();
    while let Some((before, rest)) = value.split_once("$(") {
        let (lua, after) = rest.split_once(')')?;
        if !before.is_empty() {
            parts.push(literal(before));
        }
        parts.push(translate_alternatives(lua)?);
        value = after;
    }
    if !value.is_empty() || parts.is_empty() {
        parts.push(literal(value));
    }
    Some(parts.join(" + "))
}

/// Translates operands that are joined by Lua's `or`: the first that exists is the result.
fn translate_alternatives(lua: &str) -> Option<String> {
    // Build from right to left: `a or b or c` becomes `(has a ? a : (has b ? b : c))`.
    let mut operands = lua.rsplit(" or ").map(str::trim);
    let last = operands.next()?;
    let mut expression = match translate_operand(last) {
        Some(operand) => operand.value,
        None => literal(unquote(last)?),
    };
    for operand in operands {
        let Operand { exists, value } = translate_operand(operand)?;
        expression = format!("({exists} ? {value} : {expression})");
    }
    Some(expression)
}

/// Translates `headers.name`, `headers["name"]`, a query parameter or the consumer.
fn translate_operand(operand: &str) -> Option<Operand> {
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
    let is_identity = IDENTITY_HEADERS
        .iter()
        .any(|prefix| header.starts_with(prefix));
    let (map, key) = match table {
        "consumer" if key == "username" => return Some(Operand::consumer()),
        "headers" if header == "x-consumer-username" => return Some(Operand::consumer()),
        "headers" if is_identity => return None,
        "headers" => ("request.headers", literal(&key.to_ascii_lowercase())),
        "query_params" => ("request.query", literal(key)),
        _ => return None,
    };
    Some(Operand {
        exists: format!("{key} in {map}"),
        value: format!("{map}[{key}]"),
    })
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
