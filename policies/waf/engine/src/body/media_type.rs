//! Parses `Content-Type` strictly. A value that parsers could read differently is an error, because
//! the target might then see another body than the WAF.

use crate::unclear::Unclear;

/// The charsets that the OWASP Core Rule Set allows. All are ASCII-compatible, so attacks can't
/// hide in them.
const CHARSETS: [&str; 6] = [
    "utf-8",
    "utf8",
    "us-ascii",
    "iso-8859-1",
    "iso-8859-15",
    "windows-1252",
];

/// The maximum number of parameters of a media type. Each one is compared with all earlier ones.
const PARAMETERS_MAX: usize = 16;
const MALFORMED: Unclear = Unclear::Malformed("its Content-Type is malformed");

/// A media type with its parameters.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct MediaType {
    /// The type and subtype in lower case, such as `text/xml`.
    essence: String,
    /// The names are in lower case.
    parameters: Vec<(String, String)>,
}

impl MediaType {
    /// Parses a media type (RFC 9110, section 8.3.1).
    ///
    /// # Errors
    /// If there are too many parameters, one is repeated or has unusual quotes, or the charset is
    /// not allowed.
    pub(super) fn parse(value: &[u8]) -> Result<Self, Unclear> {
        let value = std::str::from_utf8(value).map_err(|_| MALFORMED)?;
        let (essence, parameters) = value.split_once(';').unwrap_or((value, ""));
        let essence = essence.trim_ascii().to_ascii_lowercase();
        let (kind, subtype) = essence.split_once('/').ok_or(MALFORMED)?;
        if !is_token(kind) || !is_token(subtype) {
            return Err(MALFORMED);
        }

        let media_type = Self {
            essence,
            parameters: parse_parameters(parameters)?,
        };
        if let Some(boundary) = media_type.parameter("boundary")
            && !is_only_boundary(value, boundary)
        {
            return Err(Unclear::Malformed("its Content-Type has two boundaries"));
        }
        if let Some(charset) = media_type.parameter("charset") {
            check_charset(charset.as_bytes())?;
        }
        Ok(media_type)
    }

    /// The type without parameters, in lower case.
    pub(super) fn essence(&self) -> &str {
        &self.essence
    }

    pub(super) fn parameter(&self, name: &str) -> Option<&str> {
        self.parameters
            .iter()
            .find(|(candidate, _)| candidate == name)
            .map(|(_, value)| value.as_str())
    }
}

/// Parses the text after the first `;` into names in lower case, and values.
fn parse_parameters(text: &str) -> Result<Vec<(String, String)>, Unclear> {
    let mut parameters: Vec<(String, String)> = Vec::new();
    let mut rest = text;
    loop {
        rest = rest.trim_start_matches(|character: char| {
            character == ';' || character.is_ascii_whitespace()
        });
        if rest.is_empty() {
            return Ok(parameters);
        }

        let (name, after) = rest.split_once('=').ok_or(MALFORMED)?;
        let name = name.trim_ascii().to_ascii_lowercase();
        let (value, after) = split_parameter_value(after).ok_or(MALFORMED)?;
        // Some parsers join `boundary*0` and `boundary*1`, or decode `charset*` (RFC 2231).
        if !is_token(&name) || name.contains('*') {
            return Err(MALFORMED);
        }
        if parameters.iter().any(|(earlier, _)| *earlier == name) {
            return Err(Unclear::Malformed("its Content-Type repeats a parameter"));
        }
        if parameters.len() >= PARAMETERS_MAX {
            return Err(Unclear::Malformed(
                "its Content-Type has more than 16 parameters",
            ));
        }

        parameters.push((name, value.to_owned()));
        rest = after;
    }
}

/// True if naive parsers, which search `Content-Type` for `boundary`, find this same boundary. PHP
/// takes the first occurrence and Rack the last, up to `;` or `,`.
fn is_only_boundary(content_type: &str, boundary: &str) -> bool {
    let lower = content_type.to_ascii_lowercase();
    // Like PHP, prefer an occurrence in lower case.
    let first_offset = content_type
        .find("boundary")
        .or_else(|| lower.find("boundary"))
        .unwrap_or_default();
    let first_parameter = content_type
        .get(first_offset..)
        .and_then(|rest| rest.split_once('='));
    // That occurrence must be the parameter's name, unlike in `a=boundary; b=c; boundary=d`.
    let is_first_occurrence =
        first_parameter.is_none_or(|(name, _)| name.eq_ignore_ascii_case("boundary"));
    let has_clear_end = !boundary.contains([';', ',']) && !boundary.ends_with(' ');
    let is_assigned_once = lower.matches("boundary=").count() == 1;
    is_assigned_once && has_clear_end && is_first_occurrence
}

/// Returns an error for charsets in which attacks can hide, such as UTF-7.
pub(super) fn check_charset(charset: &[u8]) -> Result<(), Unclear> {
    let is_allowed = CHARSETS
        .iter()
        .any(|allowed| charset.eq_ignore_ascii_case(allowed.as_bytes()));
    if is_allowed {
        return Ok(());
    }
    Err(Unclear::Unsupported(
        "its charset is not UTF-8, ISO-8859-1, ISO-8859-15 or Windows-1252",
    ))
}

/// Returns the value of a parameter, and the text with the remaining parameters. Returns `None` if
/// parsers could disagree about the value.
fn split_parameter_value(text: &str) -> Option<(&str, &str)> {
    if let Some(quoted) = text.strip_prefix('"') {
        let (value, after) = quoted.split_once('"')?;
        let after = after.trim_ascii_start();
        // Only some parsers support escapes in quoted strings.
        let is_unambiguous = !value.contains('\\') && (after.is_empty() || after.starts_with(';'));
        return is_unambiguous.then_some((value, after));
    }

    let (value, after) = text.split_once(';').unwrap_or((text, ""));
    let value = value.trim_ascii_end();
    let is_plain =
        |byte: u8| byte.is_ascii_graphic() && !matches!(byte, b'"' | b'\'' | b'\\' | b',');
    (!value.is_empty() && value.bytes().all(is_plain)).then_some((value, after))
}

/// True for a token (RFC 9110, section 5.6.2).
pub(super) fn is_token(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte);
    !text.is_empty() && text.bytes().all(is_allowed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_number_of_parameters_is_limited() {
        let parse = |count| {
            let parameters = (0..count).map(|number| format!("; p{number}=1"));
            MediaType::parse(format!("a/b{}", parameters.collect::<String>()).as_bytes())
        };
        assert!(parse(PARAMETERS_MAX).is_ok());
        assert!(matches!(
            parse(PARAMETERS_MAX + 1),
            Err(Unclear::Malformed(_))
        ));
    }

    #[test]
    fn parameters_are_read_in_one_way() {
        let parse = |value: &str| MediaType::parse(value.as_bytes());
        let media_type = parse("Multipart/Form-Data ; Boundary=\"a b\";; charset=UTF-8 ;").unwrap();
        assert_eq!(media_type.essence(), "multipart/form-data");
        assert_eq!(media_type.parameter("boundary"), Some("a b"));
        assert_eq!(media_type.parameter("charset"), Some("UTF-8"));
        assert!(parse("multipart/form-data; boundary=\"boundary_.oOo._MTI==\"").is_ok());

        for malformed in [
            "",
            "json",
            "a/b/c",
            "application/json, text/plain",
            "a/b; boundary",
            "a/b; boundary=",
            "a/b; boundary='x'",
            "a/b; boundary=x y",
            "a/b; boundary=x,y",
            "a/b; boundary=\"x",
            "a/b; boundary=\"x\\\"\"",
            "a/b; boundary=\"x\"y",
            "a/b; boundary=x; BOUNDARY=y",
            "a/b; xboundary=x; boundary=y",
            "a/b; boundary-x=x; boundary=y",
            "a/b; boundary=x; a=\"boundary=y\"",
            "a/b; boundary=x; boundary*0=y",
            "a/b; boundary=\"x;y\"",
            "a/b; charset*=utf-7",
            "a/b; charset=utf-8; charset=utf-7",
        ] {
            assert!(
                matches!(parse(malformed), Err(Unclear::Malformed(_))),
                "{malformed}"
            );
        }

        for charset in ["utf-7", "utf-16", "ibm037", "shift_jis"] {
            assert!(
                matches!(
                    parse(&format!("a/b; charset={charset}")),
                    Err(Unclear::Unsupported(_))
                ),
                "{charset}"
            );
        }
    }
}
