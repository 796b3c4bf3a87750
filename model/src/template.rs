//! Path templates, such as `/users/{id}` and `/files/{path...}`, and strings with expressions.

use serde::de::IgnoredAny;

/// A segment of a path template.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Segment<'t> {
    /// Exactly this text.
    Literal(&'t str),
    /// A variable that matches one non-empty segment.
    Variable(&'t str),
    /// A variable for the rest of the path. Only the last segment can be one.
    Rest(&'t str),
}

/// A variable of a path template.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Variable<'t> {
    /// The name.
    pub name: &'t str,
    /// The index of the segment that the variable stands for.
    segment: usize,
    is_rest: bool,
}

impl Variable<'_> {
    /// Returns the part of a matching path that the variable stands for. It is still
    /// percent-encoded.
    pub fn find<'p>(&self, path: &'p str) -> Option<&'p str> {
        // Paths begin with a slash, so the first part is empty.
        let index = self.segment + 1;
        if self.is_rest {
            // The last part of `splitn` keeps its slashes. The rest is empty if the path lacks the
            // slash before it.
            path.splitn(index + 1, '/').chain([""]).nth(index)
        } else {
            path.split('/').nth(index)
        }
    }
}

/// Why a text is not a valid path template.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ParseTemplateError {
    /// The template does not begin with a slash.
    #[error("{0:?} must begin with /")]
    NoLeadingSlash(String),
    /// Braces enclose only a part of this segment.
    #[error("{0:?}: a variable must be a whole segment, as {{id}}")]
    PartialSegment(String),
    /// The variable in this segment has an invalid name.
    #[error("{0:?}: the name of a variable may only contain letters, digits and _")]
    InvalidName(String),
    /// This segment repeats an earlier variable.
    #[error("{0:?} occurs twice")]
    DuplicateVariable(String),
    /// More segments follow this variable for the rest of the path.
    #[error("\"{{{0}...}}\" matches the rest of the path, so it must be the last segment")]
    RestNotLast(String),
}

/// Reads a template.
///
/// # Errors
/// If the template does not begin with a slash, if braces don't enclose whole segments, or if a
/// variable has a bad name, occurs twice, or stands for the rest of the path although more segments
/// follow.
pub fn parse(template: &str) -> Result<Vec<Segment<'_>>, ParseTemplateError> {
    let segments_text = template
        .strip_prefix('/')
        .ok_or_else(|| ParseTemplateError::NoLeadingSlash(template.to_owned()))?;

    let mut segments: Vec<Segment<'_>> = Vec::new();
    for text in segments_text.split('/') {
        let segment = parse_segment(text);
        match segment {
            Segment::Literal(_) if text.contains(['{', '}']) => {
                return Err(ParseTemplateError::PartialSegment(text.to_owned()));
            }
            Segment::Literal(_) => {}
            Segment::Variable(name) | Segment::Rest(name) => {
                if !is_variable_name(name) {
                    return Err(ParseTemplateError::InvalidName(text.to_owned()));
                }
                if segments.contains(&Segment::Variable(name)) {
                    return Err(ParseTemplateError::DuplicateVariable(text.to_owned()));
                }
            }
        }
        segments.push(segment);
    }

    for pair in segments.windows(2) {
        if let [Segment::Rest(name), _next] = pair {
            return Err(ParseTemplateError::RestNotLast(name.to_string()));
        }
    }
    Ok(segments)
}

fn is_variable_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
    !name.is_empty() && name.bytes().all(is_allowed)
}

/// Returns the variables of a valid template.
pub fn variables(template: &str) -> impl Iterator<Item = Variable<'_>> {
    let segments = template.split('/').skip(1).enumerate();
    segments.filter_map(|(index, text)| match parse_segment(text) {
        Segment::Literal(_) => None,
        Segment::Variable(name) => Some(Variable {
            name,
            segment: index,
            is_rest: false,
        }),
        Segment::Rest(name) => Some(Variable {
            name,
            segment: index,
            is_rest: true,
        }),
    })
}

fn parse_segment(text: &str) -> Segment<'_> {
    let inside_braces = text
        .strip_prefix('{')
        .and_then(|text| text.strip_suffix('}'));
    let Some(variable) = inside_braces else {
        return Segment::Literal(text);
    };
    match variable.strip_suffix("...") {
        Some(name) => Segment::Rest(name),
        None => Segment::Variable(variable),
    }
}

/// Escapes the braces in a text, so that no part of it is read as an expression.
pub fn escape(text: &str) -> String {
    // The data plane takes a JSON object or array literally, but not a JSON string.
    let is_json = text.starts_with(['[', '{']) && serde_json::from_str::<IgnoredAny>(text).is_ok();
    if is_json {
        text.to_owned()
    } else {
        text.replace('{', "{{").replace('}', "}}")
    }
}

/// Returns the text with an `x` in place of each expression: `/users/{id}` becomes `/users/x`.
pub fn without_expressions(text: &str) -> String {
    let mut literal = String::with_capacity(text.len());
    for NestedChar { char, depth, .. } in brace_depths(text) {
        match (char, depth) {
            ('{', 1) => literal.push('x'),
            (char, 0) if char != '}' => literal.push(char),
            _ => {}
        }
    }
    literal
}

/// True if a fixed text has something like `{request.id}` or `{now()}`. JSON and GUIDs don't count.
pub fn seems_to_have_expression(text: &str) -> bool {
    text.split('{').skip(1).map(str::trim_start).any(|inside| {
        let rest =
            inside.trim_start_matches(|char: char| char.is_ascii_alphabetic() || char == '_');
        let begins_with_name = rest.len() < inside.len();
        begins_with_name && rest.starts_with(['.', '[', '(']) && rest.contains('}')
    })
}

/// Returns the expression in braces that equals a variable of nginx, whose name has no `$`.
pub fn from_nginx_variable(variable: &str) -> Option<String> {
    if let Some(parameter) = variable.strip_prefix("arg_") {
        return Some(format!("{{request.query['{parameter}']}}"));
    }

    let expression = match variable {
        "host" => "request.host",
        "http_host" => "request.authority",
        "server_port" => "request.port",
        "remote_addr" | "proxy_protocol_addr" => "request.address",
        "request_id" => "request.id",
        "args" | "query_string" => "request.query_string",
        "is_args" => "request.query_string == '' ? '' : '?'",
        "request_uri" => {
            "request.path + (request.query_string == '' ? '' : '?' + request.query_string)"
        }
        "https" => "request.scheme == 'https' ? 'on' : ''",
        "content_type" => "request.headers['content-type']",
        "content_length" => "request.headers['content-length']",
        "scheme" => "request.scheme",
        "request_method" => "request.method",
        "uri" | "document_uri" => "request.path",
        "remote_user" => "caller.consumer",
        _ => {
            let header = variable.strip_prefix("http_")?.replace('_', "-");
            return Some(format!("{{request.headers['{header}']}}"));
        }
    };
    Some(format!("{{{expression}}}"))
}

/// The parts of a template for a request target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PathAndQuery<'t> {
    /// The text before the `?`.
    pub path: &'t str,
    /// The text after the `?`, if there is one.
    pub query: Option<&'t str>,
}

/// Splits a template at the first `?` outside an expression.
pub fn split_query(text: &str) -> PathAndQuery<'_> {
    match brace_depths(text).find(|nested| nested.char == '?' && nested.depth == 0) {
        Some(NestedChar { offset, .. }) => PathAndQuery {
            path: &text[..offset],
            query: Some(&text[offset + 1..]),
        },
        None => PathAndQuery {
            path: text,
            query: None,
        },
    }
}

/// A character of a template.
struct NestedChar {
    char: char,
    /// The position in bytes.
    offset: usize,
    /// The number of open braces after this character.
    depth: usize,
}

/// Yields each character with its offset and brace depth. Skips string literals in expressions.
fn brace_depths(text: &str) -> impl Iterator<Item = NestedChar> {
    let mut depth = 0_usize;
    let mut quote = None;
    text.char_indices().filter_map(move |(offset, char)| {
        match char {
            _ if quote == Some(char) => quote = None,
            _ if quote.is_some() => return None,
            '\'' | '"' if depth > 0 => quote = Some(char),
            '{' => depth += 1,
            '}' => depth = depth.saturating_sub(1),
            _ => {}
        }
        Some(NestedChar {
            char,
            offset,
            depth,
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_stand_for_segments() {
        let find = |name: &str, path| {
            let template = "/a/{id}/{rest...}";
            variables(template)
                .find(|variable| variable.name == name)?
                .find(path)
        };
        assert_eq!(
            (find("id", "/a/7/b/c"), find("rest", "/a/7/b/c")),
            (Some("7"), Some("b/c"))
        );
        assert_eq!(
            (find("rest", "/a/7/"), find("a", "/a/7/")),
            (Some(""), None)
        );
    }

    #[test]
    fn braces_are_escaped_except_in_json_objects_and_arrays() {
        assert_eq!(escape("{a} b"), "{{a}} b");
        assert_eq!(escape(r#""{request.host}""#), r#""{{request.host}}""#);
        assert_eq!(escape(r#" {"a": 1}"#), r#" {{"a": 1}}"#);
        assert_eq!(escape(r#"{"a": "{b}"}"#), r#"{"a": "{b}"}"#);
    }

    #[test]
    fn expressions_are_told_from_literal_text() {
        let text = "/a/{x ? '/a?}' : \"{\"}.json?b={c}&d";
        assert_eq!(without_expressions(text), "/a/x.json?b=x&d");
        assert_eq!(
            split_query(text),
            PathAndQuery {
                path: "/a/{x ? '/a?}' : \"{\"}.json",
                query: Some("b={c}&d")
            }
        );
        assert_eq!(
            split_query("/a/{m['b']}-{c}"),
            PathAndQuery {
                path: "/a/{m['b']}-{c}",
                query: None
            }
        );
    }

    #[test]
    fn other_texts_in_braces_do_not_seem_to_be_expressions() {
        for text in ["{request.address}", "a { claims['b'] }", "{string(1)}"] {
            assert!(seems_to_have_expression(text), "{text}");
        }
        for text in ["a.b", r#"{"a.b": [1.5]}"#, "{ab12-cd34}", "{1.5}", "{a.b"] {
            assert!(!seems_to_have_expression(text), "{text}");
        }
    }

    #[test]
    fn errors_are_found() {
        use Segment::{Literal, Rest, Variable};
        assert_eq!(
            parse("/a/{id}/{more...}"),
            Ok(vec![Literal("a"), Variable("id"), Rest("more")])
        );
        for (template, message) in [
            ("/a/{id}.json", "a variable must be a whole segment"),
            ("/{id", "a variable must be a whole segment"),
            ("/{}", "letters, digits and _"),
            ("/{a-b}", "letters, digits and _"),
            ("/{a}/{a}", "occurs twice"),
            ("/{a}/{a...}", "occurs twice"),
            ("/{a...}/b", "\"{a...}\" matches the rest"),
        ] {
            assert!(
                parse(template).unwrap_err().to_string().contains(message),
                "{template}"
            );
        }
    }
}
