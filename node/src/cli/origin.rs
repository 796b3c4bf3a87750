//! A small origin server for trying the gateway. It answers with its name and a description of the
//! request.

use std::{convert::Infallible, future::ready, net::SocketAddr, time::Duration};

use anyhow::Context;
use http::{Request, Response, header};
use http_body_util::Full;
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use serde_json::{Map, Value, json};
use tokio::net::{TcpListener, TcpStream};

/// Binds the address for [`serve`].
pub(crate) async fn bind(listen: SocketAddr) -> anyhow::Result<TcpListener> {
    TcpListener::bind(listen)
        .await
        .with_context(|| format!("listen for requests on {listen}"))
}

/// Answers all requests on this listener. Never returns.
pub(crate) async fn serve(name: String, listener: TcpListener) {
    loop {
        let stream = accept(&listener).await;
        let name = name.clone();
        let service =
            service_fn(move |request| ready(Ok::<_, Infallible>(answer(&name, &request))));
        // Errors only mean that the client closed the connection.
        tokio::spawn(
            http1::Builder::new()
                .timer(TokioTimer::new())
                .serve_connection(stream, service),
        );
    }
}

/// Waits for the next connection.
pub(super) async fn accept(listener: &TcpListener) -> TokioIo<TcpStream> {
    loop {
        match listener.accept().await {
            Ok((stream, _)) => return TokioIo::new(stream),
            // Most likely there are no file descriptors left.
            Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
        }
    }
}

fn answer(name: &str, request: &Request<Incoming>) -> Response<Full<bytes::Bytes>> {
    let mut headers = Map::new();
    for (name, value) in request.headers() {
        let text = String::from_utf8_lossy(value.as_bytes());
        headers.insert(name.to_string(), Value::from(text));
    }
    let body = json!({
        "origin": name,
        "method": request.method().as_str(),
        "target": request.uri().to_string(),
        "headers": headers,
    });

    let mut response = Response::new(Full::from(format!("{body:#}\n")));
    let content_type = header::HeaderValue::from_static("application/json");
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, content_type);
    response
}
