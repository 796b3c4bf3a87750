//! Compresses a response body while it is streamed.

use std::{
    pin::Pin,
    task::{Context, Poll},
};

use bytes::Bytes;
use http_body::{Body, Frame};
use policy::{
    BodyError, ResponseBody,
    message::{BodyStream, changed_body::DIGEST_HEADERS},
};

use super::{
    encoding::{Encoder, Encoding},
    memory::MemoryReservation,
};

/// The maximum size of the input for one call of the encoder.
const SLICE_BYTES: usize = 16 * 1024;
/// The task yields after this many bytes of input, which take about a millisecond of CPU time.
const YIELD_BYTES: usize = 32 * 1024;
/// Output smaller than this is coalesced while more input is available.
const OUTPUT_BYTES_MIN: usize = 4 * 1024;

/// A response body that is compressed while it is streamed.
pub(super) struct CompressedBody {
    source: ResponseBody,
    encoding: Encoding,
    /// `None` after the end of the compressed data.
    encoder: Option<Encoder>,
    /// Received data that is not compressed yet.
    input: Bytes,
    /// Trailers, which follow the last data.
    trailers: Option<Frame<Bytes>>,
    /// The number of bytes compressed since the task last yielded.
    worked_bytes: usize,
    unflushed: Unflushed,
    reservation: MemoryReservation,
}

/// Whether the encoder holds data that is not yet flushed to the client.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Unflushed {
    Nothing,
    /// There is unflushed data, and the source may be about to deliver more.
    Fresh,
    /// There is unflushed data, and the source has already had a chance to deliver more.
    Waited,
}

impl CompressedBody {
    pub(super) fn new(
        source: ResponseBody,
        encoding: Encoding,
        encoder: Encoder,
        reservation: MemoryReservation,
    ) -> Self {
        Self {
            source,
            encoding,
            encoder: Some(encoder),
            input: Bytes::new(),
            trailers: None,
            worked_bytes: 0,
            unflushed: Unflushed::Nothing,
            reservation,
        }
    }

    /// Compresses a part of the input. Returns the output when there is enough of it.
    fn compress_part(&mut self) -> Result<Option<Bytes>, BodyError> {
        let Some(encoder) = &mut self.encoder else {
            return Ok(None);
        };
        let slice = self.input.split_to(self.input.len().min(SLICE_BYTES));
        encoder.write(&slice).map_err(BodyError::Encode)?;
        self.reservation.counts().bytes_in[self.encoding as usize].add(slice.len() as u64);
        self.worked_bytes += slice.len();
        self.unflushed = Unflushed::Fresh;

        if encoder.output().len() < OUTPUT_BYTES_MIN {
            return Ok(None);
        }
        Ok(Some(take_output(encoder)))
    }

    fn flush(&mut self) -> Result<Bytes, BodyError> {
        self.unflushed = Unflushed::Nothing;
        let Some(encoder) = &mut self.encoder else {
            return Ok(Bytes::new());
        };
        encoder.flush().map_err(BodyError::Encode)?;
        Ok(take_output(encoder))
    }

    fn finish(&mut self) -> Result<Bytes, BodyError> {
        self.unflushed = Unflushed::Nothing;
        let Some(encoder) = self.encoder.take() else {
            return Ok(Bytes::new());
        };
        Ok(encoder.finish().map_err(BodyError::Encode)?.into())
    }

    /// Keeps the trailers for after the last data, without the digests of the uncompressed body.
    fn store_trailers(&mut self, mut trailers: Frame<Bytes>) {
        if let Some(fields) = trailers.trailers_mut() {
            for name in &DIGEST_HEADERS {
                fields.remove(name);
            }
        }
        self.trailers = Some(trailers);
    }

    /// Counts compressed bytes, and returns them as a frame.
    fn emit(&self, bytes: Bytes) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        self.reservation.counts().bytes_out[self.encoding as usize].add(bytes.len() as u64);
        Poll::Ready(Some(Ok(Frame::data(bytes))))
    }
}

/// Takes the output of the encoder.
fn take_output(encoder: &mut Encoder) -> Bytes {
    std::mem::take(encoder.output()).into()
}

impl Body for CompressedBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let this = self.get_mut();
        loop {
            if this.encoder.is_none() {
                return Poll::Ready(this.trailers.take().map(Ok));
            }

            if !this.input.is_empty() {
                if this.worked_bytes >= YIELD_BYTES {
                    // Yield, so that a large body does not block the worker's other requests.
                    this.worked_bytes = 0;
                    cx.waker().wake_by_ref();
                    return Poll::Pending;
                }
                match this.compress_part()? {
                    Some(output) => return this.emit(output),
                    None => continue,
                }
            }

            match Pin::new(&mut this.source).poll_frame(cx) {
                Poll::Ready(Some(Ok(frame))) => match frame.into_data() {
                    Ok(data) => this.input = data,
                    Err(trailers) => {
                        this.store_trailers(trailers);
                        let last = this.finish()?;
                        return this.emit(last);
                    }
                },
                Poll::Ready(Some(Err(error))) => return Poll::Ready(Some(Err(error))),
                Poll::Ready(None) => {
                    let last = this.finish()?;
                    return this.emit(last);
                }
                Poll::Pending => {
                    this.worked_bytes = 0;
                    match this.unflushed {
                        Unflushed::Nothing => return Poll::Pending,
                        // An HTTP/2 connection reads a body in turns, so more may follow at once.
                        // Wait once for more input, because each flush costs bytes.
                        Unflushed::Fresh => {
                            this.unflushed = Unflushed::Waited;
                            cx.waker().wake_by_ref();
                            return Poll::Pending;
                        }
                        Unflushed::Waited => {
                            let output = this.flush()?;
                            if !output.is_empty() {
                                return this.emit(output);
                            }
                        }
                    }
                }
            }
        }
    }
}

impl BodyStream for CompressedBody {
    fn inner(&mut self) -> Option<&mut ResponseBody> {
        Some(&mut self.source)
    }
}
