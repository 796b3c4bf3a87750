//! A simulated network between the nodes. Its faults depend only on the seed.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use model::NodeId;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};
use tonic::body::Body;
use tower::{ServiceExt, service_fn};

use super::runtime::{ms, percent};
use crate::{
    CallError, Channel, Error, PeerCertificate, PeerConnection,
    peer::{authorize::Authorized, dial::Dial},
};

/// How long a call without an answer hangs, until the keepalive closes its connection.
const KEEPALIVE_FAILS_AFTER: Duration = Duration::from_secs(10);
/// The bytes of a message besides its body: the headers of TCP, TLS and HTTP/2.
const OVERHEAD_BYTES: u64 = 150;
/// A wrong MTU drops messages with a larger body, in bytes.
const SMALL_BYTES_MAX: usize = 1_400;

/// The quality of the network.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Quality {
    /// The percentage of messages that are lost. The connection of a lost message breaks.
    pub(crate) loss: u64,
    /// The longest delay of a message, in milliseconds.
    pub(crate) delay_ms: u64,
}

/// The link between one node and all others. Each direction has one queue without a limit.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Uplink {
    pub(crate) bytes_per_s: u64,
    pub(crate) round_trip_ms: u64,
}

/// One direction of an [`Uplink`].
struct Queue {
    uplink: Uplink,
    busy_until: Instant,
    bytes: u64,
}

impl Queue {
    /// Adds a message that reaches the queue at the time `at`. Returns when it leaves the link.
    fn pass(&mut self, at: Instant, bytes: u64) -> Instant {
        self.bytes += bytes;
        self.busy_until = self.busy_until.max(at)
            + Duration::from_micros(bytes * 1_000_000 / self.uplink.bytes_per_s);
        self.busy_until + Duration::from_millis(self.uplink.round_trip_ms / 2)
    }
}

#[derive(Clone)]
struct Listener {
    node: NodeId,
    alive: Arc<AtomicBool>,
    services: Authorized,
}

#[derive(Default)]
struct State {
    listeners: BTreeMap<String, Listener>,
    /// Pairs of sender and receiver between which all messages are lost.
    cut: BTreeSet<(NodeId, NodeId)>,
    /// Nodes that can't be called. Their own calls work.
    blocked: BTreeSet<NodeId>,
    /// Nodes whose large messages are lost.
    small_only: BTreeSet<NodeId>,
    quality: Quality,
    /// The queues from and to the nodes that have an [`Uplink`].
    outgoing: BTreeMap<NodeId, Queue>,
    incoming: BTreeMap<NodeId, Queue>,
}

/// The simulated network.
#[derive(Default)]
pub(crate) struct Net {
    state: Mutex<State>,
}

fn failed(what: &str) -> CallError {
    CallError(Box::new(tonic::Status::unavailable(what)))
}

impl Net {
    /// Lets a process answer calls to `address` while it is alive.
    pub(crate) fn listen(
        &self,
        address: &str,
        node: NodeId,
        alive: Arc<AtomicBool>,
        services: Authorized,
    ) {
        self.state.lock().listeners.insert(
            address.to_owned(),
            Listener {
                node,
                alive,
                services,
            },
        );
    }

    /// Removes all listeners. Nodes and network refer to each other, so without this they would
    /// never be freed.
    pub(crate) fn close(&self) {
        self.state.lock().listeners.clear();
    }

    /// Drops all messages from the nodes in `from` to the nodes in `to`.
    pub(crate) fn cut(&self, from: &[NodeId], to: &[NodeId]) {
        let pairs = from
            .iter()
            .flat_map(|from| to.iter().map(move |to| (*from, *to)));
        self.state.lock().cut.extend(pairs);
    }

    /// Drops all calls to a node, as a firewall does. The answers to its own calls arrive.
    pub(crate) fn block_port(&self, node: NodeId) {
        self.state.lock().blocked.insert(node);
    }

    /// Drops the large messages of a node, as a wrong MTU does.
    pub(crate) fn drop_large_messages(&self, node: NodeId) {
        self.state.lock().small_only.insert(node);
    }

    /// Ends all partitions, and all other rules that drop messages.
    pub(crate) fn heal(&self) {
        let mut state = self.state.lock();
        state.cut.clear();
        state.blocked.clear();
        state.small_only.clear();
    }

    /// Sets the quality of the network.
    pub(crate) fn set_quality(&self, quality: Quality) {
        self.state.lock().quality = quality;
    }

    /// Limits the bandwidth of a node, and adds to its round trips.
    pub(crate) fn set_uplink(&self, node: NodeId, uplink: Uplink) {
        let mut state = self.state.lock();
        let queue = || Queue {
            uplink,
            busy_until: Instant::now(),
            bytes: 0,
        };
        state.outgoing.insert(node, queue());
        state.incoming.insert(node, queue());
    }

    /// Removes the limits of all nodes.
    pub(crate) fn clear_uplinks(&self) {
        let mut state = self.state.lock();
        state.outgoing.clear();
        state.incoming.clear();
    }

    /// The bytes that a node has received since its uplink was set.
    pub(crate) fn bytes_to(&self, node: NodeId) -> u64 {
        self.state.lock().incoming[&node].bytes
    }

    /// Returns when a message that is sent now has passed the uplinks of both nodes.
    fn pass_uplinks(&self, from: NodeId, to: NodeId, bytes: u64) -> Instant {
        let mut state = self.state.lock();
        let now = Instant::now();
        let sent = state
            .outgoing
            .get_mut(&from)
            .map_or(now, |queue| queue.pass(now, bytes));
        state
            .incoming
            .get_mut(&to)
            .map_or(sent, |queue| queue.pass(sent, bytes))
    }

    /// Delays a message. Returns an error if its connection broke.
    async fn travel(&self, from: NodeId, to: NodeId, body_bytes: usize) -> Result<(), CallError> {
        let passed = self.pass_uplinks(from, to, body_bytes as u64 + OVERHEAD_BYTES);
        let quality = self.state.lock().quality;
        tokio::time::sleep_until(passed + ms(0, quality.delay_ms.max(1))).await;
        let is_too_large =
            body_bytes > SMALL_BYTES_MAX && self.state.lock().small_only.contains(&from);
        if is_too_large || self.state.lock().cut.contains(&(from, to)) {
            tokio::time::sleep(KEEPALIVE_FAILS_AFTER).await;
            return Err(failed("the keepalive got no answer"));
        }
        if percent(quality.loss) {
            Err(failed("the connection broke"))
        } else {
            Ok(())
        }
    }

    async fn call(
        &self,
        dial: &SimDial,
        address: &str,
        request: Request<Body>,
    ) -> Result<Response<Body>, CallError> {
        let SimDial {
            node: from,
            public_key,
            alive,
            ..
        } = dial;
        let from = *from;
        let listener = self.state.lock().listeners.get(address).cloned();

        // A refused connection is traffic too.
        if let Some(dead) = listener
            .as_ref()
            .filter(|listener| !listener.alive.load(Ordering::SeqCst))
            && let Some(queue) = self.state.lock().incoming.get_mut(&dead.node)
        {
            queue.bytes += OVERHEAD_BYTES;
        }

        let Some(listener) = listener.filter(|listener| listener.alive.load(Ordering::SeqCst))
        else {
            let refused = io::Error::from(io::ErrorKind::ConnectionRefused);
            return Err(CallError(Box::new(tonic::ConnectError(Box::new(refused)))));
        };
        if self.state.lock().blocked.contains(&listener.node) {
            tokio::time::sleep(KEEPALIVE_FAILS_AFTER).await;
            return Err(failed("the keepalive got no answer"));
        }

        let (head, body) = request.into_parts();
        let body = body
            .collect()
            .await
            .map_err(|status| CallError(Box::new(status)))?
            .to_bytes();
        self.travel(from, listener.node, body.len()).await?;

        let mut request = Request::from_parts(head, Body::new(Full::new(body)));
        let dead = |alive: &AtomicBool| !alive.load(Ordering::SeqCst);
        if dead(alive) || dead(&listener.alive) {
            return Err(failed("the process ended"));
        }

        let certificate = Some(PeerCertificate {
            node_id: from,
            public_key: public_key.to_owned(),
        });
        let address = std::net::SocketAddr::from(([127, 0, 0, 1], 1));
        request.extensions_mut().insert(PeerConnection {
            address,
            certificate,
        });

        let services = listener.services;
        // In a task of its own, because a server handles a request even if the client stops
        // waiting.
        let mut answering = tokio::spawn(async move { services.oneshot(request).await });
        // The task may wait for ever if its process has ended. A real connection would break.
        let answered = loop {
            if let Ok(answered) = timeout(KEEPALIVE_FAILS_AFTER, &mut answering).await {
                break answered;
            }
            if dead(&listener.alive) {
                return Err(failed("the keepalive got no answer"));
            }
        };
        let answer = match answered {
            Ok(Ok(answer)) => answer,
            Err(_) => return Err(failed("the process ended")),
        };
        if dead(&listener.alive) {
            return Err(failed("the process ended"));
        }
        self.travel(listener.node, from, 0).await?;
        Ok(answer)
    }
}

/// Connects one process of a node to the others.
#[derive(Clone)]
pub(crate) struct SimDial {
    pub(crate) net: Arc<Net>,
    pub(crate) node: NodeId,
    pub(crate) public_key: String,
    pub(crate) alive: Arc<AtomicBool>,
}

impl Dial for SimDial {
    fn dial(&self, _: NodeId, address: &str) -> Result<Channel, Error> {
        let dial = self.clone();
        let address = address.to_owned();
        Ok(Channel::new(service_fn(move |request: Request<Body>| {
            let dial = dial.clone();
            let address = address.clone();
            async move { dial.net.call(&dial, &address, request).await }
        })))
    }
}
