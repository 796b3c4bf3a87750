//! Faults, and the failure detector that notices them.

use std::time::Duration;

use limits::Peers;

use super::{Cluster, Event, Heard};

/// A node notices a new or returned peer within this time.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(100);
/// A peer that is silent for this long is unreachable.
const PEER_TIMEOUT: Duration = Duration::from_secs(1);
/// All nodes notice a fault within this time.
pub const DETECTED_WITHIN: Duration = PEER_TIMEOUT.saturating_add(HEARTBEAT_INTERVAL);

/// A fault or its end. Each `usize` is the index of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// The process ends without saving anything.
    Kill(usize),
    /// The process saves its counts, and ends.
    Stop(usize),
    /// A new process starts, and asks the peers for their counts.
    Start(usize),
    /// The node reaches no other node, but still gets requests.
    Isolate(usize),
    /// No datagram arrives anywhere. Raft and snapshots still work.
    BlockUdp,
    /// No datagram arrives between these two nodes. All others still hear both.
    CutLink(usize, usize),
    /// The network works again.
    Heal,
    /// The clock of the node jumps forward.
    StepForward(usize, Duration),
    /// The clock of the node jumps back.
    StepBack(usize, Duration),
}

impl Cluster {
    /// Injects a fault at a later time.
    pub fn inject_at(&mut self, at: Duration, fault: Fault) {
        self.timeline.schedule(at, Event::Fault(fault));
    }

    /// Injects a fault now.
    pub fn inject(&mut self, fault: Fault) {
        // Heartbeats are no events, because they would be most of them. They have arrived until
        // now.
        for node in self.indexes() {
            self.hear_peers(node);
        }

        match fault {
            Fault::Kill(node) => self.kill(node),
            Fault::Stop(node) => {
                self.save(node);
                self.kill(node);
            }
            Fault::Start(node) => {
                self.start_gateway(node);
                self.schedule_catch_up(node);
            }
            Fault::Isolate(node) => self.machines[node].side = node + 1,
            Fault::BlockUdp => self.is_udp_blocked = true,
            Fault::CutLink(one, other) => self.cut_links.extend([(one, other), (other, one)]),
            Fault::Heal => self.heal(),
            Fault::StepForward(node, step) => self.step_clock(node, step, Duration::ZERO),
            Fault::StepBack(node, step) => self.step_clock(node, Duration::ZERO, step),
        }

        for node in self.indexes() {
            let heartbeat_at = self.now + self.rng.duration(Duration::ZERO..HEARTBEAT_INTERVAL);
            self.timeline.schedule(heartbeat_at, Event::Detect(node));
            self.timeline
                .schedule(heartbeat_at + PEER_TIMEOUT, Event::Detect(node));
        }
    }

    fn kill(&mut self, node: usize) {
        self.machines[node].gateway = None;
        self.lose_requests(node);
    }

    fn heal(&mut self) {
        self.is_udp_blocked = false;
        self.cut_links.clear();
        for machine in &mut self.machines {
            machine.side = 0;
        }
    }

    fn step_clock(&mut self, node: usize, forward: Duration, back: Duration) {
        let from = self.clock(node);
        let machine = &mut self.machines[node];
        machine.clock_origin = machine.clock_origin + forward - back;

        if let Some(gateway) = self.gateway(node) {
            gateway.limiter.step_clock(from, self.clock(node));
        }
        self.schedule_catch_up(node);
    }

    /// Records a heartbeat of each peer whose datagrams arrive at a node.
    fn hear_peers(&mut self, node: usize) {
        let mut heard = Vec::new();
        for peer in self.indexes().filter(|peer| self.can_gossip(*peer, node)) {
            if let Some(gateway) = self.gateway(peer) {
                heard.push((
                    peer,
                    Heard {
                        boot: gateway.boot,
                        at: self.now,
                    },
                ));
            }
        }
        if let Some(gateway) = &mut self.machines[node].gateway {
            gateway.heard.extend(heard);
        }
    }

    /// Tells the pusher of a node which peers are reachable.
    pub(super) fn detect(&mut self, node: usize) {
        self.hear_peers(node);
        let clock = self.clock(node);
        let machine = &mut self.machines[node];
        let Some(gateway) = &mut machine.gateway else {
            return;
        };
        gateway
            .heard
            .retain(|_, heard| self.now < heard.at + PEER_TIMEOUT);

        let peers = Peers {
            me: machine.node,
            reachable: gateway.heard.values().map(|heard| heard.boot).collect(),
            has_members: self.setup.nodes > 1,
            is_isolated: gateway.heard.len() < self.setup.nodes / 2,
        };
        gateway.pusher.set_peers(peers, clock);
        self.poll(node);
    }
}
