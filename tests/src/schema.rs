//! The JSON Schema of the configuration document, as `gwctl schema config` prints it.

use std::sync::LazyLock;

use jsonschema::Validator;
use serde_json::Value;

/// The schema.
pub const TEXT: &str = include_str!("../../ctl/config.schema.json");

/// Checks a document against the schema.
///
/// # Errors
///
/// Returns one line for each error.
pub fn check(document: &Value) -> Result<(), String> {
    static VALIDATOR: LazyLock<Validator> = LazyLock::new(|| {
        let schema = serde_json::from_str(TEXT).expect("the schema is JSON");
        jsonschema::validator_for(&schema).expect("a valid schema")
    });

    let errors: Vec<String> = VALIDATOR
        .iter_errors(document)
        .map(|error| format!("{}: {error}", error.instance_path()))
        .collect();
    if errors.is_empty() {
        Ok(())
    } else {
        Err(errors.join("\n"))
    }
}

#[cfg(test)]
mod empty_lists;
