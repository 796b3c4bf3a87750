//! Types of values.

/// The type of a value, which is a value as well: `type(x) == string`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u32)]
#[expect(
    clippy::enum_variant_names,
    reason = "types are values, so they have a type"
)]
pub(crate) enum Type {
    Bool,
    Bytes,
    Double,
    Int,
    List,
    Map,
    Null,
    Optional,
    String,
    Type,
    Uint,
}

/// Each type with its name in expressions, and its description in errors. The order matches the
/// enum, whose discriminants index this table.
const TYPES: [(Type, &str, &str); 11] = [
    (Type::Bool, "bool", "a boolean"),
    (Type::Bytes, "bytes", "bytes"),
    (Type::Double, "double", "a number"),
    (Type::Int, "int", "a number"),
    (Type::List, "list", "a list"),
    (Type::Map, "map", "an object"),
    (Type::Null, "null_type", "null"),
    (Type::Optional, "optional_type", "an optional value"),
    (Type::String, "string", "a string"),
    (Type::Type, "type", "a type"),
    (Type::Uint, "uint", "a number"),
];

impl Type {
    /// Returns the name in expressions, such as `int`.
    pub(crate) fn name(self) -> &'static str {
        let (_, name, _) = TYPES[self as usize];
        name
    }

    /// Returns the description in errors, such as `a number`.
    pub(crate) fn description(self) -> &'static str {
        let (_, _, description) = TYPES[self as usize];
        description
    }

    /// Returns the type with this name in expressions.
    pub(crate) fn from_name(name: &str) -> Option<Self> {
        TYPES
            .into_iter()
            .find(|(_, type_name, _)| *type_name == name)
            .map(|(value_type, ..)| value_type)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_type_is_found_by_its_name() {
        for (known, name, _) in TYPES {
            assert_eq!(known.name(), name);
            assert_eq!(Type::from_name(name), Some(known));
        }
    }
}
