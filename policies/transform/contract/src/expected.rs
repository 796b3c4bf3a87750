//! Describes violations: the path and the expectation. The value itself is left out, because it can
//! be secret.

use base::text::shorten;
use jsonschema::{
    JsonType, ValidationError,
    error::{TypeKind, ValidationErrorKind},
    paths::{Location, LocationSegment},
};
use serde_json::Value;

use crate::{VIOLATIONS_MAX, Violation};

/// The maximum length of a name or constant in a description, in characters.
const TEXT_MAX: usize = 100;
/// The maximum length of a path, in bytes.
const LOCATION_BYTES_MAX: usize = 500;

/// Returns the path of a value within another one, such as `body.items[0].price`.
pub(crate) fn place<'s>(
    outer: &str,
    segments: impl Iterator<Item = LocationSegment<'s>>,
) -> String {
    let mut place = outer.to_owned();
    for segment in segments {
        if place.len() > LOCATION_BYTES_MAX {
            place.push('…');
            break;
        }
        match segment {
            LocationSegment::Property(name) => push_name(&name, &mut place),
            LocationSegment::Index(index) => place.push_str(&format!("[{index}]")),
        }
    }
    place
}

/// Appends a member name to a path, in the syntax of expressions.
fn push_name(name: &str, place: &mut String) {
    let is_plain =
        |character: char| character.is_alphanumeric() || matches!(character, '_' | '-' | '@' | '$');
    if !name.is_empty() && name.chars().all(is_plain) {
        place.push('.');
        place.push_str(&shorten(name, TEXT_MAX));
    } else {
        place.push_str(&format!("['{}']", shorten(name, TEXT_MAX)));
    }
}

/// Adds the violations that an error describes. `place` returns the path for a location.
pub(crate) fn add(
    error: &ValidationError<'_>,
    place: &dyn Fn(&Location) -> String,
    violations: &mut Vec<Violation>,
) {
    if violations.len() >= VIOLATIONS_MAX {
        return;
    }
    let own = place(error.instance_path());
    let member = |name: &str, expected: &str| {
        let mut place = own.clone();
        push_name(name, &mut place);
        Violation::new(place, expected)
    };
    match error.kind() {
        ValidationErrorKind::Required { property } => {
            violations.push(member(property.as_str().unwrap_or_default(), "is required"));
        }
        ValidationErrorKind::AdditionalProperties { unexpected }
        | ValidationErrorKind::UnevaluatedProperties { unexpected } => {
            let left = VIOLATIONS_MAX - violations.len();
            violations.extend(
                unexpected
                    .iter()
                    .take(left)
                    .map(|name| member(name, "is not allowed")),
            );
        }
        ValidationErrorKind::AnyOf { context } | ValidationErrorKind::OneOfNotValid { context } => {
            match intended_alternative(context, error.instance_path()) {
                Some(errors) => errors
                    .iter()
                    .for_each(|error| add(error, place, violations)),
                None => violations.push(Violation::new(own, "must have one of the allowed forms")),
            }
        }
        kind => violations.push(Violation {
            location: own,
            expected: describe(kind),
        }),
    }
}

/// Returns the errors of the alternative that was probably meant, because no other alternative
/// allows the type of the value.
fn intended_alternative<'e>(
    alternatives: &'e [Vec<ValidationError<'static>>],
    place: &Location,
) -> Option<&'e [ValidationError<'static>]> {
    let is_other = |error: &ValidationError<'_>| {
        let kind = error.kind();
        error.instance_path().as_str() == place.as_str()
            && matches!(
                kind,
                ValidationErrorKind::Type { .. } | ValidationErrorKind::Constant { .. }
            )
    };
    let mut possible = alternatives
        .iter()
        .filter(|errors| !errors.iter().any(is_other));
    let first = possible.next().filter(|errors| !errors.is_empty())?;
    possible.next().is_none().then_some(first)
}

/// Describes what the schema expects, such as `must be an integer`.
fn describe(kind: &ValidationErrorKind) -> String {
    let constant = |value: &Value| shorten(&value.to_string(), TEXT_MAX);
    match kind {
        ValidationErrorKind::Type { kind } => {
            let types: Vec<&str> = match kind {
                TypeKind::Single(own) => vec![name(*own)],
                TypeKind::Multiple(all) => all.iter().map(name).collect(),
            };
            format!("must be {}", types.join(" or "))
        }
        ValidationErrorKind::Enum { options } => {
            let options = options.as_array().map_or(&[][..], Vec::as_slice);
            let shown: Vec<String> = options.iter().take(20).map(constant).collect();
            let more = if options.len() > shown.len() {
                ", …"
            } else {
                ""
            };
            format!("must be one of {}{more}", shown.join(", "))
        }
        ValidationErrorKind::Constant { expected_value } => {
            format!("must be {}", constant(expected_value))
        }
        ValidationErrorKind::Minimum { limit } => format!("must be at least {limit}"),
        ValidationErrorKind::Maximum { limit } => format!("must be at most {limit}"),
        ValidationErrorKind::ExclusiveMinimum { limit } => format!("must be more than {limit}"),
        ValidationErrorKind::ExclusiveMaximum { limit } => format!("must be less than {limit}"),
        ValidationErrorKind::MultipleOf { multiple_of } => {
            format!("must be a multiple of {multiple_of}")
        }
        ValidationErrorKind::MinLength { limit } => {
            format!("must have at least {limit} characters")
        }
        ValidationErrorKind::MaxLength { limit } => format!("must have at most {limit} characters"),
        ValidationErrorKind::Pattern { pattern } => {
            format!("must match the pattern {}", shorten(pattern, TEXT_MAX))
        }
        ValidationErrorKind::Format { format } => format!("must have the format {format}"),
        ValidationErrorKind::MinItems { limit } => format!("must have at least {limit} elements"),
        ValidationErrorKind::MaxItems { limit } => format!("must have at most {limit} elements"),
        ValidationErrorKind::AdditionalItems { limit } => {
            format!("must have at most {limit} elements")
        }
        ValidationErrorKind::UniqueItems => "must not have equal elements".to_owned(),
        ValidationErrorKind::MinProperties { limit } => {
            format!("must have at least {limit} members")
        }
        ValidationErrorKind::MaxProperties { limit } => {
            format!("must have at most {limit} members")
        }
        ValidationErrorKind::PropertyNames { .. } => {
            "has a member whose name is not allowed".to_owned()
        }
        ValidationErrorKind::Contains | ValidationErrorKind::MinContains { .. } => {
            "lacks an element that is needed".to_owned()
        }
        ValidationErrorKind::OneOfMultipleValid { .. } => {
            "must have only one of the allowed forms".to_owned()
        }
        ValidationErrorKind::FalseSchema | ValidationErrorKind::Not { .. } => {
            "is not allowed".to_owned()
        }
        other => format!("must match the schema (`{}`)", other.keyword()),
    }
}

fn name(own: JsonType) -> &'static str {
    match own {
        JsonType::Null => "null",
        JsonType::Boolean => "true or false",
        JsonType::Integer => "an integer",
        JsonType::Number => "a number",
        JsonType::String => "a text",
        JsonType::Array => "a list",
        JsonType::Object => "an object",
    }
}
