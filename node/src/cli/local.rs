//! A client for the local socket of a node, for other commands of `gwnode`.

use std::{path::Path, time::Duration};

use anyhow::{Context, bail};
use bytes::Bytes;
use http::{Method, Request, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper_util::rt::TokioIo;
use model::api::{self, CommonParameters, Operation, Problem, RequestBody};
use serde::de::DeserializeOwned;
use tokio::net::UnixStream;

const TIMEOUT: Duration = Duration::from_secs(30);

/// Sends a request to the node with this data directory. Returns an error if the node rejects the
/// request.
pub(crate) async fn ask<O: Operation<Response: DeserializeOwned>>(
    data: &Path,
    operation: &O,
    body: &O::Body,
    common: &CommonParameters,
) -> anyhow::Result<O::Response> {
    let target = api::request_target(operation, common);
    let asking = send(
        data,
        O::declaration().method,
        &target,
        body.write().unwrap_or_default(),
    );
    let (status, body) = tokio::time::timeout(TIMEOUT, asking)
        .await
        .context("no answer within 30 s")??;
    if !status.is_success() {
        match serde_json::from_slice::<Problem>(&body) {
            Ok(problem) => bail!("{}: {}", problem.code, problem.detail),
            Err(_) => bail!("{status}"),
        }
    }
    Ok(serde_json::from_slice(&body)?)
}

async fn send(
    data: &Path,
    method: Method,
    path: &str,
    body: Vec<u8>,
) -> anyhow::Result<(StatusCode, Bytes)> {
    let socket = data.join(crate::os::data_dir::SOCKET_FILE);
    let stream = UnixStream::connect(&socket)
        .await
        .with_context(|| format!("connect to {}", socket.display()))?;
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    let request = Request::builder()
        .method(method)
        .uri(path)
        .header("host", "localhost")
        .header("content-type", "application/json")
        .body(Full::new(Bytes::from(body)))?;
    let exchange = async move {
        let response = sender.send_request(request).await?;
        let status = response.status();
        anyhow::Ok((status, response.into_body().collect().await?.to_bytes()))
    };

    // The connection ends when the exchange drops the sender.
    let (answered, _) = tokio::join!(exchange, connection);
    answered
}
