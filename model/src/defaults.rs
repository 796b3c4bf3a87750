//! Leaves out fields with default values when objects are serialized.

/// True if a value is the default of its type, for `#[serde(skip_serializing_if = "is_default")]`.
pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
