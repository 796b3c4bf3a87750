//! The compiled schemas of a document.

use std::sync::Arc;

use jsonschema::{Draft, PatternOptions, ValidationOptions, Validator, paths::Location};
use serde_json::{Map, Number, Value};

use crate::{
    VIOLATIONS_MAX, Violation,
    bundle::Bundle,
    effort::{self, Affordable},
    expected,
};

/// Schemas that are compiled together.
#[derive(Debug)]
pub(crate) struct Validators {
    validator: Validator,
    /// The source of the validator.
    schema: Arc<Value>,
    /// True if there is only one schema, which is for whole bodies.
    is_whole: bool,
}

/// Values to check, each by the schema of a name.
#[derive(Debug, Default)]
pub(crate) struct Values<'v> {
    members: Map<String, Value>,
    /// The names of the schemas with the places of the values, such as `query.limit`.
    places: Vec<(&'v str, &'v str)>,
    count: usize,
}

impl<'v> Values<'v> {
    /// Adds a value. `count` is the number of values in it.
    pub(crate) fn add(&mut self, schema: &'v str, place: &'v str, value: Value, count: usize) {
        self.members.insert(schema.to_owned(), value);
        self.places.push((schema, place));
        self.count += count;
    }
}

impl Validators {
    /// Compiles a JSON Schema. Its `$schema` names the version.
    pub(crate) fn for_schema(schema: &Value) -> Result<Self, String> {
        let validator = options().build(schema);
        let validator = validator.map_err(|error| format!("{}: {error}", error.instance_path()))?;
        Ok(Self { validator, schema: Arc::new(schema.clone()), is_whole: true })
    }

    /// Compiles the schema that [`Bundle::finish`] returned.
    pub(crate) fn for_bundle(bundle: &Bundle<'_>, schema: &Arc<Value>) -> Result<Self, String> {
        let validator = options().with_draft(Draft::Draft202012).build(schema);
        let validator = validator
            .map_err(|error| format!("{}: {error}", bundle.place(error.instance_path().as_str())))?;
        Ok(Self { validator, schema: schema.clone(), is_whole: false })
    }

    /// Adds the violations of all values, up to [`VIOLATIONS_MAX`].
    pub(crate) fn check(&self, values: Values<'_>, violations: &mut Vec<Violation>) {
        let Values { members, places, count } = values;
        let instance = if self.is_whole {
            members.into_values().next().unwrap_or_default()
        } else {
            Value::Object(members)
        };
        if places.is_empty() || self.validator.is_valid(&instance) {
            return;
        }
        let place = |path: &Location| {
            let mut segments = path.segments();
            let schema = if self.is_whole { None } else { segments.next() };
            let name = schema.as_ref().map(ToString::to_string).unwrap_or_default();
            let place = places.iter().find(|(own, _)| *own == name).or(places.first());
            expected::place(place.map_or("", |(_, place)| place), segments)
        };
        match effort::estimate(&self.schema, &instance, count) {
            Affordable::All => {
                for error in self.validator.iter_errors(&instance).take(VIOLATIONS_MAX) {
                    expected::add(&error, &place, violations);
                }
            }
            Affordable::First => {
                if let Err(error) = self.validator.validate(&instance) {
                    expected::add(&error, &place, violations);
                }
            }
            Affordable::None => {
                let place = if let [(_, only)] = &*places { *only } else { "a parameter" };
                violations.push(Violation {
                    place: place.to_owned(),
                    expected: "must match its schema".to_owned(),
                });
            }
        }
        violations.truncate(VIOLATIONS_MAX);
    }
}

/// Returns the options for all schemas. References can't leave the document.
fn options() -> ValidationOptions<'static> {
    let is_int = |number: &Number, bits: u32| match (number.as_i64(), number.as_u64()) {
        (Some(number), _) => bits == 64 || i32::try_from(number).is_ok(),
        (None, Some(_)) => false,
        (None, None) => true,
    };
    let options = jsonschema::options();
    options
        .offline()
        // Other patterns can take exponential time.
        .with_pattern_options(PatternOptions::regex())
        .should_validate_formats(true)
        .with_number_format("int32", move |number| is_int(number, 32))
        .with_number_format("int64", move |number| is_int(number, 64))
        // Compiling a pattern of a stranger takes too long.
        .with_format("regex", |_| true)
}
