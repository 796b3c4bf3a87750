//! Formats times.

use jiff::{Timestamp, fmt::strtime, tz::TimeZone};

use super::{Function, method_function, number, text};
use crate::{EvalError, Value, cost::Cost};

pub(super) const FUNCTIONS: [Function; 1] = [method_function("formatTime", 1..=2, format_time)];

/// The maximum length of a format, in bytes.
const FORMAT_BYTES_MAX: usize = 256;
/// The output per byte of a format. A four-byte specifier such as `%99Y` can expand to 255 bytes.
const EXPANSION_MAX: usize = 64;
/// Reading the rules of a time zone takes a few microseconds.
const TIME_ZONE_TICKS: u64 = 100;

/// Formats seconds since 1970 in a time zone, by default UTC.
fn format_time(values: &[Value], cost: &mut Cost<'_>) -> Result<Value, EvalError> {
    cost.spend(TIME_ZONE_TICKS)?;

    let seconds = number(&values[0], cost)?.to_double();
    let time = jiff::SignedDuration::try_from_secs_f64(seconds)
        .and_then(Timestamp::from_duration)
        .map_err(|_| EvalError::invalid("the time is outside the years -9999 to 9999"))?;
    let zone = match values.get(2) {
        Some(name) => TimeZone::get(&text(name, cost)?).map_err(|_| {
            EvalError::invalid("unknown time zone; write a name such as Europe/Berlin")
        })?,
        None => TimeZone::UTC,
    };
    let format = text(&values[1], cost)?;
    if format.len() > FORMAT_BYTES_MAX {
        return Err(EvalError::invalid("the format is longer than 256 bytes"));
    }

    cost.spend_memory(format.len() * EXPANSION_MAX)?;
    strtime::format(format.as_bytes(), &time.to_zoned_datetime(zone))
        .map(Value::from)
        .map_err(|_| EvalError::invalid("invalid format; write one such as %Y-%m-%d"))
}
