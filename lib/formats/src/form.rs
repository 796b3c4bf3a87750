//! Converts forms (`application/x-www-form-urlencoded`) to JSON, and back.

use std::convert::Infallible;

use expression::{Diagnostic, Value};

use crate::{
    TooLarge,
    members::{Members, NAME_BYTES},
    shape::{Scalar, Shape},
};

/// The rules by which a form becomes JSON. A field that occurs once becomes a string. A repeated
/// field becomes a list: `a=1&b=2&b=3` becomes `{"a": "1", "b": ["2", "3"]}`.
#[derive(Debug, Clone, Default)]
pub struct Form {
    shape: Shape,
}

/// Why a value can't be a form.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum FormError {
    /// The value is not an object.
    #[error("only an object can become a form")]
    NoObject,
    /// A field has an object, or a list with other lists or objects.
    #[error("a form can't have objects in its fields")]
    Nested,
    /// The form would exceed the size limit.
    #[error("{}", TooLarge)]
    TooLarge,
}

impl Form {
    /// Names a field that is a list, even if it occurs only once.
    ///
    /// # Errors
    ///
    /// If the name is malformed. A name with special characters is written as `['e.mail']`.
    pub fn list(&mut self, name: &str) -> Result<(), Diagnostic> {
        self.shape.at_path_mut(name)?.is_list = true;
        Ok(())
    }

    /// Names a field that is a number.
    ///
    /// # Errors
    ///
    /// If the name is malformed, or the field is a boolean already.
    pub fn number(&mut self, name: &str) -> Result<(), Diagnostic> {
        self.shape.set_scalar(name, Scalar::Number)
    }

    /// Names a field that is a boolean: `true` or `1`, and `false` or `0`.
    ///
    /// # Errors
    ///
    /// If the name is malformed, or the field is a number already.
    pub fn boolean(&mut self, name: &str) -> Result<(), Diagnostic> {
        self.shape.set_scalar(name, Scalar::Boolean)
    }

    /// Returns the approximate memory for reading a form, in bytes. It includes the JSON.
    pub fn memory(form: &[u8]) -> usize {
        let memory_for_byte = |byte: &u8| match byte {
            // Each separator may begin a field with a new name.
            b'&' => NAME_BYTES,
            b' '..=b'~' => 4,
            // JSON escapes a control character as 6 bytes, and growing the buffer doubles that.
            _ => 12,
        };
        form.iter().map(memory_for_byte).sum()
    }

    /// Converts a form to JSON. This never fails: invalid UTF-8 becomes U+FFFD.
    pub fn read(&self, form: &[u8]) -> Vec<u8> {
        let mut members = Members::new();
        for (name, value) in form_urlencoded::parse(form) {
            members.add(name, value);
        }

        let mut json = Vec::with_capacity(form.len() * 2);
        let Ok(()) = members.write(&self.shape, &mut json, |value, shape, _, json| {
            shape.scalar.write(&value, json);
            Ok::<(), Infallible>(())
        });
        json
    }

    /// Returns an object as a form. Members that are null are left out.
    ///
    /// # Errors
    ///
    /// If the value can't be a form, or the form would have more than `bytes_max` bytes.
    pub fn write(&self, value: &Value, bytes_max: usize) -> Result<Vec<u8>, FormError> {
        let mut form = String::new();
        for (name, value) in value.iter_members().ok_or(FormError::NoObject)? {
            let name = name.to_text().unwrap_or_default();
            let Some(elements) = value.iter_elements() else {
                append_field(&mut form, &name, &value, bytes_max)?;
                continue;
            };
            for element in elements {
                append_field(&mut form, &name, &element, bytes_max)?;
            }
        }
        Ok(form.into_bytes())
    }
}

/// Appends `name=value` to a form, unless the value is null.
fn append_field(
    form: &mut String,
    name: &str,
    value: &Value,
    bytes_max: usize,
) -> Result<(), FormError> {
    if value.is_null() {
        return Ok(());
    }
    let text = value.to_text().ok_or(FormError::Nested)?;

    if !form.is_empty() {
        form.push('&');
    }
    form.extend(form_urlencoded::byte_serialize(name.as_bytes()));
    form.push('=');
    form.extend(form_urlencoded::byte_serialize(text.as_bytes()));

    if form.len() > bytes_max {
        return Err(FormError::TooLarge);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(json: &str, bytes_max: usize) -> Result<String, FormError> {
        let form = Form::default().write(&Value::from_json(json.to_owned()).unwrap(), bytes_max)?;
        Ok(String::from_utf8(form).unwrap())
    }

    #[test]
    fn a_field_that_is_repeated_becomes_a_list() {
        let mut form = Form::default();
        form.list("tag").unwrap();
        form.number("count").unwrap();
        form.boolean("['is.new']").unwrap();

        let read = |text: &str| String::from_utf8(form.read(text.as_bytes())).unwrap();
        assert_eq!(read("b=2&a=1&b=%2B+%C3%A9"), r#"{"b":["2","+ é"],"a":"1"}"#);
        assert_eq!(
            read("tag=x&count=07&is.new=1&"),
            r#"{"tag":["x"],"count":7,"is.new":true}"#
        );
        assert_eq!(
            read("a&=b&%zz=%ff"),
            "{\"a\":\"\",\"\":\"b\",\"%zz\":\"\u{fffd}\"}"
        );
        assert_eq!(read(""), "{}");
    }

    #[test]
    fn only_objects_with_plain_values_become_forms() {
        let json = r#"{"a b": "é&=", "n": 1.50, "l": [1, true, null], "none": null, "e": []}"#;
        assert_eq!(
            written(json, 100).unwrap(),
            "a+b=%C3%A9%26%3D&n=1.50&l=1&l=true"
        );
        assert_eq!(written("[1]", 100), Err(FormError::NoObject));
        assert_eq!(written(r#"{"a": {"b": 1}}"#, 100), Err(FormError::Nested));
        assert_eq!(written(r#"{"a": [[1]]}"#, 100), Err(FormError::Nested));
        let list = format!("{{\"{}\": [{}1]}}", "n".repeat(1_000), "1,".repeat(1_000));
        assert_eq!(written(&list, 10_000), Err(FormError::TooLarge));
    }
}
