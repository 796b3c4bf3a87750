//! Opens TCP connections to outside servers, directly or through the HTTP proxy.

use std::{io, net::IpAddr};

use base::{address::without_brackets, address_set::AddressSet, cidr::Cidr};
use base64::{Engine, engine::general_purpose::STANDARD};
use http::{HeaderValue, Uri};
use resolver::Resolver;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

use crate::message::oauth::is_loopback;

/// The maximum size of a proxy's response to CONNECT, in bytes.
const HEAD_BYTES_MAX: usize = 8 << 10;
/// The port of a proxy whose URL has none.
const DEFAULT_HTTP_PORT: u16 = 80;

/// The way to outside servers: the settings `dns_servers`, `http_proxy` and `no_proxy`.
#[derive(Debug, Clone, Default)]
pub struct Connector {
    /// Resolves the names of servers and of the proxy.
    pub resolver: Resolver,
    /// The proxy for TLS connections.
    pub proxy: Option<HttpProxy>,
    /// The hosts that are reached without the proxy.
    pub exceptions: ProxyExceptions,
}

impl Connector {
    /// Returns the proxy for a connection to `HOST:PORT`, or `None` if the connection is direct.
    /// Connections without TLS are always direct: the proxy could read them, and most proxies allow
    /// CONNECT only for HTTPS.
    pub fn proxy_for(&self, address: &str, is_tls: bool) -> Option<&HttpProxy> {
        if !is_tls {
            return None;
        }

        let (host, _port) = address.rsplit_once(':')?;
        let host = without_brackets(host)
            .trim_end_matches('.')
            .to_ascii_lowercase();
        if is_loopback(&host) || self.exceptions.contains(&host) {
            return None;
        }
        self.proxy.as_ref()
    }

    /// Connects to `HOST:PORT`. With a proxy, only the proxy resolves the host. The caller must
    /// limit the time, and start TLS if `is_tls` is set.
    ///
    /// # Errors
    ///
    /// Fails if the name can't be resolved, if the connection fails, or if the proxy refuses it.
    pub async fn connect(&self, address: &str, is_tls: bool) -> io::Result<TcpStream> {
        let Some(proxy) = self.proxy_for(address, is_tls) else {
            return self.resolver.connect(address).await;
        };
        let tunnel = proxy.open_tunnel(&self.resolver, address).await;
        tunnel.map_err(|error| io::Error::other(format!("http_proxy: {error}")))
    }
}

/// A forward proxy that tunnels connections with CONNECT.
#[derive(Debug, Clone)]
pub struct HttpProxy {
    /// `HOST:PORT`.
    address: String,
    /// The value of `Proxy-Authorization`. It is marked as sensitive, so `Debug` does not show it.
    authorization: Option<HeaderValue>,
}

impl HttpProxy {
    /// Parses `http://[USER:PASSWORD@]HOST[:PORT]`, with percent-encoded credentials.
    pub fn parse(text: &str) -> Option<Self> {
        // With such a character unencoded in the password, a part of it could be taken for the
        // host.
        if text.contains(['?', '#']) || text.matches('@').count() > 1 {
            return None;
        }
        let uri: Uri = text.trim().parse().ok()?;
        if uri.scheme_str() != Some("http") || uri.path() != "/" {
            return None;
        }

        let authority = uri.authority()?;
        let (authorization, address) = match authority.as_str().rsplit_once('@') {
            Some((credentials, address)) => (Some(basic_authorization(credentials)?), address),
            None => (None, authority.as_str()),
        };
        let host = authority.host();
        // `port_u16` returns `None` for a missing and for an invalid port. Only the latter is an
        // error.
        let has_port = address != host;
        let port = if has_port {
            authority.port_u16()?
        } else {
            DEFAULT_HTTP_PORT
        };
        Some(Self {
            address: format!("{host}:{port}"),
            authorization,
        })
    }

    /// Opens a tunnel to `HOST:PORT` (RFC 9110, section 9.3.6).
    async fn open_tunnel(&self, resolver: &Resolver, address: &str) -> io::Result<TcpStream> {
        let mut request = format!("CONNECT {address} HTTP/1.1\r\nHost: {address}\r\n");
        if let Some(value) = &self.authorization
            && let Ok(authorization) = value.to_str()
        {
            request.push_str(&format!("Proxy-Authorization: {authorization}\r\n"));
        }
        request.push_str("\r\n");

        let mut stream = resolver.connect(&self.address).await?;
        stream.write_all(request.as_bytes()).await?;
        let head = read_head(&mut stream).await?;

        // The status is the second word of `HTTP/1.1 200 Connection established`.
        let status = String::from_utf8_lossy(&head)
            .split_whitespace()
            .nth(1)
            .map(str::parse::<u16>);
        match status {
            Some(Ok(200..=299)) => Ok(stream),
            Some(Ok(status)) => Err(io::Error::other(format!(
                "the proxy answers CONNECT with {status}"
            ))),
            _ => Err(io::Error::other("the response to CONNECT is not HTTP")),
        }
    }
}

/// Returns the `Proxy-Authorization` for a percent-encoded `USER:PASSWORD`.
fn basic_authorization(credentials: &str) -> Option<HeaderValue> {
    // Unlike in a form, `+` is not a space.
    let escaped = credentials.replace('+', "%2B");
    let encoded = STANDARD.encode(base::percent::decode_form(&escaped));
    let mut value = base::header_value::from_text(format!("Basic {encoded}")).ok()?;
    value.set_sensitive(true);
    Some(value)
}

/// Reads the response to CONNECT one byte at a time, because the next bytes belong to the tunnel.
async fn read_head(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        if head.len() == HEAD_BYTES_MAX {
            return Err(io::Error::other("the response to CONNECT is too large"));
        }
        head.push(stream.read_u8().await?);
    }
    Ok(head)
}

/// An entry of the setting `no_proxy`.
#[derive(Debug, Clone)]
pub enum ProxyException {
    /// A name in lower case, and all names below it.
    Domain(String),
    /// The hosts that are written as an IP address of this network. Names are not resolved for
    /// this.
    Network(Cidr),
}

impl ProxyException {
    /// Parses an IP address, a network, or a domain with an optional `.` or `*.` before it.
    pub fn parse(text: &str) -> Option<Self> {
        let text = text.trim();
        if let Ok(network) = text.parse() {
            return Some(Self::Network(network));
        }

        let domain = text.trim_start_matches("*.").trim_matches('.');
        let is_valid =
            |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.');
        if domain.is_empty() || !domain.bytes().all(is_valid) {
            return None;
        }
        Some(Self::Domain(domain.to_ascii_lowercase()))
    }
}

/// All entries of the setting `no_proxy`.
#[derive(Debug, Clone, Default)]
pub struct ProxyExceptions {
    domains: Vec<String>,
    networks: AddressSet,
}

impl ProxyExceptions {
    fn contains(&self, host: &str) -> bool {
        let is_within = |domain: &String| {
            let rest = host.strip_suffix(domain.as_str());
            rest.is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
        };
        let address = host.parse::<IpAddr>();
        address.is_ok_and(|address| self.networks.contains(address))
            || self.domains.iter().any(is_within)
    }
}

impl FromIterator<ProxyException> for ProxyExceptions {
    fn from_iter<I: IntoIterator<Item = ProxyException>>(entries: I) -> Self {
        let mut domains = Vec::new();
        let mut networks = Vec::new();
        for entry in entries {
            match entry {
                ProxyException::Domain(domain) => domains.push(domain),
                ProxyException::Network(network) => networks.push(network),
            }
        }
        Self {
            domains,
            networks: networks.into_iter().collect(),
        }
    }
}
