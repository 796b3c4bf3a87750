//! Refusals that `validate` and `transcode` share.

use model::Code;
use policy::{Refusal, message::decoding::DecodeError};

use crate::reasons;

/// Returns the refusal of a body that can't be decoded within `bytes_max`.
pub(crate) fn undecodable(error: DecodeError, bytes_max: usize) -> Refusal {
    match error {
        DecodeError::TooLarge => Refusal::body_too_large(bytes_max as u64),
        DecodeError::Invalid => Refusal::new(
            Code::Invalid,
            reasons::CONTRACT_BROKEN,
            "The body can't be decoded: its Content-Encoding or charset is wrong or not supported.",
        ),
    }
}
