//! Reads what a schema declares about the fields of an object: their limits, and the kinds of
//! their texts (ADR 0125).
//!
//! | keyword | declares |
//! |---|---|
//! | `minimum`, `maxLength`, `minItems`, `maxProperties` and so on | as in JSON Schema |
//! | `x-minimum`, `x-maximum` | the range of a duration or size, such as `"1h"` or `"16MiB"` |
//! | `x-text` | the kind of a text, or of all texts in a list or map, such as `"expression"` |

mod limits;
pub(crate) mod walk;

use schemars::{Schema, SchemaGenerator};
use serde_json::{Map, Value};

pub(crate) use self::walk::{FieldSchema, TextKind};
use crate::Violation;

/// The name of the object's own schema among the definitions. No Rust type has this name.
const ROOT: &str = "#";

/// The schema of one kind of object, or of one type of policy. The default declares nothing.
#[derive(Debug, Default)]
pub struct ObjectSchema(Map<String, Value>);

impl ObjectSchema {
    /// Generates a schema. This is slow, so keep the result.
    pub fn new(generate: impl FnOnce(&mut SchemaGenerator) -> Schema) -> Self {
        let mut generator = SchemaGenerator::default();
        let root = generate(&mut generator).to_value();
        let mut definitions = generator.take_definitions(false);
        definitions.insert(ROOT.to_owned(), root);
        Self(definitions)
    }

    /// Returns the parts of the schema that apply to the object as a whole.
    pub(crate) fn root(&self, object: &Value) -> FieldSchema<'_> {
        FieldSchema::new(&self.0, ROOT, object)
    }

    /// Returns a violation for each value that is outside its range, or has the wrong length. `path`
    /// is the path of the object. Wrong types and unknown fields are left to the parser.
    pub fn check(&self, path: &str, object: &Value) -> Vec<Violation> {
        let mut violations = Vec::new();
        self.root(object).walk(&mut path.to_owned(), object, &mut |path, field, value| {
            let message = field.parts.iter().find_map(|part| limits::check(part, value));
            violations.extend(message.map(|message| Violation { path: path.to_owned(), message }));
        });
        violations.sort();
        violations
    }
}
