//! Numbers. Integers and decimal numbers can be mixed.

use std::cmp::Ordering;

/// A number.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Number {
    Int(i64),
    /// In expressions, `3u`. In JSON, an integer that is too large for `Int`.
    Uint(u64),
    Double(f64),
}

/// An arithmetic operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operation {
    Add,
    Subtract,
    Multiply,
    Divide,
    Remainder,
}

const OVERFLOW: &str = "the result is too large or too small";
const DIVISION_BY_ZERO: &str = "division by zero";

/// The maximum length of a 64-bit integer, in characters.
pub(super) const DIGITS_MAX: usize = 20;
/// The number of digits of a long number that are parsed. They always fit into a `u64`.
const SIGNIFICANT_DIGITS_MAX: usize = 19;
/// The bounds of a decimal exponent. They leave room to shift the point without an overflow.
const EXPONENT_MIN: i64 = i64::MIN / 4;
const EXPONENT_MAX: i64 = i64::MAX / 4;

impl Number {
    /// Reads a number of a JSON document. Integers with more than 64 bits become doubles.
    pub(crate) fn from_json(raw: &[u8]) -> Self {
        if raw.len() > DIGITS_MAX {
            return Self::Double(parse_long_number(raw));
        }
        let text = std::str::from_utf8(raw).unwrap_or_default();
        if let Ok(value) = text.parse() {
            return Self::Int(value);
        }
        if let Ok(value) = text.parse() {
            return Self::Uint(value);
        }
        // At this length, a number that is no 64-bit integer can already be slow to parse.
        Self::Double(if raw.len() == DIGITS_MAX {
            parse_long_number(raw)
        } else {
            text.parse().unwrap_or(f64::NAN)
        })
    }

    /// Estimates the ticks to format a double. Finding the shortest digits is slow for some very
    /// large and very small values.
    pub(crate) fn ticks_to_write(value: f64) -> u64 {
        16 + Self::exponent_magnitude(value) / 8
    }

    /// Returns the absolute value of a double's binary exponent (IEEE 754).
    pub(crate) fn exponent_magnitude(value: f64) -> u64 {
        const FRACTION_BITS: u32 = 52;
        const EXPONENT_MASK: u64 = 0x7ff;
        const EXPONENT_BIAS: u64 = 1023;

        ((value.to_bits() >> FRACTION_BITS) & EXPONENT_MASK).abs_diff(EXPONENT_BIAS)
    }

    /// Returns the number as a double, rounded if it needs more than 53 bits.
    #[expect(clippy::cast_precision_loss, reason = "documented")]
    pub(crate) fn to_double(self) -> f64 {
        match self {
            Self::Int(value) => value as f64,
            Self::Uint(value) => value as f64,
            Self::Double(value) => value,
        }
    }

    /// Converts to `i64`. Returns `None` if the number is out of range or has a fraction.
    pub(crate) fn to_int(self) -> Option<i64> {
        match self {
            Self::Int(value) => Some(value),
            Self::Uint(value) => value.try_into().ok(),
            Self::Double(value) if value.fract() == 0.0 => to_exact_integer(value)?.try_into().ok(),
            Self::Double(_) => None,
        }
    }

    /// Truncates the number to a `u64`. Returns `None` if it is out of range.
    pub(crate) fn to_uint(self) -> Option<u64> {
        match self {
            Self::Int(value) => value.try_into().ok(),
            Self::Uint(value) => Some(value),
            Self::Double(value) => {
                to_exact_integer(value).and_then(|integer| integer.try_into().ok())
            }
        }
    }

    /// Returns an integer, or `None` for a double.
    fn as_integer(self) -> Option<i128> {
        match self {
            Self::Int(value) => Some(value.into()),
            Self::Uint(value) => Some(value.into()),
            Self::Double(_) => None,
        }
    }

    /// Compares two numbers by their exact values. Returns `None` if either is NaN.
    pub(crate) fn compare(self, other: Self) -> Option<Ordering> {
        match (self, other) {
            (Self::Int(a), Self::Int(b)) => Some(a.cmp(&b)),
            (Self::Double(a), Self::Double(b)) => a.partial_cmp(&b),
            (a, Self::Double(b)) => compare_integer_with_double(a.as_integer()?, b),
            (Self::Double(a), b) => {
                compare_integer_with_double(b.as_integer()?, a).map(Ordering::reverse)
            }
            (a, b) => Some(a.as_integer()?.cmp(&b.as_integer()?)),
        }
    }

    /// Calculates with two numbers. The result is a double if either operand is a double.
    pub(crate) fn calculate(self, operation: Operation, other: Self) -> Result<Self, &'static str> {
        match (self, other) {
            (Self::Int(a), Self::Int(b)) => operation.apply_to_i64(a, b).map(Self::Int),
            (Self::Double(_), _) | (_, Self::Double(_)) => {
                let result = operation.apply_to_f64(self.to_double(), other.to_double());
                Ok(Self::Double(result))
            }
            (Self::Uint(a), Self::Uint(b)) => {
                let result = operation.apply_to_i128(a.into(), b.into())?;
                u64::try_from(result).map(Self::Uint).map_err(|_| OVERFLOW)
            }
            (Self::Int(a), Self::Uint(b)) => {
                Self::from_integer(operation.apply_to_i128(a.into(), b.into())?)
            }
            (Self::Uint(a), Self::Int(b)) => {
                Self::from_integer(operation.apply_to_i128(a.into(), b.into())?)
            }
        }
    }

    /// Returns a signed integer if the value fits, and else an unsigned one.
    fn from_integer(value: i128) -> Result<Self, &'static str> {
        if let Ok(signed) = i64::try_from(value) {
            return Ok(Self::Int(signed));
        }
        u64::try_from(value).map(Self::Uint).map_err(|_| OVERFLOW)
    }

    /// Returns the number with the opposite sign.
    pub(crate) fn negate(self) -> Result<Self, &'static str> {
        match self {
            Self::Int(value) => value.checked_neg().map(Self::Int).ok_or(OVERFLOW),
            Self::Uint(value) => Self::from_integer(-i128::from(value)),
            Self::Double(value) => Ok(Self::Double(-value)),
        }
    }

    /// Appends the number as text, which is also its JSON, except for infinity and NaN.
    pub(crate) fn write(self, text: &mut Vec<u8>) {
        match self {
            Self::Int(value) => {
                text.extend_from_slice(itoa::Buffer::new().format(value).as_bytes())
            }
            Self::Uint(value) => {
                text.extend_from_slice(itoa::Buffer::new().format(value).as_bytes())
            }
            Self::Double(value) => text.extend_from_slice(format_double(value).as_bytes()),
        }
    }
}

impl Operation {
    fn apply_to_i64(self, a: i64, b: i64) -> Result<i64, &'static str> {
        let result = match self {
            Self::Add => a.checked_add(b),
            Self::Subtract => a.checked_sub(b),
            Self::Multiply => a.checked_mul(b),
            Self::Divide | Self::Remainder if b == 0 => return Err(DIVISION_BY_ZERO),
            Self::Divide => a.checked_div(b),
            Self::Remainder => a.checked_rem(b),
        };
        result.ok_or(OVERFLOW)
    }

    fn apply_to_i128(self, a: i128, b: i128) -> Result<i128, &'static str> {
        let result = match self {
            Self::Add => a.checked_add(b),
            Self::Subtract => a.checked_sub(b),
            Self::Multiply => a.checked_mul(b),
            Self::Divide | Self::Remainder if b == 0 => return Err(DIVISION_BY_ZERO),
            Self::Divide => a.checked_div(b),
            Self::Remainder => a.checked_rem(b),
        };
        result.ok_or(OVERFLOW)
    }

    fn apply_to_f64(self, a: f64, b: f64) -> f64 {
        match self {
            Self::Add => a + b,
            Self::Subtract => a - b,
            Self::Multiply => a * b,
            Self::Divide => a / b,
            Self::Remainder => a % b,
        }
    }
}

/// Parses a decimal exponent, saturating at its bounds.
fn parse_exponent(raw: &[u8]) -> i64 {
    let text = std::str::from_utf8(raw).unwrap_or_default();
    match text.parse::<i64>() {
        Ok(exponent) => exponent.clamp(EXPONENT_MIN, EXPONENT_MAX),
        Err(_) if text.starts_with('-') => EXPONENT_MIN,
        Err(_) => EXPONENT_MAX,
    }
}

/// Parses a long number from its first 19 digits. With all digits, some numbers would take 500
/// times as long, and the result differs at most in the last bit.
fn parse_long_number(raw: &[u8]) -> f64 {
    let (digits, mut exponent) = match raw.iter().position(|byte| matches!(byte, b'e' | b'E')) {
        Some(offset) => (&raw[..offset], parse_exponent(&raw[offset + 1..])),
        None => (raw, 0),
    };

    let mut first_digits = 0_u64;
    let mut count = 0;
    let mut is_fraction = false;
    for byte in digits {
        match byte {
            b'.' => is_fraction = true,
            b'0'..=b'9' if count < SIGNIFICANT_DIGITS_MAX => {
                first_digits = first_digits * 10 + u64::from(byte - b'0');
                // Leading zeros are not significant digits.
                if first_digits > 0 {
                    count += 1;
                }
                if is_fraction {
                    exponent -= 1;
                }
            }
            // A dropped digit before the point still scales the number.
            b'0'..=b'9' if !is_fraction => exponent += 1,
            _ => {}
        }
    }

    let magnitude: f64 = format!("{first_digits}e{exponent}")
        .parse()
        .unwrap_or(f64::NAN);
    if raw.starts_with(b"-") {
        -magnitude
    } else {
        magnitude
    }
}

/// Returns the shortest text that round-trips. Whole numbers have no fraction: `3`.
fn format_double(value: f64) -> String {
    let magnitude = value.abs();
    if value.is_infinite() {
        return if value > 0.0 { "Infinity" } else { "-Infinity" }.to_owned();
    }
    let needs_exponent = magnitude != 0.0 && !(1e-5..1e17).contains(&magnitude);
    if needs_exponent {
        format!("{value:e}")
    } else {
        format!("{value}")
    }
}

/// Returns a double without its fraction, or `None` if it is not finite or has more than 127 bits.
#[expect(clippy::cast_possible_truncation, reason = "checked")]
fn to_exact_integer(value: f64) -> Option<i128> {
    (value.abs() < 1e38).then_some(value as i128)
}

/// Compares an integer with a double without rounding either.
fn compare_integer_with_double(a: i128, b: f64) -> Option<Ordering> {
    if b.is_nan() {
        return None;
    }
    let Some(integer) = to_exact_integer(b) else {
        return Some(if b > 0.0 {
            Ordering::Less
        } else {
            Ordering::Greater
        });
    };

    // Adding 0 turns -0 into 0.
    let fraction = b.fract() + 0.0;
    Some(a.cmp(&integer).then_with(|| 0.0_f64.total_cmp(&fraction)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(number: Number) -> String {
        let mut text = Vec::new();
        number.write(&mut text);
        String::from_utf8(text).unwrap()
    }

    #[test]
    fn numbers_of_different_types_are_compared_exactly() {
        let big = 9_007_199_254_740_993; // The next double is smaller by one.
        assert_eq!(
            Number::Int(big).compare(Number::Double(9_007_199_254_740_992.0)),
            Some(Ordering::Greater)
        );
        assert_eq!(
            Number::Uint(u64::MAX).compare(Number::Int(-1)),
            Some(Ordering::Greater)
        );
        assert_eq!(
            Number::Int(1).compare(Number::Double(1.5)),
            Some(Ordering::Less)
        );
        assert_eq!(
            Number::Int(-1).compare(Number::Double(-1.5)),
            Some(Ordering::Greater)
        );
        assert_eq!(
            Number::Int(0).compare(Number::Double(-0.0)),
            Some(Ordering::Equal)
        );
        assert_eq!(
            Number::Double(f64::INFINITY).compare(Number::Int(i64::MAX)),
            Some(Ordering::Greater)
        );
        assert_eq!(Number::Int(0).compare(Number::Double(f64::NAN)), None);
    }

    #[test]
    fn long_numbers_are_read_from_their_first_digits() {
        for text in [
            "123456789012345678901234567890",
            "-0.000000000000000000000000000000123456789",
            "1.00000000000000000000000000000000000001e-300",
            "100000000000000000000.5E+5",
            "0.00000000000000000000000000000000000000e5",
            "99999999999999999999",
            "1e0000000000000000000000000000000000000003",
            "1e99999999999999999999999999999999999999",
            "-1e-99999999999999999999999999999999999999",
            "0.1000000000000000055511151231257827021181583404541015625",
        ] {
            let expected: f64 = text.parse().unwrap();
            assert_eq!(
                Number::from_json(text.as_bytes()).to_double().to_bits(),
                expected.to_bits(),
                "{text}"
            );
        }
        assert!(matches!(
            Number::from_json(b"-9223372036854775808"),
            Number::Int(i64::MIN)
        ));
        assert!(matches!(
            Number::from_json(b"18446744073709551615"),
            Number::Uint(u64::MAX)
        ));
    }

    #[test]
    fn calculations_never_wrap() {
        let wrong = [
            (Number::Int(i64::MAX), Operation::Add, Number::Int(1)),
            (Number::Int(i64::MIN), Operation::Divide, Number::Int(-1)),
            (Number::Int(i64::MIN), Operation::Remainder, Number::Int(-1)),
            (Number::Int(1), Operation::Remainder, Number::Int(0)),
            (Number::Uint(1), Operation::Subtract, Number::Uint(2)),
            (Number::Uint(u64::MAX), Operation::Multiply, Number::Int(-1)),
        ];
        for (a, operation, b) in wrong {
            assert!(
                a.calculate(operation, b).is_err(),
                "{a:?} {operation:?} {b:?}"
            );
        }
        assert!(Number::Int(i64::MIN).negate().is_err());
    }

    #[test]
    fn doubles_are_written_in_their_shortest_form() {
        for (value, expected) in [
            (3.0, "3"),
            (0.1, "0.1"),
            (1e21, "1e21"),
            (-2.5e-7, "-2.5e-7"),
            (0.0, "0"),
        ] {
            assert_eq!(text(Number::Double(value)), expected);
        }
        assert_eq!(
            text(Number::from_json(b"123456789012345678901")),
            "1.2345678901234568e20"
        );
    }
}
