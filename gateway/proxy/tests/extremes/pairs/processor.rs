//! An external processor that answers each message without changes.

use std::net::SocketAddr;

use bytes::Bytes;
use h2::{RecvStream, server::SendResponse};
use http::{HeaderMap, HeaderValue, Response};
use tokio::net::TcpListener;

pub(super) async fn start() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let _ = stream.set_nodelay(true);
            tokio::spawn(async move {
                let Ok(mut connection) = h2::server::handshake(stream).await else { return };
                while let Some(Ok((request, respond))) = connection.accept().await {
                    tokio::spawn(answer_all(request.into_body(), respond));
                }
            });
        }
    });
    address
}

async fn answer_all(mut input: RecvStream, mut respond: SendResponse<Bytes>) -> Result<(), h2::Error> {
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
            buffer.drain(..end);
            // An empty answer, whose field number is the message's number minus one.
            output.send_data(Bytes::from(vec![0, 0, 0, 0, 2, key - (1 << 3), 0]), false)?;
        }
    }
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", HeaderValue::from_static("0"));
    output.send_trailers(trailers)
}
