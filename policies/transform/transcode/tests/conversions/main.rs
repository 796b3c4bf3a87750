//! Tests of the public interface.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod bookstore;
mod editions;
mod files;
mod limits;
mod update_mask;

use transcode::{Call, ConversionBudget, InvalidReply, InvalidRequest, Options, Reply};

const WORK_MAX: usize = 64 << 20;
const BYTES_MAX: usize = 4 << 20;

/// Returns a frame for a message in the wire format.
fn frame(message: &[u8]) -> Vec<u8> {
    let length = u32::try_from(message.len()).unwrap().to_be_bytes();
    [&[0], &length[..], message].concat()
}

fn to_frames(
    call: &Call,
    query: &str,
    body: &str,
    options: Options,
) -> Result<Vec<u8>, InvalidRequest> {
    let budget = ConversionBudget {
        work: WORK_MAX,
        bytes: BYTES_MAX,
        meter: &mut |_| true,
    };
    call.request(query, "application/json", body.as_bytes(), options, budget)
}

/// Converts a response that arrives in parts of this size.
fn to_json(reply: &mut Reply, frames: &[u8], size: usize) -> Result<Vec<u8>, InvalidReply> {
    let mut json = Vec::new();
    for part in frames.chunks(size) {
        reply.push(part);
        while reply.is_ready() {
            json.extend(reply.convert(ConversionBudget {
                work: WORK_MAX,
                bytes: BYTES_MAX,
                meter: &mut |_| true,
            })?);
        }
    }
    json.extend(reply.finish()?);
    Ok(json)
}
