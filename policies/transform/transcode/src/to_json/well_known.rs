//! Writes the well-known types that have a special JSON form.

use std::ops::RangeInclusive;

use prost_reflect::prost_types::{Duration, Timestamp};

use super::{Decoder, Result, Run, check_wire_type, decode_utf8, runs_of};
use crate::{
    InvalidReply,
    budget::VALUE_WORK,
    field_number,
    types::{Form, Message},
    wire::WireType,
};

/// The seconds of the years 1 to 9999 (google/protobuf/timestamp.proto).
const TIMESTAMP_SECONDS: RangeInclusive<i64> = -62_135_596_800..=253_402_300_799;
/// The seconds of 10,000 years (google/protobuf/duration.proto).
const DURATION_SECONDS_MAX: u64 = 315_576_000_000;
const NANOS_MAX: u32 = 999_999_999;
/// The work for formatting a `Timestamp` or a `Duration`.
const TIME_WORK: usize = 4 * VALUE_WORK;

impl Decoder<'_, '_> {
    /// Appends an `Any`. An ordinary message is inlined, and a well-known type goes into `value`.
    pub(super) fn append_any(&mut self, any: &Message, runs: &[Run<'_>]) -> Result {
        let url = decode_utf8(self.read_bytes(any, runs, field_number::ANY_TYPE_URL)?)?;
        let bytes = self.read_bytes(any, runs, field_number::ANY_VALUE)?;
        if url.is_empty() && bytes.is_empty() {
            return self.push(b"{}");
        }

        let message = self.types.by_url(url).ok_or(InvalidReply::Message)?;
        self.push(b"{\"@type\":")?;
        self.output.push_json(url)?;
        self.push(b",")?;
        self.read(message, bytes, |this, runs| {
            if message.form == Form::Object {
                return this.append_members(message, runs);
            }
            this.push(b"\"value\":")?;
            this.append_message(message, runs)
        })?;
        self.close(b"}")
    }

    /// Appends a `google.protobuf.Value`. Its fields form a `oneof`, so at most one has runs.
    pub(super) fn append_json_value(&mut self, value: &Message, runs: &[Run<'_>]) -> Result {
        let Some(run) = runs.first() else {
            return self.push(b"null");
        };

        let field = &value.fields[run.field];
        let start = self.output.len();
        self.append_value(field, runs_of(runs, Some(run.field)))?;

        // NaN and infinity are written as strings, which a `Value` would read as strings again.
        if field.number == field_number::NUMBER_VALUE && self.output.get(start) == Some(&b'"') {
            return Err(InvalidReply::Message);
        }
        Ok(())
    }

    /// Appends a `Timestamp` or a `Duration`.
    pub(super) fn append_time(&mut self, message: &Message, runs: &[Run<'_>]) -> Result {
        self.output.spend(TIME_WORK)?;
        let seconds = self.read_integer(message, runs, field_number::SECONDS)?;
        let nanos = self.read_integer(message, runs, field_number::NANOS)?;
        let nanos = i32::try_from(nanos).map_err(|_| InvalidReply::Message)?;

        let is_valid_duration =
            seconds.unsigned_abs() <= DURATION_SECONDS_MAX && nanos.unsigned_abs() <= NANOS_MAX;
        match message.form {
            Form::Timestamp if TIMESTAMP_SECONDS.contains(&seconds) => {
                self.push_quoted(Timestamp { seconds, nanos })
            }
            Form::Duration if is_valid_duration => self.push_quoted(Duration { seconds, nanos }),
            _ => Err(InvalidReply::Message),
        }
    }

    /// Returns the signed integer in the field with this number.
    fn read_integer(&mut self, message: &Message, runs: &[Run<'_>], number: u32) -> Result<i64> {
        let runs = runs_of(runs, message.index(number));
        Ok(self
            .read_last_record(runs, WireType::Varint)?
            .bits
            .cast_signed())
    }

    /// Appends a `FieldMask` as one string, such as `"aB,c"`.
    pub(super) fn append_field_mask(&mut self, runs: &[Run<'_>]) -> Result {
        // This buffer needs no budget, because the text is shorter than its message.
        let mut paths = String::new();
        for run in runs {
            let mut rest = run.bytes;
            while !rest.is_empty() {
                let record =
                    check_wire_type(self.read_record(&mut rest)?, WireType::LengthDelimited)?;
                let path = decode_utf8(record.bytes)?;
                self.output.spend(path.len())?;
                if !paths.is_empty() {
                    paths.push(',');
                }
                push_camel_case(path, &mut paths).ok_or(InvalidReply::Message)?;
            }
        }
        Ok(self.output.push_json(paths)?)
    }
}

/// Appends `a_b` as `aB`. Returns `None` for a path that could not be read back.
fn push_camel_case(path: &str, paths: &mut String) -> Option<()> {
    let mut letters = path.chars();
    while let Some(letter) = letters.next() {
        match letter {
            'A'..='Z' => return None,
            '_' => {
                let initial = letters.next().filter(char::is_ascii_lowercase)?;
                paths.push(initial.to_ascii_uppercase());
            }
            _ => paths.push(letter),
        }
    }
    Some(())
}
