//! The schema of one kind of object or type of policy, as the checks read it.

use std::sync::OnceLock;

use schemars::{Schema, SchemaGenerator};
use serde_json::{Map, Value};

use super::{generator, limits, object, walk::FieldSchema};
use crate::{Kind, Violation};

/// The name of the object's own schema among the definitions. No Rust type has this name.
const ROOT: &str = "#";

/// The schema of one kind of object, or of one type of policy.
#[derive(Debug)]
pub struct ObjectSchema(Map<String, Value>);

impl ObjectSchema {
    /// Generates a schema. This is slow, so keep the result.
    pub fn new(generate: impl FnOnce(&mut SchemaGenerator) -> Schema) -> Self {
        let mut generator = generator("/$defs");
        let root = generate(&mut generator).to_value();
        generator.definitions_mut().insert(ROOT.to_owned(), root);
        Self(generator.take_definitions(true))
    }

    /// Returns the schema of a kind. For policies, it lacks the fields of their types.
    pub(crate) fn for_kind(kind: Kind) -> &'static Self {
        static SCHEMAS: [OnceLock<ObjectSchema>; Kind::ALL.len()] = [const { OnceLock::new() }; _];
        SCHEMAS[kind as usize].get_or_init(|| Self::new(|generator| object(kind, generator, &[])))
    }

    /// Returns a violation for each value that is outside its range, or has the wrong length. `path`
    /// is the path of the object. Wrong types and unknown fields are left to the parser.
    pub fn check(&self, path: &str, object: &Value) -> Vec<Violation> {
        let mut violations = Vec::new();
        FieldSchema::new(&self.0, ROOT, object).walk(
            &mut path.to_owned(),
            object,
            &mut |path, field, value| {
                let message = field.parts.iter().find_map(|part| limits::check(part, value));
                violations.extend(message.map(|message| Violation { path: path.to_owned(), message }));
            },
        );
        violations.sort();
        violations
    }
}
