//! Sends and records the HTTP messages of a trial.

use std::{io, net::SocketAddr};

use bytes::Bytes;
use gateway_core::message::forwarded::{X_FORWARDED_FOR, X_FORWARDED_PROTO};
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, header};
use http_body_util::{BodyExt, Collected, Full, Limited};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use model::{api::TrialMessage, credential};
use tokio::net::TcpStream;

/// The placeholder for a credential.
pub(super) const HIDDEN: &str = "(hidden)";
/// The maximum size of a body in a trial, in bytes.
const BODY_BYTES_MAX: usize = 16 << 20;
/// A trial shows at most this many characters of a body.
const SHOWN_CHARS_MAX: usize = 64 << 10;

/// Sends a request to a gateway on this machine, and returns its response.
pub(super) async fn exchange(
    address: SocketAddr,
    mut request: Request<Full<Bytes>>,
    is_tls: bool,
) -> io::Result<Response<Incoming>> {
    if is_tls {
        // The gateway trusts this peer to have terminated TLS.
        request
            .headers_mut()
            .insert(X_FORWARDED_PROTO, HeaderValue::from_static("https"));
    }

    let stream = TcpStream::connect(address).await?;
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream))
        .await
        .map_err(io::Error::other)?;
    // Ends when the response has been read.
    panics::spawn(panics::Operation::Admin, connection);
    sender.send_request(request).await.map_err(io::Error::other)
}

/// Removes the forwarding header entries that the relay gateway will add again. Both gateways see a
/// local client, so the target gets the same headers as from a single gateway.
pub(super) fn strip_forwarding_entries(headers: &mut HeaderMap) {
    for (name, gateway_entry) in [(X_FORWARDED_FOR, "127.0.0.1"), (header::VIA, "1.1 phalanx")] {
        let lines = headers
            .get_all(&name)
            .iter()
            .filter_map(|line| line.to_str().ok());
        let mut entries: Vec<&str> = lines
            .flat_map(|line| line.split(','))
            .map(str::trim)
            .collect();
        entries.pop_if(|last| *last == gateway_entry);
        match base::header_value::from_text(entries.join(", ")) {
            Ok(value) if !value.is_empty() => {
                headers.insert(name, value);
            }
            _ => {
                headers.remove(name);
            }
        }
    }
}

/// Reads a body.
pub(super) async fn read(body: Incoming) -> io::Result<Bytes> {
    collect(body).await.map(Collected::to_bytes)
}

/// Reads a body and its trailers.
pub(super) async fn collect(body: Incoming) -> io::Result<Collected<Bytes>> {
    Limited::new(body, BODY_BYTES_MAX)
        .collect()
        .await
        .map_err(|_| {
            io::Error::other("a body is incomplete, or has more than the 16 MiB of a trial")
        })
}

/// Reads a response and records it.
pub(super) async fn record_response(response: Response<Incoming>) -> io::Result<TrialMessage> {
    let (head, body) = response.into_parts();
    let body = read(body).await?;
    Ok(TrialMessage {
        status: Some(head.status.as_u16()),
        ..record(&head.headers, &body)
    })
}

/// Records a message. Credentials are hidden.
pub(super) fn record(headers: &HeaderMap, body: &Bytes) -> TrialMessage {
    let record_header = |(name, value): (&HeaderName, &HeaderValue)| {
        let value = if credential::is_credential(name.as_str()) {
            HIDDEN.into()
        } else {
            String::from_utf8_lossy(value.as_bytes()).into_owned()
        };
        (name.to_string(), value)
    };

    // Binary bodies are not shown. A gRPC message can be valid UTF-8, but it begins with a zero
    // byte.
    let text = match std::str::from_utf8(body) {
        Ok(text) if !text.contains('\0') => text.chars().take(SHOWN_CHARS_MAX).collect(),
        _ => String::new(),
    };
    TrialMessage {
        status: None,
        headers: headers.iter().map(record_header).collect(),
        body: text,
        body_bytes: body.len() as u64,
    }
}
