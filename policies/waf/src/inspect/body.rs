//! Decides how much of a request body is inspected, and reads it.

use std::sync::Arc;

use base::budget::Permit;
use bytes::Bytes;
use http::{HeaderMap, header};
use policy::{
    Memory,
    message::decoding::{BodyEncoding, DecodeError},
};
use waf_engine::{
    Unclear,
    request::{BodyKind, Request, Syntax},
};

use super::{
    aws_chunked,
    cost::{VALUE_BYTES, charge, decompression_time_max},
    turns,
};
use crate::firewall::Waf;

/// The number of bytes from which the syntax of a body is guessed.
const SNIFFED_BYTES_MAX: usize = 128;
/// The content codings that web frameworks decode.
const COMPRESSIONS: [&[u8]; 4] = [b"gzip", b"deflate", b"br", b"zstd"];

/// How much of a body the inspection needs.
#[derive(Debug, Clone, Copy)]
pub(super) struct BodyNeed {
    /// True if the first bytes decide whether the body is inspected.
    pub is_guessed: bool,
    /// The maximum size of the body as it arrives, with its files.
    pub bytes_max: usize,
}

impl BodyNeed {
    pub(super) fn new(policy: &Waf, request: &Request, headers: &HeaderMap) -> Self {
        let syntax = request.body_syntax().unwrap_or_default();
        let is_compressed = is_compressed(headers);
        let has_files = syntax == Syntax::Multipart && !is_compressed;
        let file_bytes_max = if has_files { policy.file_bytes_max } else { 0 };
        Self {
            is_guessed: syntax == Syntax::None
                && !is_compressed
                && !is_aws_chunked(request, headers),
            bytes_max: policy.bytes_max + file_bytes_max,
        }
    }

    /// True if a body that begins with these bytes is inspected.
    pub(super) fn includes(self, bytes: &[u8]) -> bool {
        if !self.is_guessed {
            return true;
        }
        let prefix = sniffed_prefix(bytes);
        Syntax::needs_more(prefix) || Syntax::guess(prefix) != Syntax::None
    }

    /// Returns the size up to which the body must be read, or `None` if these bytes are enough.
    pub(super) fn limit_after(self, bytes: &[u8]) -> Option<usize> {
        let is_undecided =
            self.is_guessed && bytes.len() <= SNIFFED_BYTES_MAX && Syntax::needs_more(bytes);
        let limit = match bytes {
            // A limit of 0 waits only for the first chunk, which usually decides.
            [] if is_undecided => 0,
            _ if is_undecided => SNIFFED_BYTES_MAX,
            _ => self.bytes_max,
        };
        // Reading continues until the limit is exceeded, or the body turns out not to be inspected.
        let needs_more = bytes.len() <= limit && self.includes(bytes);
        needs_more.then_some(limit)
    }
}

/// Returns the bytes from which the syntax of a body is guessed.
fn sniffed_prefix(bytes: &[u8]) -> &[u8] {
    bytes.get(..SNIFFED_BYTES_MAX).unwrap_or(bytes)
}

/// The bytes of a body that the gateway has received so far.
#[derive(Debug)]
pub(super) struct ReceivedBody {
    pub bytes: Bytes,
    /// False if the body continues after `bytes`, or was aborted.
    pub is_whole: bool,
}

impl ReceivedBody {
    pub(super) fn whole(bytes: Bytes) -> Self {
        Self {
            bytes,
            is_whole: true,
        }
    }
}

/// A request body that is not decompressed or parsed yet.
pub(super) struct RawBody {
    /// True if the body has the coding `aws-chunked` around `encoding`.
    pub is_aws_chunked: bool,
    pub encoding: BodyEncoding,
    pub bytes: Bytes,
    /// True if the body continues after `bytes`.
    pub is_truncated: bool,
    /// True if the body exceeds the policy's size limit, unless it turns out to be a file.
    pub may_be_too_large: bool,
    pub memory: Arc<Memory>,
}

/// A body whose values are ready for the rules.
pub(super) struct ParsedBody {
    /// The memory for the values.
    pub reserved: Permit,
    /// The error at which parsing has stopped.
    pub unclear: Option<Unclear>,
    /// True if parsing has stopped at the policy's size limit.
    pub is_too_large: bool,
}

/// Why no part of a body can be inspected.
pub(super) enum Unreadable {
    /// The memory budget for bodies is exhausted.
    NoMemory,
    /// The `Content-Encoding` is not supported, or does not match the bytes.
    Encoding,
    /// The decoded body exceeds the policy's size limit.
    TooLarge,
    /// Decompressing the body takes too long.
    TooSlow,
}

impl RawBody {
    /// Returns a future that reads the body into its request.
    pub(super) fn read(
        self,
        policy: &Waf,
        mut request: Request,
    ) -> impl Future<Output = (Request, Result<ParsedBody, Unreadable>)> + Send + use<> {
        let bytes_max = policy.bytes_max;
        let passes_larger = policy.passes_larger;
        request.is_tolerant = policy.exceptions.tolerates_bodies;
        async move {
            let result = self.read_into(&mut request, bytes_max, passes_larger).await;
            (request, result)
        }
    }

    /// Decompresses and parses the body, and reserves memory for its values. With `passes_larger`,
    /// a body of more than `bytes_max` bytes is inspected up to this limit.
    async fn read_into(
        self,
        request: &mut Request,
        bytes_max: usize,
        passes_larger: bool,
    ) -> Result<ParsedBody, Unreadable> {
        let content: Bytes = if self.is_aws_chunked {
            let object = aws_chunked::decode(&self.bytes, self.is_truncated);
            object.ok_or(Unreadable::Encoding)?.into()
        } else {
            self.bytes
        };
        let mut decompression = self.encoding.decompression(content, bytes_max).strict();
        let may_be_file = !request.declares_syntax();
        if passes_larger || self.is_truncated || may_be_file {
            decompression = decompression.partial(self.is_truncated);
        }

        let is_compressed = decompression.is_needed();
        let time_max = decompression_time_max(bytes_max);
        let mut bytes = match turns::decompress(decompression, time_max).await {
            Ok(Some(bytes)) => bytes,
            Ok(None) => return Err(Unreadable::TooSlow),
            Err(DecodeError::TooLarge) => return Err(Unreadable::TooLarge),
            Err(DecodeError::Invalid) => return Err(Unreadable::Encoding),
        };

        // An uncompressed body is already cut to its limit, which is higher if it has files.
        let exceeds_limit = bytes.len() > bytes_max;
        let is_truncated_here = exceeds_limit && is_compressed;
        if is_truncated_here {
            bytes.truncate(bytes_max);
        }
        request.is_truncated = self.is_truncated || is_truncated_here;

        let kind = request.body_kind(&bytes);
        let is_document = kind == BodyKind::Document;
        let is_too_large = is_document && (self.may_be_too_large || is_truncated_here);
        if is_too_large && may_be_file && !passes_larger {
            return Err(Unreadable::TooLarge);
        }
        // If the policy lets large bodies pass, it must not refuse them for their number of values.
        request.is_tolerant |=
            is_document && (request.is_truncated || (exceeds_limit && passes_larger));

        let mut reserved =
            charge(&self.memory, bytes.len().min(bytes_max)).ok_or(Unreadable::NoMemory)?;
        let syntax = request.body_syntax().unwrap_or_default();
        // Only the multipart parser checks the limit itself, because files don't count towards it.
        let is_within_limit = match (kind, syntax) {
            (BodyKind::Opaque, _) => Ok(true),
            (BodyKind::File, _) => request.read_file(&bytes).await.map(|()| true),
            (_, Syntax::Multipart) if !bytes.is_empty() => {
                request.read_multipart(&bytes, bytes_max).await
            }
            (_, Syntax::None) => request.read_hidden_body(bytes.into()).await.map(|()| true),
            _ => request.read_body(bytes.into()).await.map(|()| true),
        };

        if !reserved.grow(count_body_values(request) * VALUE_BYTES) {
            request.body = Default::default();
            return Err(Unreadable::NoMemory);
        }
        Ok(ParsedBody {
            reserved,
            unclear: is_within_limit.err(),
            is_too_large: is_too_large || is_within_limit == Ok(false),
        })
    }
}

fn count_body_values(request: &Request) -> usize {
    let body = &request.body;
    body.arguments.len()
        + body.part_headers.len()
        + body.xml_texts.len()
        + body.xml_attributes.len()
}

/// True if `Content-Encoding` names a compression that web frameworks decode. Only the decoded body
/// shows whether it is a form, JSON or XML.
fn is_compressed(headers: &HeaderMap) -> bool {
    let values = headers.get_all(header::CONTENT_ENCODING).iter();
    let mut names =
        values.flat_map(|value| value.as_bytes().split(|byte| !byte.is_ascii_alphanumeric()));
    names.any(|name| {
        COMPRESSIONS
            .iter()
            .any(|coding| name.eq_ignore_ascii_case(coding))
    })
}

/// True for an upload of an S3 client in chunks. A parser for forms would also read the chunks.
pub(super) fn is_aws_chunked(request: &Request, headers: &HeaderMap) -> bool {
    aws_chunked::is_announced(headers) && !request.is_read_as_form()
}

/// Returns the reason to refuse a compressed body, even though it could be decompressed.
pub(super) fn check_compression(
    headers: &HeaderMap,
    bytes: &[u8],
    request: &Request,
) -> Option<Unclear> {
    if headers.get_all(header::CONTENT_ENCODING).iter().count() > 1 {
        return Some(Unclear::Unsupported("it has two Content-Encoding headers"));
    }
    let encoding = headers.get(header::CONTENT_ENCODING)?;
    if !is_compressed(headers) {
        return None;
    }

    // A few bytes of Brotli can take more than 5 ms, in which the decoder can't yield.
    if encoding.as_bytes().trim_ascii().eq_ignore_ascii_case(b"br") {
        return Some(Unclear::Unsupported(
            "its body is compressed with Brotli; use gzip or zstd",
        ));
    }

    // Many frameworks ignore `Content-Encoding`, and would parse a field hidden in a gzip comment.
    let is_ambiguous = request.is_read_as_form()
        || (!request.declares_syntax() && Syntax::guess(sniffed_prefix(bytes)) != Syntax::None);
    is_ambiguous.then_some(Unclear::Unsupported(
        "its compressed body can also be read as a form, JSON or XML; send it uncompressed",
    ))
}
