//! A client for the admin API, over TLS or the local socket of a node. It trusts only the CA of the
//! cluster.
//!
//! A request passes through three layers: `exchange` turns an error response into a `CommandError`,
//! `request` fails over between the addresses of the nodes, and `attempt` talks to one node.

mod addresses;
mod call;
pub(crate) mod context;
mod hint;
mod legend;
pub(crate) mod local;
pub(crate) mod members;
mod node_names;
mod progress;

use std::{cell::Cell, fmt::Display, net::IpAddr, sync::Arc, time::Duration};

use base::{
    contexts::LocalSocket,
    pem::{self, Content},
    secret::Form,
};
use bytes::Bytes;
use http::{HeaderMap, HeaderName, Request, Response};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use model::{
    Name, Visibility,
    api::{CommonParameters, GetSession, NoBody, Operation, Problem, TEAM_PARAMETER},
};
use resolver::Resolver;
use rustls_pki_types::ServerName;
use serde::de::DeserializeOwned;
use tokio_rustls::TlsConnector;

use self::{addresses::Addresses, context::Context, hint::Cause, progress::Progress};
pub(crate) use self::{
    call::{Call, RawCall},
    node_names::NodeNames,
};
use crate::{
    error::CommandError,
    input::{ask_to_unprotect, clean_secret},
};

/// The connect timeout for one node. A silent name server can take up to 3 s of it.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
/// A node's default timeout for a change, plus a margin for the network.
const NODE_TIMEOUT: Duration = Duration::from_secs(12);
/// How much earlier than the client a node times out.
const NETWORK_MARGIN: Duration = Duration::from_secs(2);
/// The maximum size of a response in bytes.
const RESPONSE_BYTES_MAX: usize = 256 << 20;
/// The hint for a request that got no response.
const CRASH_HINT: &str =
    "If the node has crashed, read its log first: the request may crash others too";
/// The error code of a node that was removed from the cluster.
const REMOVED_CODE: &str = "removed";
/// The error code of a node whose disk has a fault.
const DISK_FAULT_CODE: &str = "disk";

/// A client for one cluster, or for one node over its local socket.
pub(crate) struct Client {
    transport: Transport,
    /// Empty for the local socket.
    pub(crate) addresses: Addresses,
    timeout: Duration,
    /// True if the client polls the cluster's status during a slow change, and keeps waiting while
    /// the status shows progress.
    watches_status: bool,
    /// The team that each request names. The token of a team needs none.
    team: Option<Name>,
    /// True if a person can answer whether a change may end a protection.
    may_ask: bool,
}

enum Transport {
    Socket(LocalSocket),
    Network {
        token: Option<String>,
        ca: String,
        tls: TlsConnector,
    },
}

/// The reason why an attempt to send a request failed.
enum AttemptError {
    /// The request was not sent.
    Unreachable { cause: Cause, reason: String },
    /// The request was sent but got no complete response, so the node may have executed it.
    Broken(String),
}

impl AttemptError {
    /// Creates the error for a request that was not sent to `place`, an address or a socket.
    fn unreachable(place: impl Display, cause: Cause, reason: impl Display) -> Self {
        let reason = match cause {
            Cause::NoAdminPort => format!("{place}: {}", hint::NO_ADMIN_PORT),
            _ => format!("{place}: {reason}"),
        };
        Self::Unreachable { cause, reason }
    }
}

/// A streamed response, whose body can have any size.
pub(crate) struct Download {
    response: Response<Incoming>,
    /// The timeout for each chunk.
    timeout: Duration,
}

impl Download {
    /// Returns the headers of the response.
    pub(crate) fn headers(&self) -> &HeaderMap {
        self.response.headers()
    }

    /// Returns the next body chunk, or `None` at the end. Fails if the connection closed early.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, CommandError> {
        let broken = |reason: String| {
            CommandError::unavailable(format!("the download was interrupted: {reason}"))
                .hint("try again")
        };
        loop {
            let frame = tokio::time::timeout(self.timeout, self.response.body_mut().frame())
                .await
                .map_err(|_| broken("the next part did not arrive in time".to_owned()))?;
            let Some(frame) = frame else {
                return Ok(None);
            };

            // Trailers are skipped.
            let frame = frame.map_err(|error| broken(error.to_string()))?;
            if let Ok(chunk) = frame.into_data() {
                return Ok(Some(chunk));
            }
        }
    }
}

impl Client {
    /// Creates a client for the node with this local socket.
    pub(crate) fn socket(socket: impl Into<LocalSocket>, timeout: Duration) -> Self {
        Self {
            transport: Transport::Socket(socket.into()),
            addresses: Addresses::default(),
            timeout,
            watches_status: true,
            team: None,
            may_ask: false,
        }
    }

    /// Creates a client for the cluster of this context.
    pub(crate) fn network(context: &Context, timeout: Duration) -> Result<Self, CommandError> {
        if context.token.is_empty() {
            return Err(
                CommandError::unauthenticated("the context has no token").hint(
                    "log in: gwctl login. Without single sign-on, run `gwctl token create` on the \
                 machine of a member",
                ),
            );
        }
        let token = clean_secret("the token of the context", &context.token, Form::Token)?;
        Self::with_token(context, Some(token), timeout)
    }

    /// Creates a client for the cluster of this context that sends no token.
    pub(crate) fn anonymous(context: &Context, timeout: Duration) -> Result<Self, CommandError> {
        Self::with_token(context, None, timeout)
    }

    fn with_token(
        context: &Context,
        token: Option<String>,
        timeout: Duration,
    ) -> Result<Self, CommandError> {
        if context.addresses.is_empty() {
            return Err(
                CommandError::usage("the context has no address").hint("use --address HOST:PORT")
            );
        }

        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let roots = roots(&context.ca)?;
        // Without ALPN, a node presents its own certificate instead of `admin_certificate`.
        let config = rustls::ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(|error| CommandError::refused(error.to_string()))?
            .with_root_certificates(roots)
            .with_no_client_auth();

        // Without a token, each request for the status would be listed as refused.
        let watches_status = token.is_some();
        let transport = Transport::Network {
            token,
            ca: context.ca.clone(),
            tls: TlsConnector::from(Arc::new(config)),
        };
        Ok(Self {
            transport,
            addresses: Addresses::new(context.addresses.clone()),
            timeout,
            watches_status,
            team: None,
            may_ask: false,
        })
    }

    /// Replaces the timeout for a response.
    pub(crate) fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Makes all requests act as this team.
    pub(crate) fn with_team(self, team: Option<Name>) -> Self {
        Self { team, ..self }
    }

    /// Makes the client ask, instead of fail, if a change ends a protection.
    pub(crate) fn with_questions(self, may_ask: bool) -> Self {
        Self { may_ask, ..self }
    }

    /// True if a person can answer whether a change may end a protection.
    pub(crate) fn may_ask(&self) -> bool {
        self.may_ask
    }

    /// True if `--team` or the token limits this client to a team. Check this before an optional
    /// request that is closed to teams, because the audit log would list it as refused.
    pub(crate) async fn acts_as_team(&self) -> Result<bool, CommandError> {
        Ok(!self.visibility().await?.is_all())
    }

    /// Returns the objects that this client can read, according to `--team` or the token.
    pub(crate) async fn visibility(&self) -> Result<Visibility, CommandError> {
        if self.team.is_some() {
            return Ok(Visibility::new(self.team.clone()));
        }
        let session = Box::pin(self.call(&GetSession {})).await?;
        Ok(Visibility::new(session.team))
    }

    /// Turns off status polling, for a token that is not allowed to read the cluster's status.
    pub(crate) fn without_status(self) -> Self {
        Self {
            watches_status: false,
            ..self
        }
    }

    /// The CA certificate with which this client verifies nodes. `None` for the local socket.
    pub(crate) fn ca(&self) -> Option<&str> {
        match &self.transport {
            Transport::Socket(_) => None,
            Transport::Network { ca, .. } => Some(ca),
        }
    }

    /// True if this client uses the local socket of a node.
    pub(crate) fn is_local(&self) -> bool {
        matches!(self.transport, Transport::Socket(_))
    }

    /// Calls an operation that takes no body.
    pub(crate) async fn call<O>(&self, operation: &O) -> Result<O::Response, CommandError>
    where
        O: Operation<Body = NoBody, Response: DeserializeOwned>,
    {
        self.call_with(operation, &NoBody).await
    }

    /// Calls an operation with a body.
    pub(crate) async fn call_with<O>(
        &self,
        operation: &O,
        body: &O::Body,
    ) -> Result<O::Response, CommandError>
    where
        O: Operation<Response: DeserializeOwned>,
    {
        let call = Call::new(operation, body, &CommonParameters::default());
        self.send(call).await
    }

    /// Sends the request and parses a successful response.
    ///
    /// Nodes that cannot be reached, were removed or have a faulty disk are skipped. A request that
    /// was sent but got no response goes to no other node, because it may have crashed the first
    /// node (docs/design/build.md#panics).
    pub(crate) async fn send<T: DeserializeOwned>(&self, call: Call<T>) -> Result<T, CommandError> {
        let body = self.exchange(call.raw, read_body).await?;

        // Ignore a body that the operation doesn't have. Otherwise a compromised node could send
        // invalid JSON to abort the command that removes it.
        let json = if call.has_content { &body[..] } else { b"null" };
        serde_json::from_slice(json).map_err(|error| {
            CommandError::refused(format!("the node's response is invalid: {error}"))
                .hint("`gwctl version` and `gwctl cluster status` show whether the versions differ")
        })
    }

    /// Calls an operation, and returns once the head of a successful response has arrived.
    pub(crate) async fn download(
        &self,
        operation: &impl Operation<Body = NoBody>,
    ) -> Result<Download, CommandError> {
        let call = Call::new(operation, &NoBody, &CommonParameters::default());
        let response = self
            .exchange(call.raw, async |response| Ok(response))
            .await?;
        Ok(Download {
            response,
            timeout: self.timeout,
        })
    }

    /// Sends the request like [`Client::send`], but returns the response regardless of its status.
    pub(crate) async fn forward(&self, call: RawCall) -> Result<Response<Bytes>, CommandError> {
        let read = async |response: Response<Incoming>| {
            let (head, body) = response.into_parts();
            let body = read_body(Response::new(body)).await?;
            if head.status.is_server_error() {
                let error = CommandError::from_response(head.status.as_u16(), &body);
                // After these errors, `request` tries the next node.
                if matches!(error.code.as_str(), REMOVED_CODE | DISK_FAULT_CODE) {
                    return Ok(Err(error));
                }
            }
            Ok(Ok(Response::from_parts(head, body)))
        };
        self.request(call, read).await
    }

    /// Sends the request like [`Client::send`], and passes a successful response to `read`. If the
    /// change ends a protection, and the user agrees, it sends the request again.
    async fn exchange<T>(
        &self,
        mut call: RawCall,
        read: impl AsyncFn(Response<Incoming>) -> Result<T, String>,
    ) -> Result<T, CommandError> {
        let method = call.method.clone();
        let path = call.path.clone();
        let unprotect = Cell::new(Vec::new());
        let read_or_refuse = async |response: Response<Incoming>| {
            let status = response.status();
            if status.is_success() {
                return read(response).await.map(Ok);
            }
            let problem = read_body(response).await?;
            if let Ok(problem) = serde_json::from_slice::<Problem>(&problem) {
                unprotect.set(problem.unprotect);
            }
            let error = CommandError::from_response(status.as_u16(), &problem);
            Ok(Err(hint::refused(error, &method, &path, self.is_local())))
        };

        loop {
            let result = self.request(call.clone(), &read_or_refuse).await;
            let names = unprotect.take();
            match result {
                Err(error) if self.may_ask && !names.is_empty() => {
                    ask_to_unprotect(&error, &names)?;
                    call.set_parameter("unprotect", &names.join(","));
                }
                result => return result,
            }
        }
    }

    /// Sends the request to the first member that accepts a connection. `read` consumes the
    /// response. Its outer error is for an incomplete response, and its inner error for a refusal.
    async fn request<T>(
        &self,
        mut call: RawCall,
        read: impl AsyncFn(Response<Incoming>) -> Result<Result<T, CommandError>, String>,
    ) -> Result<T, CommandError> {
        if let Transport::Socket(socket) = &self.transport {
            local::check_length(&socket.path)?;
        }
        // Operations that are closed to teams also get the parameter, so that they fail.
        if let Some(team) = &self.team {
            call.set_parameter(TEAM_PARAMETER, team.as_str());
        }
        if call.is_write() {
            self.prepare_write(&mut call)?;
        }

        let addresses = if self.is_local() {
            // The socket has no address. This label only appears in messages.
            vec!["the socket".to_owned()]
        } else {
            self.addresses.order()
        };
        let mut causes = Vec::new();
        let mut reasons = Vec::new();
        for address in &addresses {
            let is_only_node = addresses.len() == 1;
            let is_last_node = addresses.last() == Some(address);
            match self.attempt(address, &call, &read).await {
                Ok(Err(error)) if error.code == REMOVED_CODE && !is_only_node => {
                    self.addresses.avoid(address);
                    reasons.push(format!("{address}: the node was removed from the cluster"));
                }
                // With no node left to try, the disk error itself is returned.
                Ok(Err(error)) if error.code == DISK_FAULT_CODE && !is_last_node => {
                    self.addresses.avoid(address);
                    reasons.push(format!("{address}: {}", error.text));
                }
                Ok(result) => {
                    self.addresses.record_success(address);
                    return result;
                }
                Err(AttemptError::Unreachable { cause, reason }) => {
                    self.addresses.record_failure(address);
                    causes.push(cause);
                    reasons.push(reason);
                }
                Err(AttemptError::Broken(reason)) => {
                    reasons.push(reason);
                    return Err(no_response(&call).with_lines(reasons));
                }
            }
        }
        Err(hint::unreachable(&causes, self.is_local()).with_lines(reasons))
    }

    /// Adds an idempotency key, and makes the node time out before this client does.
    fn prepare_write(&self, call: &mut RawCall) -> Result<(), CommandError> {
        let header = HeaderName::from_static("idempotency-key");
        call.headers.push((header, random_hex()?));

        if self.timeout < NODE_TIMEOUT && !call.path.contains("timeout=") {
            let timeout = model::duration::format(node_timeout(self.timeout));
            call.set_parameter("timeout", &timeout);
        }
        Ok(())
    }

    /// Sends the request to one node, and reads the response. Gives up if there is no progress.
    async fn attempt<T>(
        &self,
        address: &str,
        call: &RawCall,
        read: &impl AsyncFn(Response<Incoming>) -> Result<T, String>,
    ) -> Result<T, AttemptError> {
        let broken = |reason: &str| AttemptError::Broken(format!("{address}: {reason}"));
        let progress = Progress::new();
        let exchange = async {
            let response = self.connect_and_send(address, call, &progress).await?;
            read(response).await.map_err(|reason| broken(&reason))
        };

        let watches_status = call.is_write() && self.watches_status;
        // `biased` prefers a response that arrives together with the timeout.
        tokio::select! {
            biased;
            result = exchange => return result,
            () = progress.stalled(self.timeout) => {}
            () = Box::pin(self.watch_status(address, &progress)), if watches_status => {}
        }
        Err(broken("no response in time"))
    }

    async fn connect_and_send(
        &self,
        address: &str,
        call: &RawCall,
        progress: &Progress,
    ) -> Result<Response<Incoming>, AttemptError> {
        match &self.transport {
            Transport::Network { token, tls, .. } => {
                let unreachable =
                    |reason: String| AttemptError::unreachable(address, Cause::Other, reason);
                let host = host(address).ok_or_else(|| unreachable("not HOST:PORT".into()))?;
                let name = ServerName::try_from(host.to_owned())
                    .map_err(|error| unreachable(error.to_string()))?;

                let connect = async {
                    let stream = Resolver::system().connect(address).await?;
                    stream.set_nodelay(true)?;
                    tls.connect(name, stream).await
                };
                let stream = tokio::time::timeout(CONNECT_TIMEOUT, connect)
                    .await
                    .map_err(|_| unreachable("the connection was not established in time".into()))?
                    .map_err(|error| {
                        AttemptError::unreachable(address, Cause::from(&error), error)
                    })?;
                send_on_stream(progress.watch(stream), address, token.as_deref(), call).await
            }
            Transport::Socket(socket) => {
                let stream = local::connect(socket).await.map_err(|error| {
                    AttemptError::unreachable(socket.path.display(), Cause::from(&error), error)
                })?;
                send_on_stream(progress.watch(stream), "localhost", None, call).await
            }
        }
    }
}

/// Returns the error for a request that was sent, but got no complete response.
fn no_response(call: &RawCall) -> CommandError {
    if call.is_write() {
        CommandError::unknown("it is unknown whether the change was made").hint(format!(
            "check the current state before you repeat the command. {CRASH_HINT}"
        ))
    } else {
        CommandError::unknown("no response")
            .hint(format!("the request went to no other node. {CRASH_HINT}"))
    }
}

/// Returns the server-side timeout. It is shorter than `timeout`, so that the node's error reaches
/// the user before the client gives up.
pub(crate) fn node_timeout(timeout: Duration) -> Duration {
    timeout.saturating_sub(NETWORK_MARGIN).max(timeout / 2)
}

/// Parses CA certificates in PEM format.
pub(crate) fn roots(ca: &str) -> Result<rustls::RootCertStore, CommandError> {
    if ca.is_empty() {
        return Err(CommandError::usage("there is no CA certificate for verifying the nodes").hint(
            "set PHALANX_CA to the cluster's CA certificate (PEM, or a file that contains it), or \
             use a context",
        ));
    }

    let mut roots = rustls::RootCertStore::empty();
    let invalid = |error: &dyn Display| {
        CommandError::usage(format!("the CA certificate is invalid: {error}"))
    };
    let blocks = pem::read_stored(ca, Content::Certificates).map_err(|error| invalid(&error))?;
    for block in blocks {
        roots
            .add(block.der.into())
            .map_err(|error| invalid(&error))?;
    }
    Ok(roots)
}

/// Reads a whole body of up to [`RESPONSE_BYTES_MAX`].
async fn read_body(response: Response<Incoming>) -> Result<Bytes, String> {
    let body = Limited::new(response.into_body(), RESPONSE_BYTES_MAX)
        .collect()
        .await
        .map_err(|error| error.to_string())?;
    Ok(body.to_bytes())
}

/// Sends the request, and returns once the response head has arrived.
async fn send_on_stream(
    stream: impl tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin + Send + 'static,
    authority: &str,
    token: Option<&str>,
    call: &RawCall,
) -> Result<Response<Incoming>, AttemptError> {
    let broken = |reason: String| AttemptError::Broken(format!("{authority}: {reason}"));
    let unreachable = |reason: String| AttemptError::unreachable(authority, Cause::Other, reason);

    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream))
        .await
        .map_err(|error| unreachable(error.to_string()))?;

    let mut request = Request::builder()
        .method(call.method.clone())
        .uri(&call.path)
        .header("host", authority)
        .header("user-agent", concat!("gwctl/", env!("CARGO_PKG_VERSION")));
    if let Some(token) = token {
        request = request.header("authorization", format!("Bearer {token}"));
    }
    for (name, value) in &call.headers {
        request = request.header(name, value);
    }
    let request = request
        .body(Full::new(call.body.clone()))
        .map_err(|error| unreachable(format!("the request is invalid: {error}")))?;

    // This task drives the connection. Its errors also surface through the response.
    tokio::spawn(connection);
    sender.send_request(request).await.map_err(|error| {
        if error.is_parse() {
            // The peer port of a node only supports HTTP/2.
            AttemptError::unreachable(authority, Cause::NoAdminPort, error)
        } else {
            broken(error.to_string())
        }
    })
}

/// Returns the host of `HOST:PORT`, without the brackets of an IPv6 address.
pub(crate) fn host(address: &str) -> Option<&str> {
    let (host, port) = address.rsplit_once(':')?;
    port.parse::<u16>().ok()?;
    let host = match host.strip_prefix('[') {
        Some(ipv6) => ipv6.strip_suffix(']')?,
        None => host,
    };
    (!host.is_empty()).then_some(host)
}

/// True if only this machine can reach `HOST:PORT`.
pub(crate) fn is_loopback(address: &str) -> bool {
    let Some(host) = host(address) else {
        return false;
    };
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

/// Returns 32 random hexadecimal digits.
pub(crate) fn random_hex() -> Result<String, CommandError> {
    let mut bytes = [0_u8; 16];
    rustls::crypto::aws_lc_rs::default_provider()
        .secure_random
        .fill(&mut bytes)
        .map_err(|_| CommandError::refused("the system returned no random bytes"))?;
    Ok(base::hex::encode(&bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_host_is_extracted_from_an_address() {
        assert_eq!(host("127.0.0.1:9081"), Some("127.0.0.1"));
        assert_eq!(host("[::1]:9081"), Some("::1"));
        assert_eq!(host("a.example:1"), Some("a.example"));
        for bad in ["a", "a:", ":1", "[::1:1", "a:99999"] {
            assert_eq!(host(bad), None, "{bad}");
        }
    }
}
