//! Tests of exchanges with HTTP/1.1 targets: the framing of requests, the limits for responses, and
//! when a connection may be used again.

use std::future::poll_fn;

use futures::{FutureExt, task::noop_waker_ref};
use gateway_core::{
    client::{
        incoming::Incoming,
        upload::Upload,
        wire::{NextRequest, Wire},
    },
    support::{limits::Limits, socket::Socket},
};
use http_body_util::BodyExt;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, DuplexStream},
    net::{TcpListener, TcpStream},
};

use super::*;
use crate::connection::pool::Pools;

const EMPTY_OK: &str = "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n";

/// Returns an exchange for this request, and the target's end of its connection.
fn begin(request: Request<RequestBody>) -> (Box<Exchange>, DuplexStream) {
    let (near, target) = tokio::io::duplex(1024);
    let io = Io::Layered(Box::new(near));
    let connection = Http1Connection::new(io, None, None, Duration::from_secs(3_600));
    (
        Exchange::new(connection, Box::new(request), "a", false),
        target,
    )
}

fn send(peer: &mut DuplexStream, text: &str) {
    peer.write_all(text.as_bytes())
        .now_or_never()
        .unwrap()
        .unwrap();
}

/// Reads the heads that have arrived, up to the final one.
fn final_head(exchange: &mut Exchange, bytes_max: usize) -> Result<Head, ExchangeError> {
    loop {
        let head = poll_fn(|cx| exchange.poll_head(bytes_max, cx))
            .now_or_never()
            .unwrap()?;
        if !head.is_interim() {
            return Ok(head);
        }
    }
}

/// Lets the target send this response. Returns its body, and the target's end of the connection.
fn respond(request: Request<RequestBody>, response: &str) -> (ResponseBytes, DuplexStream) {
    let (mut exchange, mut target) = begin(request);
    send(&mut target, response);
    let head = final_head(&mut exchange, 1024).unwrap();
    let pool = Pools::new(&Limits::default()).get(1, 1);
    (
        ResponseBytes::new(exchange, head.decoder, head.keep_alive, pool),
        target,
    )
}

/// Returns a request whose body lacks its last two bytes, and the client that can send them.
fn unfinished_request() -> (Request<RequestBody>, DuplexStream) {
    let (near, mut client) = tokio::io::duplex(1024);
    send(
        &mut client,
        "POST / HTTP/1.1\r\nContent-Length: 4\r\n\r\nab",
    );
    let wire = Rc::new(Wire::new(Io::Layered(Box::new(near)), Rc::default()));
    let next = poll_fn(|cx| wire.poll_next(&Limits::default(), cx)).now_or_never();
    let Some(NextRequest::Valid(head)) = next else {
        panic!("the request is not valid");
    };

    let body = Incoming::H1(wire.begin(head.decoder, false).unwrap());
    let body = Upload::from_request(&head.parts, body).unwrap().take();
    (Request::from_parts(*head.parts, body), client)
}

#[tokio::test]
async fn unexpected_data_is_noticed_even_if_the_task_has_used_up_its_budget() {
    for layered in [false, true] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap())
            .await
            .unwrap();
        let (mut target, _) = listener.accept().await.unwrap();
        target.write_all(b"unasked").await.unwrap();
        client.readable().await.unwrap();

        let io = if layered {
            Io::Layered(Box::new(client))
        } else {
            Io::Tcp(Socket::new(client))
        };
        let connection = Http1Connection::new(io, None, None, Duration::ZERO);
        let (sender, mut receiver) = tokio::sync::mpsc::unbounded_channel();
        for number in 0..10_000 {
            sender.send(number).unwrap();
        }

        let quiet = poll_fn(|cx| {
            // Uses up the task's cooperative budget, so that tokio reports all sockets as
            // pending.
            while receiver.poll_recv(cx).is_ready() {}
            Poll::Ready(connection.is_quiet())
        });
        assert!(!quiet.await, "{layered}");
    }
}

#[tokio::test]
async fn an_idle_connection_is_closed_before_its_target_does_it() {
    for (header, idle_ms_max) in [
        (None, 30_000),
        (Some("timeout=5"), 4_000),
        (Some("max=100, Timeout = 1"), 500),
        (Some("timeout=600"), 30_000),
        (Some("timeout=soon"), 30_000),
        (Some("max=5"), 30_000),
        (Some("timeout=0"), 0),
    ] {
        let (client, _target) = tokio::io::duplex(64);
        let keep_alive = Duration::from_secs(30);
        let mut connection =
            Http1Connection::new(Io::Layered(Box::new(client)), None, None, keep_alive);
        let mut headers = HeaderMap::new();
        if let Some(value) = header {
            headers.insert("keep-alive", value.parse().unwrap());
        }
        connection.read_keep_alive(&headers);
        assert_eq!(connection.idle_ms_max, idle_ms_max, "{header:?}");
    }
}

#[tokio::test]
async fn a_request_without_a_body_has_the_right_content_length() {
    for (method, content_length, want) in [
        (Method::GET, None, ""),
        (Method::GET, Some("0"), "content-length: 0\r\n"),
        (Method::GET, Some("5"), "content-length: 0\r\n"),
        (Method::HEAD, None, ""),
        (Method::DELETE, None, ""),
        (Method::OPTIONS, None, ""),
        (Method::TRACE, None, ""),
        (Method::POST, None, "content-length: 0\r\n"),
        (
            Method::from_bytes(b"PROPFIND").unwrap(),
            None,
            "content-length: 0\r\n",
        ),
    ] {
        let (client, mut target) = tokio::io::duplex(1024);
        let mut request = Request::new(RequestBody::Empty);
        request.method_mut().clone_from(&method);
        if let Some(content_length) = content_length {
            request
                .headers_mut()
                .insert(header::CONTENT_LENGTH, content_length.parse().unwrap());
        }

        let connection =
            Http1Connection::new(Io::Layered(Box::new(client)), None, None, Duration::ZERO);
        let mut exchange = Exchange::new(connection, Box::new(request), "a:1", false);
        let mut cx = Context::from_waker(noop_waker_ref());
        assert!(exchange.poll_head(1024, &mut cx).is_pending());

        drop(exchange);
        let mut text = String::new();
        target.read_to_string(&mut text).await.unwrap();
        assert_eq!(
            text,
            format!("{method} / HTTP/1.1\r\nhost: a:1\r\n{want}\r\n")
        );
    }
}

#[test]
fn the_length_of_a_request_is_that_of_its_body_and_not_that_of_its_header() {
    let mut request = Request::new(RequestBody::Full(Some(Bytes::from_static(b"abc"))));
    assert_eq!(choose_framing(&request), Framing::Chunked);
    request
        .headers_mut()
        .insert(header::CONTENT_LENGTH, 9.into());
    assert_eq!(choose_framing(&request), Framing::Length(3));
}

#[test]
fn a_connection_is_reused_only_after_exactly_one_complete_response() {
    for (rest, is_reused) in [
        ("Content-Length: 0\r\n\r\n", true),
        ("Content-Length: 0\r\n\r\n!", false),
        ("Content-Length: 2\r\n\r\nok", true),
        ("Content-Length: 2\r\n\r\no", false),
        ("Content-Length: 2\r\n\r\nok!", false),
        ("Content-Length: 2\r\nConnection: close\r\n\r\nok", false),
        ("Content-Length : 2\r\n\r\nok", false),
        ("Transfer-Encoding: chunked\r\n\r\n0\r\na: b\r\n\r\n", true),
        ("Transfer-Encoding: chunked\r\n\r\n0\r\na: b\r\n", false),
        (
            "Transfer-Encoding: chunked\r\n\r\n0\r\na : b\r\n\r\n",
            false,
        ),
        ("Transfer-Encoding: chunked\r\n\r\n0\r\n\r\n!", false),
        ("\r\nok", false),
    ] {
        let response = format!("HTTP/1.1 200 OK\r\n{rest}");
        let (mut body, _target) = respond(Request::new(RequestBody::Empty), &response);
        // Also reads after an error.
        for _ in 0..3 {
            body.frame().now_or_never();
        }
        assert_eq!(body.pool.take(None).is_some(), is_reused, "{rest:?}");
    }
}

#[test]
fn a_connection_is_reused_or_upgraded_only_after_the_whole_request_was_sent() {
    let mut cx = Context::from_waker(noop_waker_ref());
    for (rest, closes, is_sent) in [("cd", false, true), ("c", false, false), ("c", true, false)] {
        for response in [EMPTY_OK, "HTTP/1.1 101 Switching Protocols\r\n\r\n"] {
            let (request, mut client) = unfinished_request();
            let (mut body, _target) = respond(request, response);
            send(&mut client, rest);
            if closes {
                drop(client);
            }
            assert_eq!(body.poll_upload(&mut cx).is_ready(), is_sent || closes);

            let is_usable = if response == EMPTY_OK {
                body.pool.take(None).is_some()
            } else {
                body.into_tunnel().is_some()
            };
            assert_eq!(is_usable, is_sent, "{rest} {closes} {response:?}");
        }
    }
}

#[test]
fn a_target_that_has_not_taken_the_whole_request_gets_no_tunnel() {
    let (request, mut client) = unfinished_request();
    let (mut body, target) = respond(request, "HTTP/1.1 101 Switching Protocols\r\n\r\n");
    drop(target);
    send(&mut client, "cd");
    assert!(poll_fn(|cx| body.poll_upload(cx)).now_or_never().is_some());
    assert!(body.into_tunnel().is_none());
}

#[test]
fn a_body_that_breaks_off_never_ends_unless_the_close_marks_its_end() {
    for (rest, is_complete) in [
        ("\r\nok", true),
        ("Content-Length: 3\r\n\r\nok", false),
        ("Transfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n", false),
        (
            "Transfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\na : b\r\n\r\n",
            false,
        ),
    ] {
        let response = format!("HTTP/1.1 200 OK\r\n{rest}");
        let (mut body, target) = respond(Request::new(RequestBody::Empty), &response);
        drop(target);
        assert!(matches!(body.frame().now_or_never(), Some(Some(Ok(_)))));
        assert!(!body.is_end_stream(), "{rest:?}");
        for _ in 0..2 {
            let frame = body.frame().now_or_never().unwrap();
            assert_eq!(frame.is_none(), is_complete, "{rest:?}");
            assert_eq!(body.is_end_stream(), is_complete, "{rest:?}");
        }
    }
}

#[test]
fn interim_responses_may_reach_their_limits_but_not_exceed_them() {
    const INTERIM: &str = "HTTP/1.1 103 Early Hints\r\n\r\n";
    for (count, bytes_max, want) in [
        (16, 1024, None),
        (17, 1024, Some(ParseError::HeadersTooMany)),
        (3, 3 * INTERIM.len(), None),
        (3, 3 * INTERIM.len() - 1, Some(ParseError::HeadTooLarge)),
    ] {
        let (mut exchange, mut target) = begin(Request::new(RequestBody::Empty));
        send(&mut target, &format!("{}{EMPTY_OK}", INTERIM.repeat(count)));
        let error = match final_head(&mut exchange, bytes_max) {
            Ok(_) => None,
            Err(ExchangeError::InvalidResponse(error)) => Some(error),
            Err(error) => panic!("{error}"),
        };
        assert_eq!(error, want, "{count} {bytes_max}");
    }
}

#[test]
fn a_request_is_unsent_only_if_no_byte_was_written_and_its_body_was_not_read() {
    let (unfinished, _client) = unfinished_request();
    for (request, is_target_open, is_unsent) in [
        (Request::new(RequestBody::Empty), false, true),
        (Request::new(RequestBody::Empty), true, false),
        (unfinished, false, false),
    ] {
        let (mut exchange, target) = begin(request);
        if !is_target_open {
            drop(target);
        }
        let head = poll_fn(|cx| exchange.poll_head(1024, cx)).now_or_never();
        assert_eq!(
            matches!(head, Some(Err(ExchangeError::Io(_)))),
            !is_target_open
        );
        assert_eq!(exchange.into_request().1, is_unsent, "{is_target_open}");
    }
}
