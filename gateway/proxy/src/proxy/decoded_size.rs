//! Applies the size limit of a request body to its decompressed content. This happens where the
//! body is read into memory, so it holds for every policy that decodes bodies.

use gateway_core::{
    client::upload::{Content, Upload},
    message::{
        decoding::{self, DecodeError},
        refusal::Refusal,
    },
    support::helper,
};
use http::{HeaderMap, header};

/// Refuses a buffered body that exceeds its limit after decompression. `reader_max` is the maximum
/// size that the reader of the body decodes, so only a lower limit needs this check. An invalid
/// body is left to the reader.
pub(super) async fn check(
    upload: &Upload,
    headers: &HeaderMap,
    reader_max: usize,
) -> Result<(), Refusal> {
    let limit = upload
        .bytes_max()
        .and_then(|limit| usize::try_from(limit).ok());
    let Some(limit) = limit.filter(|limit| *limit < reader_max) else {
        return Ok(());
    };
    let Some(encoding) = headers.get(header::CONTENT_ENCODING).cloned() else {
        return Ok(());
    };
    let Content::Whole(body) = upload.content(reader_max) else {
        return Ok(());
    };

    match helper::run(move || decoding::decompress(Some(&encoding), body, limit).err()).await {
        Some(Some(DecodeError::TooLarge)) => Err(Refusal::body_too_large(limit as u64)),
        _ => Ok(()),
    }
}
