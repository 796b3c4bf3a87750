//! Parses the text of a document, whether from files, directories, requests or standard input.

use std::cell::Cell;

use serde::de::DeserializeSeed;
use serde_json::Value;
use yaml::{BudgetExceeded, ErrorKind, VALUES_MAX, ValueBuilder};

use super::{DOCUMENT_BYTES_MAX, violation};
use crate::Violation;

/// The error for a document with more values than allowed.
const TOO_MANY_VALUES: &str =
    "the document has too many values: split it, and apply the parts without --prune";
const TOO_MANY_ALIASES: &str = "the aliases make this document far larger than its text";

/// Parses YAML or JSON. Duplicate keys and empty documents are errors.
pub fn parse(text: &str) -> Result<Value, Violation> {
    let bad = |message: String| violation("", message);
    if text.len() > DOCUMENT_BYTES_MAX {
        return Err(bad(format!(
            "the document has {} bytes, but may have at most {DOCUMENT_BYTES_MAX}",
            text.len()
        )));
    }

    // Some editors on Windows add a byte order mark.
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    // What is left. Each value costs 1 of the size, and so does each byte of a string.
    let size = Cell::new(0_usize);
    let values = Cell::new(0_usize);
    let charge = |length: usize, _: bool| -> Result<(), BudgetExceeded> {
        let size_left = size.get().checked_sub(length + 1);
        size.set(size_left.ok_or(BudgetExceeded(TOO_MANY_ALIASES))?);
        let values_left = values.get().checked_sub(1);
        values.set(values_left.ok_or(BudgetExceeded(TOO_MANY_VALUES))?);
        Ok(())
    };
    let strict = || {
        size.set(4 * text.len() + (64 << 10));
        values.set(VALUES_MAX);
        ValueBuilder {
            charge: &charge,
            allows_duplicates: false,
            allows_any_number: false,
        }
    };

    // Programs mostly write JSON. The JSON parser is several times faster than the YAML parser.
    let json_error = match text.trim_start().starts_with(['{', '[']) {
        false => None,
        true => {
            let mut json = serde_json::Deserializer::from_str(text);
            let read = strict()
                .deserialize(&mut json)
                .and_then(|value| json.end().map(|()| value));
            match read {
                Ok(value) => return Ok(value),
                // The text is valid JSON, but has a duplicate key or too many values.
                Err(error) if error.is_data() => return Err(bad(error.to_string())),
                Err(error) => Some(error),
            }
        }
    };
    match (yaml::from_str_seed(text, strict()), json_error) {
        (Ok(Value::Null), _) => Err(bad("the document is empty".to_owned())),
        (Ok(value), _) => Ok(value),
        // The text begins like JSON, with a quoted key. So report the error of the JSON parser.
        (Err(_), Some(error))
            if text
                .trim_start()
                .trim_start_matches('{')
                .trim_start()
                .starts_with('"') =>
        {
            Err(bad(format!("the document is not valid JSON: {error}")))
        }
        (Err(error), _) => Err(bad(match error.kind() {
            ErrorKind::SeveralDocuments => {
                "there are several YAML documents (after `---`): write them as one".to_owned()
            }
            ErrorKind::TooManyValues => TOO_MANY_VALUES.to_owned(),
            ErrorKind::Other => format!("the document is not valid YAML: {error}"),
        })),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn yaml_and_json_have_the_same_result() {
        let want = json!({
            "version": 1,
            "routes": {"a": {"respond": {"status": 200, "body": "\u{1f600}"}}},
        });
        for text in [
            "version: 1\nroutes: {a: {respond: {status: 200, body: \u{1f600}}}}",
            "\u{feff}version: 1\r\nroutes:\r\n  a: {respond: {status: 200, body: \u{1f600}}}\r\n",
            "{version: 1, routes: {a: {respond: {status: 200, body: \u{1f600}}}}}",
            "{\"version\": 1, routes: {a: {respond: {status: 200, body: \"\u{1f600}\"}}}}",
            "\u{feff} \
             {\"version\":1,\"routes\":{\"a\":{\"respond\":{\"status\":200,\"body\":\"\\ud83d\\ude00\"}}}}",
        ] {
            assert_eq!(parse(text), Ok(want.clone()), "{text}");
        }
    }

    #[test]
    fn the_number_of_values_has_a_limit() {
        let text = format!("{{\"a\": [{}null]}}", "null,".repeat(VALUES_MAX));
        let message = parse(&text).map(drop).unwrap_err().message;
        assert!(message.contains("too many values"), "{message}");
    }

    #[test]
    fn an_error_names_its_cause() {
        for (text, cause) in [
            ("", "the document is empty"),
            ("# nothing\n", "the document is empty"),
            ("a: 1\na: 2\n", "\"a\" occurs twice"),
            ("{\"a\": {\"b\": 1, \"b\": 2}}", "\"b\" occurs twice"),
            ("{a: 1, a: 2}", "\"a\" occurs twice"),
            ("a: 1\n---\na: 2\n", "several YAML documents"),
            ("{\"a\": 1,}}", "not valid JSON"),
            ("a: b: c", "not valid YAML"),
        ] {
            let message = parse(text).unwrap_err().message;
            assert!(message.contains(cause), "{text:?}: {message}");
        }
    }
}
