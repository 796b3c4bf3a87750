//! `'%s: %d'.format([a, b])`

use super::{Function, list, method_function, number, text, wrong_type};
use crate::{
    EvalError, Value,
    cost::Cost,
    value::{Kind, Number},
};

pub(super) const FUNCTIONS: [Function; 1] = [method_function("format", 1..=1, format)];

/// The maximum number of digits after the point.
const PRECISION_MAX: usize = 100;
const DEFAULT_PRECISION: usize = 6;

fn format(values: &[Value], cost: &mut Cost<'_>) -> Result<Value, EvalError> {
    let pattern = text(&values[0], cost)?;
    let mut arguments = list(&values[1])?;
    let mut result = String::new();
    let mut rest = &*pattern;
    while let Some(percent) = rest.find('%') {
        cost.spend_memory(percent)?;
        result.push_str(&rest[..percent]);
        rest = &rest[percent + 1..];
        if let Some(after) = rest.strip_prefix('%') {
            result.push('%');
            rest = after;
            continue;
        }

        let precision = parse_precision(&mut rest)?;
        let Some(verb) = rest.chars().next() else {
            return Err(EvalError::invalid("the format ends with `%`"));
        };
        rest = &rest[verb.len_utf8()..];

        let Some(argument) = arguments.next() else {
            return Err(EvalError::invalid(
                "the list has too few values for this format",
            ));
        };

        let formatted = format_value(verb, precision, &argument, cost)?;
        cost.spend_memory(formatted.len())?;
        result.push_str(&formatted);
    }

    cost.spend_memory(rest.len())?;
    result.push_str(rest);
    Ok(result.into())
}

/// Reads the precision of `%.2f`.
fn parse_precision(rest: &mut &str) -> Result<usize, EvalError> {
    let Some(after) = rest.strip_prefix('.') else {
        return Ok(DEFAULT_PRECISION);
    };
    let digits = after.bytes().take_while(u8::is_ascii_digit).count();
    let precision = after[..digits]
        .parse()
        .ok()
        .filter(|precision| *precision <= PRECISION_MAX);
    *rest = &after[digits..];
    precision.ok_or_else(|| EvalError::invalid("the precision must be a number from 0 to 100"))
}

fn format_value(
    verb: char,
    precision: usize,
    value: &Value,
    cost: &mut Cost<'_>,
) -> Result<String, EvalError> {
    Ok(match verb {
        's' => format_as_string(value, cost)?,
        'd' => format_integer(value, cost, |magnitude| magnitude.to_string())?,
        // A boolean is written as 0 or 1.
        'b' if value.as_bool().is_some() => u8::from(value.as_bool() == Some(true)).to_string(),
        'b' => format_integer(value, cost, |magnitude| format!("{magnitude:b}"))?,
        'o' => format_integer(value, cost, |magnitude| format!("{magnitude:o}"))?,
        'x' => format_hex(value, cost)?,
        'X' => format_hex(value, cost)?.to_ascii_uppercase(),
        'f' | 'e' => {
            let value = number(value, cost)?.to_double();
            if !value.is_finite() {
                return format_as_string(&value.into(), cost);
            }
            cost.spend(ticks_to_format(value, precision))?;
            if verb == 'f' {
                format!("{value:.precision$}")
            } else {
                format_scientific(value, precision)
            }
        }
        _ => {
            return Err(EvalError::invalid(
                "unknown verb; use %s, %d, %f, %e, %b, %o, %x or %X",
            ));
        }
    })
}

/// Returns a string, bytes or an integer as lowercase hex digits.
fn format_hex(value: &Value, cost: &mut Cost<'_>) -> Result<String, EvalError> {
    if let Some(text) = value.read_text(cost)? {
        return encode_hex(text.as_bytes(), cost);
    }
    if let Kind::Bytes(bytes) = &value.0 {
        return encode_hex(bytes, cost);
    }
    format_integer(value, cost, |magnitude| format!("{magnitude:x}"))
}

/// Returns the sign of an integer and the `digits` of its absolute value.
fn format_integer(
    value: &Value,
    cost: &mut Cost<'_>,
    digits: fn(u64) -> String,
) -> Result<String, EvalError> {
    let number = number(value, cost)?;
    if let Number::Uint(magnitude) = number {
        return Ok(digits(magnitude));
    }

    let integer = number
        .to_int()
        .ok_or_else(|| EvalError::invalid("this verb needs an integer"))?;
    let digits = digits(integer.unsigned_abs());
    Ok(if integer < 0 {
        format!("-{digits}")
    } else {
        digits
    })
}

/// Returns the text for `%s`. Lists and objects are written as JSON.
fn format_as_string(value: &Value, cost: &mut Cost<'_>) -> Result<String, EvalError> {
    if let Some(text) = value.read_plain(cost)? {
        cost.spend_memory(text.len())?;
        return Ok(text.into_owned());
    }
    if let Kind::Optional(_) = value.0 {
        return Err(wrong_type(value, "a value"));
    }

    let size = value.measure(cost)?;
    cost.spend_memory(size)?;
    Ok(match &value.0 {
        Kind::Bytes(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        Kind::Type(value_type) => value_type.name().to_owned(),
        _ => String::from_utf8_lossy(&value.to_json()).into_owned(),
    })
}

/// Estimates the ticks to format a double with this precision. Each digit of a very large or very
/// small double needs arithmetic with up to 1,100 bits.
fn ticks_to_format(value: f64, precision: usize) -> u64 {
    let bits = Number::exponent_magnitude(value);
    // Ten bits are about three decimal digits.
    let digits = precision as u64 + bits * 3 / 10;
    let limbs = bits / 32 + 1;
    // A fixed cost, and one tick for every six operations on a 32-bit limb.
    8 + digits * limbs / 6
}

fn encode_hex(bytes: &[u8], cost: &mut Cost<'_>) -> Result<String, EvalError> {
    cost.spend_memory(bytes.len() * 2)?;
    Ok(base::hex::encode(bytes))
}

/// Writes an exponent with a sign and at least two digits, as C does.
fn format_scientific(value: f64, precision: usize) -> String {
    let text = format!("{value:.precision$e}");
    let (digits, exponent) = text.split_once('e').unwrap_or((&text, "0"));
    let sign = if exponent.starts_with('-') { '-' } else { '+' };
    format!("{digits}e{sign}{:0>2}", exponent.trim_start_matches('-'))
}
