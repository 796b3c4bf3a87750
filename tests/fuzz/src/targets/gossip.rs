//! Gossip datagrams. Each input is used twice: as a payload with counters or health status, and as
//! a list of operations on the datagrams of two members. Datagrams are encrypted, truncated,
//! corrupted, replayed and reordered, while the members restart, are removed and rotate their keys.

use std::time::{Duration, Instant};

use limits::{Limiter, Pusher, Timestamp};
use model::{NodeId, cluster::GossipKey};
use node::{
    fuzzing::{
        health_gossip,
        open::Opener,
        seal::{self, Boot, DropReason, Keyring, Kind, LocalBoot, Sealer},
        window::WINDOW,
    },
    tokens,
};

use crate::Input;

const RECEIVER: NodeId = NodeId(9);
const CLUSTER: &str = "00112233445566778899aabbccddeeff";

pub(super) fn fuzz(data: &[u8]) {
    counters(data);
    if let Some(read) = health_gossip::decode(data) {
        assert_eq!(
            health_gossip::encode(&read),
            data,
            "health check results change when they are written again"
        );
    }
    let mut input = Input(data);
    let mut world = World::new();
    while !input.is_empty() {
        world.step(&mut input);
    }
}

/// No datagram and no snapshot of the limiter may cause a panic.
fn counters(bytes: &[u8]) {
    let now = Timestamp::from_micros(1 << 50);
    let peer = limits::NodeBoot {
        node: limits::ShortNodeId::from_id(2),
        started_at: now,
    };
    let limiter = Limiter::new(limits::Settings { keys: 4, seed: 1 }, || ());
    let mut pusher = Pusher::new(limiter.clone());
    pusher.set_peers(
        limits::Peers {
            reachable: vec![peer],
            has_members: true,
            ..Default::default()
        },
        now,
    );

    let _ = pusher.receive(peer, bytes, now);
    let _ = limiter.restore(peer, limits::NodeBoot::LOCAL, bytes, now);
    pusher.poll(now, drop);
}

struct Sent {
    datagram: Vec<u8>,
    body: Vec<u8>,
    node: usize,
    boot: Boot,
    counter: u64,
    key: u8,
    is_accepted: bool,
}

/// One of the two senders.
struct Node {
    sealer: Sealer,
    boot: LocalBoot,
    counter: u64,
    is_member: bool,
    /// The node's confirmed boot, and the highest counter accepted since then.
    confirmed: Option<(Boot, u64)>,
}

impl Node {
    fn start(node: usize, started_ms: u64) -> Self {
        let boot = LocalBoot::new(started_ms);
        let sealer = Sealer::new(Kind::Gossip, id(node), boot.clone());
        Self {
            sealer,
            boot,
            counter: 0,
            is_member: true,
            confirmed: None,
        }
    }
}

struct World {
    keys: Vec<GossipKey>,
    keyring: Keyring,
    nodes: [Node; 2],
    opener: Opener,
    sent: Vec<Sent>,
    now: Instant,
}

fn id(node: usize) -> NodeId {
    NodeId(node as u64 + 1)
}

impl World {
    fn new() -> Self {
        let keys = vec![tokens::gossip_key(0)];
        let keyring = Keyring::new(CLUSTER, &keys);
        let nodes = [0, 1].map(|node| Node::start(node, 1_000));
        let opener = Opener::default();
        let now = Instant::now();
        let mut world = Self {
            keys,
            keyring,
            nodes,
            opener,
            sent: Vec::new(),
            now,
        };
        world.confirm(0);
        world
    }

    fn step(&mut self, input: &mut Input<'_>) {
        let operation = input.byte();
        let node = usize::from(operation >> 7);
        match operation % 8 {
            0 | 1 => self.seal(node, input.part()),
            2 => self.deliver(usize::from(input.byte())),
            3 => self.refuse(input, |datagram, input| {
                let at = usize::from(input.short()) % datagram.len();
                datagram[at] ^= input.byte().max(1);
            }),
            4 => self.refuse(input, |datagram, input| {
                let length = usize::from(input.short()) % (datagram.len() + 64);
                datagram.resize(length + usize::from(length == datagram.len()), 0);
            }),
            // Random data after the beginning of a valid header.
            5 => self.refuse(input, |datagram, input| {
                let kept = usize::from(input.byte()) % 40;
                datagram.truncate(kept);
                datagram.extend(input.part());
                datagram.push(0);
            }),
            6 => self.restart(node, input.byte()),
            _ => match input.byte() {
                0 => self.remove(node),
                1..128 => self.confirm(node),
                _ => self.rotate(),
            },
        }
    }

    fn seal(&mut self, node: usize, body: &[u8]) {
        let from = &mut self.nodes[node];
        let datagram = from
            .sealer
            .seal(&self.keyring, RECEIVER, body)
            .expect("there is a key");
        from.counter += 1;
        assert_eq!(datagram.len(), body.len() + seal::ADDED_BYTES);

        let boot = from.boot.session(RECEIVER).boot;
        let counter = from.counter;
        let key = self.keys[0].id;
        self.sent.push(Sent {
            datagram,
            body: body.to_vec(),
            node,
            boot,
            counter,
            key,
            is_accepted: false,
        });
    }

    fn open(&mut self, datagram: &[u8]) -> Result<(NodeId, Vec<u8>), DropReason> {
        let mut datagram = datagram.to_vec();
        let nodes = &self.nodes;
        let is_member = |node| (0..nodes.len()).any(|at| id(at) == node && nodes[at].is_member);
        // Stays below the rate limit for each sender.
        self.now += Duration::from_millis(10);
        let opened = self
            .opener
            .open(&self.keyring, &mut datagram, is_member, self.now);
        opened.map(|opened| (opened.from, opened.body.to_vec()))
    }

    /// Returns the expected result for an unchanged datagram.
    fn expected(&self, sent: &Sent) -> Result<(), DropReason> {
        let from = &self.nodes[sent.node];
        if !from.is_member {
            return Err(DropReason::NotMember);
        }
        match from.confirmed {
            Some((boot, _)) if boot != sent.boot => return Err(DropReason::Boot),
            None => return Err(DropReason::Boot),
            Some((_, newest)) if sent.counter + WINDOW <= newest => return Err(DropReason::Old),
            Some(_) if sent.is_accepted => return Err(DropReason::Replay),
            Some(_) => {}
        }
        if self.keys.iter().any(|key| key.id == sent.key) {
            Ok(())
        } else {
            Err(DropReason::Key)
        }
    }

    fn deliver(&mut self, at: usize) {
        let Some(mut sent) = at
            .checked_rem(self.sent.len())
            .map(|at| self.sent.swap_remove(at))
        else {
            return;
        };

        let expected = self.expected(&sent);
        let opened = self.open(&sent.datagram);
        match (&opened, &expected) {
            (Ok((node, body)), Ok(())) => {
                assert!(
                    *node == id(sent.node) && *body == sent.body,
                    "the opened body differs"
                );
                sent.is_accepted = true;
                let confirmed = &mut self.nodes[sent.node].confirmed;
                *confirmed = confirmed.map(|(boot, newest)| (boot, newest.max(sent.counter)));
            }
            (Err(drop), Err(expected)) if drop == expected => {}
            _ => panic!("the result is {opened:?} instead of {expected:?}"),
        }
        self.sent.push(sent);
    }

    /// Delivers a changed copy of a datagram. It must be rejected, and must not affect other
    /// datagrams.
    fn refuse(&mut self, input: &mut Input<'_>, change: impl Fn(&mut Vec<u8>, &mut Input<'_>)) {
        let Some(at) = usize::from(input.byte()).checked_rem(self.sent.len()) else {
            return;
        };
        let mut datagram = self.sent[at].datagram.clone();
        change(&mut datagram, input);
        if datagram != self.sent[at].datagram {
            assert!(
                self.open(&datagram).is_err(),
                "a forged datagram was opened"
            );
        }
    }

    fn restart(&mut self, node: usize, started: u8) {
        let Node {
            is_member,
            confirmed,
            ..
        } = self.nodes[node];
        let restarted = Node::start(node, 1_000 + u64::from(started));
        self.nodes[node] = Node {
            is_member,
            confirmed,
            ..restarted
        };
    }

    /// Confirms a node's current boot to the receiver, as normally happens over TLS.
    fn confirm(&mut self, node: usize) {
        let from = &mut self.nodes[node];
        let session = from.boot.session(RECEIVER);
        if from.is_member && from.confirmed.is_none_or(|(boot, _)| boot != session.boot) {
            from.confirmed = Some((session.boot, 0));
        }
        if from.is_member {
            self.opener.confirm(id(node), session);
        }
    }

    fn remove(&mut self, node: usize) {
        self.nodes[node].is_member = false;
        self.rekey();
    }

    fn rotate(&mut self) {
        // Stops before key ids repeat, which happens after 256 rotations.
        let Some(next) = self.keys[0].id.checked_add(1) else {
            return;
        };
        self.keys.insert(0, tokens::gossip_key(next));
        self.keys.truncate(2);
        self.rekey();
    }

    fn rekey(&mut self) {
        self.keyring = Keyring::new(CLUSTER, &self.keys);
        for node in self.nodes.iter_mut() {
            node.sealer.rekey();
        }
        let nodes = &self.nodes;
        self.opener
            .rekey(|node| (0..nodes.len()).any(|at| id(at) == node && nodes[at].is_member));
    }
}
