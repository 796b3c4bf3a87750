//! Functions that only the fuzz targets in `tests/fuzz/` need.

use bytes::Bytes;
use http::HeaderMap;
use policy::Memory;

use crate::{
    protocol::{
        Conversation, Direction, Fault,
        framing::{Budget, Decoder},
    },
    spec::Mode,
};

/// Reads the answers to the headers and the bodies of one exchange, in chunks of this size. Returns
/// the headers that each valid answer sets.
#[must_use]
pub fn read_answers(stream: &[u8], chunk_bytes: usize) -> Vec<HeaderMap> {
    let mut answers = Vec::new();
    // A fault ends the stream.
    let _ = read(stream, chunk_bytes, &mut answers);
    answers
}

fn read(stream: &[u8], chunk_bytes: usize, answers: &mut Vec<HeaderMap>) -> Result<(), Fault> {
    let directions = [Direction::Request, Direction::Response];
    let mut conversation = Conversation::new([Mode::Buffered; 2]);
    for direction in directions {
        conversation.headers(direction, std::iter::empty(), false);
        conversation.body(direction, Bytes::new(), true);
    }

    let mut decoder = Decoder::new(1 << 20);
    let budget = Budget {
        memory: Memory::new(1 << 20),
        client: None,
    };
    for chunk in stream.chunks(chunk_bytes) {
        decoder.push(Bytes::copy_from_slice(chunk));
        while let Some(message) = decoder.next_message(&budget)? {
            if let Some(immediate) = conversation.receive(message)? {
                answers.push(immediate.into_response(None).into_parts().0.headers);
                return Ok(());
            }
            for direction in directions {
                let Some(changes) = conversation.take_answer(direction) else {
                    continue;
                };
                let mut headers = HeaderMap::new();
                changes.apply_to_headers(&mut headers);
                answers.push(headers);
            }
        }
    }
    Ok(())
}
