//! Certificates, and clients for TLS and HTTP/2.

// Each test binary uses a part of it.
#![allow(dead_code, unreachable_pub, clippy::unwrap_used)]

use std::{net::SocketAddr, sync::Arc};

use http_body_util::{BodyExt, Full};
use hyper::{body::Bytes, client::conn::http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rcgen::{CertifiedKey, KeyPair};
use rustls::{
    ClientConfig, RootCertStore, SupportedProtocolVersion, crypto::CryptoProvider, version::TLS13,
};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject};
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, client::TlsStream};

use crate::support::{TestGateway, with_timeout};

/// A self-signed certificate.
pub struct TestCertificate {
    pub certified_key: CertifiedKey<KeyPair>,
}

pub fn self_signed(hosts: &[&str]) -> TestCertificate {
    let hosts: Vec<String> = hosts.iter().map(|&host| host.to_owned()).collect();
    TestCertificate {
        certified_key: rcgen::generate_simple_self_signed(hosts).unwrap(),
    }
}

impl TestCertificate {
    pub fn spec(&self) -> Value {
        json!({
            "chain": self.certified_key.cert.pem(),
            "key": self.certified_key.signing_key.serialize_pem(),
        })
    }

    pub fn default(&self) -> Value {
        let mut spec = self.spec();
        spec["default"] = json!(true);
        spec
    }
}

/// A client configuration that trusts these certificates.
pub fn client_config(
    certificates: &[&TestCertificate],
    protocols: &[&str],
    versions: &[&'static SupportedProtocolVersion],
) -> ClientConfig {
    let mut roots = RootCertStore::empty();
    for certificate in certificates {
        roots
            .add(certificate.certified_key.cert.der().clone())
            .unwrap();
    }

    let config = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(versions)
        .unwrap();
    let mut config = config.with_root_certificates(roots).with_no_client_auth();
    config.alpn_protocols = protocols
        .iter()
        .map(|protocol| protocol.as_bytes().to_vec())
        .collect();
    config
}

/// A client configuration that trusts these certificate chains.
pub fn client_config_with_pem(chains: &[String], protocols: &[&str]) -> ClientConfig {
    let mut roots = RootCertStore::empty();
    for chain in chains {
        roots
            .add(CertificateDer::from_pem_slice(chain.as_bytes()).unwrap())
            .unwrap();
    }

    let config = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .unwrap();
    let mut config = config.with_root_certificates(roots).with_no_client_auth();
    config.alpn_protocols = protocols
        .iter()
        .map(|protocol| protocol.as_bytes().to_vec())
        .collect();
    config
}

/// A configuration for HTTP/1.1 clients that trusts this certificate and has a client certificate.
pub fn client_config_with_certificate(
    certificate: &TestCertificate,
    (own, key): (CertificateDer<'static>, PrivateKeyDer<'static>),
) -> ClientConfig {
    let mut roots = RootCertStore::empty();
    roots
        .add(certificate.certified_key.cert.der().clone())
        .unwrap();
    let config = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .unwrap();
    config
        .with_root_certificates(roots)
        .with_client_auth_cert(vec![own], key)
        .unwrap()
}

fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::aws_lc_rs::default_provider())
}

/// Connects to `address` and requests `host`.
pub async fn connect(
    address: SocketAddr,
    host: &str,
    config: ClientConfig,
) -> std::io::Result<TlsStream<TcpStream>> {
    connect_with(address, host, Arc::new(config)).await
}

pub async fn connect_with(
    address: SocketAddr,
    host: &str,
    config: Arc<ClientConfig>,
) -> std::io::Result<TlsStream<TcpStream>> {
    let stream = TcpStream::connect(address).await?;
    let name = ServerName::try_from(host.to_owned()).unwrap();
    with_timeout(TlsConnector::from(config).connect(name, stream)).await
}

/// An HTTP/2 client with one connection.
pub type Http2 = http2::SendRequest<Full<Bytes>>;

impl TestGateway {
    pub fn tls(&self) -> SocketAddr {
        self.inner.addresses_tls()[0]
    }

    /// Opens an HTTP/2 connection to `host`, which must have this certificate.
    pub async fn http2(&self, host: &str, certificate: &TestCertificate) -> Http2 {
        let config = client_config(&[certificate], &["h2"], &[&TLS13]);
        let stream = connect(self.tls(), host, config).await.unwrap();
        assert_eq!(stream.get_ref().1.alpn_protocol(), Some(&b"h2"[..]));
        let (sender, connection) =
            with_timeout(http2::handshake(TokioExecutor::new(), TokioIo::new(stream)))
                .await
                .unwrap();
        tokio::spawn(connection);
        sender
    }
}

/// Returns the head and the body of a response.
pub async fn read_response(
    response: impl Future<Output = hyper::Result<http::Response<hyper::body::Incoming>>>,
) -> (http::response::Parts, String) {
    let (head, body) = with_timeout(response).await.unwrap().into_parts();
    let body = with_timeout(body.collect()).await.unwrap().to_bytes();
    (head, String::from_utf8(body.to_vec()).unwrap())
}

pub fn get(uri: &str) -> http::Request<Full<Bytes>> {
    http::Request::get(uri).body(Full::default()).unwrap()
}
