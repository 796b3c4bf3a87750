//! Names the values that are lists, numbers or booleans. All other values are strings.

use std::{collections::BTreeMap, sync::LazyLock};

use expression::{Diagnostic, Step, parse_path, write_json_text};

/// The configured type of a value and of the values within it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Shape {
    pub(crate) is_list: bool,
    pub(crate) scalar: Scalar,
    members: BTreeMap<Box<str>, Shape>,
}

/// The JSON type of a string.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Scalar {
    #[default]
    Text,
    Number,
    Boolean,
}

/// The shape of values that the config does not name.
pub(crate) static PLAIN: LazyLock<Shape> = LazyLock::new(Shape::default);

impl Shape {
    /// Returns the shape of a member.
    pub(crate) fn member(&self, name: &str) -> &Shape {
        self.members.get(name).unwrap_or(&PLAIN)
    }

    /// Returns the mutable shape at a path such as `items.price`, which is equivalent to
    /// `items[].price`.
    pub(crate) fn at_path_mut(&mut self, path: &str) -> Result<&mut Self, Diagnostic> {
        let mut shape = self;
        for step in parse_path(path)? {
            if let Step::Member(name) = step {
                shape = shape.members.entry(name).or_default();
            }
        }
        Ok(shape)
    }

    /// Sets the type of the value at a path.
    pub(crate) fn set_scalar(&mut self, path: &str, scalar: Scalar) -> Result<(), Diagnostic> {
        let shape = self.at_path_mut(path)?;
        if shape.scalar != Scalar::Text && shape.scalar != scalar {
            let message = "the value can't be both a number and a boolean".to_owned();
            return Err(Diagnostic { column: 1, message });
        }
        shape.scalar = scalar;
        Ok(())
    }
}

impl Scalar {
    /// Appends a string as a value of this type. If it doesn't parse, it stays a string, so that
    /// the service can reject it.
    pub(crate) fn write(self, text: &str, json: &mut Vec<u8>) {
        let trimmed = text.trim_ascii();
        match (self, trimmed) {
            (Self::Boolean, "true" | "1") => json.extend_from_slice(b"true"),
            (Self::Boolean, "false" | "0") => json.extend_from_slice(b"false"),
            (Self::Number, _) => {
                let is_written = write_number(trimmed, json);
                if !is_written {
                    write_json_text(text, json);
                }
            }
            _ => write_json_text(text, json),
        }
    }
}

/// Appends a decimal number as JSON, which allows fewer forms than XML Schema: `+01.50` becomes
/// `1.50`, and `.5` becomes `0.5`. Returns false, and appends nothing, if the text is not a number.
fn write_number(text: &str, json: &mut Vec<u8>) -> bool {
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let (mantissa, exponent) = match unsigned.split_once(['e', 'E']) {
        Some((mantissa, exponent)) => (mantissa, Some(exponent)),
        None => (unsigned, None),
    };
    let (integer, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));

    let is_empty = integer.is_empty() && fraction.is_empty();
    let is_mantissa = !is_empty && has_only_digits(integer) && has_only_digits(fraction);
    if !is_mantissa || !exponent.is_none_or(is_integer) {
        return false;
    }

    if text.starts_with('-') {
        json.push(b'-');
    }
    match integer.trim_start_matches('0') {
        "" => json.push(b'0'),
        digits => json.extend_from_slice(digits.as_bytes()),
    }
    if !fraction.is_empty() {
        json.push(b'.');
        json.extend_from_slice(fraction.as_bytes());
    }
    if let Some(exponent) = exponent {
        json.push(b'e');
        json.extend_from_slice(exponent.as_bytes());
    }
    true
}

fn has_only_digits(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit())
}

/// True for at least one digit after an optional sign.
fn is_integer(text: &str) -> bool {
    let digits = text.strip_prefix(['+', '-']).unwrap_or(text);
    !digits.is_empty() && has_only_digits(digits)
}

#[cfg(test)]
mod tests {
    use expression::Value;

    use super::*;

    fn written(scalar: Scalar, text: &str) -> String {
        let mut json = Vec::new();
        scalar.write(text, &mut json);
        assert!(Value::from_json(json.clone()).is_ok(), "{text}");
        String::from_utf8(json).unwrap()
    }

    #[test]
    fn numbers_get_the_form_of_json() {
        for (text, number) in [
            ("7", "7"),
            (" 19.90\n", "19.90"),
            ("+007", "7"),
            ("-0.0", "-0.0"),
            (".5", "0.5"),
            ("5.", "5"),
            ("1E+03", "1e+03"),
            (
                "123456789012345678901234567890",
                "123456789012345678901234567890",
            ),
        ] {
            assert_eq!(written(Scalar::Number, text), number);
        }
    }

    #[test]
    fn texts_of_another_type_stay_texts() {
        for text in [
            "", ".", "-", "1e", "1e+", "INF", "NaN", "0x1f", "1 2", "1,5", "--1", "٣",
        ] {
            assert_eq!(written(Scalar::Number, text), format!("\"{text}\""));
        }
        assert_eq!(written(Scalar::Boolean, " true "), "true");
        assert_eq!(written(Scalar::Boolean, "0"), "false");
        assert_eq!(written(Scalar::Boolean, "yes"), "\"yes\"");
    }

    #[test]
    fn a_path_names_a_value_with_or_without_brackets() {
        let mut shape = Shape::default();
        shape.at_path_mut("items[].tags").unwrap().is_list = true;
        shape.set_scalar("items.count", Scalar::Number).unwrap();
        let items = shape.member("items");
        assert!(items.member("tags").is_list && !items.is_list);
        assert_eq!(items.member("count").scalar, Scalar::Number);
        assert_eq!(shape.member("count").scalar, Scalar::Text);
        assert!(shape.set_scalar("items.count", Scalar::Boolean).is_err());
        assert!(shape.at_path_mut("a..b").is_err());
    }
}
