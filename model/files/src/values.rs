//! Values for an environment, which documents use through the tags `!value` and `!sub`.
//!
//! Only a tagged scalar is replaced, after parsing, and a value is not searched for references.
//! Replacing text before parsing would let a value add fields. A marker inside texts could also
//! occur in expressions, regexes or WAF rules. Exports have no tags, so they apply unchanged. JSON
//! files can't use values, and there are no conditions, loops or patches.
//!
//! Values never come from environment variables, because a pull request could then print the
//! pipeline's token in a plan.
//!
//! Nodes know nothing about files and values. `gwctl` merges all files into one JSON document, and
//! finds the file and line of an error from the path that the node returns.
//!
//! A value that is null counts as missing.

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use model::document::DOCUMENT_BYTES_MAX;
use serde_json::{Map, Value};
use yaml::{Outline, Tagged};

use crate::{
    Error,
    source::{Source, VALUE_TAG},
};

/// The options that supply values. The command must also have the option `file`.
#[derive(Debug, Clone, Default, Args)]
pub struct ValueOptions {
    /// YAML file with values for the tags `!value` and `!sub`. Repeat it for several: later files
    /// win.
    #[arg(long, value_name = "FILE", requires = "file")]
    pub(crate) values: Vec<String>,
    /// One value: a text, an integer or a boolean. It wins over --values. Repeat it for several.
    #[arg(long, value_name = "NAME=VALUE", requires = "file")]
    pub(crate) value: Vec<String>,
}

impl ValueOptions {
    /// Returns the paths of the files with values.
    pub fn files(&self) -> &[String] {
        &self.values
    }
}

/// The values by name.
#[derive(Default)]
pub(crate) struct Values {
    by_name: Map<String, Value>,
    /// The original text of numbers and booleans, such as `+49` or `1.10`.
    spellings: BTreeMap<String, String>,
    /// The names from `--value` that no document has used yet.
    pub(crate) unused: BTreeSet<String>,
    /// The total size of the inserted values.
    inserted_bytes: usize,
}

impl Values {
    /// Reads the values that the options name.
    pub(crate) fn read(options: &ValueOptions) -> Result<Self, Error> {
        let mut values = Self::default();
        for file in &options.values {
            let source = Source::read(file)?;
            let Value::Object(by_name) = source.parse()? else {
                return Err(Error::invalid(format!(
                    "{file}: the file must be a map of names to values"
                )));
            };

            // This file overrides earlier values, so their spellings no longer apply.
            values
                .spellings
                .retain(|name, _| !by_name.contains_key(name));
            for (name, text) in source.outline().into_iter().flat_map(Outline::scalars) {
                if by_name.get(name).is_some_and(|value| !value.is_string()) {
                    values.spellings.insert(name.to_owned(), text.to_owned());
                }
            }
            values.by_name.extend(by_name);
        }

        for option in &options.value {
            let Some((name, text)) = option.split_once('=') else {
                return Err(Error::usage(format!(
                    "--value {option:?} must have the form NAME=VALUE"
                )));
            };
            values.by_name.insert(name.to_owned(), parse_scalar(text));
            values.spellings.insert(name.to_owned(), text.to_owned());
            values.unused.insert(name.to_owned());
        }
        Ok(values)
    }

    /// Returns the replacement for a tagged scalar.
    pub(crate) fn resolve(&mut self, scalar: &Tagged) -> Result<Value, String> {
        match scalar.tag {
            VALUE_TAG => {
                let value = self.use_value(&scalar.text)?.clone();
                self.charge(value.to_string().len())?;
                Ok(value)
            }
            _ => self.substitute(&scalar.text).map(Value::String),
        }
    }

    /// True if the inserted values exceed the maximum size of a document.
    pub(crate) fn is_over_budget(&self) -> bool {
        self.inserted_bytes > DOCUMENT_BYTES_MAX
    }

    fn charge(&mut self, bytes: usize) -> Result<(), String> {
        self.inserted_bytes = self.inserted_bytes.saturating_add(bytes);
        if self.is_over_budget() {
            Err("the values make the document too large".to_owned())
        } else {
            Ok(())
        }
    }

    /// Returns a value, and marks it as used.
    fn use_value(&mut self, name: &str) -> Result<&Value, String> {
        self.unused.remove(name);
        // Null would turn a field into its default, such as all hosts.
        let value = self.by_name.get(name).filter(|value| !value.is_null());
        value.ok_or_else(|| {
            format!("the value {name:?} is not set: use --values FILE or --value {name}=…")
        })
    }

    /// Replaces each `${NAME}` with its value, and each `$${` with `${`.
    fn substitute(&mut self, mut template: &str) -> Result<String, String> {
        let mut result = String::new();
        while let Some((before, after)) = template.split_once("${") {
            result.push_str(before);
            if before.ends_with('$') {
                // The first `$` of `$${` is already in the result.
                result.push('{');
                template = after;
                continue;
            }

            let (name, rest) = after
                .split_once('}')
                .ok_or("`${` has no `}`: write `$${` for this text")?;
            let length_before = result.len();
            match self.use_value(name)? {
                Value::String(text) => result.push_str(text),
                Value::Array(_) | Value::Object(_) => {
                    return Err(format!(
                        "the value {name:?} is a list or map: write !value {name}"
                    ));
                }
                _ => {
                    let spelling = self.spellings.get(name).ok_or_else(|| {
                        format!("put the value {name:?} in quotes to use it in a string")
                    })?;
                    result.push_str(spelling);
                }
            }
            self.charge(result.len() - length_before)?;
            template = rest;
        }

        result.push_str(template);
        Ok(result)
    }
}

/// Parses the value of `--value`. It is never a list or map, because it may come from untrusted
/// input, such as the name of a branch.
fn parse_scalar(text: &str) -> Value {
    match serde_json::from_str::<Value>(text) {
        Ok(value) if value.is_i64() || value.is_u64() || value.is_boolean() => value,
        _ => Value::from(text),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn values() -> Values {
        let by_name = json!({"a": "${b}", "port": 80, "version": 1.1, "list": [1], "empty": null});
        let spellings = BTreeMap::from([("port".to_owned(), "80".to_owned())]);
        Values {
            spellings,
            by_name: serde_json::from_value(by_name).unwrap(),
            ..Values::default()
        }
    }

    #[test]
    fn only_references_are_replaced_and_only_once() {
        let text = values()
            .substitute("${a}:${port}/$1/$${port}/{x}$")
            .unwrap();
        assert_eq!(text, "${b}:80/$1/${port}/{x}$");
    }

    #[test]
    fn a_text_refuses_missing_and_unsuitable_values() {
        for (template, cause) in [
            ("${PATH}", "is not set"),
            ("${empty}", "is not set"),
            ("${version}", "in quotes"),
            ("${list}", "list or map"),
            ("${port", "has no `}`"),
        ] {
            assert!(
                values().substitute(template).unwrap_err().contains(cause),
                "{template}"
            );
        }
    }

    #[test]
    fn a_text_stops_growing_when_the_budget_is_spent() {
        let mut values = Values {
            inserted_bytes: DOCUMENT_BYTES_MAX - 3,
            ..values()
        };
        assert!(
            values
                .substitute("${port}${port}${missing}")
                .unwrap_err()
                .contains("too large")
        );
    }

    #[test]
    fn a_text_gets_values_as_they_are_written() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(
            file.path(),
            "{a: +4930123, b: 0x1F, c: True, d: 1.10, e: 1}",
        )
        .unwrap();

        let options = ValueOptions {
            values: vec![file.path().display().to_string()],
            value: vec!["e= 2".to_owned()],
        };
        let text = Values::read(&options)
            .unwrap()
            .substitute("${a},${b},${c},${d},${e}")
            .unwrap();
        assert_eq!(text, "+4930123,0x1F,True,1.10, 2");
    }

    #[test]
    fn an_option_is_never_a_list_or_map() {
        assert_eq!(
            (parse_scalar("-5"), parse_scalar("true")),
            (json!(-5), json!(true))
        );
        for text in ["[1]", "{\"a\": 1}", "null", "1.10", "007", "a\nb: c"] {
            assert_eq!(parse_scalar(text), json!(text));
        }
    }
}
