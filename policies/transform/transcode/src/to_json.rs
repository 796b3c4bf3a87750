//! Writes a message in the wire format as JSON.
//!
//! A *record* is one key and value on the wire, and a *run* is a series of consecutive records of
//! one field. The records of a field can be anywhere in a message, and a nested message can come in
//! several parts. So the [`Decoder`] first finds the runs, and then writes the fields in order.

mod scalar;
mod well_known;

use std::collections::BTreeMap;

use crate::{
    InvalidReply, Style,
    budget::{DEPTH_MAX, Exceeded, Output, VALUE_WORK},
    field_number,
    types::{Field, Form, Message, Shape, Types},
    wire::{self, Record, WireType},
};

/// The maximum number of runs of a message and its parents. Encoders write one run for each field.
const RUNS_MAX: usize = 1 << 16;
/// The work for each byte of a group, which must be parsed to find its end.
const GROUP_BYTE_WORK: usize = 4;

type Result<T = ()> = std::result::Result<T, InvalidReply>;

/// Consecutive records of one field.
#[derive(Debug, Clone, Copy)]
struct Run<'m> {
    /// The index of the field.
    field: usize,
    bytes: &'m [u8],
}

/// Converts one message.
pub(crate) struct Decoder<'d, 'b> {
    types: &'d Types,
    output: &'d mut Output<'b>,
    style: Style,
    depth: usize,
    /// The number of runs in memory, for this message and its parents.
    run_count: usize,
}

impl<'d, 'b> Decoder<'d, 'b> {
    pub(crate) fn new(types: &'d Types, output: &'d mut Output<'b>, style: Style) -> Self {
        Self {
            types,
            output,
            style,
            depth: 0,
            run_count: 0,
        }
    }

    /// Appends a message, or only its field with the index `body_field`.
    pub(crate) fn write(
        &mut self,
        message: &Message,
        body_field: Option<usize>,
        bytes: &[u8],
    ) -> Result {
        self.read(message, bytes, |this, runs| {
            let Some(index) = body_field else {
                return this.append_message(message, runs);
            };
            match (&message.fields[index], runs_of(runs, Some(index))) {
                // The body must be JSON even if the field is unset.
                (field, []) if field.has_presence => this.push(b"{}"),
                (field, runs) => this.append_field(field, runs).map(drop),
            }
        })
    }

    /// Appends the data of a `google.api.HttpBody`, and returns its content type. With
    /// `body_field`, the body is the field with this index.
    pub(crate) fn write_raw(
        &mut self,
        message: &Message,
        body_field: Option<usize>,
        bytes: &[u8],
    ) -> Result<String> {
        self.read(message, bytes, |this, runs| match body_field {
            None => this.append_http_body(message, runs),
            Some(index) => this.read_field(
                &message.fields[index],
                runs_of(runs, body_field),
                Self::append_http_body,
            ),
        })
    }

    fn append_http_body(&mut self, message: &Message, runs: &[Run<'_>]) -> Result<String> {
        let data = self.read_bytes(message, runs, field_number::HTTP_BODY_DATA)?;
        self.push(data)?;

        let content_type = self.read_bytes(message, runs, field_number::HTTP_BODY_CONTENT_TYPE)?;
        self.output.spend(content_type.len())?;
        Ok(decode_utf8(content_type)?.to_owned())
    }

    /// Calls `visit` with the runs of a message.
    fn read<'m, T>(
        &mut self,
        message: &Message,
        bytes: &'m [u8],
        visit: impl FnOnce(&mut Self, &[Run<'m>]) -> Result<T>,
    ) -> Result<T> {
        let mut runs = Vec::new();
        self.collect_runs(message, bytes, &mut runs)?;
        self.descend(message, runs, visit)
    }

    /// Calls `visit` with the type and the runs of the message in a field. Several records are
    /// merged.
    fn read_field<'m, T>(
        &mut self,
        field: &Field,
        parts: &[Run<'m>],
        visit: impl FnOnce(&mut Self, &Message, &[Run<'m>]) -> Result<T>,
    ) -> Result<T> {
        let message = self
            .types
            .message_type(field)
            .ok_or(InvalidReply::Message)?;
        let wire_type = field.message_wire_type();

        let mut runs = Vec::new();
        for part in parts {
            let mut rest = part.bytes;
            while !rest.is_empty() {
                let record = check_wire_type(self.read_record(&mut rest)?, wire_type)?;
                self.collect_runs(message, record.bytes, &mut runs)?;
            }
        }
        self.descend(message, runs, |this, runs| visit(this, message, runs))
    }

    /// Adds the runs in a part of a message. Skips unknown fields.
    fn collect_runs<'m>(
        &mut self,
        message: &Message,
        part: &'m [u8],
        runs: &mut Vec<Run<'m>>,
    ) -> Result {
        let mut rest = part;
        // The field number of the last run while it can still grow, and the input from that run on.
        let mut run_number = None;
        let mut run_start = part;
        while !rest.is_empty() {
            let record_start = rest;
            let number = self.read_record(&mut rest)?.number;
            if run_number == Some(number)
                && let Some(run) = runs.last_mut()
            {
                run.bytes = wire::consumed(run_start, rest);
            } else if let Some(field) = message.index(number) {
                self.run_count += 1;
                if self.run_count > RUNS_MAX {
                    return Err(Exceeded::Size.into());
                }
                runs.push(Run {
                    field,
                    bytes: wire::consumed(record_start, rest),
                });
                run_number = Some(number);
                run_start = record_start;
            } else {
                run_number = None;
            }
        }
        Ok(())
    }

    /// Sorts the runs of a message, and calls `visit` one level deeper.
    fn descend<'m, T>(
        &mut self,
        message: &Message,
        mut runs: Vec<Run<'m>>,
        visit: impl FnOnce(&mut Self, &[Run<'m>]) -> Result<T>,
    ) -> Result<T> {
        if self.depth == DEPTH_MAX {
            return Err(Exceeded::Depth.into());
        }
        self.output.spend(VALUE_WORK + message.fields.len())?;

        let count = runs.len();
        if count > 1 {
            remove_overridden_oneofs(message, &mut runs);
            // The sort is stable, so the runs of one field keep their order.
            runs.sort_by_key(|run| run.field);
        }

        self.depth += 1;
        let result = visit(self, &runs);
        self.depth -= 1;
        self.run_count -= count;
        result
    }

    fn read_record<'m>(&mut self, rest: &mut &'m [u8]) -> Result<Record<'m>> {
        let record = wire::read(rest).ok_or(InvalidReply::Message)?;
        // A group has no length, so all its records were read.
        let group_work = if record.wire_type == WireType::StartGroup {
            GROUP_BYTE_WORK * record.bytes.len()
        } else {
            0
        };
        self.output.spend(VALUE_WORK + group_work)?;
        Ok(record)
    }

    /// Returns the last record of a field, which overrides the earlier ones. Without records,
    /// returns the default value.
    fn read_last_record<'m>(
        &mut self,
        runs: &[Run<'m>],
        wire_type: WireType,
    ) -> Result<Record<'m>> {
        let mut last = Record {
            number: 0,
            wire_type,
            bits: 0,
            bytes: &[],
        };
        let mut rest = runs.last().map_or(&[][..], |run| run.bytes);
        while !rest.is_empty() {
            last = self.read_record(&mut rest)?;
        }
        check_wire_type(last, wire_type)
    }

    /// Returns the text or bytes in the field with this number.
    fn read_bytes<'m>(
        &mut self,
        message: &Message,
        runs: &[Run<'m>],
        number: u32,
    ) -> Result<&'m [u8]> {
        let runs = runs_of(runs, message.index(number));
        Ok(self
            .read_last_record(runs, WireType::LengthDelimited)?
            .bytes)
    }

    fn append_message(&mut self, message: &Message, runs: &[Run<'_>]) -> Result {
        match message.form {
            Form::Object | Form::Empty => {
                self.push(b"{")?;
                self.append_members(message, runs)?;
                self.close(b"}")
            }
            Form::Wrapper => {
                let field = message.wrapped_field().ok_or(InvalidReply::Message)?;
                let runs = runs_of(runs, message.index(field.number));
                self.append_field(field, runs).map(drop)
            }
            Form::Any => self.append_any(message, runs),
            Form::Value => self.append_json_value(message, runs),
            Form::Timestamp | Form::Duration => self.append_time(message, runs),
            Form::FieldMask => self.append_field_mask(runs),
        }
    }

    /// Appends the members of a message, each with a comma.
    fn append_members(&mut self, message: &Message, mut runs: &[Run<'_>]) -> Result {
        for (index, field) in message.fields.iter().enumerate() {
            let count = runs.iter().take_while(|run| run.field == index).count();
            let (field_runs, later_runs) = runs.split_at(count);
            runs = later_runs;
            if field_runs.is_empty() && !self.writes_when_missing(field) {
                continue;
            }

            let start = self.output.len();
            let name = if self.style.has_proto_names {
                &*field.name
            } else {
                &*field.json_name
            };
            self.output.push_json(name)?;
            self.push(b":")?;

            let is_default = self.append_field(field, field_runs)?;
            if is_default && !field.has_presence && !self.style.has_defaults {
                self.output.truncate(start);
            } else {
                self.push(b",")?;
            }
        }
        Ok(())
    }

    /// True if a field without records is written with its default value.
    fn writes_when_missing(&self, field: &Field) -> bool {
        self.style.has_defaults && !field.has_presence && !field.is_extension()
    }

    /// Appends the value of a field. Returns true if it is the default value.
    fn append_field(&mut self, field: &Field, runs: &[Run<'_>]) -> Result<bool> {
        let (open, close) = match field.shape {
            Shape::Single => return self.append_value(field, runs),
            Shape::List => (b"[", b"]"),
            Shape::Map => (b"{", b"}"),
        };
        self.push(open)?;

        let start = self.output.len();
        for run in runs {
            self.append_elements(field, run)?;
        }

        let is_empty = self.output.len() == start;
        self.close(close)?;
        Ok(is_empty)
    }

    /// Appends the list elements or map entries in a run, each with a comma.
    fn append_elements(&mut self, field: &Field, run: &Run<'_>) -> Result {
        let mut rest = run.bytes;
        while !rest.is_empty() {
            let record_start = rest;
            let record = self.read_record(&mut rest)?;
            if field.message.is_none() {
                self.append_scalars(field, record)?;
                continue;
            }

            // Each record becomes a run of its own, because `read_field` would merge them.
            let element = Run {
                bytes: wire::consumed(record_start, rest),
                ..*run
            };
            let write = if field.shape == Shape::Map {
                Self::append_map_entry
            } else {
                Self::append_message
            };
            self.read_field(field, &[element], write)?;
            self.push(b",")?;
        }
        Ok(())
    }

    /// Appends a single value. Returns true if it is the default value.
    fn append_value(&mut self, field: &Field, runs: &[Run<'_>]) -> Result<bool> {
        if field.message.is_some() {
            self.read_field(field, runs, Self::append_message)?;
            return Ok(false);
        }
        let record = self.read_last_record(runs, field.kind.wire_type())?;
        self.append_scalar(field, record)
    }

    /// Appends an entry of a map.
    fn append_map_entry(&mut self, entry: &Message, runs: &[Run<'_>]) -> Result {
        let (key, value) = entry.map_key_and_value().ok_or(InvalidReply::Message)?;

        let start = self.output.len();
        let record =
            self.read_last_record(runs_of(runs, entry.index(key.number)), key.kind.wire_type())?;
        self.append_scalar(key, record)?;
        // Numbers and booleans need quotes as names in JSON.
        if self.output.get(start) != Some(&b'"') {
            self.output.insert(start, b"\"")?;
            self.push(b"\"")?;
        }

        self.push(b":")?;
        self.append_value(value, runs_of(runs, entry.index(value.number)))
            .map(drop)
    }

    /// Ends a list or an object, and removes the comma after its last value.
    fn close(&mut self, bracket: &[u8]) -> Result {
        if self.output.ends_with(b",") {
            let end = self.output.len() - 1;
            self.output.truncate(end);
        }
        self.push(bracket)
    }

    fn push(&mut self, bytes: &[u8]) -> Result {
        Ok(self.output.push(bytes)?)
    }
}

/// Removes the runs of `oneof` fields that a later field of the same `oneof` overrides.
fn remove_overridden_oneofs(message: &Message, runs: &mut Vec<Run<'_>>) {
    // For each `oneof`: its last field, and the position from which no other field interrupts it.
    let mut winners = BTreeMap::new();
    for (position, run) in runs.iter().enumerate() {
        let Some(oneof) = message.fields[run.field].oneof else {
            continue;
        };
        let (field, since) = winners.entry(oneof).or_insert((run.field, position));
        if *field != run.field {
            *field = run.field;
            *since = position;
        }
    }
    if winners.is_empty() {
        return;
    }

    // Move the remaining runs to the front, in their order.
    let mut kept_len = 0;
    for position in 0..runs.len() {
        let oneof = message.fields[runs[position].field].oneof;
        let winner = oneof.and_then(|oneof| winners.get(&oneof));
        if winner.is_none_or(|&(_, since)| position >= since) {
            runs.swap(kept_len, position);
            kept_len += 1;
        }
    }
    runs.truncate(kept_len);
}

/// Returns the runs of the field with this index. `runs` is sorted.
fn runs_of<'r, 'm>(runs: &'r [Run<'m>], field: Option<usize>) -> &'r [Run<'m>] {
    let Some(field) = field else { return &[] };
    let start = runs.partition_point(|run| run.field < field);
    let end = runs.partition_point(|run| run.field <= field);
    &runs[start..end]
}

fn check_wire_type(record: Record<'_>, wire_type: WireType) -> Result<Record<'_>> {
    if record.wire_type == wire_type {
        Ok(record)
    } else {
        Err(InvalidReply::Message)
    }
}

fn decode_utf8(bytes: &[u8]) -> Result<&str> {
    std::str::from_utf8(bytes).map_err(|_| InvalidReply::Message)
}
