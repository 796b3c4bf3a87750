//! A small HTTP client for requests to identity providers.

use std::{
    cell::RefCell,
    collections::HashMap,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};

use bytes::Bytes;
use gateway_core::{
    message::oauth::is_loopback,
    support::race::first_success,
    tls::{roots, verify::ServerVerifier},
};
use http::{HeaderValue, Method, Request, Response, StatusCode, Uri, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
};
use tokio_rustls::TlsConnector;
use upstream::{
    connection::transport::server_name,
    names::{DnsQuery, Resolution, resolver::Resolver},
    retry::retry_after,
};

use crate::{
    provider::{KeySource, ProviderRequest, WAIT_MAX},
    token::key_set::KeySetError,
};

/// The maximum size of a document, in bytes.
const BYTES_MAX: usize = 1024 * 1024;
/// The maximum number of values in a document. Each can take hundreds of bytes once parsed.
const VALUES_MAX: usize = 20_000;
/// The maximum number of addresses of a host that are tried.
const ADDRESSES_MAX: usize = 4;
/// The delay before the next address is tried in parallel (Happy Eyeballs).
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);
/// The maximum number of idle connections to one provider.
const IDLE_MAX: usize = 8;
/// The longest wait that a provider can ask for.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(3_600);

/// Why a request to a provider has failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum FetchError {
    #[error("the URL {0:?} {1}")]
    Url(String, &'static str),
    #[error("can't resolve the name {0}: {1}")]
    Name(String, String),
    #[error("can't connect to {0}: {1}")]
    Connect(String, io::Error),
    #[error("{0} did not send a document: {1}")]
    Http(String, hyper::Error),
    #[error("{0} answers with the status {1}")]
    Status(String, StatusCode),
    #[error("{0} has asked for a wait (Retry-After)")]
    Wait(String),
    #[error("the document {0} is incomplete, or larger than 1 MiB: {1}")]
    Body(String, Box<dyn std::error::Error + Send + Sync>),
    #[error("the document {0} has more than {VALUES_MAX} values")]
    Values(String),
    #[error("{0} did not send the whole document within {1:?}")]
    Timeout(String, Duration),
    #[error("the discovery document is not valid: {0}")]
    Discovery(serde_json::Error),
    #[error(
        "the discovery document names the issuer {0:?}: write exactly this in the policy if it is the right one"
    )]
    Issuer(String),
    #[error("can't use the key set: {0}")]
    Keys(KeySetError),
}

/// The server of a connection, and the CAs that are trusted for it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Destination {
    scheme_and_authority: String,
    ca: Option<Box<str>>,
}

type Sender = http1::SendRequest<Full<Bytes>>;

/// An HTTP client with a small connection pool for each provider.
pub(super) struct Client {
    resolver: RefCell<Resolver>,
    idle: RefCell<HashMap<Destination, Vec<Sender>>>,
    /// The ends of the waits that providers have asked for, by the URL of a document.
    waits: RefCell<HashMap<String, Instant>>,
}

/// Returns the end of the wait that an overloaded provider asks for (RFC 9110, section 10.2.3).
pub(super) fn wait_end(response: &Response<Bytes>) -> Option<Instant> {
    let is_overloaded = matches!(response.status().as_u16(), 429 | 503);
    let wait = retry_after(response.headers(), SystemTime::now()).filter(|_| is_overloaded)?;
    Some(Instant::now() + wait.min(RETRY_AFTER_MAX))
}

impl Client {
    pub(super) fn new(resolver: Resolver) -> Self {
        Self { resolver: RefCell::new(resolver), idle: RefCell::default(), waits: RefCell::default() }
    }

    /// Fetches a document. Redirects are not followed. Fails at once during a wait.
    pub(super) async fn get(&self, url: &str, source: &KeySource) -> Result<Bytes, FetchError> {
        self.waits.borrow_mut().retain(|_, end| *end > Instant::now());
        if self.waits.borrow().contains_key(url) {
            return Err(FetchError::Wait(url.to_owned()));
        }
        let response = self.send(url, source, Request::new(Full::default()), false, WAIT_MAX).await?;
        self.waits.borrow_mut().extend(wait_end(&response).map(|end| (url.to_owned(), end)));
        match response.status() {
            StatusCode::OK => Ok(response.into_body()),
            status => Err(FetchError::Status(url.to_owned(), status)),
        }
    }

    /// Sends a form, and returns the response whatever its status is.
    pub(super) async fn post(&self, request: ProviderRequest) -> Result<Response<Bytes>, FetchError> {
        let ProviderRequest { source, url, authorization, form, is_repeatable, timeout, .. } = request;
        let mut post = Request::new(Full::from(form));
        *post.method_mut() = Method::POST;
        let form_type = HeaderValue::from_static("application/x-www-form-urlencoded");
        post.headers_mut().insert(header::CONTENT_TYPE, form_type);
        post.headers_mut().extend(authorization.map(|value| (header::AUTHORIZATION, value)));
        self.send(&url, &source, post, is_repeatable, timeout).await
    }

    async fn send(
        &self,
        url: &str,
        source: &KeySource,
        mut request: Request<Full<Bytes>>,
        may_reuse: bool,
        timeout: Duration,
    ) -> Result<Response<Bytes>, FetchError> {
        let ca = source.ca.as_deref();
        let uri = source.resolve(url).map_err(|problem| FetchError::Url(url.to_owned(), problem))?;
        let host = uri.authority().and_then(|authority| HeaderValue::from_str(authority.as_str()).ok());
        *request.uri_mut() = uri.path_and_query().map_or_else(Uri::default, |path| path.clone().into());
        let headers = request.headers_mut();
        headers.extend(host.map(|host| (header::HOST, host)));
        // A provider that derives its issuer from the request needs the public address, as from a proxy.
        if let Ok(public) = url.parse::<Uri>()
            && public.authority() != uri.authority()
        {
            let host = public.authority().map(|authority| authority.as_str());
            for (name, text) in [("x-forwarded-host", host), ("x-forwarded-proto", public.scheme_str())] {
                if let Some(value) = text.and_then(|text| HeaderValue::from_str(text).ok()) {
                    headers.insert(name, value);
                }
            }
        }
        headers.insert(header::ACCEPT, HeaderValue::from_static("application/json"));
        headers.insert(header::USER_AGENT, HeaderValue::from_static("phalanx"));
        let destination = Destination {
            scheme_and_authority: format!("{:?} {:?}", uri.scheme(), uri.authority()),
            ca: ca.map(Box::from),
        };
        let sending = async {
            if may_reuse && let Some(sender) = self.take_idle(&destination) {
                // The provider may have just closed this idle connection. If so, retry on a new
                // one.
                if let Ok(response) = self.exchange(url, &destination, sender, request.clone()).await {
                    return Ok(response);
                }
            }
            let sender = self.connect(url, &uri, ca).await?;
            self.exchange(url, &destination, sender, request).await
        };
        // Boxed, because the TLS handshake state makes the future large.
        let sending = Box::pin(sending);
        let sent = tokio::time::timeout(timeout, sending).await;
        sent.unwrap_or_else(|_| {
            // The provider may have moved. A new connection resolves its name again.
            self.idle.borrow_mut().remove(&destination);
            Err(FetchError::Timeout(url.to_owned(), timeout))
        })
    }

    fn take_idle(&self, destination: &Destination) -> Option<Sender> {
        let mut idle = self.idle.borrow_mut();
        let senders = idle.get_mut(destination)?;
        // Skips closed connections.
        std::iter::from_fn(|| senders.pop()).find(Sender::is_ready)
    }

    /// Sends a request on a connection, and returns the connection to the pool.
    async fn exchange(
        &self,
        url: &str,
        destination: &Destination,
        mut sender: Sender,
        request: Request<Full<Bytes>>,
    ) -> Result<Response<Bytes>, FetchError> {
        let response = sender.send_request(request).await;
        let (head, body) = response.map_err(|error| FetchError::Http(url.to_owned(), error))?.into_parts();
        let body = Limited::new(body, BYTES_MAX).collect().await;
        let body = body.map_err(|error| FetchError::Body(url.to_owned(), error))?.to_bytes();
        check_values(url, &body)?;
        let mut idle = self.idle.borrow_mut();
        idle.retain(|_, senders| senders.iter().any(|sender| !sender.is_closed()));
        let senders = idle.entry(destination.clone()).or_default();
        if senders.len() < IDLE_MAX {
            senders.push(sender);
        }
        Ok(Response::from_parts(head, body))
    }

    async fn connect(&self, url: &str, uri: &Uri, ca: Option<&str>) -> Result<Sender, FetchError> {
        let stream = connect(uri, &self.resolver).await?;
        if uri.scheme_str() != Some("https") {
            return handshake(url, stream).await;
        }
        let failed = |error| FetchError::Connect(url.to_owned(), error);
        let config = tls(ca).map_err(failed)?;
        let name = uri.authority().and_then(|authority| server_name(authority.as_str()));
        let name = name.ok_or_else(|| FetchError::Url(url.to_owned(), "has no valid host name"))?;
        let stream = TlsConnector::from(config).connect(name, stream).await.map_err(failed)?;
        handshake(url, stream).await
    }
}

/// Limits the number of values in a JSON document. Commas and brackets in strings count too.
fn check_values(url: &str, json: &[u8]) -> Result<(), FetchError> {
    let values = memchr::memchr3_iter(b',', b'[', b'{', json).count();
    if values > VALUES_MAX { Err(FetchError::Values(url.to_owned())) } else { Ok(()) }
}

async fn handshake(
    url: &str,
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
) -> Result<Sender, FetchError> {
    let shaken = http1::handshake(TokioIo::new(stream)).await;
    let (sender, connection) = shaken.map_err(|error| FetchError::Http(url.to_owned(), error))?;
    // Ends when the sender is dropped. Errors are also returned by the sender.
    tokio::spawn(panics::contain(panics::Operation::Connection, connection));
    Ok(sender)
}

async fn connect(uri: &Uri, resolver: &RefCell<Resolver>) -> Result<TcpStream, FetchError> {
    let host = uri.host().unwrap_or_default();
    let port = uri.port_u16().unwrap_or(if uri.scheme_str() == Some("https") { 443 } else { 80 });
    let addresses = addresses(host, resolver).await?.into_iter().take(ADDRESSES_MAX);
    let attempts: Vec<_> = addresses.map(|address| TcpStream::connect((address, port))).collect();
    first_success(attempts, ATTEMPT_DELAY).await.map_err(|mut errors| {
        let error = errors.pop().unwrap_or_else(|| io::ErrorKind::AddrNotAvailable.into());
        FetchError::Connect(format!("{host}:{port}"), error)
    })
}

async fn addresses(host: &str, resolver: &RefCell<Resolver>) -> Result<Vec<IpAddr>, FetchError> {
    let literal = base::address::without_brackets(host);
    if let Ok(address) = literal.parse() {
        return Ok(vec![address]);
    }
    if is_loopback(host) {
        return Ok(vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()]);
    }
    resolver.borrow_mut().refresh();
    let handle = resolver.borrow().handle();
    let answer = handle.resolve(&DnsQuery::Host(host.into()), &Resolution::Pending).await;
    let answer = answer.map_err(|error| FetchError::Name(host.to_owned(), error.to_string()))?;
    Ok(answer.addresses.iter().map(|address| address.ip).collect())
}

fn tls(ca: Option<&str>) -> io::Result<Arc<ClientConfig>> {
    let trusted = match ca {
        Some(pem) => roots::read_trusted(pem).map_err(io::Error::other)?,
        None => roots::trusted_by_system(),
    };
    let config = ClientConfig::builder_with_provider(roots::provider()).with_safe_default_protocol_versions();
    let config = config.map_err(io::Error::other)?.dangerous();
    let verifier = Arc::new(ServerVerifier::new(trusted, Vec::new()));
    let mut config = config.with_custom_certificate_verifier(verifier).with_no_client_auth();
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(Arc::new(config))
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
        net::TcpListener,
    };

    use super::*;

    #[tokio::test]
    async fn a_document_is_not_fetched_during_a_wait() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move {
            let mut lines = BufReader::new(listener.accept().await.unwrap().0).lines();
            while lines.next_line().await.unwrap().is_some_and(|line| !line.is_empty()) {}
            let response = b"HTTP/1.1 429 X\r\nRetry-After: 600\r\nContent-Length: 0\r\n\r\n";
            lines.get_mut().write_all(response).await.unwrap();
        });
        let (client, url) =
            (Client::new(Resolver::new(vec![address]).unwrap()), format!("http://{address}/keys"));
        assert!(matches!(client.get(&url, &KeySource::new(&url)).await, Err(FetchError::Status(..))));
        assert!(matches!(client.get(&url, &KeySource::new(&url)).await, Err(FetchError::Wait(_))));
    }

    #[test]
    fn a_document_has_a_limit_of_values() {
        let check = |count| check_values("a", format!("{:?}", vec![0; count]).as_bytes());
        assert!(check(VALUES_MAX).is_ok() && check(VALUES_MAX + 1).is_err());
    }
}
