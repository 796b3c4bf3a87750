//! Tests of an HTTP/1.1 client connection: heads, bodies, interim responses, and clients that
//! disconnect.

use std::pin::Pin;

use futures::task::noop_waker_ref;
use http_body::Body;
use http_body_util::BodyExt;
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream};

use super::{disconnect::READ_AHEAD_BYTES_MAX, interim::INTERIM_BYTES_MAX, *};
use crate::message::body::BodyError;

const LIMITS: fn() -> Limits = Limits::default;
const POST: &str =
    "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\nExpect: 100-continue\r\n\r\n";

/// Returns a connection and the client's end of it.
fn wire() -> (Rc<Wire>, DuplexStream) {
    let (near, far) = tokio::io::duplex(256 * 1024);
    (
        Rc::new(Wire::new(Io::Layered(Box::new(near)), Rc::default())),
        far,
    )
}

fn cx() -> Context<'static> {
    Context::from_waker(noop_waker_ref())
}

/// Returns the head of the next request.
fn next(wire: &Wire) -> Head {
    match wire.poll_next(&LIMITS(), &mut cx()) {
        Poll::Ready(NextRequest::Valid(head)) => head,
        Poll::Ready(NextRequest::Invalid(error)) => panic!("{error}"),
        Poll::Ready(NextRequest::End) => panic!("the client has closed its side"),
        Poll::Pending => panic!("no complete request has arrived"),
    }
}

/// Returns the body of the next request.
fn begin(wire: &Rc<Wire>) -> RequestBytes {
    let head = next(wire);
    wire.begin(head.decoder, head.expects).unwrap()
}

/// Returns everything that was written to the client.
fn written(far: &mut DuplexStream) -> String {
    let mut bytes = [0; 4096];
    let mut buf = tokio::io::ReadBuf::new(&mut bytes);
    let _ = tokio::io::AsyncRead::poll_read(Pin::new(far), &mut cx(), &mut buf);
    String::from_utf8(buf.filled().to_vec()).unwrap()
}

/// Returns the interim responses that are sent together with the final response.
fn interims_before_response(wire: &Wire) -> String {
    let mut out = Vec::new();
    wire.begin_response(&mut out);
    String::from_utf8(out).unwrap()
}

#[tokio::test]
async fn requests_are_read_one_after_another() {
    let (wire, mut far) = wire();
    far.write_all(b"GET /a HTTP/1.1\r\n\r\nGET /b HTTP/1.1\r\n\r\nGET /")
        .await
        .unwrap();
    assert_eq!(next(&wire).parts.uri, "/a");
    assert!(
        !wire.is_between_requests(),
        "the next request has arrived already"
    );
    assert_eq!(next(&wire).parts.uri, "/b");
    assert!(wire.poll_next(&LIMITS(), &mut cx()).is_pending());
    assert!(
        !wire.is_between_requests(),
        "a part of a request has arrived"
    );

    far.write_all(b"c HTTP/1.1\r\n\r\n").await.unwrap();
    assert_eq!(next(&wire).parts.uri, "/c");
    assert!(wire.is_between_requests());
    drop(far);
    assert!(matches!(
        wire.poll_next(&LIMITS(), &mut cx()),
        Poll::Ready(NextRequest::End)
    ));
    assert!(!wire.is_sending());
}

#[tokio::test]
async fn an_idle_connection_has_no_buffer() {
    let (wire, mut far) = wire();
    assert!(wire.poll_next(&LIMITS(), &mut cx()).is_pending());
    assert_eq!(wire.read_state.borrow().buf.capacity(), 0);
    far.write_all(b"GET /").await.unwrap();
    assert!(wire.poll_next(&LIMITS(), &mut cx()).is_pending());
    assert!(
        wire.read_state.borrow().buf.capacity() > 0,
        "a part of a request is kept"
    );
}

#[tokio::test]
async fn nothing_is_read_after_an_invalid_request() {
    let (wire, mut far) = wire();
    far.write_all(b"nonsense\r\n\r\nGET / HTTP/1.1\r\n\r\n")
        .await
        .unwrap();
    assert!(matches!(
        wire.poll_next(&LIMITS(), &mut cx()),
        Poll::Ready(NextRequest::Invalid(ParseError::Syntax))
    ));
    assert!(
        wire.is_sending(),
        "the beginning of the next request is unknown"
    );
}

#[tokio::test]
async fn a_100_response_is_sent_when_the_body_is_first_read() {
    let (wire, mut far) = wire();
    far.write_all(POST.as_bytes()).await.unwrap();
    let mut body = begin(&wire);
    assert_eq!(written(&mut far), "", "the body was not read yet");

    for _ in 0..2 {
        assert!(Pin::new(&mut body).poll_frame(&mut cx()).is_pending());
    }
    assert_eq!(written(&mut far), "HTTP/1.1 100 Continue\r\n\r\n");
    assert_eq!(interims_before_response(&wire), "");

    far.write_all(b"hello").await.unwrap();
    assert_eq!(
        body.frame().await.unwrap().unwrap().into_data().unwrap(),
        "hello"
    );
    assert!(body.is_end_stream() && wire.is_body_read());
    assert_eq!(written(&mut far), "", "a second 100 response was sent");
}

#[tokio::test]
async fn no_100_response_is_sent_if_it_is_not_needed() {
    // The final response comes first.
    let (wire, mut far) = wire();
    far.write_all(POST.as_bytes()).await.unwrap();
    let mut body = begin(&wire);
    assert_eq!(interims_before_response(&wire), "");
    assert!(Pin::new(&mut body).poll_frame(&mut cx()).is_pending());
    assert_eq!(written(&mut far), "");
    // The client did not wait before it sent the body.
    let (wire, mut far) = self::wire();
    far.write_all(format!("{POST}hello").as_bytes())
        .await
        .unwrap();
    assert_eq!(begin(&wire).collect().await.unwrap().to_bytes(), "hello");
    assert_eq!(written(&mut far), "");
}

#[tokio::test]
async fn a_partly_sent_100_response_is_completed_before_the_final_response() {
    let (near, mut far) = tokio::io::duplex(10);
    let wire = Rc::new(Wire::new(Io::Layered(Box::new(near)), Rc::default()));
    wire.read_state
        .borrow_mut()
        .buf
        .extend_from_slice(POST.as_bytes());

    let mut body = begin(&wire);
    assert!(Pin::new(&mut body).poll_frame(&mut cx()).is_pending());
    let begun = written(&mut far);
    assert_eq!(begun.len(), 10);
    assert_eq!(
        begun + &interims_before_response(&wire),
        "HTTP/1.1 100 Continue\r\n\r\n"
    );
    assert_eq!(interims_before_response(&wire), "");
}

#[tokio::test]
async fn interim_responses_of_targets_do_not_interrupt_a_100_response() {
    let (near, mut far) = tokio::io::duplex(10);
    let wire = Rc::new(Wire::new(Io::Layered(Box::new(near)), Rc::default()));
    wire.read_state
        .borrow_mut()
        .buf
        .extend_from_slice(POST.as_bytes());

    let mut body = begin(&wire);
    // An interim response that was partly sent is completed before the 100 response, and that
    // before the next interim response.
    wire.queue_interims(b"<hint that is long>");
    assert!(wire.poll_write_interims(&mut cx()).is_pending());
    assert!(Pin::new(&mut body).poll_frame(&mut cx()).is_pending());

    let mut all = written(&mut far);
    assert!(Pin::new(&mut body).poll_frame(&mut cx()).is_pending());
    all += &written(&mut far);
    wire.queue_interims(b"<another>");
    loop {
        let polled = wire.poll_write_interims(&mut cx());
        all += &written(&mut far);
        if polled.is_ready() {
            break;
        }
    }
    assert_eq!(
        all,
        "<hint that is long>HTTP/1.1 100 Continue\r\n\r\n<another>"
    );

    // The rest is sent together with the final response.
    wire.queue_interims(b"<a third that is long>");
    assert!(wire.poll_write_interims(&mut cx()).is_pending());
    wire.queue_interims(b"");
    assert_eq!(
        written(&mut far) + &interims_before_response(&wire),
        "<a third that is long>"
    );
    assert_eq!(interims_before_response(&wire), "");
}

#[tokio::test]
async fn the_queue_of_interim_responses_is_limited() {
    let (wire, _far) = wire();
    let large = vec![b'x'; 2 * INTERIM_BYTES_MAX];
    wire.queue_interims(&large);
    wire.queue_interims(b"<left out>");
    assert_eq!(interims_before_response(&wire).len(), large.len());
    wire.queue_interims(b"<hint>");
    assert_eq!(interims_before_response(&wire), "<hint>");
}

#[tokio::test]
async fn a_body_ends_with_its_request() {
    let (wire, mut far) = wire();
    far.write_all(
        b"POST / HTTP/1.1\r\nContent-Length: 1\r\n\r\naPOST / HTTP/1.1\r\nContent-Length: 1\r\n\r\nb",
    )
    .await
    .unwrap();

    let mut first = begin(&wire);
    assert_eq!(
        first.frame().await.unwrap().unwrap().into_data().unwrap(),
        "a"
    );

    let second = begin(&wire);
    assert!(first.is_end_stream());
    assert!(matches!(first.frame().await, Some(Err(BodyError::Short))));
    drop(first);
    assert!(
        !wire.read_state.borrow().is_body_dropped,
        "the first body does not affect the second"
    );
    assert_eq!(second.collect().await.unwrap().to_bytes(), "b");
}

#[tokio::test]
async fn incomplete_and_badly_framed_bodies_are_errors() {
    let (wire, mut far) = wire();
    far.write_all(b"POST / HTTP/1.1\r\nContent-Length: 3\r\n\r\nab")
        .await
        .unwrap();

    let body = begin(&wire);
    drop(far);
    assert!(matches!(body.collect().await, Err(BodyError::Short)));
    let (wire, mut far) = self::wire();
    far.write_all(b"POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\nx\r\n")
        .await
        .unwrap();
    assert!(matches!(
        begin(&wire).collect().await,
        Err(BodyError::Framing(ParseError::Chunk))
    ));
    assert_eq!(wire.watch.parse_error(), Some(ParseError::Chunk));
}

#[tokio::test]
async fn a_waiting_client_can_send_limited_data_and_can_disconnect() {
    let (wire, mut far) = wire();
    far.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
    assert!(wire.begin(next(&wire).decoder, false).is_none());
    assert!(wire.poll_closed(&mut cx()).is_pending());

    far.write_all(&vec![b'x'; 4 * READ_AHEAD_BYTES_MAX])
        .await
        .unwrap();
    assert!(wire.poll_closed(&mut cx()).is_pending());

    let ahead = wire.read_state.borrow().buf.len();
    assert!(
        (READ_AHEAD_BYTES_MAX..2 * READ_AHEAD_BYTES_MAX).contains(&ahead),
        "{ahead}"
    );

    let (wire, mut far) = self::wire();
    far.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
    next(&wire);
    drop(far);
    assert!(wire.poll_closed(&mut cx()).is_ready());
}

#[tokio::test]
async fn an_unneeded_body_is_discarded_up_to_a_limit() {
    for (left, whole) in [(5_u64, true), (4, false)] {
        let (wire, mut far) = wire();
        far.write_all(format!("{POST}hello").as_bytes())
            .await
            .unwrap();
        let body = begin(&wire);
        body.unread().discard();
        drop(body);
        assert!(wire.is_body_unwanted());
        let mut left = left;
        let read = std::future::poll_fn(|cx| wire.poll_discard_body(&mut left, cx)).await;
        assert_eq!((read, written(&mut far).as_str()), (whole, ""));
    }
}

#[tokio::test]
async fn a_task_can_wait_until_another_has_read_the_body() {
    for whole in [true, false] {
        let (wire, mut far) = wire();
        far.write_all(POST.as_bytes()).await.unwrap();
        let body = begin(&wire);
        let taking = async {
            tokio::task::yield_now().await;
            if whole {
                far.write_all(b"hello").await.unwrap();
                body.collect().await.unwrap();
            } else {
                drop(body);
            }
        };
        let waiting = std::future::poll_fn(|cx| wire.poll_body_read(cx));
        let (taken, ()) = tokio::join!(waiting, taking);
        assert_eq!(taken, whole);
    }
}

#[tokio::test]
async fn into_parts_returns_the_unparsed_data() {
    let (wire, mut far) = wire();
    far.write_all(b"GET / HTTP/1.1\r\n\r\nahead").await.unwrap();
    next(&wire);
    let (mut io, first) = Rc::into_inner(wire).unwrap().into_parts();
    assert_eq!(first, "ahead");
    far.write_all(b"more").await.unwrap();
    drop(far);
    let mut rest = String::new();
    io.read_to_string(&mut rest).await.unwrap();
    assert_eq!(rest, "more");
}

/// A stream whose first flush does not complete.
struct SlowFlush(DuplexStream, Rc<std::cell::Cell<u32>>);

impl tokio::io::AsyncRead for SlowFlush {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut tokio::io::ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buf)
    }
}

impl AsyncWrite for SlowFlush {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.1.set(self.1.get() + 1);
        if self.1.get() == 1 {
            Poll::Pending
        } else {
            Poll::Ready(Ok(()))
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

#[tokio::test]
async fn a_100_response_is_flushed_only_once() {
    let (near, _far) = tokio::io::duplex(1024);
    let flushes = Rc::default();
    let io = Io::Layered(Box::new(SlowFlush(near, Rc::clone(&flushes))));
    let wire = Rc::new(Wire::new(io, Rc::default()));
    wire.read_state
        .borrow_mut()
        .buf
        .extend_from_slice(POST.as_bytes());
    let mut body = begin(&wire);
    for want in [1, 2, 2] {
        assert!(Pin::new(&mut body).poll_frame(&mut cx()).is_pending());
        assert_eq!(flushes.get(), want);
    }
}

#[tokio::test]
async fn a_body_above_its_limit_never_ends() {
    let (wire, mut far) = wire();
    far.write_all(format!("{POST}hello").as_bytes())
        .await
        .unwrap();
    let (head, ()) = http::Request::new(()).into_parts();
    let body = crate::client::incoming::Incoming::H1(begin(&wire));
    let mut upload = crate::client::upload::Upload::from_request(&head, body).unwrap();
    assert_eq!(upload.limit(4).unwrap_err().bytes_max, 4);
    let mut body = upload.take();
    for _ in 0..2 {
        assert!(body.frame().await.unwrap().is_err());
        assert!(!body.is_end_stream());
    }
}

#[tokio::test]
async fn a_request_inherits_nothing_from_the_body_before_it() {
    let (wire, mut far) = wire();
    let second = "POST / HTTP/1.1\r\nContent-Length: 1\r\n\r\n";
    far.write_all(format!("{POST}hello{second}").as_bytes())
        .await
        .unwrap();
    begin(&wire).unread().discard();
    assert_eq!(wire.poll_discard_body(&mut 5, &mut cx()), Poll::Ready(true));

    let mut body = begin(&wire);
    assert!(!wire.is_body_unwanted());
    assert!(wire.poll_body_read(&mut cx()).is_pending());
    assert!(Pin::new(&mut body).poll_frame(&mut cx()).is_pending());
    assert_eq!(
        written(&mut far),
        "",
        "this client waits for no 100 response"
    );
}

#[tokio::test]
async fn a_chunked_body_is_discarded_only_if_it_is_valid_and_all_chunks_fit_the_limit() {
    for (chunks, is_discarded) in [
        ("2\r\nab\r\n2\r\ncd\r\n0\r\n\r\n", true),
        ("2\r\nab\r\n3\r\ncde\r\n0\r\n\r\n", false),
        ("2\r\nab\r\nx\r\n", false),
        ("0\r\na : b\r\n\r\n", false),
    ] {
        let (wire, mut far) = wire();
        let request = format!("POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n{chunks}");
        far.write_all(request.as_bytes()).await.unwrap();
        let _body = begin(&wire);
        assert_eq!(
            wire.poll_discard_body(&mut 4, &mut cx()),
            Poll::Ready(is_discarded),
            "{chunks:?}"
        );
    }
}

#[tokio::test]
async fn nobody_waits_for_the_rest_of_an_invalid_body() {
    let (wire, mut far) = wire();
    far.write_all(b"POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\nx")
        .await
        .unwrap();
    let mut body = begin(&wire);
    assert!(body.frame().await.unwrap().is_err());
    assert_eq!(wire.poll_body_read(&mut cx()), Poll::Ready(false));
}

#[tokio::test]
async fn a_client_may_be_sending_unless_its_last_request_is_complete_or_it_has_closed() {
    for (sent, is_sending) in [
        ("GET / HTTP/1.1\r\n\r\n", false),
        ("GET / HTTP/1.1\r\n\r\nG", true),
        ("nonsense\r\n\r\n", true),
        (POST, true),
    ] {
        let (wire, mut far) = wire();
        far.write_all(sent.as_bytes()).await.unwrap();
        if let Poll::Ready(NextRequest::Valid(head)) = wire.poll_next(&LIMITS(), &mut cx()) {
            wire.begin(head.decoder, false);
        }
        assert_eq!(wire.is_sending(), is_sending, "{sent:?}");

        drop(far);
        assert!(wire.poll_next(&LIMITS(), &mut cx()).is_ready());
        assert!(!wire.is_sending(), "{sent:?}");
    }
}

#[tokio::test]
async fn interim_responses_are_queued_up_to_the_limit() {
    let (wire, _far) = wire();
    wire.queue_interims(&vec![b'x'; 64 * 1024 - 1]);
    for heads in ["no", "y", "n"] {
        wire.queue_interims(heads.as_bytes());
    }
    assert!(interims_before_response(&wire).ends_with("xy"));
}

#[tokio::test]
async fn a_status_line_prefix_that_was_sent_early_is_omitted_only_once() {
    const HEAD: &str = "HTTP/1.1 103 \r\n\r\n";
    for (interims, want) in [
        (0, "103 \r\n\r\nHTTP/1.1 103 \r\n\r\n"),
        (1, "103 \r\n\r\nHTTP/1.1 103 \r\n\r\nHTTP/1.1 103 \r\n\r\n"),
    ] {
        let (wire, _far) = wire();
        wire.read_state.borrow_mut().is_status_prefix_sent = true;
        wire.queue_interims(HEAD.repeat(interims).as_bytes());
        let mut out = Vec::new();
        for _ in 0..2 {
            wire.begin_response(&mut out);
            let start = out.len();
            out.extend_from_slice(HEAD.as_bytes());
            wire.continue_response(&mut out, start);
        }
        assert_eq!(String::from_utf8(out).unwrap(), want);
    }
}
