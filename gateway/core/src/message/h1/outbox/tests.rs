//! Tests that the sent bytes are correct for every framing, packet size and timing of the body.

use std::collections::VecDeque;

use http::HeaderValue;
use http_body::{Body, Frame};
use tokio::io::{AsyncRead, AsyncReadExt, DuplexStream, ReadBuf};

use super::*;
use crate::message::body::FramePoll;

const HEAD: &str = "head\r\n\r\n";

/// A body with these results of `poll_frame`. `None` is a time without data.
struct TestBody(VecDeque<Option<Result<Frame<Bytes>, BodyError>>>);

impl SpliceBody for TestBody {
    fn poll_spliced(&mut self, _: Option<&mut Pipe>, cx: &mut Context<'_>) -> FramePoll {
        Pin::new(self).poll_frame(cx)
    }
}

impl Body for TestBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        match self.0.pop_front() {
            None => Poll::Ready(None),
            Some(Some(frame)) => Poll::Ready(Some(frame)),
            Some(None) => {
                cx.waker().wake_by_ref();
                Poll::Pending
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_empty()
    }
}

fn piece(length: usize) -> Option<Result<Frame<Bytes>, BodyError>> {
    Some(Ok(Frame::data(Bytes::from(vec![b'x'; length]))))
}

fn trailers() -> Option<Result<Frame<Bytes>, BodyError>> {
    let mut trailers = HeaderMap::new();
    trailers.insert("x-a", HeaderValue::from_static("1"));
    Some(Ok(Frame::trailers(trailers)))
}

fn outbox(framing: Framing) -> Outbox {
    Outbox::new(framing, |out| out.extend_from_slice(HEAD.as_bytes()))
}

/// Sends a message to a receiver with a buffer of `room` bytes. Returns the sent bytes and the
/// result.
async fn sent(
    framing: Framing,
    body: impl IntoIterator<Item = Option<Result<Frame<Bytes>, BodyError>>>,
    takes_trailers: bool,
    room: usize,
) -> (Vec<u8>, Result<(), SendError>) {
    let (near, mut far) = tokio::io::duplex(room);
    let io = RefCell::new(Io::Layered(Box::new(near)));
    let mut outbox = outbox(framing);
    let mut body = TestBody(body.into_iter().collect());
    let mut out = Vec::new();
    let sending = async {
        let result = std::future::poll_fn(|cx| {
            outbox.poll_send(&io, Pin::new(&mut body), takes_trailers, cx)
        })
        .await;
        drop(io);
        result
    };
    let (result, read) = tokio::join!(sending, far.read_to_end(&mut out));
    read.unwrap();
    assert_eq!(outbox.written_bytes(), out.len() as u64);
    (out, result)
}

#[tokio::test]
async fn bodies_are_framed_correctly_with_any_buffer_size() {
    for lengths in [
        &[][..],
        &[0],
        &[1],
        &[3, 0, 5],
        &[COPIED_BYTES_MAX],
        &[1, COPIED_BYTES_MAX + 1, 2],
        &[9_000, 9_001, 3, 9_002],
    ] {
        let plain = vec![b'x'; lengths.iter().sum()];
        let mut chunked = Vec::new();
        for length in lengths.iter().filter(|length| **length > 0) {
            chunked
                .extend_from_slice(format!("{length:x}\r\n{}\r\n", "x".repeat(*length)).as_bytes());
        }
        chunked.extend_from_slice(LAST_CHUNK);
        for room in [1, 7, 4096, 64 * 1024] {
            for pauses in [false, true] {
                for (framing, want) in [
                    (Framing::Length(plain.len() as u64), &plain),
                    (Framing::Close, &plain),
                    (Framing::Chunked, &chunked),
                    (Framing::None, &Vec::new()),
                ] {
                    let body = lengths.iter().flat_map(|length| {
                        [piece(*length)].into_iter().chain(pauses.then_some(None))
                    });
                    let (out, result) = sent(framing, body, true, room).await;
                    assert!(
                        result.is_ok(),
                        "{framing:?}, {lengths:?}, {room}: {result:?}"
                    );
                    assert!(
                        out == [HEAD.as_bytes(), want].concat(),
                        "{framing:?}, {lengths:?}, {room}"
                    );
                }
            }
        }
    }
}

#[tokio::test]
async fn trailers_are_sent_only_in_chunked_bodies_to_clients_that_accept_them() {
    for length in [0, 3, COPIED_BYTES_MAX + 1] {
        let body = || [piece(length), None, trailers()];
        let data = match length {
            0 => String::new(),
            _ => format!("{length:x}\r\n{}\r\n", "x".repeat(length)),
        };
        let taken = sent(Framing::Chunked, body(), true, 64).await.0;
        assert_eq!(
            taken,
            format!("{HEAD}{data}0\r\nx-a: 1\r\n\r\n").into_bytes()
        );
        let left = sent(Framing::Chunked, body(), false, 64).await.0;
        assert_eq!(left, format!("{HEAD}{data}0\r\n\r\n").into_bytes());
        let close = sent(Framing::Close, body(), true, 64).await.0;
        assert_eq!(close, format!("{HEAD}{}", "x".repeat(length)).into_bytes());
    }
}

#[tokio::test]
async fn a_body_with_a_wrong_length_is_an_error() {
    for body in [
        vec![piece(2)],
        vec![piece(2), None, trailers()],
        vec![piece(4), piece(3)],
        vec![],
    ] {
        let (out, result) = sent(Framing::Length(3), body, true, 64).await;
        assert!(matches!(result, Err(SendError::Length)), "{result:?}");
        assert!(out.len() < HEAD.len() + 3, "{out:?}");
    }
    let (out, result) = sent(Framing::Length(3), [piece(2), piece(2)], true, 64).await;
    assert!(matches!(result, Err(SendError::Length)), "{result:?}");
    assert!(
        out.len() < HEAD.len() + 3,
        "excess data is not sent: {out:?}"
    );
}

#[tokio::test]
async fn an_incomplete_body_is_sent_without_its_end() {
    for framing in [Framing::Chunked, Framing::Length(5), Framing::Close] {
        let (out, result) = sent(framing, [piece(2), Some(Err(BodyError::Short))], true, 3).await;
        assert!(
            matches!(result, Err(SendError::Body(BodyError::Short))),
            "{result:?}"
        );
        let data = if framing == Framing::Chunked {
            "2\r\nxx\r\n"
        } else {
            "xx"
        };
        assert_eq!(out, format!("{HEAD}{data}").into_bytes());
    }
}

#[tokio::test]
async fn a_receiver_that_does_not_read_and_one_that_disconnects_are_detected() {
    let (near, far) = tokio::io::duplex(4);
    let io = RefCell::new(Io::Layered(Box::new(near)));
    let mut outbox = outbox(Framing::Length(1));
    let mut body = TestBody([piece(1)].into());
    let mut cx = Context::from_waker(futures::task::noop_waker_ref());
    assert!(
        outbox
            .poll_send(&io, Pin::new(&mut body), true, &mut cx)
            .is_pending()
    );
    assert_eq!((outbox.is_waiting(), outbox.written_bytes()), (true, 4));

    drop(far);
    let result = outbox.poll_send(&io, Pin::new(&mut body), true, &mut cx);
    assert!(
        matches!(result, Poll::Ready(Err(SendError::Io(_)))),
        "{result:?}"
    );
}

#[tokio::test]
async fn the_head_is_sent_before_the_body_has_data() {
    let (near, mut far) = tokio::io::duplex(64);
    let io = RefCell::new(Io::Layered(Box::new(near)));
    let mut outbox = outbox(Framing::Length(1));
    let mut body = TestBody([None, piece(1)].into());
    let mut cx = Context::from_waker(futures::task::noop_waker_ref());
    assert!(
        outbox
            .poll_send(&io, Pin::new(&mut body), true, &mut cx)
            .is_pending()
    );
    assert!(
        !outbox.is_waiting(),
        "the gateway waits for the body, not for the receiver"
    );

    let mut head = [0; HEAD.len()];
    far.read_exact(&mut head).await.unwrap();
    assert_eq!(head, HEAD.as_bytes());
}

/// Records the size of each write.
struct Counting(DuplexStream, std::rc::Rc<RefCell<Vec<usize>>>);

impl AsyncRead for Counting {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buf)
    }
}

impl AsyncWrite for Counting {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.1.borrow_mut().push(bytes.len());
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.1
            .borrow_mut()
            .push(slices.iter().map(|slice| slice.len()).sum());
        Pin::new(&mut self.0).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

#[tokio::test]
async fn a_head_is_written_together_with_available_data() {
    let head = HEAD.len();
    for (framing, body, want) in [
        (Framing::None, vec![], vec![head]),
        (Framing::Length(0), vec![], vec![head]),
        (Framing::Length(9), vec![piece(4), piece(5)], vec![head + 9]),
        (
            Framing::Length(20_000),
            vec![piece(20_000)],
            vec![head + 20_000],
        ),
        (
            Framing::Chunked,
            vec![piece(4), piece(5)],
            vec![head + 9 + 15],
        ),
        (
            Framing::Chunked,
            vec![piece(4), None, piece(5)],
            vec![head + 9, 15],
        ),
        (
            Framing::Length(16_384),
            vec![piece(8_192), piece(8_192)],
            vec![head + 16_384],
        ),
        (
            Framing::Chunked,
            vec![piece(16_384), piece(4), piece(16_384), trailers()],
            vec![head + 16_392 + 9 + 16_392 + 13],
        ),
        (
            Framing::Close,
            vec![piece(9_000), None, piece(9_000)],
            vec![head + 9_000, 9_000],
        ),
        (
            Framing::Close,
            std::iter::repeat_with(|| piece(16_384)).take(6).collect(),
            vec![head + 4 * 16_384, 2 * 16_384],
        ),
    ] {
        let (near, _far) = tokio::io::duplex(128 * 1024);
        let writes = std::rc::Rc::<RefCell<Vec<usize>>>::default();
        let io = RefCell::new(Io::Layered(Box::new(Counting(near, writes.clone()))));
        let mut outbox = outbox(framing);
        let mut body = TestBody(body.into());
        std::future::poll_fn(|cx| outbox.poll_send(&io, Pin::new(&mut body), true, cx))
            .await
            .unwrap();
        assert_eq!(*writes.borrow(), want, "{framing:?}");
    }
}

#[tokio::test]
async fn written_bytes_are_freed_while_a_body_streams() {
    let (near, mut far) = tokio::io::duplex(10);
    let io = RefCell::new(Io::Layered(Box::new(near)));
    let rounds = 1_000;
    let body = std::iter::repeat_with(|| [piece(10), None])
        .take(rounds)
        .flatten();
    let mut outbox = outbox(Framing::Length(10 * rounds as u64));
    let mut body = TestBody(body.collect());
    let mut cx = Context::from_waker(futures::task::noop_waker_ref());
    let mut taken = [0; 10];
    for _ in 0..rounds {
        assert!(
            outbox
                .poll_send(&io, Pin::new(&mut body), true, &mut cx)
                .is_pending()
        );
        far.read_exact(&mut taken).await.unwrap();
        // Renews the tokio budget of this task.
        tokio::task::yield_now().await;
        assert!(outbox.out.len() < 100, "{}", outbox.out.len());
    }
}

#[test]
fn a_body_is_not_read_far_ahead_of_a_receiver_that_does_not_read() {
    for (length, pauses, want) in [(1024, false, 24), (16_384, false, 4), (16_384, true, 1)] {
        let (near, _far) = tokio::io::duplex(4);
        let io = RefCell::new(Io::Layered(Box::new(near)));
        let mut outbox = outbox(Framing::Close);
        let body = (0..100).flat_map(|_| [piece(length)].into_iter().chain(pauses.then_some(None)));
        let mut body = TestBody(body.collect());
        let mut cx = Context::from_waker(futures::task::noop_waker_ref());
        for _ in 0..3 {
            let sent = outbox.poll_send(&io, Pin::new(&mut body), true, &mut cx);
            assert!(sent.is_pending());
        }
        let taken = 100 - body.0.iter().flatten().count();
        assert_eq!(taken, want, "{length}, {pauses}");
    }
}

#[tokio::test]
async fn chunks_keep_their_order_after_partial_writes() {
    let chunks = [(b'a', 9_000), (b'b', 2), (b'c', 9_000), (b'd', 9_000)]
        .map(|(byte, length)| vec![byte; length]);
    for room in [1_000, 9_008, 64 * 1024] {
        let body = chunks
            .clone()
            .map(|chunk| Some(Ok(Frame::data(Bytes::from(chunk)))));
        let (out, result) = sent(Framing::Close, body, true, room).await;
        result.unwrap();
        assert!(out[HEAD.len()..] == chunks.concat(), "{room}");
    }
}
