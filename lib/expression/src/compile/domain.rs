//! Decides which constants the values of a [`Domain`] can match.

use std::net::IpAddr;

use crate::{Domain, Value, value::Type};

/// How a value is compared with a constant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Test {
    Equals,
    /// `<`, `<=`, `>` or `>=`.
    Order,
    StartsWith,
    EndsWith,
    Contains,
    /// `constant in value`
    HasElement,
}

pub(super) const LOWER_CASE: &str = "the value is always in lower case";
const NO_WILDCARD: &str =
    "`*` is not a wildcard here; use startsWith or endsWith without it, or matches()";

impl Domain {
    /// Says why no ordinary value passes the test. Returns `None` if a value may pass.
    pub(super) fn mismatch(self, test: Test, constant: &Value) -> Option<String> {
        let value_type = match (self, test) {
            (Self::Texts, Test::HasElement) => return Self::Text.mismatch(Test::Equals, constant),
            (Self::Names, Test::HasElement) => return Self::Name.mismatch(Test::Equals, constant),
            (Self::Any, _) => return None,
            (_, Test::HasElement) => return Some("`in` needs a list or an object".to_owned()),
            (Self::Boolean, _) => Type::Bool,
            (Self::Bytes, _) => Type::Bytes,
            (Self::Number | Self::Port | Self::Status, _) => Type::Int,
            (Self::Texts | Self::Names, _) => Type::List,
            _ => Type::String,
        };

        // All types of numbers have the same description, and can be compared.
        let expected = value_type.description();
        let found = constant.type_of().description();
        if expected != found {
            let advice = match (value_type, constant.type_of()) {
                (_, Type::Null) => "test for a missing value with has()",
                (Type::List, _) | (_, Type::List) => "write ELEMENT in LIST",
                (Type::Int | Type::Bool, Type::String) if test == Test::Equals => {
                    "remove the quotes"
                }
                (Type::String, _) if test == Test::Equals => "put the constant in quotes",
                _ => "convert one side, as with int() or string()",
            };
            return Some(format!("the value is {expected}, not {found}; {advice}"));
        }

        let is_in = |min: i64, max: i64| {
            constant
                .as_int()
                .is_some_and(|int| (min..=max).contains(&int))
        };
        let reason = match self {
            _ if test == Test::Order => return None,
            Self::Port if !is_in(0, 65_535) => "a port is a whole number up to 65535",
            Self::Status if !is_in(100, 999) => "a status has three digits",
            _ => self.text_mismatch(test, &constant.as_text()?)?,
        };
        Some(reason.to_owned())
    }

    fn text_mismatch(self, test: Test, text: &str) -> Option<&'static str> {
        // The missing fields of a log line are empty.
        if text.is_empty() {
            return None;
        }

        let is_whole = test == Test::Equals;
        let is_start = is_whole || test == Test::StartsWith;
        let is_end = is_whole || test == Test::EndsWith;
        let has_only = |symbols: &str| {
            text.chars()
                .all(|char| char.is_ascii_alphanumeric() || symbols.contains(char))
        };
        let may_be_ipv6 = if is_start || is_end {
            (!is_start || text.starts_with('[')) && (!is_end || text.ends_with(']'))
        } else {
            !text.contains('.')
        };
        Some(match self {
            Self::Text | Self::Header => return None,
            Self::Path => return path_mismatch(is_start, text),
            Self::Query if is_start && text.starts_with('?') => "the query has no leading `?`",
            Self::Query if text.contains([' ', '#']) => "the query is percent-encoded",
            Self::Query => return None,
            Self::Method if text != text.to_ascii_uppercase() => {
                "methods are case-sensitive; write upper case"
            }
            Self::Method if !has_only("-_") || (is_whole && matches!(text, "ANY" | "ALL")) => {
                "this is no method; list each one, as in ['GET', 'HEAD']"
            }
            Self::Method => return None,
            Self::Address if text.contains(['/', '*', '-']) => {
                "an address never equals a range; use `addresses` in `authorize`, or an `ip` policy"
            }
            Self::Address if !has_only(".:") || (is_whole && !is_canonical_address(text)) => {
                "an IP address has its shortest form and no port, as 10.0.0.1 or 2001:db8::1"
            }
            _ if text.contains('*') => NO_WILDCARD,
            _ if text != text.to_ascii_lowercase() => LOWER_CASE,
            Self::Scheme if !test.passes("http", text) && !test.passes("https", text) => {
                "the scheme is `http` or `https`"
            }
            Self::Name if !has_only("-_.") => "a name has only a-z, 0-9, `-`, `_` and `.`",
            Self::Host | Self::Authority if !has_only("-_.~:[]") => {
                "a host is one ASCII name, without a scheme or a path"
            }
            Self::Host if text.contains(':') && !may_be_ipv6 => {
                "the host has no port, and an IPv6 address is in brackets"
            }
            Self::Host | Self::Authority if is_start && text.starts_with('.') => {
                "a host never begins with a dot; use endsWith for subdomains"
            }
            Self::Host if is_end && text.ends_with('.') => "the host never ends with a dot",
            _ => return None,
        })
    }
}

impl Test {
    /// True if the text `value` may pass this test.
    pub(super) fn passes(self, value: &str, constant: &str) -> bool {
        match self {
            Self::Equals => value == constant,
            Self::StartsWith => value.starts_with(constant),
            Self::EndsWith => value.ends_with(constant),
            Self::Contains => value.contains(constant),
            Self::Order | Self::HasElement => true,
        }
    }
}

/// Dot segments and empty segments are accepted, because some readings of a path have them.
fn path_mismatch(is_start: bool, text: &str) -> Option<&'static str> {
    let has_parameter = text.contains("/{") || text.contains("/:");
    Some(match text {
        // A rule may search for the character itself, and `OPTIONS *` has this path.
        "*" => return None,
        _ if text.contains('*') => NO_WILDCARD,
        _ if is_start && !text.starts_with('/') => "a path begins with `/`",
        _ if text.contains(['?', '#']) => {
            "the path has no query or fragment; use request.query.NAME"
        }
        _ if is_start && has_parameter => "a path parameter is compared literally; use matches()",
        _ if !text.bytes().all(|byte| byte.is_ascii_graphic()) => {
            "the path is percent-encoded, as %20 and %C3%BC"
        }
        _ if text.split('%').skip(1).any(starts_with_unreserved_hex) => {
            "without `raw_path`, letters, digits and `-._~` are decoded; write the character itself"
        }
        _ if text.split('%').skip(1).any(starts_with_lower_case_hex) => {
            "without `raw_path`, the escapes of a path are in upper case, as %C3%BC"
        }
        _ => return None,
    })
}

/// True if the text begins with the code of an unreserved character (RFC 3986, section 2.3).
fn starts_with_unreserved_hex(text: &str) -> bool {
    text.get(..2)
        .and_then(|digits| u8::from_str_radix(digits, 16).ok())
        .is_some_and(|byte| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte))
}

fn starts_with_lower_case_hex(text: &str) -> bool {
    text.bytes().take(2).any(|byte| matches!(byte, b'a'..=b'f'))
}

fn is_canonical_address(text: &str) -> bool {
    text.parse::<IpAddr>()
        .is_ok_and(|address| address.to_string() == text)
}
