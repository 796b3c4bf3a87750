//! The compiled schemas of a document.
//!
//! All schemas of an OpenAPI document are properties of one object schema. So the values to check
//! become the members of one object, each named after its schema.

use base::regex::{Extent, steps_per_byte};
use expression::Spelling;
use jsonschema::{
    Draft, PatternOptions, ValidationError, ValidationOptions, Validator,
    error::ValidationErrorKind,
    formats::is_valid_datetime,
    paths::{Location, LocationSegment},
};
use serde::de::IgnoredAny;
use serde_json::{Number, Value};

use crate::{
    VIOLATIONS_MAX, Violation,
    budget::{Meter, attempt},
    bundle::{Bundle, Direction},
    cursor::{Check, Cursor, ERRORS_BYTES_MAX, Metered},
    expected,
    flaws::{self, Flaw, Flaws},
    memory::{MemoryBudget, OBJECT_BYTES, value_bytes},
    patterns, references,
    spelling::{self, Names},
    tree::Tree,
};

/// The validator recurses over schemas when it is compiled and dropped, and real documents have
/// thousands that refer to each other. So both happen on a thread with this stack, and with more
/// for each schema. Only the used part takes memory.
const STACK_BYTES: usize = 64 << 20;
const STACK_BYTES_PER_SCHEMA: usize = 2 << 10;
/// Up to this number of schemas, dropping them is safe on any thread.
const INLINE_DROP_SCHEMAS_MAX: usize = 200;
/// The memory of an error without its path and its copies from the schema, in bytes.
const ERROR_BYTES: usize = 400;
/// The index of the root object in a [`Tree`].
const ROOT_INDEX: u32 = 0;
/// The index of the first added value, after the root object and the value's name.
const FIRST_VALUE_INDEX: u32 = 2;
/// The maximum length of the location and of the problem in a schema error, in characters.
const ERROR_TEXT_CHARS_MAX: usize = 500;

/// Keywords whose value is a map of schemas.
const SCHEMA_MAP_KEYWORDS: [&str; 6] = [
    "properties",
    "patternProperties",
    "dependentSchemas",
    "dependencies",
    "$defs",
    "definitions",
];
/// Keywords whose value is plain data, even if it looks like a schema.
const DATA_KEYWORDS: [&str; 5] = ["const", "enum", "default", "examples", "dependentRequired"];

/// Schemas that are compiled together.
#[derive(Debug)]
pub(crate) struct Validators {
    /// `None` only while it is dropped.
    validator: Option<Validator<Metered>>,
    size: SchemaSize,
    /// True for a single schema that applies to whole bodies.
    is_single_schema: bool,
}

/// The cost of schemas.
#[derive(Debug, Default)]
struct SchemaSize {
    schemas: usize,
    /// The size of the largest schema fragment that an error copies, in bytes.
    copied_bytes: usize,
    /// The estimated memory of the compiled schemas, in bytes.
    compiled_bytes: usize,
    /// The steps for each byte that the slowest keyword with patterns can take.
    pattern_steps: usize,
}

/// Values to validate, each against a named schema.
#[derive(Debug, Default)]
pub(crate) struct Values<'v> {
    tree: Tree,
    sources: Vec<ValueSource<'v>>,
    /// True if the values come from a query or a form, whose names targets compare differently from
    /// the names in JSON.
    has_fields: bool,
}

/// The origin of a value.
#[derive(Debug)]
struct ValueSource<'v> {
    /// The name of its schema.
    schema: &'v str,
    /// Its path in violations, such as `query.limit`.
    location: &'v str,
}

impl<'v> Values<'v> {
    /// Adds the value of a parameter or a form.
    pub(crate) fn add(&mut self, schema: &'v str, location: &'v str, value: &Value) {
        self.tree.add_value(schema, value);
        self.sources.push(ValueSource { schema, location });
        self.has_fields = true;
    }

    /// Adds a JSON document.
    pub(crate) fn add_json(
        &mut self,
        schema: &'v str,
        location: &'v str,
        json: &[u8],
        meter: &Meter<'_>,
    ) -> Result<(), Violation> {
        self.tree
            .add_json(schema, json, meter)
            .map_err(|expected| Violation::new(location, expected))?;
        self.sources.push(ValueSource { schema, location });
        Ok(())
    }
}

impl Validators {
    /// Compiles a JSON Schema. Its `$schema` names the version.
    pub(crate) fn for_schema(mut schema: Value) -> Result<Self, String> {
        let size = SchemaSize::prepare(&mut schema, Direction::Request)?;
        let validator = size
            .with_stack(|| build(&schema, Draft::default().detect(&schema), options()))
            .map_err(|flaw| with_location(&flaw.pointer, &flaw.problem))?;
        Ok(Self {
            validator: Some(validator),
            size,
            is_single_schema: true,
        })
    }

    /// Compiles the schema that [`Bundle::finish`] returned. Also returns the named schemas that
    /// can't be compiled. No value matches these.
    pub(crate) fn for_bundle(
        bundle: &Bundle<'_>,
        schema: &mut Value,
    ) -> Result<(Self, Flaws), String> {
        let size = SchemaSize::prepare(schema, bundle.direction)?;
        let draft = Draft::Draft202012;
        let compile = |schema: &Value| build(schema, draft, options().with_draft(draft));
        let missing = &bundle.missing;
        let (validator, flaws) = size.with_stack(|| {
            // Most documents compile unchanged. Only otherwise is each schema tried on its own.
            if missing.is_empty()
                && let Ok(validator) = compile(schema)
            {
                return (Ok(validator), Flaws::new());
            }
            let flaws = flaws::remove(schema, missing, |part| compile(part).map(drop));
            (compile(schema), flaws)
        });
        let validator = validator.map_err(|flaw| describe(bundle, &flaw))?;

        let validators = Self {
            validator: Some(validator),
            size,
            is_single_schema: false,
        };
        Ok((validators, flaws))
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
            sources,
            has_fields,
        } = values;
        let Some(validator) = &self.validator else {
            return;
        };
        if sources.is_empty() {
            return;
        }
        tree.finish();
        meter.expect_patterns(self.size.pattern_steps);

        let spelling = if has_fields {
            Spelling::Parameter
        } else {
            Spelling::Json
        };
        let check = Check::new(&tree, meter, spelling, ERROR_BYTES + self.size.copied_bytes);

        let root_index = if self.is_single_schema {
            FIRST_VALUE_INDEX
        } else {
            ROOT_INDEX
        };
        let root = check.root(root_index);
        if validator.is_valid(root) {
            // A name in another spelling escapes its schema, but a target may still read the
            // member.
            if check.has_variants.get()
                && let Some(path) = spelling::find_variant(&tree, root.index)
            {
                let location = self.locate(&sources, path.into_iter().rev());
                violations.push(Violation::misspelled(location));
            }
        } else {
            let errors = collect_errors(validator, root);
            self.report_errors(&errors, &sources, violations);
        }
        violations.truncate(VIOLATIONS_MAX);
    }

    /// Adds at least one violation for invalid values, even if no error explains them.
    fn report_errors(
        &self,
        errors: &[ValidationError<'_>],
        sources: &[ValueSource<'_>],
        violations: &mut Vec<Violation>,
    ) {
        let count_before = violations.len();
        let locate = |path: &Location| self.locate(sources, path.segments());
        for error in errors {
            expected::add(error, &locate, violations);
        }

        if violations.len() == count_before {
            let location = match sources {
                [source] => source.location,
                _ => "a parameter",
            };
            violations.push(Violation::new(location, "must match its schema"));
        }
    }

    /// Returns the reported path for a path in the checked tree.
    fn locate<'s>(
        &self,
        sources: &[ValueSource<'_>],
        mut path: impl Iterator<Item = LocationSegment<'s>>,
    ) -> String {
        // With several schemas, the first segment is the name of the schema.
        let schema = if self.is_single_schema {
            None
        } else {
            path.next()
        };
        let name = schema.as_ref().map(ToString::to_string).unwrap_or_default();
        let source = sources
            .iter()
            .find(|source| source.schema == name)
            .or(sources.first());
        expected::format_path(source.map_or("", |source| source.location), path)
    }
}

/// Returns the errors of an invalid value. If they cost too much, returns only the first, or none.
///
/// For an explanation, the validator collects the errors of all alternatives (`anyOf`, `oneOf`). If
/// alternatives contain each other, a body of 100 bytes can have billions.
fn collect_errors<'c>(
    validator: &'c Validator<Metered>,
    root: Cursor<'c>,
) -> Vec<ValidationError<'c>> {
    if let Some(errors) = attempt(|| validator.iter_errors(root).take(VIOLATIONS_MAX).collect()) {
        return errors;
    }

    // The errors of the first attempt are dropped, so their memory is available again.
    root.check.errors_bytes_left.set(ERRORS_BYTES_MAX);
    attempt(|| Vec::from_iter(validator.validate(root).err())).unwrap_or_default()
}

impl Drop for Validators {
    fn drop(&mut self) {
        if self.size.schemas > INLINE_DROP_SCHEMAS_MAX {
            let validator = self.validator.take();
            self.size.with_stack(|| {
                drop(validator);
            });
        }
    }
}

impl SchemaSize {
    /// Measures a schema, and replaces its lookaheads. For requests, it adds the keyword that finds
    /// other spellings of names.
    fn prepare(schema: &mut Value, direction: Direction) -> Result<Self, String> {
        let mut size = Self::default();
        size.add(schema, direction, 0);

        let memory = MemoryBudget::default();
        memory.spend(size.compiled_bytes);
        memory.check()?;
        Ok(size)
    }

    /// Adds a schema or a list of schemas. Counts `path_bytes`, as the validator stores each path.
    fn add(&mut self, schema: &mut Value, direction: Direction, path_bytes: usize) {
        self.compiled_bytes += path_bytes;
        let keywords = match schema {
            Value::Array(schemas) => {
                for schema in schemas {
                    self.add(schema, direction, path_bytes);
                }
                return;
            }
            Value::Object(keywords) => keywords,
            _ => return,
        };

        patterns::replace_lookaheads(keywords);
        self.schemas += 1;
        self.compiled_bytes += OBJECT_BYTES;
        for (keyword, value) in keywords.iter_mut() {
            // Each segment of the path also has a slash.
            let path_bytes = path_bytes + keyword.len() + 1;
            // The errors of these keywords contain a copy of the keyword's value.
            if matches!(&**keyword, "not" | "const" | "pattern") {
                self.copied_bytes = self.copied_bytes.max(value_bytes(value));
            }
            match value {
                Value::String(pattern) if keyword == "pattern" => {
                    self.add_patterns([pattern.as_str()]);
                }
                Value::Object(schemas) if SCHEMA_MAP_KEYWORDS.contains(&&**keyword) => {
                    if keyword == "patternProperties" {
                        self.add_patterns(schemas.keys().map(String::as_str));
                    }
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

    /// Adds patterns that all search a text which the meter counts only once.
    fn add_patterns<'p>(&mut self, patterns: impl IntoIterator<Item = &'p str>) {
        let mut sum = 0_usize;
        for pattern in patterns {
            // Syntax that only ECMAScript has, such as `\cA`, counts as slow.
            let steps = base::regex::parse(pattern)
                .map_or(usize::MAX, |tree| steps_per_byte(&tree, Extent::Part));
            sum = sum.saturating_add(steps.max(1));
        }
        self.pattern_steps = self.pattern_steps.max(sum);
    }

    /// Runs `work` on a thread whose stack is large enough for these schemas.
    fn with_stack<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        panics::with_stack(
            "schemas",
            STACK_BYTES + self.schemas * STACK_BYTES_PER_SCHEMA,
            work,
        )
    }
}

type Options = ValidationOptions<'static, std::sync::Arc<dyn jsonschema::Retrieve>, Metered>;

/// Compiles a schema. `draft` is the version that the compiler chooses with these options.
fn build(schema: &Value, draft: Draft, options: Options) -> Result<Validator<Metered>, Flaw> {
    let without_location = |problem: String| Flaw {
        pointer: String::new(),
        problem,
    };
    // The time to compile a chain grows with the square of its length.
    let graph = references::build_graph(schema, draft);
    if let Ok(graph) = &graph {
        graph.check_chains().map_err(without_location)?;
    }

    let validator = options.build(schema).map_err(|error| Flaw {
        pointer: error.instance_path().to_string(),
        problem: match error.kind() {
            ValidationErrorKind::Format { format } if format == "regex" => format!(
                "{error}. Backreferences and look-around are not supported, except for lookaheads \
                 directly after `^`"
            ),
            _ => error.to_string(),
        },
    })?;
    // The compiler's error comes first, because it has a location.
    graph.map_err(without_location)?;
    Ok(validator)
}

/// Returns the problem of a bundled schema, with its location in the document.
pub(crate) fn describe(bundle: &Bundle<'_>, flaw: &Flaw) -> String {
    with_location(&bundle.locate(&flaw.pointer), &flaw.problem)
}

/// Shortens both texts, because a problem can quote a large schema, and many operations can share
/// it.
fn with_location(location: &str, problem: &str) -> String {
    if location.is_empty() {
        format!("{problem:.ERROR_TEXT_CHARS_MAX$}")
    } else {
        format!("{location:.ERROR_TEXT_CHARS_MAX$}: {problem:.ERROR_TEXT_CHARS_MAX$}")
    }
}

fn is_int32(number: &Number) -> bool {
    let range = f64::from(i32::MIN)..=f64::from(i32::MAX);
    number
        .as_f64()
        .is_some_and(|number| range.contains(&number))
}

fn is_int64(number: &Number) -> bool {
    // Integers just outside of 64 bits are read as floats, and rounded to its limits.
    number.is_i64()
        || number
            .as_f64()
            .is_some_and(|number| number.abs() < 2_f64.powi(63))
}

/// Also accepts an offset such as `+0200`, which ISO 8601 allows, and generated clients for Python
/// and Java send.
fn is_date_time(text: &str) -> bool {
    if is_valid_datetime(text) {
        return true;
    }
    let parts = text.split_at_checked(text.len().saturating_sub(2));
    parts.is_some_and(|(start, minutes)| {
        let has_offset = matches!(start.as_bytes(), [.., b'+' | b'-', _, _]);
        has_offset && is_valid_datetime(&format!("{start}:{minutes}"))
    })
}

/// Returns the options for all schemas. References can't leave the document.
fn options() -> Options {
    jsonschema::options_for::<Metered>()
        .offline()
        // The default engine backtracks, which can take exponential time.
        .with_pattern_options(PatternOptions::regex())
        .should_validate_formats(true)
        .with_number_format("int32", is_int32)
        .with_number_format("int64", is_int64)
        .with_format("date-time", is_date_time)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_offset_of_a_time_needs_no_colon() {
        for (time, is_valid) in [
            ("10:20:30Z", true),
            ("10:20:30+02:00", true),
            ("10:20:30.000000+0000", true),
            ("10:20:30-0530", true),
            ("10:20:30+0560", false),
            ("10:20:30+02", false),
            ("10:20:30", false),
            ("10:20:30+02€", false),
        ] {
            let text = format!("2027-01-08T{time}");
            assert_eq!(is_date_time(&text), is_valid, "{text}");
        }
    }
}
