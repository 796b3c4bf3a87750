//! Estimates the effort to explain why a value is wrong.
//!
//! The validator decides quickly whether a value is right. But for an explanation, it collects the errors
//! of all alternatives (`anyOf`, `oneOf`), each with a copy of the value. If alternatives contain each
//! other, a body of 100 bytes can need gigabytes.

use serde_json::Value;

/// The most memory for the errors of alternatives, in bytes.
const BYTES_MAX: usize = 8 << 20;
/// The memory of an error without its copies.
const ERROR_BYTES: usize = 400;
/// The most pairs of a schema and a value for which all violations are collected.
const LISTED_MAX: usize = 5_000;
/// The estimate itself may take this many steps, and some more for each value.
const STEPS_MAX: usize = 100_000;
const STEPS_FOR_EACH_VALUE: usize = 20;
/// The most schemas within each other.
const DEPTH_MAX: usize = 200;

/// Keywords with schemas for the same value, and with schemas for each element or member.
const FOR_SAME: [&str; 5] = ["allOf", "not", "if", "then", "else"];
const FOR_ELEMENTS: [&str; 5] = ["items", "prefixItems", "additionalItems", "contains", "unevaluatedItems"];
const FOR_OTHER_MEMBERS: [&str; 2] = ["additionalProperties", "unevaluatedProperties"];
/// Keywords with an object of schemas for the same value.
const DEPENDENT: [&str; 2] = ["dependentSchemas", "dependencies"];

/// The violations that can be explained with little effort.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Affordable {
    All,
    First,
    None,
}

/// Estimates the effort for a value that contains `count` values.
pub(crate) fn estimate(schema: &Value, value: &Value, count: usize) -> Affordable {
    let steps_left = STEPS_MAX.saturating_add(count.saturating_mul(STEPS_FOR_EACH_VALUE));
    let mut walk = Walk { root: schema, steps_left, pairs: 0, bytes: 0, start_of_alternatives: None };
    match walk.visit(schema, value, 0) {
        None => Affordable::None,
        Some(()) if walk.pairs <= LISTED_MAX && walk.bytes <= BYTES_MAX => Affordable::All,
        Some(()) => Affordable::First,
    }
}

/// Visits each pair of a schema and a value that the validator may visit. Its methods return `None` if
/// even the first violation may need too much.
struct Walk<'s> {
    root: &'s Value,
    steps_left: usize,
    /// The visited pairs outside of alternatives.
    pairs: usize,
    /// The memory for the errors of all alternatives.
    bytes: usize,
    /// Within alternatives, the value of `bytes` before the outermost ones.
    start_of_alternatives: Option<usize>,
}

impl Walk<'_> {
    fn visit(&mut self, schema: &Value, value: &Value, depth: usize) -> Option<()> {
        let depth = Some(depth + 1).filter(|depth| *depth <= DEPTH_MAX)?;
        self.count(schema, value)?;
        let Some(keywords) = schema.as_object() else { return Some(()) };
        for (keyword, inner) in keywords {
            match (&**keyword, value) {
                ("$ref", _) => {
                    let pointer = crate::table::decode(inner.as_str()?.strip_prefix('#')?);
                    let root = self.root;
                    self.visit(root.pointer(&pointer)?, value, depth)?;
                }
                ("$dynamicRef" | "$recursiveRef", _) => return None,
                // References below it mean other places than those in the root.
                ("$id", _) if !std::ptr::eq(schema, self.root) => return None,
                ("anyOf" | "oneOf", _) => {
                    let outer = self.start_of_alternatives;
                    self.start_of_alternatives = outer.or(Some(self.bytes));
                    self.visit_all(inner, value, depth)?;
                    self.start_of_alternatives = outer;
                }
                (own, _) if FOR_SAME.contains(&own) => self.visit_all(inner, value, depth)?,
                (own, Value::Object(_)) if DEPENDENT.contains(&own) => {
                    inner.as_object()?.values().try_for_each(|schema| self.visit(schema, value, depth))?;
                }
                (own, Value::Array(elements)) if FOR_ELEMENTS.contains(&own) => {
                    elements.iter().try_for_each(|element| self.visit_all(inner, element, depth))?;
                }
                _ => {}
            }
        }
        for (name, member) in value.as_object().into_iter().flatten() {
            self.steps_left = self.steps_left.checked_sub(1)?;
            let own = keywords.get("properties").and_then(|properties| properties.get(name));
            let others = FOR_OTHER_MEMBERS
                .iter()
                .filter(|_| own.is_none())
                .filter_map(|keyword| keywords.get(*keyword));
            let patterns = keywords.get("patternProperties").and_then(Value::as_object);
            for schema in
                own.into_iter().chain(others).chain(patterns.into_iter().flat_map(|all| all.values()))
            {
                self.visit(schema, member, depth)?;
            }
        }
        Some(())
    }

    /// Visits a schema, or each one of a list.
    fn visit_all(&mut self, schemas: &Value, value: &Value, depth: usize) -> Option<()> {
        let schemas = schemas.as_array().map_or(std::slice::from_ref(schemas), Vec::as_slice);
        schemas.iter().try_for_each(|schema| self.visit(schema, value, depth))
    }

    /// Counts a pair, and the errors that it may have.
    fn count(&mut self, schema: &Value, value: &Value) -> Option<()> {
        self.steps_left = self.steps_left.checked_sub(1)?;
        let errors = 1 + schema.get("required").and_then(Value::as_array).map_or(0, Vec::len);
        let Some(start) = self.start_of_alternatives else {
            self.pairs += errors;
            return Some(());
        };
        let options = schema.get("enum").map_or(Some(0), |options| self.memory(options))?;
        let error = ERROR_BYTES + self.memory(value)?;
        self.bytes = self.bytes.saturating_add(error.saturating_mul(errors)).saturating_add(options);
        (self.bytes - start <= BYTES_MAX).then_some(())
    }

    /// Returns the approximate memory of a copy of a value.
    fn memory(&mut self, value: &Value) -> Option<usize> {
        self.steps_left = self.steps_left.checked_sub(1)?;
        let inner: Option<usize> = match value {
            Value::String(text) => Some(text.len()),
            Value::Array(elements) => elements.iter().map(|element| self.memory(element)).sum(),
            // A map allocates room for several members at once.
            Value::Object(members) => {
                members.iter().map(|(name, member)| Some(256 + name.len() + self.memory(member)?)).sum()
            }
            _ => Some(0),
        };
        Some(size_of::<Value>() + inner?)
    }
}
