//! Values with variables.

use super::{Scope, directives};

/// Translates a value to a template with expressions. Returns `None` if a variable has no
/// equivalent.
pub(super) fn translate(value: &str) -> Option<String> {
    if !value.contains('$') {
        return Some(model::template::escape(value));
    }

    let mut text = String::new();
    let mut rest = value;
    while let Some((literal, after)) = rest.split_once('$') {
        text.push_str(&escape_braces(literal));
        let after = after.strip_prefix('{').unwrap_or(after);
        let is_name_char = |char: char| char.is_ascii_alphanumeric() || char == '_';
        let end = after
            .find(|char| !is_name_char(char))
            .unwrap_or(after.len());
        let (name, tail) = after.split_at(end);
        text.push_str(&model::template::from_nginx_variable(name)?);
        // The closing brace of `${name}` belongs to the variable.
        rest = if value.contains("${") {
            tail.strip_prefix('}').unwrap_or(tail)
        } else {
            tail
        };
    }
    Some(text + &escape_braces(rest))
}

/// Escapes the braces in a text of a template.
pub(super) fn escape_braces(text: &str) -> String {
    text.replace('{', "{{").replace('}', "}}")
}

/// Translates the value of a header. With `underscores_in_headers`, `$http_a_b` reads `a-b` or
/// `a_b`.
pub(super) fn translate_header(value: &str, scope: &Scope<'_>) -> Option<String> {
    let mut text = translate(value)?;
    if !scope.is_on("underscores_in_headers") {
        return Some(text);
    }

    for rest in value.split("http_").skip(1) {
        let name = rest
            .split(|char: char| !char.is_ascii_alphanumeric() && char != '_')
            .next()?;
        // Clients must not be able to bypass `trusted_proxies` by sending `X_Forwarded_For`.
        if name.contains('_') && !directives::is_listed("x_forwarded_* x_real_ip", name) {
            let dashed = name.replace('_', "-");
            let dashed_lookup = format!("request.headers['{dashed}']");
            let either_lookup = format!(
                "{{'{dashed}' in request.headers ? {dashed_lookup} : request.headers['{name}']}}"
            );
            text = text.replace(&format!("{{{dashed_lookup}}}"), &either_lookup);
        }
    }
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_become_expressions() {
        for (value, want) in [
            ("on", Some("on")),
            (
                "$scheme://${host}/x",
                Some("{request.scheme}://{request.host}/x"),
            ),
            ("$http_user_agent", Some("{request.headers['user-agent']}")),
            (
                "$remote_addr $http_host",
                Some("{request.address} {request.authority}"),
            ),
            ("$remote_port", None),
            ("{a} $uri", Some("{{a}} {request.path}")),
        ] {
            assert_eq!(translate(value).as_deref(), want);
        }
    }
}
