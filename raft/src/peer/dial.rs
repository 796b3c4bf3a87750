//! Connects to other members with mutual TLS. The server must have the public key that the
//! replicated state lists for the member.

use std::{io, time::Duration};

use hyper_util::rt::TokioIo;
use model::NodeId;
use resolver::{Resolver, first_success};
use rustls_pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, client::TlsStream};
use tokio_util::task::AbortOnDropHandle;
use tonic::{body::Body, transport::Endpoint};
use tower::util::BoxCloneSyncService;

use crate::{
    Error,
    peer::{
        addresses::{Addresses, replace_host_name},
        directory::{Directory, PeerCertificate},
        handshakes::Direction,
        peers::server_name,
    },
};

/// Time limit for connecting to a member, including the TLS handshake. That takes two round trips,
/// and a second more for each lost packet.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
/// How long to wait for an address of a member before the next one is tried as well.
const HEAD_START: Duration = Duration::from_millis(250);
/// If a member does not answer a ping for this long, the connection is closed, and the next call
/// connects again.
const KEEPALIVE: Duration = Duration::from_secs(5);
/// The HTTP/2 flow control window of a stream between members.
pub(super) const STREAM_WINDOW_BYTES: u32 = 1 << 20;
/// The HTTP/2 flow control window of a connection between members.
pub(super) const CONNECTION_WINDOW_BYTES: u32 = 4 << 20;

/// Carries calls to a member. Cheap to clone.
pub type Channel = BoxCloneSyncService<http::Request<Body>, http::Response<Body>, CallError>;

/// A call that failed without a response.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct CallError(#[source] pub Box<dyn std::error::Error + Send + Sync>);

/// Creates channels to members.
pub(crate) trait Dial: Send + Sync + 'static {
    /// The channel to this member, which should be at this address. It connects with the first
    /// call, and again after a failure.
    fn dial(&self, to: NodeId, address: &str) -> Result<Channel, Error>;
}

/// Dials the members of a cluster over TCP and TLS.
#[derive(Clone)]
pub(crate) struct TlsDial {
    cluster_id: String,
    tls: TlsConnector,
    directory: Directory,
    addresses: Addresses,
}

impl TlsDial {
    pub(crate) fn new(
        cluster_id: &str,
        client: &rustls::ClientConfig,
        directory: Directory,
        addresses: Addresses,
    ) -> Self {
        let mut config = client.clone();
        config.alpn_protocols = vec![b"h2".to_vec()];
        let tls = TlsConnector::from(std::sync::Arc::new(config));
        Self {
            cluster_id: cluster_id.to_owned(),
            tls,
            directory,
            addresses,
        }
    }

    /// Returns the addresses for the next attempt to connect to the node `to`, the most likely
    /// first. `replicated` is its address in the list of members.
    fn candidates(&self, to: NodeId, replicated: &str) -> Vec<String> {
        let mut addresses = self.addresses.next_candidates(to, replicated);
        // After a member has moved, a DNS cache may still answer with its old IP address.
        if let Some(ip) = self.directory.ips.last_incoming(to)
            && let Some(address) = replace_host_name(replicated, ip)
        {
            // The list always begins with `replicated`.
            addresses.insert(1, address);
        }
        addresses
    }

    /// Returns the first connection that succeeds to any of the `addresses` of the node `to`.
    async fn connect_any(
        self,
        to: NodeId,
        name: ServerName<'static>,
        addresses: Vec<String>,
    ) -> io::Result<TlsStream<TcpStream>> {
        let attempts: Vec<_> = addresses
            .into_iter()
            .map(|address| self.connect(to, name.clone(), address))
            .collect();
        let connected =
            tokio::time::timeout(CONNECT_TIMEOUT, first_success(attempts, HEAD_START)).await;

        match connected {
            Ok(Ok(stream)) => Ok(stream),
            Ok(Err(errors)) => {
                let first_error = errors.into_iter().next();
                Err(first_error.unwrap_or_else(|| io::ErrorKind::AddrNotAvailable.into()))
            }
            Err(_elapsed) => Err(io::ErrorKind::TimedOut.into()),
        }
    }

    /// Connects to `address`, and checks that the server is the node `to`.
    async fn connect(
        &self,
        to: NodeId,
        name: ServerName<'static>,
        address: String,
    ) -> io::Result<TlsStream<TcpStream>> {
        let tcp = Resolver::system().connect(&address).await?;
        tcp.set_nodelay(true)?;
        self.directory
            .ips
            .record(to, Direction::Outgoing, tcp.peer_addr()?.ip());

        let stream = self.tls.connect(name, tcp).await?;
        let (_, session) = stream.get_ref();
        if let Some(certificate) = PeerCertificate::from_session(session, &self.cluster_id)
            && self.directory.public_key(to) == Some(certificate.public_key)
        {
            return Ok(stream);
        }

        let reason =
            format!("the server does not have the public key that the cluster knows of node {to}");
        Err(io::Error::new(io::ErrorKind::PermissionDenied, reason))
    }
}

impl Dial for TlsDial {
    fn dial(&self, to: NodeId, address: &str) -> Result<Channel, Error> {
        let invalid_address = |error: &dyn std::fmt::Display| Error::Refused {
            code: model::Code::Invalid,
            reason: format!("node {to} can't be dialled at {address:?}: {error}"),
        };
        let name = ServerName::try_from(server_name(to, &self.cluster_id))
            .map_err(|error| invalid_address(&error))?;
        // The scheme is `http`, because the connector below does the TLS handshake itself.
        let endpoint = Endpoint::from_shared(format!("http://{address}"))
            .map_err(|error| invalid_address(&error))?
            .http2_keep_alive_interval(KEEPALIVE)
            .keep_alive_timeout(KEEPALIVE)
            .keep_alive_while_idle(true)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES);

        let dial = self.clone();
        let address = address.to_owned();
        let channel = endpoint.connect_with_connector_lazy(tower::service_fn(move |_| {
            let addresses = dial.candidates(to, &address);
            let connecting = dial.clone().connect_any(to, name.clone(), addresses);
            // In its own task, because tonic only drives a connection attempt while a call waits
            // for it. Calls with a short timeout would never get a connection to a distant member.
            let attempt = AbortOnDropHandle::new(tokio::spawn(connecting));
            async move {
                match attempt.await {
                    Ok(connected) => connected.map(TokioIo::new),
                    Err(error) => Err(io::Error::other(error)),
                }
            }
        }));
        Ok(Channel::new(tower::ServiceExt::map_err(channel, |error| {
            CallError(error.into())
        })))
    }
}
