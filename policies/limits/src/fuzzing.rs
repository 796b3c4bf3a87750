//! Functions that only the fuzz targets in `tests/fuzz/` need.

use policy::Memory;

use crate::usage::{Format, Sources, UsageReader};

/// Reads a body in chunks of this size, as server-sent events or else as JSON. Returns its usage as
/// JSON, or `None` if a part of the body can't be read.
#[must_use]
pub fn read_usage(body: &[u8], is_stream: bool, chunk_bytes: usize) -> Option<Vec<u8>> {
    let mut sources = Sources::default();
    for path in ["usage", "message.usage", "usageMetadata"] {
        sources.add(path).ok()?;
    }

    let memory = Memory::new(usize::MAX);
    let format = if is_stream {
        Format::Events
    } else {
        Format::Json
    };
    let mut reader = UsageReader::new(sources.into(), format, memory.reserve(None), memory);
    for chunk in body.chunks(chunk_bytes) {
        reader.read(chunk);
    }
    let usage = reader.finish();
    (!usage.is_partial).then(|| usage.to_value().to_json())
}
