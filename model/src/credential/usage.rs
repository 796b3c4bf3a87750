//! Hides credentials in the descriptions of keys that releases before 0.5.0 have stored.
//!
//! A description has parts such as `consumer acme, request.query.api_key s3cret`. Each part is a
//! subject, a space, and a value. Spaces and commas in a value, and commas in a subject, are within
//! quotes or brackets. The description may be truncated anywhere.

use super::reads_credential;

/// Returns the description of a key, with `(hidden)` for each value that may be a credential.
pub fn hide_credentials(by: &str) -> String {
    let mut parts = Vec::new();
    for part in split_outside_of_groups(by, ',') {
        let mut words = split_outside_of_groups(part, ' ');
        words.pop();
        let subject = words.join(" ");
        // The value of `key` is the public id of an API key.
        if subject.trim_start() != "key" && reads_credential(&subject) {
            parts.push(format!("{subject} (hidden)"));
        } else {
            parts.push(part.to_owned());
        }
    }
    parts.join(",")
}

/// Splits a text at each separator that is neither in quotes nor in brackets.
fn split_outside_of_groups(text: &str, separator: char) -> Vec<&str> {
    let mut quote = None;
    let mut is_escaped = false;
    let mut depth = 0_usize;
    let is_separator = |character: char| {
        if quote.is_some() {
            if quote == Some(character) && !is_escaped {
                quote = None;
            }
            is_escaped = character == '\\' && !is_escaped;
            return false;
        }
        match character {
            '"' | '\'' => quote = Some(character),
            '(' | '[' | '{' => depth += 1,
            ')' | ']' | '}' => depth = depth.saturating_sub(1),
            _ => {}
        }
        depth == 0 && character == separator
    };
    text.split(is_separator).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_value_of_an_expression_that_reads_a_credential_is_hidden() {
        for subject in [
            "request.query.api_key",
            "request.headers['authorization']",
            "request.headers[\"x-token\"]",
            "request.cookies.id",
            "request.query_string",
            "body.user.password",
            "request.cookies.a.split(', ', 2)[0] + request.host",
        ] {
            let hidden = format!("consumer a, {subject} (hidden)");
            for value in ["s3cret", r#""it's \"a\", (b""#, "(hidden)"] {
                let by = format!("consumer a, {subject} {value}, route r");
                assert_eq!(hide_credentials(&by), format!("{hidden}, route r"));
            }
            let truncated = format!("consumer a, {subject} \"Bearer s3");
            assert_eq!(hide_credentials(&truncated), hidden);
        }
    }

    #[test]
    fn other_descriptions_stay() {
        for by in [
            "",
            "consumer secret-santa, key k1, route token",
            "caller.key k1",
            "request.query.user session",
            r#"x-team "a, request.cookies.id b", address ::1"#,
        ] {
            assert_eq!(hide_credentials(by), by);
        }
    }
}
