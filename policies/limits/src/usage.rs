//! Finds the usage in a response body: the object in which an LLM server reports its token counts,
//! such as `"usage": {"total_tokens": 42}`. The body is one JSON document, or a stream of
//! server-sent events. This module does no IO.
//!
//! Most events have no usage. So the reader searches whole chunks for the names of the objects, and
//! copies and parses only the events that have one.

mod events;
mod hide;
mod output;

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use expression::{Step, Value};
use memchr::memmem::Finder;
use policy::{Memory, Permit};

pub(crate) use self::{
    hide::HideUsage,
    output::{BYTES_PER_TOKEN, OutputCounter},
};

/// The maximum size of a document, or of an event that spans several chunks.
const COPY_BYTES_MAX: usize = 16 << 20;
/// The maximum size of the merged usage, as JSON.
const USAGE_BYTES_MAX: usize = 16 << 10;
/// The byte order mark, with which a body may begin.
const BOM: &[u8] = b"\xEF\xBB\xBF";

/// The objects of a response that have its usage.
#[derive(Debug, Default)]
pub(crate) struct Sources {
    /// The member names on the way to each object, such as `["message", "usage"]`.
    paths: Vec<Vec<Box<str>>>,
    /// One substring searcher for each distinct last segment of the paths, with its JSON quotes.
    finders: Vec<Finder<'static>>,
}

impl Sources {
    /// Adds a path such as `message.usage`.
    ///
    /// # Errors
    /// The message for a path that does not name one object.
    pub(crate) fn add(&mut self, path: &str) -> Result<(), String> {
        let steps = expression::parse_path(path).map_err(|problem| problem.to_string())?;
        let mut names = Vec::new();
        for step in steps {
            let Step::Member(name) = step else {
                return Err("can't contain []: name one object, such as message.usage".to_owned());
            };
            names.push(name);
        }

        let mut needle = Vec::new();
        expression::write_json_text(names.last().map_or("", |name| &**name), &mut needle);
        let is_new = self.finders.iter().all(|finder| finder.needle() != needle);
        if is_new {
            self.finders.push(Finder::new(&needle).into_owned());
        }
        self.paths.push(names);
        Ok(())
    }

    /// Returns the position of the first name whose value may be an object.
    fn find(&self, text: &[u8]) -> Option<usize> {
        let positions = self.finders.iter().filter_map(|finder| {
            finder
                .find_iter(text)
                .find(|start| may_precede_object(&text[start + finder.needle().len()..]))
        });
        positions.min()
    }
}

/// False if the text after a name shows that no object follows, as in the `"usage":null` that
/// OpenAI sends in each event. After a line end, the object may still follow in the next line.
fn may_precede_object(rest: &[u8]) -> bool {
    let mut bytes = rest.iter().filter(|byte| !matches!(byte, b' ' | b'\t'));
    match bytes.next() {
        Some(b':') => matches!(bytes.next(), Some(b'{' | b'\r' | b'\n')),
        next => matches!(next, Some(b'\r' | b'\n')),
    }
}

/// The format of a response body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    /// One JSON document.
    Json,
    /// Server-sent events.
    Events,
}

/// What the last event says about a stream, in the APIs of OpenAI and Anthropic.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum LastEvent {
    /// The stream is complete. Clients may close the connection before the body ends.
    Final,
    /// The stream has broken off, even if the body ends normally.
    Error,
    /// Any other event, or none.
    #[default]
    Other,
}

/// A document or an event is not JSON.
struct NotJson;

/// The usage in a response.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    /// The values as JSON. They are copies, so that they keep no large document alive.
    members: BTreeMap<String, Vec<u8>>,
    /// The size of the names and values in `members`.
    bytes: usize,
    /// True if a part of the body could not be read.
    pub(crate) is_partial: bool,
    /// True if `output_tokens` is only the preliminary count with which Anthropic's streams begin.
    pub(crate) is_initial: bool,
    pub(crate) last_event: LastEvent,
}

impl Usage {
    /// Returns the usage of a body that can't be read.
    pub(crate) fn unknown() -> Self {
        Self {
            is_partial: true,
            ..Self::default()
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// Returns the names of the members.
    pub(crate) fn names(&self) -> Vec<&str> {
        self.members.keys().map(String::as_str).collect()
    }

    /// Returns a member that is a whole number of at least 0.
    pub(crate) fn count(&self, name: &str) -> Option<u32> {
        let number = Value::from_json(self.members.get(name)?.clone())
            .ok()?
            .as_int()?;
        (number >= 0).then(|| u32::try_from(number).unwrap_or(u32::MAX))
    }

    /// Returns the value of `usage` in expressions.
    pub(crate) fn to_value(&self) -> Value {
        let members = self.members.iter().filter_map(|(name, json)| {
            let value = Value::from_json(json.clone()).ok()?;
            Some((name, value))
        });
        Value::object(members)
    }

    /// Merges the usage objects of a document. If a memory limit is reached, the usage becomes
    /// partial.
    fn merge(&mut self, json: Bytes, sources: &Sources, memory: &Memory) -> Result<(), NotJson> {
        let Some(_tree_memory) = memory.charge(Value::json_memory(&json)) else {
            self.is_partial = true;
            return Ok(());
        };
        let document = Value::from_json(json).map_err(|_| NotJson)?;

        for path in &sources.paths {
            let object = path
                .iter()
                .try_fold(document.clone(), |value, name| value.member(name));
            let Some(members) = object.as_ref().and_then(Value::iter_members) else {
                continue;
            };
            for (name, value) in members.filter(|(_, value)| !value.is_null()) {
                let name = name.to_text().unwrap_or_default().into_owned();
                // Some servers send 0 for the counts that an earlier event had.
                if value.as_int() == Some(0) && self.count(&name).is_some() {
                    continue;
                }
                if name == "output_tokens" {
                    // Only the first event of a stream has its usage in `message.usage`.
                    self.is_initial = path.first().is_some_and(|first| &**first == "message");
                }
                if !self.insert(name, value.to_json()) {
                    self.is_partial = true;
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// Sets a member. Returns `false` if the usage would become too large.
    fn insert(&mut self, name: String, json: Vec<u8>) -> bool {
        let replaced = self
            .members
            .get(&name)
            .map_or(0, |old| name.len() + old.len());
        let bytes = self.bytes - replaced + name.len() + json.len();
        if bytes > USAGE_BYTES_MAX {
            return false;
        }
        self.bytes = bytes;
        self.members.insert(name, json);
        true
    }
}

/// Reads the usage from the chunks of a body.
#[derive(Debug)]
pub(crate) struct UsageReader {
    sources: Arc<Sources>,
    format: Format,
    /// The document so far, or the beginning of an event.
    pending: Vec<u8>,
    /// Covers the capacity of `pending`.
    permit: Permit,
    memory: Arc<Memory>,
    usage: Usage,
}

impl UsageReader {
    /// Creates a reader. Its copy is charged to `permit`, and parsing to `memory`.
    pub(crate) fn new(
        sources: Arc<Sources>,
        format: Format,
        permit: Permit,
        memory: Arc<Memory>,
    ) -> Self {
        Self {
            sources,
            format,
            pending: Vec::new(),
            permit,
            memory,
            usage: Usage::default(),
        }
    }

    /// Reads the next chunk. It may end anywhere.
    pub(crate) fn read(&mut self, mut chunk: &[u8]) {
        if self.usage.is_partial {
            return;
        }
        if self.format == Format::Json {
            self.buffer(chunk);
            return;
        }

        // Complete the event that an earlier chunk has begun.
        if let Some(&previous) = self.pending.last() {
            let Some(end) = events::first_end(previous, chunk) else {
                self.buffer(chunk);
                return;
            };
            self.buffer(&chunk[..end]);
            self.read_pending_event();
            chunk = &chunk[end..];
        }

        let (complete_events, rest) = chunk.split_at(events::last_end(chunk));
        self.read_events(complete_events);
        self.buffer(events::skip_line_ends(rest));
    }

    /// Returns the usage. The last event counts even without its empty line.
    pub(crate) fn finish(mut self) -> Usage {
        match self.format {
            Format::Events => self.read_pending_event(),
            Format::Json if self.sources.find(&self.pending).is_some() => {
                let json = Bytes::from(std::mem::take(&mut self.pending));
                let start = if json.starts_with(BOM) { BOM.len() } else { 0 };
                let merged = self
                    .usage
                    .merge(json.slice(start..), &self.sources, &self.memory);
                if merged.is_err() {
                    self.usage.is_partial = true;
                }
            }
            Format::Json => {}
        }
        self.usage
    }

    /// Appends bytes to `pending`. If that would exceed a limit, the usage becomes partial.
    fn buffer(&mut self, bytes: &[u8]) {
        let needed = self.pending.len() + bytes.len();
        let permitted = self.permit.amount();
        if needed > permitted {
            let capacity = needed.max(permitted * 2).min(COPY_BYTES_MAX);
            if needed > capacity || !self.permit.grow(capacity - permitted) {
                self.usage.is_partial = true;
                self.pending = Vec::new();
                // An empty permit replaces the old one, which releases its memory.
                self.permit = self.memory.reserve(None);
                return;
            }
            self.pending.reserve_exact(capacity - self.pending.len());
        }
        self.pending.extend_from_slice(bytes);
    }

    fn read_pending_event(&mut self) {
        let mut event = std::mem::take(&mut self.pending);
        self.read_events(&event);
        // Reuse the allocation.
        event.clear();
        self.pending = event;
    }

    /// Reads a sequence of whole events.
    fn read_events(&mut self, mut text: &[u8]) {
        let trimmed = text.trim_ascii_end();
        let last_event = if trimmed.is_empty() {
            self.usage.last_event
        } else {
            events::last_event(trimmed)
        };

        while !self.usage.is_partial
            && let Some(offset) = self.sources.find(text)
        {
            // Find the event around the match. `first_end` needs the previous byte only to detect a
            // line end, so a quote stands in for it.
            let end = events::first_end(b'"', &text[offset..])
                .map_or(text.len(), |length| offset + length);
            let start = events::last_end(&text[..offset]);
            let event = &text[start..end];
            // Events need not be JSON, so the result is ignored.
            let _ = self
                .usage
                .merge(events::data(event).into(), &self.sources, &self.memory);
            text = &text[end..];
        }

        // The rest of a partly read stream is skipped, so its last event is unknown.
        self.usage.last_event = if self.usage.is_partial {
            LastEvent::Other
        } else {
            last_event
        };
    }
}

#[cfg(test)]
mod tests;
