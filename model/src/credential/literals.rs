//! Redacts the literals in expressions, templates, paths and URLs, because they may be credentials.
//! The rest stays readable.

use std::sync::LazyLock;

use regex::{Captures, Regex};

use super::HIDDEN;

/// Longer numbers are hidden, because they could be account numbers or codes.
const NUMBER_CHARS_MAX: usize = 5;

/// A CEL token: a comment, a raw, normal or unterminated string, an identifier or number, or a
/// symbol.
static TOKEN: LazyLock<Regex> = LazyLock::new(|| {
    pattern(concat!(
        // A comment.
        r"(?s)//[^\n]*",
        // A raw string, which has no escapes.
        r#"|(?:[rR][bB]?|[bB][rR])(?:'''.*?'''|""".*?"""|'[^']*'|"[^"]*")"#,
        // A string or bytes with escapes, in triple or single quotes.
        r#"|[bB]?(?:'''(?:\\.|[^\\])*?'''|"""(?:\\.|[^\\])*?"""|'(?:\\.|[^'\\])*'|"(?:\\.|[^"\\])*")"#,
        // An unterminated string, a word, or any other character.
        r#"|['"].*|[0-9A-Za-z_]+|\S"#,
    ))
});
/// The `user:password@` of a URL.
static USER_INFO: LazyLock<Regex> = LazyLock::new(|| pattern(r"://[^/?#\s]*@"));
/// A URL with a query. Group 1 ends with the `?`.
static QUERY: LazyLock<Regex> = LazyLock::new(|| pattern(r"(://[^\s?`]*\?)[^\s`]+"));
/// Group 1 has the authority of a URL, and group 2 its path.
static AUTHORITY_AND_PATH: LazyLock<Regex> = LazyLock::new(|| pattern(r"(://[^/?#]*)([^?]*)"));
/// A word that is long enough to be a token.
static LONG_WORD: LazyLock<Regex> = LazyLock::new(|| pattern(r"[0-9A-Za-z_:%=+~-]{16,}"));

fn pattern(text: &str) -> Regex {
    Regex::new(text).expect("a valid pattern")
}

/// Hides the strings, long numbers and comments in an expression. The names of members stay, as in
/// `request.headers['x-team']` and `{'id': 7}`. The expression may be incomplete.
pub fn hide_in_expression(text: &str) -> String {
    let matches: Vec<_> = TOKEN.find_iter(text).collect();
    let tokens: Vec<&str> = matches.iter().map(|token| token.as_str()).collect();
    // The keys of a lookup table can be credentials, as in `{'key': 1}[x]` or `x in {'key': 1}`.
    let has_lookup_table = tokens
        .windows(2)
        .any(|pair| matches!(pair, ["}", "[" | "." | ")"] | ["in", "{"]));

    let mut redacted = String::new();
    let mut previous_end = 0;
    for (index, token) in matches.iter().enumerate() {
        // Keep the white space between tokens.
        redacted.push_str(&text[previous_end..token.start()]);
        previous_end = token.end();

        let token = token.as_str();
        let is_member_name =
            is_subscript(&tokens, index) || (!has_lookup_table && is_map_key(&tokens, index));
        if token.starts_with("//") {
            redacted.extend(["// ", HIDDEN]);
        } else if is_nonempty_string(token) && !is_member_name {
            redacted.extend(["'", HIDDEN, "'"]);
        } else if is_long_number(token) {
            redacted.push_str(HIDDEN);
        } else {
            redacted.push_str(token);
        }
    }
    redacted + &text[previous_end..]
}

/// True if the token at `index` is a key in a map literal, as in `{'id': 7}`.
fn is_map_key(tokens: &[&str], index: usize) -> bool {
    matches!(tokens.split_at(index), ([.., "{" | ","], [_, ":", ..]))
}

/// True if the token at `index` selects a member, as in `headers['x-team']`. A list with one item
/// has the same brackets, but follows an operator.
fn is_subscript(tokens: &[&str], index: usize) -> bool {
    match tokens.split_at(index) {
        ([.., before, "["] | [.., before, "[", "?"], [_, "]", ..]) => {
            *before != "in"
                && before.ends_with(|last: char| last.is_ascii_alphanumeric() || last == ']')
        }
        _ => false,
    }
}

fn is_nonempty_string(token: &str) -> bool {
    token.contains(['\'', '"']) && !matches!(token, "''" | "\"\"")
}

fn is_long_number(token: &str) -> bool {
    token.len() > NUMBER_CHARS_MAX && token.starts_with(|first: char| first.is_ascii_digit())
}

/// Hides the text around the expressions of a template, and the literals in them.
pub fn hide_in_template(text: &str) -> String {
    map_template(text, |_| HIDDEN.to_owned())
}

/// Hides a path's query values, the literals in its expressions, and long words with digits, which
/// are often webhook tokens.
pub fn hide_in_path(text: &str) -> String {
    // A query can span several literal parts, as in `/a?x={id}&key=secret`.
    let mut is_in_query = false;
    map_template(text, |part| {
        if is_in_query {
            return hide_query_values(part);
        }
        let Some((path, query)) = part.split_once('?') else {
            return hide_token_like_words(part);
        };
        is_in_query = true;
        format!(
            "{}?{}",
            hide_token_like_words(path),
            hide_query_values(query)
        )
    })
}

/// Hides the value of each parameter. A part without `=` is hidden as a whole, because it may be a
/// token, or the rest of a value after an expression.
fn hide_query_values(query: &str) -> String {
    let pairs = query.split('&').map(|pair| match pair.split_once('=') {
        Some((name, "")) => format!("{}=", hide_token_like_words(name)),
        Some((name, _)) => format!("{}={HIDDEN}", hide_token_like_words(name)),
        None if pair.is_empty() => String::new(),
        None => HIDDEN.to_owned(),
    });
    pairs.collect::<Vec<_>>().join("&")
}

/// Hides the user, the password and the query of each URL in a string.
pub fn hide_in_urls(text: &str) -> String {
    if !text.contains("://") {
        return text.to_owned();
    }
    let text = QUERY.replace_all(text, format!("${{1}}{HIDDEN}"));
    USER_INFO
        .replace_all(&text, format!("://{HIDDEN}@"))
        .into_owned()
}

/// Like `hide_in_urls`, but also hides long words with digits in the path. For outgoing requests.
pub(super) fn hide_in_request_url(url: &str) -> String {
    let hide = |parts: &Captures<'_>| format!("{}{}", &parts[1], hide_token_like_words(&parts[2]));
    AUTHORITY_AND_PATH
        .replace(&hide_in_urls(url), hide)
        .into_owned()
}

/// Hides long words with digits.
fn hide_token_like_words(text: &str) -> String {
    let hide = |word: &Captures<'_>| {
        if word[0].contains(|char: char| char.is_ascii_digit()) {
            HIDDEN.to_owned()
        } else {
            word[0].to_owned()
        }
    };
    LONG_WORD.replace_all(text, hide).into_owned()
}

/// Replaces the parts between the expressions of a template, and hides the literals in the
/// expressions.
fn map_template(text: &str, mut replace: impl FnMut(&str) -> String) -> String {
    let mut redacted = String::new();
    let mut literal_start = 0;
    let mut position = 0;
    while let Some(offset) = text[position..].find('{') {
        let brace = position + offset;
        // `{{` is an escaped brace.
        if text[brace..].starts_with("{{") {
            position = brace + 2;
            continue;
        }
        let Some(length) = expression_length(&text[brace..]) else {
            // The brace is never closed, so the rest counts as literal text.
            break;
        };

        if literal_start < brace {
            redacted.push_str(&replace(&text[literal_start..brace]));
        }
        position = brace + length;
        literal_start = position;
        let expression = &text[brace + 1..position - 1];
        redacted.extend(["{", &hide_in_expression(expression), "}"]);
    }

    if literal_start < text.len() {
        redacted.push_str(&replace(&text[literal_start..]));
    }
    redacted
}

/// Returns the length up to and including the brace that closes the `{` at the start of `text`.
fn expression_length(text: &str) -> Option<usize> {
    let mut depth = 0_usize;
    for token in TOKEN.find_iter(text) {
        match token.as_str() {
            "{" => depth += 1,
            "}" => depth -= 1,
            _ => {}
        }
        if depth == 0 {
            return Some(token.end());
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Compares the results with texts in which `#` is the placeholder.
    fn check(hide: fn(&str) -> String, cases: &[(&str, &str)]) {
        for (text, expected) in cases {
            assert_eq!(hide(text).replace(HIDDEN, "#"), *expected, "{text}");
        }
    }

    #[test]
    fn each_form_of_a_literal_is_hidden_and_names_of_members_stay() {
        check(
            hide_in_expression,
            &[
                (
                    "request.headers['x-a'] == 'hush'",
                    "request.headers['x-a'] == '#'",
                ),
                (
                    r#"a[?"b"].orValue('') != "hu\"sh""#,
                    r#"a[?"b"].orValue('') != '#'"#,
                ),
                (
                    r"r'hush\' + b'hush' + '''hu'sh''' + BR'hush'",
                    "'#' + '#' + '#' + '#'",
                ),
                (
                    "a in ['hush'] || ['hush'].exists(b, b == a)",
                    "a in ['#'] || ['#'].exists(b, b == a)",
                ),
                (
                    "{'id': a ? 'hush' : 7, 'pin': 123456}",
                    "{'id': a ? '#' : 7, 'pin': #}",
                ),
                ("{'hush': 1}[a]", "{'#': 1}[a]"),
                ("{'hush': 1}.a", "{'#': 1}.a"),
                ("({'hush': 1})[a]", "({'#': 1})[a]"),
                ("{'a': 1, 'b': 12345}", "{'a': 1, 'b': 12345}"),
                ("a[0]['b'] + a['hush' + b]", "a[0]['b'] + a['#' + b]"),
                ("f(a, 'hush', b)", "f(a, '#', b)"),
                ("a in {'hush': true}", "a in {'#': true}"),
                (
                    "status >= 500 // it's hush\n&& a == 'http://hush'",
                    "status >= 500 // #\n&& a == '#'",
                ),
                ("a.startsWith('hu", "a.startsWith('#'"),
            ],
        );
    }

    #[test]
    fn only_the_expressions_of_a_template_stay() {
        check(
            hide_in_template,
            &[
                ("hush", "#"),
                ("{caller.subject}", "{caller.subject}"),
                (
                    "hush {a + '}hush'}{ {'b': c}.b}{{hush}}",
                    "#{a + '#'}{ {'#': c}.b}#",
                ),
                ("{hush", "#"),
                ("", ""),
            ],
        );
    }

    #[test]
    fn paths_and_urls_lose_their_values() {
        check(
            hide_in_path,
            &[
                (
                    "/v2/users/{id}/recommendations-for-you",
                    "/v2/users/{id}/recommendations-for-you",
                ),
                ("/123456789abcdef/0123456789abcdef", "/123456789abcdef/#"),
                ("/x7Kq2hushhushhush?x7Kq2hushhushhush=a", "/#?#=#"),
                ("/a?b={c}&x7Kq2hushhushhush=", "/a?b={c}&#="),
                ("/services/T0/x7Kq2hushhushhush", "/services/T0/#"),
                (
                    "/a/{b[?'c'].orValue('hush')}?d=hush&e={f}&hush",
                    "/a/{b[?'c'].orValue('#')}?d=#&e={f}&#",
                ),
            ],
        );
        check(
            hide_in_urls,
            &[(
                "at `https://a:hu@sh@b/c@d?e=hush`?",
                "at `https://#@b/c@d?#`?",
            )],
        );
    }
}
