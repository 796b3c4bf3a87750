//! The joining node's side of the join protocol.
//!
//! The node generates and stores a key, so that all attempts count as the same node. It connects to
//! a member, and checks that the member's CA matches the join token. Only then does it send the
//! token and a CSR. Meanwhile it listens on its own peer port. The leader connects back to that
//! port, to check that the new node is reachable and has the private key.
//!
//! `join_through` in `run/forming.rs` calls [`join()`], and then starts the node as a member.
//! [`JoinService`] is the other side of the protocol.
//!
//! `gwctl cluster join` (`admin/api/cluster.rs`) and the setting `bootstrap` (`run/bootstrap.rs`)
//! both lead to `join_through`. The request also has the addresses of the node. Once the node has
//! stored its identity, `become_member` in `run/member.rs` starts Raft and gossip, and the leader's
//! loop adds the node to the Raft group.

mod calls;
mod group;
mod invitation;
mod service;
mod surplus;

use std::{io, sync::Arc, time::Duration};

use base::{address::network, connection_limiter::ConnectionLimiter};
use cluster_proto::peer::{JoinReply, JoinRequest, join_client::JoinClient};
use hyper_util::rt::TokioIo;
use journal::DataDir;
use model::{Code, cluster::Secret};
use parking_lot::Mutex;
use resolver::Resolver;
use rustls::CertificateError;
use rustls_pki_types::{ServerName, UnixTime};
use serde::{Deserialize, Serialize};
use tokio::{
    net::{TcpListener, TcpStream},
    task::{AbortHandle, JoinSet},
    time::timeout,
};
use tokio_rustls::{Accept, TlsAcceptor, TlsConnector, client::TlsStream};
use tonic::transport::{Channel, Endpoint};

pub(crate) use self::{
    calls::{Calls, LISTEN_TIME, keep_calling},
    group::Group,
    invitation::keep_invitation,
    service::JoinService,
    surplus::remove_surplus,
};
use crate::{
    identity::{self, Error, Key, NodeIdentity, NodeInfo, ServerCheck},
    tokens,
};

/// The default peer port.
const PEER_PORT: u16 = 7000;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Time limit for an answer. The leader first connects back to this node, and commits the change.
const JOIN_TIMEOUT: Duration = Duration::from_secs(15);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);
/// The backoff after the listener has failed to accept a connection.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// The maximum number of concurrent TLS handshakes on the port of a node that joins.
const HANDSHAKES_MAX: usize = 16;
/// TLS needs a server name, but it is not checked here.
const ANY_NAME: &str = "joining.phalanx.internal";

/// The state that is stored between attempts to join.
#[derive(Serialize, Deserialize)]
struct Joining {
    key_pem: Secret<String>,
}

/// The file in the data directory with the [`Joining`] state.
const JOINING_FILE: &str = "joining.json";

/// The credential with which a node joins a cluster.
pub(crate) enum Invitation<'a> {
    /// The text of a join token.
    Token(&'a str),
    /// The secret that all nodes of the installation have. [`Calls`] holds the secret, and receives
    /// the calls with which members announce that the cluster exists.
    Secret(&'a Calls),
}

impl Invitation<'_> {
    fn calls(&self) -> Option<&Calls> {
        match *self {
            Self::Token(_) => None,
            Self::Secret(calls) => Some(calls),
        }
    }
}

/// A parsed [`Invitation`].
enum Credential<'a> {
    Token(tokens::Join),
    Secret(&'a tokens::JoinSecret),
}

impl<'a> Credential<'a> {
    fn parse(invitation: &Invitation<'a>) -> Result<Self, Error> {
        match *invitation {
            Invitation::Token(text) => Ok(Self::Token(tokens::Join::parse(text)?)),
            Invitation::Secret(calls) => Ok(Self::Secret(&calls.secret)),
        }
    }
}

/// Joins the cluster of this invitation through the member at `address`. `info` has the name and
/// the addresses of this node, and its advertised address must lead to `listener`. The identity is
/// stored when this returns.
///
/// After an error, nothing has changed, with one exception: if the answer was lost, the node may be
/// a member already. Then the next attempt gets the same id.
pub(crate) async fn join(
    data: &DataDir,
    address: &str,
    invitation: &Invitation<'_>,
    info: &NodeInfo,
    listener: &TcpListener,
) -> Result<NodeIdentity, Error> {
    let credential = Credential::parse(invitation)?;
    identity::check_address("the advertised address", &info.advertise)?;
    let key = load_or_generate_key(data)?;
    let request = request_without_token(info, key.csr()?);

    // The leader connects back to this node before it replies. The server never completes.
    let dial_back_server = serve_handshakes(listener, &key, invitation.calls())?;
    let (reply, token) = tokio::select! {
        admitted = request_admission(address, credential, request) => admitted?,
        never = dial_back_server => never,
    };

    // With a join secret, no CA was pinned. So the member must prove that it has the secret too.
    if let Invitation::Secret(calls) = invitation {
        let expected = calls.secret.proof(&token.ca_sha256);
        if !tokens::constant_time_eq(&reply.secret_proof, &expected) {
            let reason =
                format!("{address} does not have the join secret: this node does not trust it");
            return Err(Error::refused(Code::Denied, reason));
        }
    }

    let identity = NodeIdentity::issued(data, &key, reply)?;
    if identity.ca_sha256()? != token.ca_sha256 {
        return Err(Error::WrongCa {
            address: address.to_owned(),
        });
    }
    identity.store()?;
    identity::remove_file(&data.path().join(JOINING_FILE))?;
    Ok(identity)
}

/// Returns the key of an earlier attempt to join, or generates and stores a new key.
fn load_or_generate_key(data: &DataDir) -> Result<Key, Error> {
    if let Some(joining) = identity::read_file::<Joining>(data, JOINING_FILE)? {
        return Key::from_pem(&joining.key_pem.0).map_err(|error| Error::Corrupt {
            file: data.path().join(JOINING_FILE),
            reason: error.to_string(),
        });
    }

    let key = Key::generate()?;
    let key_pem = Secret(key.pem());
    identity::write_file(data, JOINING_FILE, &Joining { key_pem })?;
    Ok(key)
}

/// Sends the request to the member at `address`. Returns the reply, and the token that was sent.
async fn request_admission(
    address: &str,
    credential: Credential<'_>,
    request: JoinRequest,
) -> Result<(JoinReply, tokens::Join), Error> {
    let pinned_ca = match &credential {
        Credential::Token(token) => Some(token.ca_sha256),
        Credential::Secret(_) => None,
    };
    let stream = connect_with_timeout(address, pinned_ca).await?;

    let token = match credential {
        Credential::Token(token) => token,
        // The token is derived from the secret and the CA, so it only works in this cluster.
        Credential::Secret(secret) => {
            let Some(ca_sha256) = server_ca_sha256(&stream) else {
                let reason = format!("{address} is in no cluster yet");
                return Err(Error::refused(Code::NotFound, reason));
            };
            secret.token(ca_sha256)
        }
    };

    let request = JoinRequest {
        token_id: token.id.clone(),
        token_secret: token.secret.clone(),
        ..request
    };
    let reply = send_request(address, stream, request).await?;
    Ok((reply, token))
}

async fn send_request(
    address: &str,
    stream: TlsStream<TcpStream>,
    request: JoinRequest,
) -> Result<JoinReply, Error> {
    let channel = channel_over(stream)
        .await
        .map_err(|error| Error::unreachable(address, error))?;
    let mut client = JoinClient::new(channel);
    let reply = timeout(JOIN_TIMEOUT, client.join(request))
        .await
        .map_err(|_| Error::unreachable(address, "no answer within 15 s"))?;

    let reply = reply.map_err(|status| match status.code() {
        // Members never answer with these codes: the other side speaks HTTP, but not this protocol.
        tonic::Code::Internal | tonic::Code::Unimplemented => no_peer_port(address),
        _ => Error::from(status),
    })?;
    Ok(reply.into_inner())
}

/// Asks the cluster at `address` for its id and epoch, without joining it. Fails unless the cluster
/// accepts the token, the address and the feature level, and can connect back to this member.
pub(crate) async fn dry_run(
    address: &str,
    token: &str,
    info: &NodeInfo,
    identity: &NodeIdentity,
) -> Result<JoinReply, Error> {
    let token = tokens::Join::parse(token)?;
    let stream = connect_with_timeout(address, Some(token.ca_sha256)).await?;
    let request = JoinRequest {
        token_id: token.id,
        token_secret: token.secret,
        dry_run: true,
        ..request_without_token(info, identity.csr()?)
    };
    send_request(address, stream, request).await
}

fn request_without_token(info: &NodeInfo, csr: Vec<u8>) -> JoinRequest {
    JoinRequest {
        csr_der: csr.into(),
        name: info.name.clone(),
        advertise: info.advertise.clone(),
        admin: info.admin.clone(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        protocol_min: cluster_proto::PROTOCOL_MIN,
        protocol_max: cluster_proto::PROTOCOL,
        feature_level: model::feature::supported_level(),
        zone: info.voting.zone.clone(),
        never_votes: info.voting.never_votes,
        voters_max: info.voting.voters_max,
        ..JoinRequest::default()
    }
}

/// Connects to a member within the time limit. `ca_sha256`, if given, pins the member's CA.
async fn connect_with_timeout(
    address: &str,
    ca_sha256: Option<[u8; 32]>,
) -> Result<TlsStream<TcpStream>, Error> {
    let connected = timeout(CONNECT_TIMEOUT, connect(address, ca_sha256)).await;
    connected.map_err(|_| Error::unreachable(address, "no answer within 5 s"))?
}

/// Returns the hash of the CA that has signed the server's certificate, or `None` for a node that
/// is in no cluster.
fn server_ca_sha256(stream: &TlsStream<TcpStream>) -> Option<[u8; 32]> {
    let (_, connection) = stream.get_ref();
    let (leaf, issuers) = connection.peer_certificates()?.split_first()?;
    let now = UnixTime::now();
    issuers
        .iter()
        .find(|issuer| identity::verify_chain(leaf, issuer, now).is_ok())
        .map(|ca| identity::sha256(ca))
}

/// Connects to a server. `ca_sha256`, if given, pins the CA, and is checked before any data is
/// sent.
async fn connect(
    address: &str,
    ca_sha256: Option<[u8; 32]>,
) -> Result<TlsStream<TcpStream>, Error> {
    let check: Box<ServerCheck> = Box::new(move |leaf, issuers, now| {
        let Some(ca_sha256) = ca_sha256 else {
            return Ok(());
        };
        let ca = issuers
            .iter()
            .find(|issuer| identity::sha256(issuer) == ca_sha256)
            .ok_or(CertificateError::ApplicationVerificationFailure)?;
        identity::verify_chain(leaf, ca, now)
    });
    connect_checked(address, check)
        .await
        .map_err(|error| explain_connect_error(address, error))
}

/// Returns an error that names the likely cause of a failed connection.
fn explain_connect_error(address: &str, error: io::Error) -> Error {
    match tls_error(&error) {
        Some(rustls::Error::InvalidCertificate(
            expired @ (CertificateError::Expired
            | CertificateError::ExpiredContext { .. }
            | CertificateError::NotValidYet
            | CertificateError::NotValidYetContext { .. }),
        )) => Error::unreachable(address, format!("{expired}; is a clock wrong?")),
        Some(rustls::Error::InvalidCertificate(_) | rustls::Error::NoCertificatesPresented) => {
            Error::WrongCa {
                address: address.to_owned(),
            }
        }
        // The server doesn't speak TLS, or rejects handshakes without one of its host names.
        Some(rustls::Error::InvalidMessage(_) | rustls::Error::AlertReceived(_)) => {
            no_peer_port(address)
        }
        _ => Error::unreachable(address, error),
    }
}

/// Opens a TLS connection to a server that is only trusted if it passes `check`.
async fn connect_checked(
    address: &str,
    check: Box<ServerCheck>,
) -> io::Result<TlsStream<TcpStream>> {
    let config = identity::client_checked_by(check).map_err(io::Error::other)?;
    let name = ServerName::try_from(ANY_NAME).expect("it is a DNS name");
    let stream = Resolver::system().connect(address).await?;
    TlsConnector::from(Arc::new(config))
        .connect(name, stream)
        .await
}

fn tls_error(error: &io::Error) -> Option<&rustls::Error> {
    error.get_ref()?.downcast_ref()
}

/// The error for an address that is not a peer port, but for example the admin API or a proxy.
fn no_peer_port(address: &str) -> Error {
    let reason = format!("{address} is not a peer port; the default peer port is {PEER_PORT}");
    Error::refused(Code::Invalid, reason)
}

/// Returns a channel that uses only this connection.
async fn channel_over(stream: TlsStream<TcpStream>) -> Result<Channel, tonic::transport::Error> {
    // tonic calls the connector again to reconnect. That must fail, because only this connection
    // has been verified.
    let unused_stream = Arc::new(Mutex::new(Some(stream)));
    let connector = tower::service_fn(move |_| {
        let stream = unused_stream.lock().take();
        let stream = stream
            .map(TokioIo::new)
            .ok_or_else(|| io::Error::other("the connection was closed"));
        std::future::ready(stream)
    });
    // The URL is never resolved, because the connector ignores it.
    Endpoint::from_static("http://member.phalanx.internal")
        .connect_with_connector(connector)
        .await
}

/// Returns a future that signals to connecting nodes that this node is in no cluster.
pub(crate) fn answer_without_cluster<'a>(
    listener: &'a TcpListener,
    calls: &'a Calls,
) -> Result<impl Future<Output = ()>, Error> {
    serve_handshakes(listener, &Key::generate()?, Some(calls))
}

/// Answers TLS handshakes with a self-signed certificate for this key, for as long as it is polled.
///
/// The future never completes, so the caller may choose any output type `R`.
fn serve_handshakes<'a, R>(
    listener: &'a TcpListener,
    key: &Key,
    calls: Option<&'a Calls>,
) -> Result<impl Future<Output = R> + use<'a, R>, Error> {
    let acceptor = TlsAcceptor::from(identity::server_for_dial_back(key)?);
    Ok(async move {
        let mut handshakes = JoinSet::new();
        // Evict old handshakes at the limit, so that attackers can't keep the leader from
        // connecting.
        let mut limiter =
            ConnectionLimiter::new(HANDSHAKES_MAX, HANDSHAKES_MAX, AbortHandle::abort);
        loop {
            tokio::select! {
                // Reap finished tasks first. Otherwise they would pile up in a flood.
                biased;
                Some(ended) = handshakes.join_next_with_id() => {
                    let id = match ended {
                        Ok((id, ())) => id,
                        Err(error) => error.id(),
                    };
                    // The limiter no longer tracks the handshakes that it has evicted.
                    let was_evicted = limiter.remove(|task| task.id() == id).is_none();
                    if was_evicted && let Some(calls) = calls {
                        calls.record_drop();
                    }
                }
                accepted = listener.accept() => match accepted {
                    Ok((stream, from)) => {
                        let serving = serve_connection(acceptor.accept(stream), calls.cloned());
                        let task = handshakes.spawn(panics::contain(
                            panics::Operation::Connection,
                            timeout(HANDSHAKE_TIMEOUT, serving),
                        ));
                        limiter.add(network(from.ip()), task);
                    }
                    // Most likely there are no file descriptors left. Some are freed when other
                    // connections end.
                    Err(error) => {
                        tracing::warn!(%error, "a connection to the peer port was not accepted");
                        tokio::time::sleep(ACCEPT_BACKOFF).await;
                    }
                },
            }
        }
    })
}

/// Completes a handshake. If this node has a join secret, it then receives a member's announcement
/// of the cluster. Handshake errors are ignored, because the client reports them.
async fn serve_connection(handshake: Accept<TcpStream>, calls: Option<Calls>) {
    let Ok(stream) = handshake.await else {
        return;
    };
    if let Some(calls) = calls {
        calls.receive(stream).await;
    }
}

/// Converts a gRPC status to an error code.
fn status_to_code(status: &tonic::Status) -> Code {
    const CODES: [Code; 7] = [
        Code::Invalid,
        Code::Unauthenticated,
        Code::Denied,
        Code::NotFound,
        Code::Conflict,
        Code::Exhausted,
        Code::Timeout,
    ];

    CODES
        .into_iter()
        .find(|code| i32::from(code.grpc_status()) == status.code() as i32)
        .unwrap_or(Code::Unavailable)
}

impl From<tonic::Status> for Error {
    fn from(status: tonic::Status) -> Self {
        Self::refused(status_to_code(&status), status.message())
    }
}

/// Converts an error code to a gRPC status.
pub(crate) fn status(code: Code, reason: impl Into<String>) -> tonic::Status {
    tonic::Status::new(tonic::Code::from(i32::from(code.grpc_status())), reason)
}

#[cfg(test)]
mod cluster_tests;
#[cfg(test)]
mod tests;
