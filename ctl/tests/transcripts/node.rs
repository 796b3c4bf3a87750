//! A scripted node: it records the requests on its socket, and sends fixed responses.

use std::{
    io::{BufRead, BufReader, Read, Write},
    os::unix::net::{UnixListener, UnixStream},
    path::Path,
    sync::atomic::{AtomicBool, Ordering},
    thread,
};

/// Serves the socket while `client` runs. Returns the client's result and its requests.
pub(crate) fn serve_during<T>(
    socket: &Path,
    expected: &[&str],
    responses: &[&str],
    client: impl FnOnce() -> T,
) -> (T, Vec<String>) {
    let responses: Vec<String> = responses.iter().copied().map(format_response).collect();
    let listener = UnixListener::bind(socket).expect("bind the socket");
    let is_done = AtomicBool::new(false);

    let serve = || {
        let mut requests = Vec::new();
        loop {
            let (mut stream, _) = listener.accept().expect("accept a connection");
            if is_done.load(Ordering::SeqCst) {
                return requests;
            }
            let Some(request) = read_request(&stream) else {
                continue;
            };

            // gwctl also reads the status during slow writes, and for the names in its messages.
            let is_status = request.split('?').next() == Some("GET /v1/cluster");
            if is_status && expected.get(requests.len()) != Some(&request.as_str()) {
                continue;
            }
            if let Some(response) = responses.get(requests.len()) {
                let _ = stream.write_all(response.as_bytes());
            }
            requests.push(request);
        }
    };

    thread::scope(|scope| {
        let server = scope.spawn(serve);
        let result = client();
        is_done.store(true, Ordering::SeqCst);
        // Wakes the server.
        let _ = UnixStream::connect(socket);
        (result, server.join().expect("the server does not panic"))
    })
}

/// Returns the method, the target, the preconditions and the body of a request, in one line.
fn read_request(stream: &UnixStream) -> Option<String> {
    let mut reader = BufReader::new(stream);
    let mut lines = reader.by_ref().lines().map_while(Result::ok);
    let mut request = lines.next()?.strip_suffix(" HTTP/1.1")?.to_owned();

    let mut length = 0;
    let mut has_idempotency_key = false;
    let mut is_compressed = false;
    for line in lines.take_while(|line| !line.is_empty()) {
        match line.split_once(": ")? {
            ("content-length", value) => length = value.parse().ok()?,
            ("content-encoding", "zstd") => is_compressed = true,
            ("idempotency-key", _) => has_idempotency_key = true,
            ("if-match" | "if-none-match", _) => request += &format!(" {line}"),
            _ => {}
        }
    }
    if !request.starts_with("GET ") && !has_idempotency_key {
        request += " (no idempotency key)";
    }

    if is_compressed {
        let body = zstd::decode_all(reader.take(length)).ok()?;
        request += &format!(" zstd {}", String::from_utf8(body).ok()?);
    } else if length > 0 {
        request.push(' ');
        reader.take(length).read_to_string(&mut request).ok()?;
    }
    Some(request)
}

fn format_response(name: &str) -> String {
    if name == "truncated" {
        return "HTTP/1.1 200 \r\ncontent-length: 9\r\n\r\n{".to_owned();
    }

    let (_, response) = include_str!("responses.txt")
        .lines()
        .filter_map(|line| line.split_once(' '))
        .find(|(known, _)| *known == name)
        .unwrap_or_else(|| panic!("responses.txt has no response `{name}`"));
    let (status, body) = response.split_once(' ').unwrap_or((response, ""));
    let body = crate::fill_in_chunks(body);
    let length = body.len();
    format!("HTTP/1.1 {status} \r\ncontent-length: {length}\r\n\r\n{body}")
}
