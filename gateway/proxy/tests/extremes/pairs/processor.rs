//! An external processor that authenticates: it replaces the token of Alice or Bob by `x-user`. It
//! changes nothing else.

use std::net::SocketAddr;

use bytes::Bytes;
use h2::{RecvStream, server::SendResponse};
use http::{HeaderMap, HeaderValue, Response};
use tokio::net::TcpListener;

use crate::rig;

/// The number of the field `request_headers` in `ProcessingRequest`.
const REQUEST_HEADERS: u8 = 2;

pub(super) async fn start() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let _ = stream.set_nodelay(true);
            tokio::spawn(async move {
                let Ok(mut connection) = h2::server::handshake(stream).await else {
                    return;
                };
                while let Some(Ok((request, respond))) = connection.accept().await {
                    tokio::spawn(answer_all(request.into_body(), respond));
                }
            });
        }
    });
    address
}

async fn answer_all(
    mut input: RecvStream,
    mut respond: SendResponse<Bytes>,
) -> Result<(), h2::Error> {
    let mut output = respond.send_response(Response::new(()), false)?;
    let mut buffer = Vec::<u8>::new();
    while let Some(chunk) = input.data().await.transpose()? {
        input.flow_control().release_capacity(chunk.len())?;
        buffer.extend_from_slice(&chunk);
        while let Some(&[_, a, b, c, d, key]) = buffer.first_chunk::<6>() {
            let end = 5 + usize::try_from(u32::from_be_bytes([a, b, c, d])).unwrap();
            if buffer.len() < end {
                break;
            }

            let kind = key >> 3;
            let message = buffer.drain(..end).collect::<Vec<u8>>();
            let changes = if kind == REQUEST_HEADERS {
                authenticate(&message)
            } else {
                Vec::new()
            };

            // An answer's field number is its message's field number minus one.
            let answer = field(kind - 1, field(1, changes));
            let head = [0, 0, 0, 0, u8::try_from(answer.len()).unwrap()];
            output.send_data(Bytes::from([&head[..], &answer[..]].concat()), false)?;
        }
    }

    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", HeaderValue::from_static("0"));
    output.send_trailers(trailers)
}

/// Returns the `CommonResponse` for a message with the headers of a request.
fn authenticate(message: &[u8]) -> Vec<u8> {
    let text = String::from_utf8_lossy(message);
    let Some(user) = ["alice", "bob"]
        .into_iter()
        .find(|user| text.contains(&rig::token(user)))
    else {
        return Vec::new();
    };
    let set = field(1, field(1, [field(1, "x-user"), field(3, user)].concat()));
    field(2, [set, field(2, "authorization")].concat())
}

/// Encodes a field of Protocol Buffers with less than 128 bytes.
fn field(number: u8, content: impl AsRef<[u8]>) -> Vec<u8> {
    let content = content.as_ref();
    [
        &[(number << 3) | 2, u8::try_from(content.len()).unwrap()][..],
        content,
    ]
    .concat()
}
