//! Sends one HTTP request to an authority for any member, so that an order needs only one node that
//! reaches the authority. The requests are signed already, so the node needs no key.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, SystemTime},
};

use anyhow::{Context, anyhow};
use bytes::Bytes;
use http::{HeaderMap, Request, Response};
use http_body::Body;
use http_body_util::{BodyExt, Full, Limited};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::{
    client::legacy::{
        self,
        connect::{HttpConnector, proxy::Tunnel},
    },
    rt::{TokioExecutor, TokioTimer},
};
use model::orders::WAIT_MAX_S;
use parking_lot::{Mutex, MutexGuard};
use rustls::{ClientConfig, RootCertStore, crypto::aws_lc_rs};
use rustls_pki_types::{CertificateDer, pem::PemObject};
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;

use crate::{
    cluster::questions::{Question, Responders},
    settings::HttpProxy,
};

/// How long the authority may take to answer a request.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// How long connecting to the authority or the proxy may take.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long an unused connection stays open.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum size of a response, in bytes. An order with 100 hosts has about 40 KiB.
const RESPONSE_BYTES_MAX: usize = 256 << 10;
/// The maximum number of cached clients.
const CLIENTS_MAX: usize = 16;
/// The maximum number of concurrent requests. The leader has up to 64 at one authority.
const REQUESTS_MAX: usize = 256;
/// The headers that ACME needs in either direction, besides `Retry-After`.
const HEADERS: [&str; 4] = ["content-type", "user-agent", "location", "replay-nonce"];

/// Asks a node to send a request to an authority.
#[derive(Serialize, Deserialize)]
pub(super) struct AcmeRequest {
    /// The CA certificate of the authority's server, if it is not publicly trusted.
    pub(super) ca: Option<String>,
    pub(super) method: String,
    pub(super) uri: String,
    pub(super) headers: Vec<(String, String)>,
    pub(super) body: String,
}

/// The response of an authority.
#[derive(Serialize, Deserialize)]
pub(super) struct AcmeResponse {
    pub(super) status: u16,
    pub(super) headers: Vec<(String, String)>,
    /// `Retry-After`, in seconds from now.
    pub(super) retry_after_s: Option<u64>,
    pub(super) body: String,
}

impl Question for AcmeRequest {
    const NAME: &'static str = "acme_request";
    type Answer = AcmeResponse;
}

/// Adds the responder for [`AcmeRequest`].
pub(super) fn add_responder(responders: &mut Responders, proxy: Option<HttpProxy>) {
    let relay = Arc::new(Relay { proxy, clients: Mutex::default(), permits: Semaphore::new(REQUESTS_MAX) });
    responders.add(&relay, |relay, request: AcmeRequest| async move {
        let ca = request.ca.clone();
        relay.send(request).await.map_err(|error| {
            // The next client reads the system's CAs again, which may have been the cause.
            relay.clients().remove(&ca);
            format!("{error:#}")
        })
    });
}

/// Returns the headers that ACME needs.
pub(super) fn select_headers(headers: &HeaderMap) -> Vec<(String, String)> {
    let read = |name: &str| Some((name.to_owned(), headers.get(name)?.to_str().ok()?.to_owned()));
    HEADERS.into_iter().filter_map(read).collect()
}

/// An HTTP/1.1 client. With HTTP/2, one stalled connection would hold up all orders.
#[derive(Clone)]
enum Client {
    Direct(legacy::Client<HttpsConnector<HttpConnector>, Full<Bytes>>),
    Proxied(legacy::Client<HttpsConnector<Tunnel<HttpConnector>>, Full<Bytes>>),
}

struct Relay {
    proxy: Option<HttpProxy>,
    /// The clients, by the CA certificate that they trust.
    clients: Mutex<BTreeMap<Option<String>, Client>>,
    /// Limits the connections and the memory that other members can make this node use.
    permits: Semaphore,
}

impl Relay {
    fn clients(&self) -> MutexGuard<'_, BTreeMap<Option<String>, Client>> {
        self.clients.lock()
    }

    async fn send(&self, request: AcmeRequest) -> anyhow::Result<AcmeResponse> {
        let _permit = self.permits.try_acquire().context("this node is sending too many ACME requests")?;
        let AcmeRequest { ca, method, uri, headers, body } = request;
        let mut request = Request::builder().method(method.as_str()).uri(uri);
        for (name, value) in headers {
            request = request.header(name, value);
        }
        let request = request.body(Full::new(Bytes::from(body)))?;
        let (sending, step) = match self.client(ca)? {
            Client::Direct(client) => (client.request(request), "reach the authority"),
            Client::Proxied(client) => (client.request(request), "reach the authority through acme_proxy"),
        };
        let exchange = async { read(sending.await.context(step)?).await };
        let answered = tokio::time::timeout(REQUEST_TIMEOUT, exchange).await;
        answered.map_err(|_| anyhow!("{step}: no answer within {REQUEST_TIMEOUT:?}"))?
    }

    fn client(&self, ca: Option<String>) -> anyhow::Result<Client> {
        let mut clients = self.clients();
        if let Some(client) = clients.get(&ca) {
            return Ok(client.clone());
        }
        let client = self.new_client(ca.as_deref())?;
        if clients.len() >= CLIENTS_MAX {
            clients.clear();
        }
        clients.insert(ca, client.clone());
        Ok(client)
    }

    fn new_client(&self, ca: Option<&str>) -> anyhow::Result<Client> {
        let tls = match ca {
            None => HttpsConnectorBuilder::new()
                .with_provider_and_platform_verifier(aws_lc_rs::default_provider())?,
            Some(pem) => {
                let mut roots = RootCertStore::empty();
                roots.add(CertificateDer::from_pem_slice(pem.as_bytes())?)?;
                let config = ClientConfig::builder().with_root_certificates(roots).with_no_client_auth();
                HttpsConnectorBuilder::new().with_tls_config(config)
            }
        };
        let tls = tls.https_only().enable_http1();
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
        let mut builder = legacy::Client::builder(TokioExecutor::new());
        builder.pool_timer(TokioTimer::new()).pool_idle_timeout(IDLE_TIMEOUT);
        let Some(proxy) = &self.proxy else {
            return Ok(Client::Direct(builder.build(tls.wrap_connector(tcp))));
        };
        let mut tunnel = Tunnel::new(proxy.uri.clone(), tcp);
        if let Some(authorization) = &proxy.authorization {
            tunnel = tunnel.with_auth(authorization.clone());
        }
        Ok(Client::Proxied(builder.build(tls.wrap_connector(tunnel))))
    }
}

async fn read<B>(response: Response<B>) -> anyhow::Result<AcmeResponse>
where
    B: Body<Data = Bytes>,
    B::Error: std::error::Error + Send + Sync + 'static,
{
    let (head, body) = response.into_parts();
    let body = Limited::new(body, RESPONSE_BYTES_MAX).collect().await;
    let body = body.map_err(|error| anyhow!("read the response of the authority: {error}"))?.to_bytes();
    let retry_after = gateway::retry_after(&head.headers, SystemTime::now());
    Ok(AcmeResponse {
        status: head.status.as_u16(),
        headers: select_headers(&head.headers),
        retry_after_s: retry_after.map(|wait| wait.as_secs().min(WAIT_MAX_S)),
        body: String::from_utf8_lossy(&body).into_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_size_of_a_response_and_its_wait_are_limited() {
        for (bytes, expected) in [(RESPONSE_BYTES_MAX, Some(WAIT_MAX_S)), (RESPONSE_BYTES_MAX + 1, None)] {
            let response = Response::builder().header("retry-after", u64::MAX);
            let response = response.body(Full::new(Bytes::from(vec![b' '; bytes]))).unwrap();
            assert_eq!(read(response).await.ok().and_then(|response| response.retry_after_s), expected);
        }
    }
}
