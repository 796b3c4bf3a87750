//! Writes YAML that YAML 1.1 and YAML 1.2 parsers understand in the same way.
//!
//! Some unquoted words have another type in YAML 1.1 than in YAML 1.2: `no` is `false`, `12:30` is
//! 750, and `<<` merges maps. Python, Ruby and Ansible use YAML 1.1. So this module quotes every
//! string that could be read as another type.

use std::{fmt, net::SocketAddrV4};

use serde::{
    Deserializer, Serialize,
    de::{MapAccess, Visitor},
};
use serde_json::value::{RawValue, to_raw_value};

/// The number of spaces for each level of indentation.
const INDENT: usize = 2;
/// The maximum length of a key that is written in front of its colon, in characters. The limit in
/// YAML 1.2 is 1,024 (section 7.4.2); quotes and escapes make a key longer.
const IMPLICIT_KEY_CHARS_MAX: usize = 100;
/// The words that some parsers read as a boolean or null, in upper or lower case.
const RESERVED_WORDS: [&str; 9] = ["y", "n", "yes", "no", "on", "off", "true", "false", "null"];

/// Serializes a value as a YAML document.
///
/// # Errors
///
/// Fails if the value cannot be serialized.
pub fn to_string<T: Serialize>(value: &T) -> serde_json::Result<String> {
    let mut text = String::new();
    // Unlike `serde_json::Value`, JSON text keeps the order of the fields.
    write(&to_raw_value(value)?, 0, &mut text)?;
    // The text of a map or list begins with a line break, which is only needed after a key.
    Ok(text.trim_start_matches(['\n', ' ']).to_owned() + "\n")
}

/// Formats a string as a single-line YAML scalar, with quotes if necessary.
pub fn word(text: &str) -> String {
    if is_plain(text) {
        text.to_owned()
    } else {
        quoted(text)
    }
}

/// Writes the value after `key:` or `-`. A scalar is written in the same line. A map or list starts
/// in the next line.
fn write(value: &RawValue, indent: usize, to: &mut String) -> serde_json::Result<()> {
    let json = value.get();
    match json.chars().next() {
        Some('{') => write_map(json, indent, to)?,
        Some('[') => write_list(json, indent, to)?,
        Some('"') => {
            let text: String = serde_json::from_str(json)?;
            if is_block(&text) {
                write_block(&text, indent, to);
            } else {
                to.extend([" ", &word(&text)]);
            }
        }
        _ => to.extend([" ", json]),
    }
    Ok(())
}

fn write_map(json: &str, indent: usize, to: &mut String) -> serde_json::Result<()> {
    let fields = serde_json::Deserializer::from_str(json).deserialize_map(FieldsVisitor)?;
    if fields.is_empty() {
        to.push_str(" {}");
    }

    for (key, value) in fields {
        new_line(indent, to);
        let key = word(&key);
        if key.chars().count() > IMPLICIT_KEY_CHARS_MAX {
            // A long key needs the explicit form: `? KEY`, and `: VALUE` in the next line.
            to.push_str("? ");
            to.push_str(&key);
            new_line(indent, to);
        } else {
            to.push_str(&key);
        }
        to.push(':');
        write(value, indent + INDENT, to)?;
    }
    Ok(())
}

fn write_list(json: &str, indent: usize, to: &mut String) -> serde_json::Result<()> {
    let items: Vec<&RawValue> = serde_json::from_str(json)?;
    if items.is_empty() {
        to.push_str(" []");
    }

    for item in items {
        new_line(indent, to);
        to.push('-');
        let start = to.len();
        write(item, indent + INDENT, to)?;
        // Write the first field of a map in the same line as the dash.
        if to[start..].starts_with('\n') {
            let line_break_bytes = "\n".len() + indent + INDENT;
            to.replace_range(start..start + line_break_bytes, " ");
        }
    }
    Ok(())
}

/// Collects the fields of a JSON object in their order.
struct FieldsVisitor;

impl<'de> Visitor<'de> for FieldsVisitor {
    type Value = Vec<(String, &'de RawValue)>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        std::iter::from_fn(|| map.next_entry().transpose()).collect()
    }
}

fn new_line(indent: usize, to: &mut String) {
    to.push('\n');
    to.push_str(&" ".repeat(indent));
}

/// Returns true if every parser reads the unquoted scalar as a string, wherever it occurs.
fn is_plain(text: &str) -> bool {
    match text.chars().next() {
        // Words that begin with a letter or slash are never numbers or dates.
        Some(first) if first.is_ascii_alphabetic() || first == '/' => {
            let is_reserved = RESERVED_WORDS
                .iter()
                .any(|reserved| text.eq_ignore_ascii_case(reserved));
            !is_reserved && text.split(' ').all(is_plain_word)
        }
        // `10.0.0.1:80` is not a number either, not even in base 60.
        Some(first) if first.is_ascii_digit() => {
            is_duration(text) || text.parse::<SocketAddrV4>().is_ok()
        }
        _ => false,
    }
}

/// Returns true for a word without YAML syntax. A colon is syntax only at the end of a word.
fn is_plain_word(word: &str) -> bool {
    let is_allowed = |char: char| char.is_ascii_alphanumeric() || "_-./@%+=~:".contains(char);
    !word.is_empty() && !word.ends_with(':') && word.chars().all(is_allowed)
}

/// Returns true for a number with a unit of time, such as `30s`. No parser reads it as a number.
fn is_duration(text: &str) -> bool {
    let unit = text.trim_start_matches(|char: char| char.is_ascii_digit());
    unit.len() < text.len() && ["ms", "s", "m", "h", "d"].contains(&unit)
}

/// Formats a string in double quotes. Characters that parsers may change or refuse are escaped.
fn quoted(text: &str) -> String {
    let mut quoted = String::from("\"");
    for char in text.chars() {
        match char {
            '"' => quoted.push_str("\\\""),
            '\\' => quoted.push_str("\\\\"),
            '\n' => quoted.push_str("\\n"),
            '\t' => quoted.push_str("\\t"),
            char if is_printable(char) => quoted.push(char),
            char if u32::from(char) <= 0xffff => {
                quoted.push_str(&format!("\\u{:04x}", u32::from(char)))
            }
            char => quoted.push_str(&format!("\\U{:08x}", u32::from(char))),
        }
    }
    quoted + "\""
}

/// Returns true if the character may occur unescaped in YAML (YAML 1.2, section 5.1) and is not a
/// line break in YAML 1.1.
fn is_printable(char: char) -> bool {
    matches!(
        char,
        ' '..='~'
            | '\u{a0}'..='\u{2027}'
            | '\u{202a}'..='\u{d7ff}'
            | '\u{e000}'..='\u{fefe}'
            | '\u{ff00}'..='\u{fffd}'
            | '\u{10000}'..='\u{10ffff}'
    )
}

/// Returns true for multi-line strings such as PEM that a literal block scalar preserves exactly.
fn is_block(text: &str) -> bool {
    let lines = text.strip_suffix('\n').unwrap_or(text);
    text.contains('\n') && lines.split('\n').all(is_block_line)
}

fn is_block_line(line: &str) -> bool {
    let is_padded = line.starts_with(' ') || line.ends_with(' ');
    !line.is_empty() && !is_padded && line.chars().all(is_printable)
}

/// Writes a string as a literal block scalar (YAML 1.2, section 8.1.2).
fn write_block(text: &str, indent: usize, to: &mut String) {
    // `|` keeps the final line break, and `|-` strips it.
    to.push_str(if text.ends_with('\n') { " |" } else { " |-" });
    for line in text.lines() {
        new_line(indent.max(INDENT), to);
        to.push_str(line);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    #[test]
    fn documents_are_indented_and_only_quoted_if_necessary() {
        let value = json!({
            "hosts": ["api.example", "*.example"],
            "match": [{"methods": ["GET"], "path": {"prefix": "/a"}}, {}],
            "nested": [["a"], []],
            "pem": "-----BEGIN\nabc\n",
            "targets": [{"address": "10.0.0.1:80"}],
            "timeout": {"request": "5s"},
            "url": "https://a.example:80/b c",
        });
        let text = r#"hosts:
  - api.example
  - "*.example"
match:
  - methods:
      - GET
    path:
      prefix: /a
  - {}
nested:
  - - a
  - []
pem: |
  -----BEGIN
  abc
targets:
  - address: 10.0.0.1:80
timeout:
  request: 5s
url: https://a.example:80/b c
"#;
        assert_eq!(to_string(&value).unwrap(), text);
        assert_eq!(to_string(&json!("no")).unwrap(), "\"no\"\n");
        assert_eq!(to_string(&json!({})).unwrap(), "{}\n");
    }

    #[test]
    fn fields_keep_their_order() {
        #[derive(Serialize)]
        struct Fields {
            b: f64,
            a: Option<bool>,
        }
        assert_eq!(
            to_string(&Fields { b: 1.5, a: None }).unwrap(),
            "b: 1.5\na: null\n"
        );
    }

    /// Returns true if an unquoted text has another type than text, according to YAML 1.1
    /// (yaml.org/type) or the core schema of YAML 1.2 (section 10.3.2).
    fn is_other_type(text: &str) -> bool {
        let patterns = [
            r"~|null|Null|NULL|",
            r"y|Y|yes|Yes|YES|n|N|no|No|NO|true|True|TRUE|false|False|FALSE|on|On|ON|off|Off|OFF",
            r"[-+]?(0b[0-1_]+|0[0-7_]+|0o[0-7]+|[0-9][0-9_]*|0x[0-9a-fA-F_]+|[1-9][0-9_]*(:[0-5]?[0-9])+)",
            r"[-+]?([0-9][0-9_]*\.?|\.)[0-9_.]*([eE][-+]?[0-9]+)?",
            r"[-+]?[0-9][0-9_]*(:[0-5]?[0-9])+\.[0-9_]*",
            r"[-+]?\.(inf|Inf|INF)|\.(nan|NaN|NAN)",
            r"[0-9]{4}-[0-9]{1,2}-[0-9]{1,2}([Tt \t].*)?",
            r"=|<<",
        ];
        patterns.iter().any(|pattern| {
            regex::Regex::new(&format!("^(?:{pattern})$"))
                .unwrap()
                .is_match(text)
        })
    }

    #[test]
    fn words_with_another_type_in_yaml_1_1_are_quoted() {
        for word in [
            "no",
            "Off",
            "ON",
            "yes",
            "y",
            "N",
            "null",
            "~",
            "123",
            "0x1f",
            "0b1",
            "0o7",
            "1_000",
            "12:30",
            "1e3",
            ".5",
            ".inf",
            "2026-12-22",
            "<<",
            "=",
            "",
            "-",
            "a: b",
            "a #b",
            "*a",
            "&a",
            "!a",
            "a:",
            " a",
            "a ",
            "? a",
            "\u{85}",
            "\u{2028}",
            "\u{feff}",
            "1.2",
        ] {
            let text = to_string(&json!({ word: word })).unwrap();
            assert!(
                text.starts_with('"') && text.ends_with("\"\n"),
                "{word:?}: {text}"
            );
        }
    }

    proptest! {
        #[test]
        fn texts_never_change_their_type(
            text in prop_oneof![
                ".{0,20}",
                "[-+.0-9:_eExXobT]{1,8}",
                "[a-zA-Z~<=]{1,5}",
                "[a-c \n:#'\"-]{0,12}",
                "[a-z]{90,1200}",
                "([0-9]{1,3}\\.){3}[0-9]:[0-9]{1,3}",
            ]
        ) {
            let value = json!({ &text: [text, {"a": [text], &text: {"b": text}}] });
            let written = to_string(&value).unwrap();
            let read: serde_json::Value = crate::from_str(&written).unwrap();
            prop_assert_eq!(read, value, "{}", written);
            prop_assert!(!(is_plain(&text) && is_other_type(&text)), "{}", text);
        }
    }
}
