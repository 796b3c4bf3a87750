//! Drives the state machine of the floating IPs: gives it its inputs, and passes its decisions to
//! the announcer and the data plane (docs/design/membership.md#floating-ips).
//!
//! The announcer is a privileged helper that adds addresses to the interface. In a handover, the
//! node first asks clients to close their connections (`Notify`), then drops new SYNs (`Drain`),
//! and releases the address once no connection is left, or after a timeout.
//!
//! With `announcer`, each connection costs a `getsockname` call. With a floating IP, each node
//! ticks 20 times a second.
//!
//! The last step of a handover takes at most 4 s, and closes the remaining connections. A new
//! connection may wait up to 3 s in it.

mod announcer_client;
mod connections;
pub(crate) mod reach;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, TcpListener},
    sync::Arc,
    time::Duration,
};

use announcer::protocol::Update;
use base::clock;
use floating::{HandoverStep, Inputs, Machine, Obstacle, Packet, Report, Role, TICK};
use gateway_proxy::{Handovers, Registry};
use model::NodeId;
use prometheus::{IntGaugeVec, Opts};
use socket2::SockRef;
use tokio::{sync::watch, task::JoinSet};

use self::{announcer_client::AnnouncerClient, connections::Ages};
use crate::{
    cluster::handle::ClusterHandle,
    node::{Node, Phase},
};

/// The time between two searches for long requests.
const LONG_SEARCH_INTERVAL: Duration = Duration::from_millis(200);

/// The outputs of the task, which outlive its restart after a panic.
pub(crate) struct Outputs {
    /// The current step of each handover, for the data plane.
    handovers: watch::Sender<Handovers>,
    /// True while the node holds no address that another node can take.
    is_handed_over: watch::Sender<bool>,
    /// The metric `phalanx_floating_ip_held`.
    held: IntGaugeVec,
}

impl Outputs {
    /// Registers the metric.
    ///
    /// # Errors
    /// Fails if the registry already has a metric with this name.
    pub(crate) fn new(registry: &Registry) -> Result<Self, prometheus::Error> {
        let help = "1 while this node holds the floating IP, otherwise 0.";
        let held = IntGaugeVec::new(Opts::new("phalanx_floating_ip_held", help), &["ip"])?;
        registry.register(Box::new(held.clone()))?;
        Ok(Self {
            handovers: watch::Sender::default(),
            is_handed_over: watch::Sender::new(true),
            held,
        })
    }

    /// The steps that the data plane must follow.
    pub(crate) fn handovers(&self) -> watch::Receiver<Handovers> {
        self.handovers.subscribe()
    }

    /// Waits until a draining node has handed over its addresses, as far as other nodes can hold
    /// them.
    pub(crate) async fn handed_over(&self) {
        // The sender is a field, so this can't fail.
        let _ = self
            .is_handed_over
            .subscribe()
            .wait_for(|is_done| *is_done)
            .await;
    }
}

/// Takes and gives up floating IPs while the config has any. Never returns.
pub(crate) async fn run(outputs: Arc<Outputs>, node: Arc<Node>, cluster: Arc<ClusterHandle>) {
    let mut config = node.config.clone();
    loop {
        // Start from a clean state: the config has no floating IP, or the task has restarted.
        *node.floating.machine.lock() = None;
        outputs.handovers.send_replace(Handovers::new());
        outputs.is_handed_over.send_replace(true);
        outputs.held.reset();

        let is_closed = config
            .wait_for(|config| !config.floating_ips.is_empty())
            .await
            .is_err();
        if is_closed {
            return std::future::pending().await;
        }

        let mut driver = Driver::new(&node, &outputs);
        while let Some(addresses) = driver.addresses() {
            driver.tick(&cluster, addresses);
            driver.wait().await;
        }
        // Remove the remaining SYN filters.
        driver.drop_syns(BTreeSet::new());
    }
}

/// Where the data plane accepts connections.
#[derive(Default)]
struct Listeners {
    ports: Vec<u16>,
    /// Whether a listener is bound to the wildcard address, which a floating IP needs.
    accepts_any_ipv4: bool,
    accepts_any_ipv6: bool,
}

impl Listeners {
    fn from_sockets(sockets: &[TcpListener]) -> Self {
        let mut listeners = Self::default();
        for socket in sockets {
            let Ok(address) = socket.local_addr() else {
                continue;
            };
            listeners.ports.push(address.port());

            if address.ip().is_unspecified() {
                // An IPv6 wildcard socket also accepts IPv4, unless it has `IPV6_V6ONLY`.
                let is_v6_only = SockRef::from(socket).only_v6().unwrap_or(false);
                listeners.accepts_any_ipv4 |= !is_v6_only;
                listeners.accepts_any_ipv6 |= address.is_ipv6();
            }
        }
        listeners
    }

    fn accepts(&self, ip: IpAddr) -> bool {
        match ip {
            IpAddr::V4(_) => self.accepts_any_ipv4,
            IpAddr::V6(_) => self.accepts_any_ipv6,
        }
    }
}

/// The result of one tick of the state machine.
struct TickResult {
    /// The probes and announcements to send.
    packets: Vec<(IpAddr, Packet)>,
    /// This node's roles before the tick.
    before: Report,
    /// This node's roles after the tick.
    after: Report,
    steps: Handovers,
}

/// The result of a search for open connections.
struct DrainSearch {
    started_at: Duration,
    /// The addresses without open connections.
    drained: BTreeSet<IpAddr>,
}

/// The result of a search for long requests.
#[derive(Default)]
struct LongRequestSearch {
    /// The ages of the connections, for the next search.
    ages: Ages,
    /// The addresses that have long requests.
    busy_addresses: BTreeSet<IpAddr>,
}

/// Returns the addresses for which a packet of this kind is due.
fn addresses_with(packets: &[(IpAddr, Packet)], kind: Packet) -> impl Iterator<Item = IpAddr> {
    packets
        .iter()
        .filter(move |(_, packet)| *packet == kind)
        .map(|(ip, _)| *ip)
}

/// Does the I/O for the state machine while the config has floating IPs.
struct Driver<'a> {
    node: &'a Node,
    outputs: &'a Outputs,
    announcer: AnnouncerClient,
    listeners: Listeners,
    /// The running search for open connections, if any.
    drain_search: JoinSet<DrainSearch>,
    /// The running search for long requests, if any.
    long_request_search: JoinSet<LongRequestSearch>,
}

impl<'a> Driver<'a> {
    fn new(node: &'a Node, outputs: &'a Outputs) -> Self {
        let listeners = node
            .with_gateway(|gateway| Listeners::from_sockets(gateway.listeners()))
            .unwrap_or_default();
        Self {
            node,
            outputs,
            announcer: AnnouncerClient::new(node.settings.announcer.clone()),
            listeners,
            drain_search: JoinSet::new(),
            long_request_search: JoinSet::new(),
        }
    }

    /// Returns the floating IPs of the config, or `None` if there are none.
    fn addresses(&self) -> Option<BTreeSet<IpAddr>> {
        let config = self.node.config.borrow();
        let addresses: BTreeSet<IpAddr> = config
            .floating_ips
            .values()
            .map(|entry| entry.spec.ip)
            .collect();
        (!addresses.is_empty()).then_some(addresses)
    }

    /// Waits until the next tick is due, and passes events to the state machine.
    async fn wait(&mut self) {
        let floating = &self.node.floating;
        tokio::select! {
            () = tokio::time::sleep(TICK) => {}
            () = floating.tick_due.notified() => {}
            conflicts = self.announcer.next_conflicts() => {
                let mut machine = floating.machine.lock();
                if let Some(machine) = &mut *machine {
                    for (ip, mac) in conflicts {
                        machine.record_conflict(ip, mac, floating.now());
                    }
                }
            }
        }
    }

    /// Advances the state machine, and carries out its decisions.
    fn tick(&mut self, cluster: &ClusterHandle, addresses: BTreeSet<IpAddr>) {
        let node = self.node;
        let is_draining = node.phase() == Phase::Draining;
        let inputs = self.collect_inputs(cluster, &addresses);
        let TickResult {
            packets,
            before,
            after,
            steps,
        } = self.advance(cluster.identity.node_id, &inputs);

        let held: BTreeSet<IpAddr> = after
            .entries
            .iter()
            .filter(|(_, entry)| entry.role.holds())
            .map(|(ip, _)| *ip)
            .collect();
        let is_leaving = after
            .entries
            .values()
            .any(|entry| matches!(entry.role, Role::Leaving(_)));
        // A draining node does not wait for addresses that no other node can take.
        let is_handed_over = held.is_empty() || (is_draining && !is_leaving);
        self.outputs.is_handed_over.send_replace(is_handed_over);

        self.track_long_requests(&steps);
        self.follow_steps(steps, &held);
        self.announcer.update(Update {
            watch: addresses,
            hold: held,
            probe: addresses_with(&packets, Packet::Probe).collect(),
            announce: addresses_with(&packets, Packet::Announcement).collect(),
            timeout: node.settings.takeover_after,
        });

        if after != before {
            node.floating.heartbeat_due.notify_one();
            self.record_changes(&before, &after);
        }
    }

    fn collect_inputs(&self, cluster: &ClusterHandle, addresses: &BTreeSet<IpAddr>) -> Inputs {
        let voters = cluster.consensus.status().voters;
        let node_obstacle = match self.node.ready() {
            Ok(()) => None,
            // The phase may have changed since the tick began.
            Err(_) if self.node.phase() == Phase::Draining => Some(Obstacle::Stopping),
            Err(_) => Some(Obstacle::NotReady),
        };

        Inputs {
            voters: voters.iter().map(|id| id.0).collect(),
            addresses: addresses
                .iter()
                .map(|ip| (*ip, self.obstacle(*ip).or(node_obstacle)))
                .collect(),
        }
    }

    /// Returns why this node can't hold the address, even if the node is ready.
    fn obstacle(&self, ip: IpAddr) -> Option<Obstacle> {
        match self.announcer.obstacle(ip) {
            None if !self.listeners.accepts(ip) => Some(Obstacle::NoListener),
            obstacle => obstacle,
        }
    }

    /// Ticks the state machine.
    fn advance(&mut self, me: NodeId, inputs: &Inputs) -> TickResult {
        let mut machine = self.node.floating.machine.lock();
        let now = self.node.floating.now();
        let machine = machine.get_or_insert_with(|| {
            Machine::new(me.0, now).with_timeout(self.node.settings.takeover_after)
        });
        if let Some(Ok(search)) = self.drain_search.try_join_next() {
            for ip in search.drained {
                machine.record_drained(ip, search.started_at);
            }
        }

        let before = machine.report().clone();
        let packets = machine.tick(inputs, now);
        TickResult {
            packets,
            before,
            after: machine.report().clone(),
            steps: machine.steps(),
        }
    }

    /// Reports long requests to the state machine while a handover is in its first step. A
    /// connection ends then once it is idle or has its response, so an old one has a long request.
    fn track_long_requests(&mut self, steps: &Handovers) {
        let is_notifying = steps.values().any(|step| *step == HandoverStep::Notify);
        let now = self.node.floating.now();
        let finished = self.long_request_search.try_join_next();
        if !is_notifying || !self.long_request_search.is_empty() {
            return;
        }

        let LongRequestSearch {
            mut ages,
            busy_addresses,
        } = finished.and_then(Result::ok).unwrap_or_default();
        if let Some(machine) = &mut *self.node.floating.machine.lock() {
            for ip in busy_addresses {
                machine.record_long_request(ip, self.node.settings.grace, now);
            }
        }

        let ports = self.listeners.ports.clone();
        self.long_request_search.spawn(async move {
            tokio::time::sleep(LONG_SEARCH_INTERVAL).await;
            let search = move || {
                let busy_addresses = ages.find_long(&ports, clock::millis(now));
                LongRequestSearch {
                    ages,
                    busy_addresses,
                }
            };
            tokio::task::spawn_blocking(search)
                .await
                .unwrap_or_default()
        });
    }

    /// Applies the steps of the handovers to the data plane and its listeners.
    fn follow_steps(&mut self, steps: Handovers, held: &BTreeSet<IpAddr>) {
        let draining: BTreeSet<IpAddr> = steps
            .iter()
            .filter(|(ip, step)| held.contains(ip) && **step >= HandoverStep::Drain)
            .map(|(ip, _)| *ip)
            .collect();

        // A released address keeps its filter until the announcer has removed it.
        let filtered = self
            .announcer
            .filtered_and_held()
            .filter(|ip| !held.contains(ip))
            .chain(&draining)
            .copied()
            .collect();
        self.drop_syns(filtered);

        if !draining.is_empty() && self.drain_search.is_empty() {
            let now = self.node.floating.now();
            let ports = self.listeners.ports.clone();
            self.drain_search.spawn_blocking(move || DrainSearch {
                started_at: now,
                drained: connections::without_connections(draining, &ports),
            });
        }

        self.outputs.handovers.send_if_modified(|sent| {
            let has_changed = *sent != steps;
            *sent = steps;
            has_changed
        });
    }

    /// Makes the listeners drop new connections to exactly these addresses.
    fn drop_syns(&mut self, addresses: BTreeSet<IpAddr>) {
        // Fails only if the listeners are closed.
        let _ = self
            .node
            .with_gateway(|gateway| self.announcer.drop_syns(addresses, gateway.listeners()));
    }

    /// Logs the changes of roles, and updates the metric.
    fn record_changes(&self, before: &Report, after: &Report) {
        let mut old_roles: BTreeMap<IpAddr, Role> = before
            .entries
            .iter()
            .map(|(ip, entry)| (*ip, entry.role))
            .collect();
        for (ip, entry) in &after.entries {
            self.outputs
                .held
                .with_label_values(&[ip.to_string()])
                .set(entry.role.holds().into());

            let old_role = old_roles.remove(ip).unwrap_or(Role::Idle);
            match (old_role, entry.role) {
                (old, new) if old == new => {}
                (_, Role::Holder) => {
                    tracing::info!(%ip, claim = entry.claim, "holding a floating IP")
                }
                (_, Role::Leaving(to)) => tracing::info!(%ip, to, "handing over a floating IP"),
                (_, Role::Released(to)) => {
                    tracing::info!(%ip, to, obstacle = ?entry.obstacle, "released a floating IP")
                }
                (old, _) if old.holds() => {
                    tracing::warn!(%ip, obstacle = ?entry.obstacle, "lost a floating IP")
                }
                _ => {}
            }
        }

        // The remaining addresses were removed from the config.
        for ip in old_roles.keys() {
            let _ = self.outputs.held.remove_label_values(&[ip.to_string()]);
        }
    }
}
