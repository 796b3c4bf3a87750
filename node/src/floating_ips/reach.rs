//! Judges whether other nodes would serve clients better, because they reach more targets
//! (docs/design/membership.md#floating-ips).
//!
//! If all targets of an upstream fail, this node and some peers each try a TCP connection to them,
//! once per round. A peer that repeatedly connects where this node can't is *better*, and gets this
//! node's floating IPs. Clients can overload a target, so failed connections count only while no
//! request succeeds, and the target answers on no open connection.
//!
//! The probe tests the network path, also for upstreams without a health check. So it does not use
//! the client of the health checks, and misses faults of TLS or DNS. A target that bans the holder
//! looks like a broken path. No node can test the path from the clients to the holder.
//!
//! This node and up to four peers try up to four targets of an upstream, once a second. If a peer
//! does better, the next rounds cover up to 32 upstreams. A peer is better if it reaches an
//! upstream that this node does not, and misses none that this node reaches, in three rounds in a
//! row. It stays better for 30 rounds after the repair. The obstacle applies only while a better
//! node can hold the address, so an address never loses its last candidate.
//!
//! An open connection is *stalled* if two retransmissions or TCP probes in a row have no answer. On
//! a broken path, the first connection that sends anything stalls. A failed probe is no evidence
//! while the target has open connections and none is stalled. So:
//!
//! - If a path fails while all its connections are idle, the address stays until TCP keepalive
//!   stalls one.
//! - A packet filter that blocks only new connections moves nothing while an old one is open.
//! - An overload still moves the address if it fails all requests and only the holder's probe, and
//!   the holder has no open connection or a stalled one.
//!
//! The upstreams of policies are not compared.
//!
//! Why not compare statistics: a standby node has no requests, and clients choose which requests
//! fail. Here clients can only start a comparison. Why not readiness: it is local, so a dead
//! upstream would take all nodes out of a load balancer.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::ErrorKind,
    net::SocketAddr,
    sync::Arc,
    time::Duration,
};

use futures::future::join_all;
use gateway_proxy::{CompiledConfig, Gateway};
use model::{Name, NodeId};
use serde::{Deserialize, Serialize};
use tokio::net::TcpStream;

use super::connections::answering_peers;
use crate::{
    background::sleep_to_tick,
    cluster::{
        handle::ClusterHandle,
        queries::{PeerQuery, Responders},
    },
    node::Node,
};

/// The time between two rounds.
const INTERVAL: Duration = Duration::from_secs(1);
/// Time limit for a connection. It covers one lost SYN.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1_500);
/// Time limit for another node to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// After a successful request, failed connections to its upstream are no evidence for this long.
const SERVING_FOR: Duration = Duration::from_secs(3);
/// The maximum number of upstreams in a round.
const UPSTREAMS_MAX: usize = 32;
/// The maximum number of targets that are tried for each upstream.
const TARGETS_MAX: usize = 4;
/// The maximum number of nodes that are asked.
const PEERS_MAX: usize = 4;
/// A node is better after it has won this many rounds in a row.
const WINS_MIN: u32 = 3;
/// It then stays better for this many rounds without a winner, so that a flapping link moves an
/// address only once.
const HOLD_ROUNDS: u32 = 30;

/// Whether a node can connect to a target of an upstream. `None` if the node can't tell.
type Reach = Option<bool>;
const REACHED: Reach = Some(true);
const UNREACHED: Reach = Some(false);

/// Asks a node to connect to these upstreams. The answer has the same order.
#[derive(Serialize, Deserialize)]
struct Probe(Vec<Name>);

impl PeerQuery for Probe {
    const NAME: &'static str = "reach_upstreams";
    type Answer = Vec<Reach>;
}

/// Adds the responder for [`Probe`].
pub(crate) fn add_responders(responders: &mut Responders, node: &Arc<Node>) {
    responders.add(node, probe);
}

/// Tries to connect to each upstream of the query, concurrently.
async fn probe(node: Arc<Node>, query: Probe) -> Result<Vec<Reach>, String> {
    let compiled = node.with_gateway(Gateway::compiled_config)?;
    let mut attempts = Vec::new();
    for name in query.0.iter().take(UPSTREAMS_MAX) {
        let endpoints = compiled
            .upstream(name)
            .into_iter()
            .flat_map(|upstream| upstream.endpoints.all());
        let addresses = endpoints
            .filter(|endpoint| endpoint.weight > 0)
            .map(|endpoint| endpoint.address);
        let served_ago = compiled
            .upstream(name)
            .and_then(|upstream| upstream.served_ago());
        attempts.push(reach_any(addresses.take(TARGETS_MAX).collect(), served_ago));
    }
    Ok(join_all(attempts).await)
}

/// Tests whether any address accepts a connection. `served_ago` is the time since the last
/// successful request to the upstream.
async fn reach_any(addresses: Vec<SocketAddr>, served_ago: Option<Duration>) -> Reach {
    // `true` is greater than `false`, so one reached address is enough.
    let reach = join_all(addresses.into_iter().map(connect))
        .await
        .into_iter()
        .flatten()
        .max();

    // An overloaded target drops connections at random, or from its busiest source.
    let is_serving = served_ago.is_some_and(|ago| ago < SERVING_FOR);
    if reach == UNREACHED && is_serving {
        return None;
    }
    reach
}

async fn connect(address: SocketAddr) -> Reach {
    use ErrorKind::{
        ConnectionRefused, HostUnreachable, InvalidInput, NetworkDown, NetworkUnreachable,
        PermissionDenied,
    };
    let connected = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await;
    let Ok(connected) = connected else {
        return UNREACHED;
    };

    match connected.map_err(|error| error.kind()) {
        Ok(_) => REACHED,
        Err(ConnectionRefused | HostUnreachable | NetworkUnreachable | NetworkDown) => UNREACHED,
        // Linux gives these errors for blackhole and prohibit routes.
        Err(InvalidInput | PermissionDenied) => UNREACHED,
        // Other errors say nothing about the path: clients can use up descriptors and ports.
        Err(_) => None,
    }
}

/// Compares this node with the others while all targets of an upstream fail. Never returns.
pub(crate) async fn watch(node: Arc<Node>, cluster: Arc<ClusterHandle>) {
    // The score of each peer, by node id. See `next_score`.
    let mut scores: BTreeMap<u64, u32> = BTreeMap::new();
    // The upstreams that this node could not reach while a peer was ahead.
    let mut unreached = Vec::new();
    loop {
        sleep_to_tick(INTERVAL).await;
        let peers = choose_peers(&node);
        let names = if peers.is_empty() {
            Vec::new()
        } else {
            choose_upstreams(&node, &unreached)
        };
        let RoundResults { mut ours, answers } =
            probe_with_peers(&node, &cluster, &peers, &names).await;

        // The kernel's connection table can be large, so it is read only if it can change the
        // result.
        if answers.iter().any(|theirs| wins(theirs, &ours)) {
            discard_failures_if_connected(&node, &names, &mut ours).await;
        }

        let previous = std::mem::take(&mut scores);
        for (id, theirs) in peers.into_iter().zip(answers) {
            let score = previous.get(&id).copied().unwrap_or(0);
            scores.insert(id, next_score(score, &ours, &theirs));
        }

        if scores.values().all(|score| *score == 0) {
            unreached.clear();
        } else if ours.contains(&UNREACHED) {
            unreached = names
                .into_iter()
                .zip(ours)
                .filter(|(_, reach)| *reach == UNREACHED)
                .map(|(name, _)| name)
                .collect();
        }

        let better = scores
            .iter()
            .filter(|(_, score)| **score >= WINS_MIN)
            .map(|(id, _)| *id)
            .collect();
        if let Some(machine) = &mut *node.floating.machine.lock() {
            machine.set_better_nodes(better);
        }
    }
}

/// Returns the nodes that could take over this node's addresses.
fn choose_peers(node: &Node) -> Vec<u64> {
    let machine = node.floating.machine.lock();
    match &*machine {
        Some(machine) if node.settings.announcer.is_some() => {
            machine.able_peers().take(PEERS_MAX).collect()
        }
        _ => Vec::new(),
    }
}

fn has_only_failing_targets(compiled: &CompiledConfig, name: &Name) -> bool {
    let Some(upstream) = compiled.upstream(name) else {
        return false;
    };
    let total = upstream
        .endpoints
        .all()
        .iter()
        .filter(|endpoint| endpoint.weight > 0)
        .count();
    // An upstream without targets does not count as failing.
    upstream.failing_targets().len() >= total.max(1)
}

/// Returns the upstreams to probe: each upstream that a route uses, and whose targets all fail.
///
/// `unreached` are the upstreams that this node missed while a peer was ahead. They stay in the
/// list, because a node that has lost its addresses gets no requests that could fail. In that case
/// the healthy upstreams are probed too, because the peer must not be worse at any of them.
fn choose_upstreams(node: &Node, unreached: &[Name]) -> Vec<Name> {
    let Ok(compiled) = node.with_gateway(Gateway::compiled_config) else {
        return Vec::new();
    };
    let config = compiled.config();

    let is_suspect =
        |name: &&Name| unreached.contains(name) || has_only_failing_targets(&compiled, name);
    let (mut names, others): (Vec<&Name>, Vec<&Name>) =
        config.upstreams.keys().partition(is_suspect);
    if names.is_empty() {
        return Vec::new();
    }
    if !unreached.is_empty() {
        names.extend(others);
    }

    let http = config
        .routes
        .values()
        .flat_map(|route| route.spec.calls())
        .map(|call| call.upstream);
    let tcp = config
        .tcp_routes
        .values()
        .flat_map(|route| route.spec.weighted_upstreams());
    let used: BTreeSet<&Name> = http.chain(tcp.map(|(name, _)| name)).collect();
    names
        .into_iter()
        .filter(|name| used.contains(name))
        .take(UPSTREAMS_MAX)
        .cloned()
        .collect()
}

/// The results of one round, in the order of the upstreams. The list of a node that fails to answer
/// is empty.
#[derive(Default)]
struct RoundResults {
    /// The results of this node.
    ours: Vec<Reach>,
    /// The results of each peer.
    answers: Vec<Vec<Reach>>,
}

/// Probes these upstreams from this node and from each peer, concurrently.
async fn probe_with_peers(
    node: &Arc<Node>,
    cluster: &ClusterHandle,
    peers: &[u64],
    names: &[Name],
) -> RoundResults {
    if names.is_empty() {
        return RoundResults::default();
    }

    let query = Probe(names.to_vec());
    let mut requests = Vec::new();
    for id in peers {
        requests.push(cluster.ask_one(NodeId(*id), &query, ANSWER_TIMEOUT));
    }

    let (ours, answers) = tokio::join!(
        probe(node.clone(), Probe(names.to_vec())),
        join_all(requests)
    );
    RoundResults {
        ours: ours.unwrap_or_default(),
        answers: answers.into_iter().map(Result::unwrap_or_default).collect(),
    }
}

/// Discards the failures of upstreams that still answer on open connections. One client can fill a
/// target's limit for each source, and the target then refuses or drops only this node's probe.
async fn discard_failures_if_connected(node: &Node, names: &[Name], ours: &mut [Reach]) {
    let answering = tokio::task::spawn_blocking(answering_peers)
        .await
        .unwrap_or_default();
    let Ok(compiled) = node.with_gateway(Gateway::compiled_config) else {
        return;
    };

    for (name, reach) in names.iter().zip(ours) {
        let mut endpoints = compiled
            .upstream(name)
            .into_iter()
            .flat_map(|upstream| upstream.endpoints.all());
        if *reach == UNREACHED && endpoints.any(|endpoint| answering.contains(&endpoint.address)) {
            *reach = None;
        }
    }
}

/// True if `challenger` reaches an upstream that `rival` does not.
fn wins(challenger: &[Reach], rival: &[Reach]) -> bool {
    challenger
        .iter()
        .zip(rival)
        .any(|pair| pair == (&REACHED, &UNREACHED))
}

/// Returns the score of a peer after a round. Below [`WINS_MIN`], the score counts consecutive
/// wins. From there on, the peer is better, and the excess counts down the [`HOLD_ROUNDS`].
fn next_score(score: u32, ours: &[Reach], theirs: &[Reach]) -> u32 {
    if wins(ours, theirs) {
        return 0;
    }
    if !wins(theirs, ours) {
        // A draw uses up the lead of a better node, and ends any shorter series of wins.
        return if score > WINS_MIN { score - 1 } else { 0 };
    }

    if score + 1 >= WINS_MIN {
        WINS_MIN + HOLD_ROUNDS
    } else {
        score + 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const UP: Reach = Some(true);
    const DOWN: Reach = Some(false);

    fn score_after(rounds: u32, score: u32, own: [Reach; 2], theirs: [Reach; 2]) -> u32 {
        (0..rounds).fold(score, |score, _| next_score(score, &own, &theirs))
    }

    #[tokio::test]
    async fn failed_connections_are_no_evidence_while_requests_succeed() {
        // A bound socket that does not listen refuses connections.
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
        for (served_ago, expected) in [
            (None, DOWN),
            (Some(SERVING_FOR), DOWN),
            (Some(Duration::ZERO), None),
        ] {
            assert_eq!(
                reach_any(vec![socket.local_addr().unwrap()], served_ago).await,
                expected
            );
        }
    }

    #[test]
    fn a_node_is_better_only_if_it_keeps_reaching_more_and_nothing_less() {
        assert!(score_after(WINS_MIN, 0, [DOWN, UP], [UP, UP]) >= WINS_MIN);
        assert!(score_after(WINS_MIN - 1, 0, [DOWN, UP], [UP, UP]) < WINS_MIN);
        for (own, theirs) in [
            ([DOWN, UP], [DOWN, UP]),
            ([DOWN, UP], [UP, DOWN]),
            ([None, UP], [UP, UP]),
            ([DOWN, UP], [None, UP]),
        ] {
            assert_eq!(score_after(100, 0, own, theirs), 0, "{own:?}, {theirs:?}");
        }
    }

    #[test]
    fn a_better_node_stays_better_for_a_while_unless_it_becomes_worse() {
        let score = score_after(WINS_MIN, 0, [DOWN, UP], [UP, UP]);
        assert!(score_after(HOLD_ROUNDS, score, [UP, UP], [UP, UP]) >= WINS_MIN);
        assert_eq!(score_after(HOLD_ROUNDS + 1, score, [UP, UP], [UP, UP]), 0);
        assert_eq!(score_after(1, score, [UP, UP], [UP, DOWN]), 0);
    }
}
