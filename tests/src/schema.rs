//! The JSON Schema of the configuration document, as `gwctl schema config` prints it.

use std::sync::LazyLock;

use boon::{Compiler, SchemaIndex, Schemas};
use serde_json::Value;

/// The schema.
pub const TEXT: &str = include_str!("../../ctl/config.schema.json");

/// Checks a document against the schema.
///
/// # Errors
///
/// Returns one line for each error.
pub fn check(document: &Value) -> Result<(), String> {
    static COMPILED: LazyLock<(Schemas, SchemaIndex)> = LazyLock::new(|| {
        let mut compiler = Compiler::new();
        let mut schemas = Schemas::new();
        let schema = serde_json::from_str(TEXT).expect("the schema is JSON");
        compiler
            .add_resource("config.schema.json", schema)
            .expect("a name for the schema");
        let index = compiler
            .compile("config.schema.json", &mut schemas)
            .expect("a valid schema");
        (schemas, index)
    });
    let (schemas, index) = &*COMPILED;
    schemas
        .validate(document, *index)
        .map_err(|error| error.to_string())
}
