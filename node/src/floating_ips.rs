//! Drives the state machine of the floating IPs: gives it its inputs, and passes its decisions to
//! the announcer and the data plane (ADR 0121).

mod announcer_client;
mod connections;
pub(crate) mod reach;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr, TcpListener},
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
    cluster::member::Member,
    node::{Node, Phase},
};

/// The time between two searches for long requests.
const LONG_SEARCH_INTERVAL: Duration = Duration::from_millis(200);

/// The outputs of the task, which outlive its restart after a panic.
pub(crate) struct Outputs {
    handovers: watch::Sender<Handovers>,
    /// True while the node holds no address that another node can take.
    is_handed_over: watch::Sender<bool>,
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
pub(crate) async fn run(outputs: Arc<Outputs>, node: Arc<Node>, member: Arc<Member>) {
    let mut config = node.config.clone();
    loop {
        *node.floating.machine.lock() = None;
        outputs.handovers.send_replace(Handovers::new());
        outputs.is_handed_over.send_replace(true);
        outputs.held.reset();
        if config
            .wait_for(|config| !config.floating_ips.is_empty())
            .await
            .is_err()
        {
            return std::future::pending().await;
        }

        let mut driver = Driver::new(&node, &outputs);
        while let Some(addresses) = driver.addresses() {
            driver.tick(&member, addresses);
            driver.wait().await;
        }
        driver.drop_syns(BTreeSet::new());
    }
}

struct Driver<'a> {
    node: &'a Node,
    outputs: &'a Outputs,
    announcer: AnnouncerClient,
    /// True if a listener accepts connections to any IPv4 address, and to any IPv6 address.
    listens: [bool; 2],
    ports: Vec<u16>,
    /// The running search for open connections. It returns its start, and the addresses without
    /// any.
    search: JoinSet<(Duration, BTreeSet<IpAddr>)>,
    /// The running search for long requests. It returns the addresses that have any.
    long_search: JoinSet<(Ages, BTreeSet<IpAddr>)>,
}

impl<'a> Driver<'a> {
    fn new(node: &'a Node, outputs: &'a Outputs) -> Self {
        let describe = |listener: &TcpListener| {
            Some((
                listener.local_addr().ok()?,
                SockRef::from(listener).only_v6().is_ok_and(|only| only),
            ))
        };
        let listeners: Vec<(SocketAddr, bool)> = node
            .with_gateway(|gateway| gateway.listeners().iter().filter_map(describe).collect())
            .unwrap_or_default();
        let wildcards = || {
            listeners
                .iter()
                .filter(|(address, _)| address.ip().is_unspecified())
        };
        Self {
            node,
            outputs,
            announcer: AnnouncerClient::new(node.settings.announcer.clone()),
            listens: [
                wildcards().any(|(_, only_v6)| !only_v6),
                wildcards().any(|(address, _)| address.is_ipv6()),
            ],
            ports: listeners
                .iter()
                .map(|(address, _)| address.port())
                .collect(),
            search: JoinSet::new(),
            long_search: JoinSet::new(),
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
                if let Some(machine) = &mut *floating.machine.lock() {
                    conflicts.into_iter().for_each(|(ip, mac)| machine.record_conflict(ip, mac, floating.now()));
                }
            }
        }
    }

    fn tick(&mut self, member: &Member, watch: BTreeSet<IpAddr>) {
        let node = self.node;
        let is_draining = self.node.phase() == Phase::Draining;
        let me = member.identity.node_id;
        let voters = member.consensus.status().voters;
        let state = match node.ready() {
            Ok(()) => None,
            // The phase may have changed since it was read.
            Err(_) if node.phase() == Phase::Draining => Some(Obstacle::Stopping),
            Err(_) => Some(Obstacle::NotReady),
        };
        let obstacle = |ip: IpAddr| {
            let no_listener =
                (!self.listens[usize::from(ip.is_ipv6())]).then_some(Obstacle::NoListener);
            self.announcer.obstacle(ip).or(no_listener).or(state)
        };
        let addresses = watch.iter().map(|ip| (*ip, obstacle(*ip))).collect();
        let inputs = Inputs {
            voters: voters.iter().map(|id| id.0).collect(),
            addresses,
        };
        let (packets, before, report, steps) = self.advance(me, &inputs);

        let packets_of = |kind| {
            packets
                .iter()
                .filter(|(_, packet)| *packet == kind)
                .map(|(ip, _)| *ip)
                .collect()
        };
        let held = report
            .entries
            .iter()
            .filter(|(_, entry)| entry.role.holds());
        let hold: BTreeSet<IpAddr> = held.map(|(ip, _)| *ip).collect();
        let is_leaving = report
            .entries
            .values()
            .any(|entry| matches!(entry.role, Role::Leaving(_)));
        self.outputs
            .is_handed_over
            .send_replace(hold.is_empty() || is_draining && !is_leaving);
        self.wait_for_long_requests(steps.values().any(|step| *step == HandoverStep::Notify));
        self.follow_steps(steps, &hold);

        let probe = packets_of(Packet::Probe);
        let announce = packets_of(Packet::Announcement);
        self.announcer.update(Update {
            watch,
            hold,
            probe,
            announce,
            timeout: node.settings.takeover_after,
        });
        if report != before {
            node.floating.heartbeat_due.notify_one();
            self.record_changes(&before, &report);
        }
    }

    /// Ticks the state machine. Returns its packets, its reports before and after, and its steps.
    fn advance(
        &mut self,
        me: NodeId,
        inputs: &Inputs,
    ) -> (Vec<(IpAddr, Packet)>, Report, Report, Handovers) {
        let mut machine = self.node.floating.machine.lock();
        let now = self.node.floating.now();
        let machine = machine.get_or_insert_with(|| {
            Machine::new(me.0, now).with_timeout(self.node.settings.takeover_after)
        });
        if let Some(Ok((searched_at, drained))) = self.search.try_join_next() {
            for ip in drained {
                machine.record_drained(ip, searched_at);
            }
        }

        let before = machine.report().clone();
        (
            machine.tick(inputs, now),
            before,
            machine.report().clone(),
            machine.steps(),
        )
    }

    /// Reports long requests to the state machine while a handover is in its first step. Each
    /// response closes its connection then, so an old connection is idle or has a long request.
    fn wait_for_long_requests(&mut self, is_notifying: bool) {
        let now = self.node.floating.now();
        let finished = self.long_search.try_join_next();
        if !is_notifying || !self.long_search.is_empty() {
            return;
        }

        let (mut ages, long) = finished.and_then(Result::ok).unwrap_or_default();
        if let Some(machine) = &mut *self.node.floating.machine.lock() {
            for ip in long {
                machine.record_long_request(ip, now);
            }
        }

        let ports = self.ports.clone();
        self.long_search.spawn(async move {
            tokio::time::sleep(LONG_SEARCH_INTERVAL).await;
            let search = move || {
                let long = ages.find_long(&ports, clock::millis(now));
                (ages, long)
            };
            tokio::task::spawn_blocking(search)
                .await
                .unwrap_or_default()
        });
    }

    /// Applies the steps of the handovers to the data plane and its listeners.
    fn follow_steps(&mut self, steps: Handovers, hold: &BTreeSet<IpAddr>) {
        let draining = steps
            .iter()
            .filter(|(ip, step)| hold.contains(ip) && **step >= HandoverStep::Drain);
        let draining: BTreeSet<IpAddr> = draining.map(|(ip, _)| *ip).collect();

        // A released address keeps its filter until the announcer has removed it.
        let filtered = self
            .announcer
            .filtered_and_held()
            .filter(|ip| !hold.contains(ip))
            .chain(&draining)
            .copied()
            .collect();
        self.drop_syns(filtered);
        if !draining.is_empty() && self.search.is_empty() {
            let now = self.node.floating.now();
            let ports = self.ports.clone();
            self.search
                .spawn_blocking(move || (now, connections::without_connections(draining, &ports)));
        }
        self.outputs
            .handovers
            .send_if_modified(|sent| std::mem::replace(sent, steps) != *sent);
    }

    fn drop_syns(&mut self, addresses: BTreeSet<IpAddr>) {
        // Fails only if the listeners are closed.
        let _ = self
            .node
            .with_gateway(|gateway| self.announcer.drop_syns(addresses, gateway.listeners()));
    }

    fn record_changes(&self, before: &Report, after: &Report) {
        let roles = |report: &Report| -> BTreeMap<IpAddr, Role> {
            report
                .entries
                .iter()
                .map(|(ip, entry)| (*ip, entry.role))
                .collect()
        };
        let mut before = roles(before);
        for (ip, entry) in &after.entries {
            self.outputs
                .held
                .with_label_values(&[ip.to_string()])
                .set(entry.role.holds().into());
            match (before.remove(ip).unwrap_or(Role::Idle), entry.role) {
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

        for ip in before.keys() {
            let _ = self.outputs.held.remove_label_values(&[ip.to_string()]);
        }
    }
}
