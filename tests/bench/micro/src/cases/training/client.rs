//! Clients for HTTP/1.1 and HTTP/2, with and without TLS.

use std::{cell::Cell, net::SocketAddr, sync::Arc};

use bytes::Bytes;
use futures::future::join_all;
use http::{HeaderName, HeaderValue, Request, StatusCode, header};
use http_body_util::{BodyExt, Full};
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::{ClientConfig, RootCertStore, client::Resumption};
use rustls_pki_types::{CertificateDer, ServerName};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
};
use tokio_rustls::TlsConnector;

use super::Workload;

pub(super) const HOST: &str = "traffic.example";

/// The protocol of a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ClientProtocol {
    /// HTTP/1.1.
    Plain,
    /// HTTP/1.1 with a new connection for each request.
    PlainOnce,
    /// HTTP/1.1 over TLS.
    Tls,
    /// HTTP/1.1 over TLS, with a new connection for each request.
    TlsOnce,
    /// HTTP/2 over TLS.
    Http2,
}

/// An open connection.
enum Client {
    Http1(http1::SendRequest<Full<Bytes>>),
    Http2(http2::SendRequest<Full<Bytes>>),
}

/// The addresses of the node, and the TLS settings of the clients.
pub(super) struct Clients {
    plain: SocketAddr,
    tls: SocketAddr,
    connector: TlsConnector,
    connector_http2: TlsConnector,
}

impl Clients {
    pub(super) fn new(
        plain: SocketAddr,
        tls: SocketAddr,
        trusted: CertificateDer<'static>,
    ) -> Self {
        let mut roots = RootCertStore::empty();
        roots.add(trusted).expect("a valid certificate");
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let config =
            ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let mut config = config
            .expect("versions")
            .with_root_certificates(roots)
            .with_no_client_auth();
        config.resumption = Resumption::disabled();

        let connector = TlsConnector::from(Arc::new(config.clone()));
        config.alpn_protocols = vec![b"h2".to_vec()];
        Self {
            plain,
            tls,
            connector,
            connector_http2: TlsConnector::from(Arc::new(config)),
        }
    }

    async fn connect(&self, protocol: ClientProtocol) -> Client {
        let (to, connector) = match protocol {
            ClientProtocol::Plain | ClientProtocol::PlainOnce => (self.plain, None),
            ClientProtocol::Tls | ClientProtocol::TlsOnce => (self.tls, Some(&self.connector)),
            ClientProtocol::Http2 => (self.tls, Some(&self.connector_http2)),
        };
        let stream = TcpStream::connect(to).await.expect("the node listens");
        stream.set_nodelay(true).expect("set TCP_NODELAY");

        let Some(connector) = connector else {
            return http1(stream).await;
        };
        let name = ServerName::try_from(HOST).expect("a valid host name");
        let stream = connector
            .connect(name, stream)
            .await
            .expect("the TLS handshake succeeds");
        if protocol == ClientProtocol::Http2 {
            http2(stream).await
        } else {
            http1(stream).await
        }
    }

    /// Sends one kind of traffic to the node. Returns the number of failed requests.
    pub(super) async fn run(&self, workload: &Workload) -> usize {
        let left = Cell::new(workload.requests);
        let failed = Cell::new(0);
        let send_all = async |mut client: Client| {
            while let Some(number) = left.get().checked_sub(1) {
                left.set(number);
                let path = workload.paths[number % workload.paths.len()].as_str();
                let credential = &workload.credentials[number % workload.credentials.len()];
                let status = client.send(workload, path, credential).await;
                let is_good =
                    status.is_some_and(|status| status.as_u16() < 400 || path == super::MISSING);
                failed.set(failed.get() + usize::from(!is_good));
                if matches!(
                    workload.protocol,
                    ClientProtocol::PlainOnce | ClientProtocol::TlsOnce
                ) {
                    client = self.connect(workload.protocol).await;
                }
            }
        };
        let mut running = Vec::new();
        for _ in 0..workload.clients {
            match self.connect(workload.protocol).await {
                Client::Http2(client) => {
                    running.extend(
                        (0..workload.streams).map(|_| send_all(Client::Http2(client.clone()))),
                    );
                }
                client => running.push(send_all(client)),
            }
        }
        join_all(running).await;
        failed.get()
    }
}

impl Client {
    /// Sends a request. Returns the response status, or `None` if the response is incomplete.
    async fn send(
        &mut self,
        workload: &Workload,
        path: &str,
        (name, value): &(HeaderName, HeaderValue),
    ) -> Option<StatusCode> {
        let uri = if matches!(self, Self::Http2(_)) {
            format!("https://{HOST}{path}")
        } else {
            path.to_owned()
        };
        let body = Full::new(Bytes::from_static(super::BODY).slice(..workload.body_bytes));
        let mut request = Request::new(body);
        *request.method_mut() = workload.method.clone();
        *request.uri_mut() = uri.parse().ok()?;
        *request.headers_mut() = workload.headers.clone();
        request.headers_mut().insert(name, value.clone());

        let answer = match self {
            Self::Http1(client) => {
                request
                    .headers_mut()
                    .insert(header::HOST, HeaderValue::from_static(HOST));
                client.ready().await.ok()?;
                client.send_request(request).await.ok()?
            }
            Self::Http2(client) => client.send_request(request).await.ok()?,
        };
        let status = answer.status();
        answer.into_body().collect().await.ok()?;
        Some(status)
    }
}

async fn http1<S: AsyncRead + AsyncWrite + Send + Unpin + 'static>(stream: S) -> Client {
    let (client, connection) = http1::handshake(TokioIo::new(stream))
        .await
        .expect("the HTTP handshake succeeds");
    tokio::spawn(connection);
    Client::Http1(client)
}

async fn http2<S: AsyncRead + AsyncWrite + Send + Unpin + 'static>(stream: S) -> Client {
    let begun = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await;
    let (client, connection) = begun.expect("the HTTP handshake succeeds");
    tokio::spawn(connection);
    Client::Http2(client)
}
