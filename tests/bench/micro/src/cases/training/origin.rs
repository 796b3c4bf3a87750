//! An HTTP/1.1 and an HTTP/2 origin, which run on a separate thread.

use std::{convert::Infallible, net::SocketAddr};

use bytes::Bytes;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::{
    body::Incoming,
    server::conn::{http1, http2},
    service::service_fn,
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::TcpListener;

/// The length of a response body, except for `/large`.
const BODY_BYTES: usize = 1024;

/// Reads the whole request, and responds.
async fn answer(request: Request<Incoming>) -> Result<Response<Full<Bytes>>, Infallible> {
    let (head, body) = request.into_parts();
    // If the request is incomplete, the client has disconnected.
    let _ = body.collect().await;
    let bytes = if head.uri.path() == "/large" {
        super::BODY.len()
    } else {
        BODY_BYTES
    };
    let mut response = Response::new(Full::new(Bytes::from_static(super::BODY).slice(..bytes)));
    if head.uri.path() == super::MISSING {
        *response.status_mut() = StatusCode::NOT_FOUND;
    }

    let headers = [
        ("content-type", "text/html; charset=utf-8"),
        ("server", "origin"),
        ("cache-control", "max-age=60"),
        ("etag", "\"0123456789\""),
    ];
    for (name, value) in headers {
        response
            .headers_mut()
            .insert(name, http::HeaderValue::from_static(value));
    }
    Ok(response)
}

/// Starts both origins and returns their addresses. They run until the process exits.
pub(super) fn start() -> [SocketAddr; 2] {
    let listeners =
        [(); 2].map(|()| std::net::TcpListener::bind("127.0.0.1:0").expect("loopback has ports"));
    let addresses = listeners
        .each_ref()
        .map(|listener| listener.local_addr().expect("the socket is bound"));
    let serving = async move {
        let [first, second] = listeners.map(|listener| {
            listener
                .set_nonblocking(true)
                .expect("configure the socket");
            TcpListener::from_std(listener).expect("the runtime is active")
        });
        tokio::join!(serve(first, false), serve(second, true));
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a runtime");
    std::thread::spawn(move || runtime.block_on(serving));
    addresses
}

async fn serve(listener: TcpListener, is_http2: bool) {
    while let Ok((stream, _)) = listener.accept().await {
        stream.set_nodelay(true).expect("configure the socket");
        tokio::spawn(async move {
            let io = TokioIo::new(stream);
            let service = service_fn(answer);
            // Errors are ignored here, because the node reports failed connections.
            if is_http2 {
                let _ = http2::Builder::new(TokioExecutor::new())
                    .serve_connection(io, service)
                    .await;
            } else {
                let _ = http1::Builder::new().serve_connection(io, service).await;
            }
        });
    }
}
