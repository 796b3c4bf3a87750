//! The compiled schemas of a document.

use expression::Spelling;
use jsonschema::{
    Draft, PatternOptions, ValidationOptions, Validator,
    paths::{Location, LocationSegment},
};
use serde::de::IgnoredAny;
use serde_json::{Number, Value};

use crate::{
    VIOLATIONS_MAX, Violation,
    budget::{Meter, attempt},
    bundle::{Bundle, Direction},
    cursor::{Check, ERRORS_BYTES_MAX, Metered},
    expected,
    flaws::{self, Flaw, Flaws},
    memory::{MemoryBudget, OBJECT_BYTES, value_bytes},
    references,
    spelling::{self, Names},
    tree::Tree,
};

/// The validator recurses over schemas when it is compiled and dropped, and real documents have
/// thousands that refer to each other. So both happen on a thread with this stack, and with more
/// for each schema. Only the used part takes memory.
const STACK_BYTES: usize = 64 << 20;
const STACK_BYTES_FOR_EACH_SCHEMA: usize = 2 << 10;
/// Up to this number of schemas, dropping them is safe on any thread.
const FEW_SCHEMAS: usize = 200;
/// The memory of an error without its path and its copies from the schema, in bytes.
const ERROR_BYTES: usize = 400;

/// Keywords whose value is a map of schemas, and keywords whose value is plain data.
const SCHEMA_MAP_KEYWORDS: [&str; 6] = [
    "properties",
    "patternProperties",
    "dependentSchemas",
    "dependencies",
    "$defs",
    "definitions",
];
const DATA_KEYWORDS: [&str; 5] = ["const", "enum", "default", "examples", "dependentRequired"];

/// Schemas that are compiled together.
#[derive(Debug)]
pub(crate) struct Validators {
    /// `None` only while it is dropped.
    validator: Option<Validator<Metered>>,
    size: SchemaSize,
    /// True for a single schema that applies to whole bodies.
    is_whole: bool,
}

/// The cost of schemas.
#[derive(Debug, Default)]
struct SchemaSize {
    schemas: usize,
    /// The size of the largest schema fragment that an error copies, in bytes.
    copied_bytes: usize,
    allowance_bytes: usize,
}

/// Values to validate, each against a named schema.
#[derive(Debug, Default)]
pub(crate) struct Values<'v> {
    tree: Tree,
    /// The schema name and the location of each value, such as `query.limit`.
    places: Vec<(&'v str, &'v str)>,
    /// True if the values come from a query or a form.
    has_fields: bool,
}

impl<'v> Values<'v> {
    /// Adds the value of a parameter or a form.
    pub(crate) fn add(&mut self, schema: &'v str, place: &'v str, value: &Value) {
        self.tree.add_value(schema, value);
        self.places.push((schema, place));
        self.has_fields = true;
    }

    /// Adds a JSON document.
    pub(crate) fn add_json(
        &mut self,
        schema: &'v str,
        place: &'v str,
        json: &[u8],
        meter: &Meter<'_>,
    ) -> Result<(), Violation> {
        self.tree
            .add_json(schema, json, meter)
            .map_err(|expected| Violation::new(place, expected))?;
        self.places.push((schema, place));
        Ok(())
    }
}

impl Validators {
    /// Compiles a JSON Schema. Its `$schema` names the version.
    pub(crate) fn for_schema(mut schema: Value) -> Result<Self, String> {
        let size = SchemaSize::prepare(&mut schema, Direction::Request)?;
        let validator = size.with_stack(|| build(&schema, options()));
        let validator = validator.map_err(|flaw| with_location(&flaw.pointer, &flaw.problem))?;
        Ok(Self {
            validator: Some(validator),
            size,
            is_whole: true,
        })
    }

    /// Compiles the schema that [`Bundle::finish`] returned. Also returns the named schemas that
    /// can't be compiled. No value matches these.
    pub(crate) fn for_bundle(
        bundle: &Bundle<'_>,
        schema: &mut Value,
    ) -> Result<(Self, Flaws), String> {
        let size = SchemaSize::prepare(schema, bundle.direction)?;
        let compile = |schema: &Value| build(schema, options().with_draft(Draft::Draft202012));
        let missing = &bundle.missing;
        let (validator, flaws) = size.with_stack(|| {
            if missing.is_empty()
                && let Ok(validator) = compile(schema)
            {
                return (Ok(validator), Flaws::new());
            }
            let flaws = flaws::remove(schema, missing, |one| compile(one).map(drop));
            (compile(schema), flaws)
        });
        let validator = validator.map_err(|flaw| describe(bundle, &flaw))?;
        Ok((
            Self {
                validator: Some(validator),
                size,
                is_whole: false,
            },
            flaws,
        ))
    }

    /// Adds the violations of all values, up to [`VIOLATIONS_MAX`].
    pub(crate) fn check(
        &self,
        values: Values<'_>,
        meter: &Meter<'_>,
        violations: &mut Vec<Violation>,
    ) {
        let Values {
            mut tree,
            places,
            has_fields,
        } = values;
        let Some(validator) = self.validator.as_ref().filter(|_| !places.is_empty()) else {
            return;
        };
        tree.finish();

        let spelling = if has_fields {
            Spelling::Parameter
        } else {
            Spelling::Json
        };
        let check = Check::new(&tree, meter, spelling, ERROR_BYTES + self.size.copied_bytes);

        // A whole body is item 2, after the root object and the member name.
        let root = check.root(if self.is_whole { 2 } else { 0 });
        if validator.is_valid(root) {
            if check.has_variants.get()
                && let Some(path) = spelling::find_variant(&tree, root.index)
            {
                violations.push(Violation::misspelled(
                    self.place(&places, path.into_iter().rev()),
                ));
            }
        } else {
            let place = |path: &Location| self.place(&places, path.segments());
            // For an explanation, the validator collects the errors of all alternatives (`anyOf`,
            // `oneOf`). If alternatives contain each other, a body of 100 bytes can have billions.
            let errors = attempt(|| validator.iter_errors(root).take(VIOLATIONS_MAX).collect())
                .or_else(|| {
                    check.errors_bytes_left.set(ERRORS_BYTES_MAX);
                    attempt(|| Vec::from_iter(validator.validate(root).err()))
                });
            let before = violations.len();
            errors
                .iter()
                .flatten()
                .for_each(|error| expected::add(error, &place, violations));
            if violations.len() == before {
                let place = if let [(_, only)] = &*places {
                    *only
                } else {
                    "a parameter"
                };
                violations.push(Violation::new(place, "must match its schema"));
            }
        }
        violations.truncate(VIOLATIONS_MAX);
    }

    /// Returns the reported path for a path in the checked tree.
    fn place<'s>(
        &self,
        places: &[(&str, &str)],
        mut path: impl Iterator<Item = LocationSegment<'s>>,
    ) -> String {
        let schema = if self.is_whole { None } else { path.next() };
        let name = schema.as_ref().map(ToString::to_string).unwrap_or_default();
        let place = places
            .iter()
            .find(|(own, _)| *own == name)
            .or(places.first());
        expected::place(place.map_or("", |(_, place)| place), path)
    }
}

impl Drop for Validators {
    fn drop(&mut self) {
        if self.size.schemas > FEW_SCHEMAS {
            let validator = self.validator.take();
            self.size.with_stack(|| drop(validator));
        }
    }
}

impl SchemaSize {
    /// Measures a schema. For requests, it adds the keyword that finds other spellings of names.
    fn prepare(schema: &mut Value, direction: Direction) -> Result<Self, String> {
        let mut size = Self::default();
        let memory = MemoryBudget::default();
        size.add(schema, direction, 0);
        memory.spend(size.allowance_bytes);
        memory.check().map(|()| size)
    }

    /// Adds a schema or a list of schemas. Counts `path_bytes`, as the validator stores each path.
    fn add(&mut self, schema: &mut Value, direction: Direction, path_bytes: usize) {
        self.allowance_bytes += path_bytes;
        let keywords = match schema {
            Value::Array(schemas) => {
                return schemas
                    .iter_mut()
                    .for_each(|one| self.add(one, direction, path_bytes));
            }
            Value::Object(keywords) => keywords,
            _ => return,
        };
        self.schemas += 1;
        self.allowance_bytes += OBJECT_BYTES;
        for (keyword, value) in keywords.iter_mut() {
            let path_bytes = path_bytes + keyword.len() + 1;
            if matches!(&**keyword, "not" | "const" | "pattern") {
                self.copied_bytes = self.copied_bytes.max(value_bytes(value));
            }
            match value {
                Value::Object(schemas) if SCHEMA_MAP_KEYWORDS.contains(&&**keyword) => {
                    for (name, schema) in schemas {
                        self.add(schema, direction, path_bytes + name.len());
                    }
                }
                _ if DATA_KEYWORDS.contains(&&**keyword) => {}
                _ => self.add(value, direction, path_bytes),
            }
        }

        if direction == Direction::Request {
            spelling::add_keyword(keywords);
        }
    }

    fn with_stack<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        panics::with_stack(
            "schemas",
            STACK_BYTES + self.schemas * STACK_BYTES_FOR_EACH_SCHEMA,
            work,
        )
    }
}

type Options = ValidationOptions<'static, std::sync::Arc<dyn jsonschema::Retrieve>, Metered>;

/// Compiles a schema.
fn build(schema: &Value, options: Options) -> Result<Validator<Metered>, Flaw> {
    let validator = options.build(schema).map_err(|error| Flaw {
        pointer: error.instance_path().to_string(),
        problem: error.to_string(),
    })?;
    references::check_chains(schema, validator.draft()).map_err(|problem| Flaw {
        pointer: String::new(),
        problem,
    })?;
    Ok(validator)
}

/// Returns the problem of a bundled schema, with its location in the document.
pub(crate) fn describe(bundle: &Bundle<'_>, flaw: &Flaw) -> String {
    with_location(&bundle.place(&flaw.pointer), &flaw.problem)
}

/// Shortens both texts, because a problem can quote a large schema, and many operations can share
/// it.
fn with_location(place: &str, problem: &str) -> String {
    if place.is_empty() {
        format!("{problem:.500}")
    } else {
        format!("{place:.500}: {problem:.500}")
    }
}

/// Returns the options for all schemas. References can't leave the document.
fn options() -> Options {
    let is_int = |number: &Number, bits: u32| match (number.as_i64(), number.as_u64()) {
        (Some(number), _) => bits == 64 || i32::try_from(number).is_ok(),
        (None, Some(_)) => false,
        // Integers just outside of 64 bits are read as floats, and rounded to its limits.
        (None, None) => number.as_f64().is_some_and(|number| match bits {
            64 => number.abs() < 2_f64.powi(63),
            _ => (f64::from(i32::MIN)..=f64::from(i32::MAX)).contains(&number),
        }),
    };
    jsonschema::options_for::<Metered>()
        .offline()
        // The default engine backtracks, which can take exponential time.
        .with_pattern_options(PatternOptions::regex())
        .should_validate_formats(true)
        .with_number_format("int32", move |number| is_int(number, 32))
        .with_number_format("int64", move |number| is_int(number, 64))
        // Compiling a pattern from a client could take too long.
        .with_format("regex", |_| true)
        // The default check would build a `Value` tree.
        .with_content_media_type("application/json", |text| {
            serde_json::from_str::<IgnoredAny>(text).is_ok()
        })
        .with_keyword(spelling::KEYWORD, |_, names, _| {
            Ok(Box::new(Names::new(names)))
        })
}
