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
        text.push_str(&literal.replace('{', "{{").replace('}', "}}"));
        let after = after.strip_prefix('{').unwrap_or(after);
        let is_name = |char: char| char.is_ascii_alphanumeric() || char == '_';
        let end = after.find(|char| !is_name(char)).unwrap_or(after.len());
        let (name, tail) = after.split_at(end);
        text.push_str(&expression(name)?);
        rest = if value.contains("${") { tail.strip_prefix('}').unwrap_or(tail) } else { tail };
    }
    Some(text + &rest.replace('{', "{{").replace('}', "}}"))
}

/// Translates the value of a header. With `underscores_in_headers`, `$http_a_b` reads `a-b` or `a_b`.
pub(super) fn translate_header(value: &str, scope: &Scope<'_>) -> Option<String> {
    let mut text = translate(value)?;
    for rest in value.split("http_").skip(1).filter(|_| scope.is_on("underscores_in_headers")) {
        let name = rest.split(|char: char| !char.is_ascii_alphanumeric() && char != '_').next()?;
        // Another spelling must not get around `trusted_proxies`.
        if name.contains('_') && !directives::is_listed("x_forwarded_* x_real_ip", name) {
            let dashed = name.replace('_', "-");
            let first = format!("request.headers['{dashed}']");
            let both = format!("{{'{dashed}' in request.headers ? {first} : request.headers['{name}']}}");
            text = text.replace(&format!("{{{first}}}"), &both);
        }
    }
    Some(text)
}

fn expression(variable: &str) -> Option<String> {
    let expression = match variable {
        "host" => "request.host",
        "http_host" => "request.authority",
        "server_port" => "request.port",
        "remote_addr" | "proxy_protocol_addr" => "request.address",
        "request_id" => "request.id",
        "args" | "query_string" => "request.query_string",
        "is_args" => "request.query_string == '' ? '' : '?'",
        "request_uri" => "request.path + (request.query_string == '' ? '' : '?' + request.query_string)",
        "https" => "request.scheme == 'https' ? 'on' : ''",
        "content_type" => "request.headers['content-type']",
        "content_length" => "request.headers['content-length']",
        "scheme" => "request.scheme",
        "request_method" => "request.method",
        "uri" | "document_uri" => "request.path",
        "remote_user" => "caller.consumer",
        _ => {
            let header = variable
                .strip_prefix("http_")
                .map(|name| format!("{{request.headers['{}']}}", name.replace('_', "-")));
            return header
                .or_else(|| Some(format!("{{request.query['{}']}}", variable.strip_prefix("arg_")?)));
        }
    };
    Some(format!("{{{expression}}}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_become_expressions() {
        for (value, want) in [
            ("on", Some("on")),
            ("$scheme://${host}/x", Some("{request.scheme}://{request.host}/x")),
            ("$http_user_agent", Some("{request.headers['user-agent']}")),
            ("$remote_addr $http_host", Some("{request.address} {request.authority}")),
            ("$remote_port", None),
            ("{a} $uri", Some("{{a}} {request.path}")),
        ] {
            assert_eq!(translate(value).as_deref(), want);
        }
    }
}
