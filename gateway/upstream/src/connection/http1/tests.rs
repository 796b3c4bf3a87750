//! Tests of exchanges with HTTP/1.1 targets: the framing of requests, the limits for responses, and
//! when a connection may be used again.

use futures::task::noop_waker_ref;
use gateway_core::support::socket::Socket;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};

use super::*;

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

        let quiet = std::future::poll_fn(|cx| {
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
