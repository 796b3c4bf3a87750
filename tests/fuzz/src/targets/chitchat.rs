//! Messages from two possibly malicious members to a third, which validates them and passes them to
//! chitchat.

use std::{
    collections::VecDeque,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use async_trait::async_trait;
use chitchat::{
    ChitchatConfig, ChitchatMessage, FailureDetectorConfig, Serializable, spawn_chitchat,
    transport::{Socket, Transport},
};
use model::NodeId;
use node::fuzzing::{
    address::virtual_address,
    content::{Content, FACTS, Start, id},
    forge::{self, Delta, DigestEntry},
};
use tokio::sync::Notify;

use crate::Input;

const CLUSTER: &str = "c";
const ME: Start = Start {
    node: NodeId(1),
    started_ms: 1,
};
/// The maximum size of a datagram body.
const BODY_BYTES_MAX: usize = 65_451;

pub(super) fn fuzz(data: &[u8]) {
    let mut content = Content::new(CLUSTER, ME);
    let mut input = Input(data);
    let mut messages = VecDeque::new();
    let now = Instant::now();
    let mut is_any = false;
    while !input.is_empty() {
        let sender = Start {
            node: NodeId(2 + u64::from(input.byte() % 2)),
            started_ms: 1,
        };
        let (message, is_raw) = message(&mut input, sender.node);
        is_any |= is_raw;
        if let Ok(message) = content.check(&message, sender, 3, now) {
            messages.push_back((virtual_address(sender.node), message));
        }
    }

    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build()
        .expect("a runtime");
    runtime.block_on(run(messages, is_any));
}

/// Passes all messages to chitchat, which must keep running and must not learn of any node beyond
/// the three.
async fn run(messages: VecDeque<(SocketAddr, ChitchatMessage)>, is_any: bool) {
    let line = ReplayTransport {
        messages: Arc::new(Mutex::new(messages)),
        is_empty: Arc::default(),
    };
    let config = ChitchatConfig {
        chitchat_id: id(ME),
        cluster_id: CLUSTER.to_owned(),
        gossip_interval: Duration::from_secs(3_600),
        listen_addr: virtual_address(ME.node),
        seed_nodes: Vec::new(),
        failure_detector_config: FailureDetectorConfig::default(),
        marked_for_deletion_grace_period: Duration::from_secs(3_600),
        catchup_callback: None,
        extra_liveness_predicate: None,
    };
    let facts = vec![("phase".to_owned(), "1".to_owned())];
    let handle = spawn_chitchat(config, facts, &line)
        .await
        .expect("chitchat starts");
    line.is_empty.notified().await;
    {
        let chitchat = handle.chitchat();
        let mut chitchat = chitchat.lock().await;
        assert!(
            chitchat.node_states().len() <= 3,
            "chitchat knows nodes that are not members"
        );

        for (known, state) in chitchat.node_states() {
            for (name, value) in state.key_values() {
                assert!(
                    FACTS.contains(&name),
                    "chitchat stores the unknown key {name}"
                );
                assert!(
                    is_any || value == &*known.node_id,
                    "{known:?} has the value {value} of another node"
                );
            }
        }
        chitchat.self_node_state().set("phase", "2");
    }
    handle.shutdown().await.expect("chitchat is still running");
}

/// Creates a message from `sender`. Also returns `true` if the message has random data after a
/// valid header.
fn message(input: &mut Input<'_>, sender: NodeId) -> (Vec<u8>, bool) {
    match input.byte() % 4 {
        0 => {
            let mut message = forge::ack(&Delta::default())[..3].to_vec();
            message.extend(input.long_part());
            (message, true)
        }
        1 => (forge::syn(CLUSTER, &digest(input)), false),
        2 => (forge::syn_ack(&digest(input), &delta(input, sender)), false),
        _ => (forge::ack(&delta(input, sender)), false),
    }
}

fn digest(input: &mut Input<'_>) -> Vec<DigestEntry> {
    let count = input.byte() % 8;
    let mut one = || DigestEntry {
        start: start(input),
        heartbeat: number(input),
        version: number(input),
    };
    (0..count).map(|_| one()).collect()
}

fn delta(input: &mut Input<'_>, sender: NodeId) -> Delta {
    let mut delta = Delta::default();
    for _ in 0..input.byte() % 16 {
        delta = match input.byte() % 4 {
            0 => delta.node(start(input), number(input)),
            1 => delta.max_version(number(input)),
            _ => {
                let name = FACTS
                    .get(usize::from(input.byte() % 16))
                    .copied()
                    .unwrap_or("other");
                delta.fact(name, &sender.to_string(), number(input), input.byte() % 4)
            }
        };
    }
    delta
}

fn start(input: &mut Input<'_>) -> Start {
    let byte = input.byte();
    Start {
        node: NodeId(u64::from(byte % 5)),
        started_ms: 1 + u64::from(byte >= 240),
    }
}

/// Returns a very small or very large number.
fn number(input: &mut Input<'_>) -> u64 {
    match input.byte() {
        byte @ 0..128 => byte.into(),
        byte => u64::MAX - u64::from(255 - byte),
    }
}

/// A transport that delivers the messages to chitchat, and discards the messages that chitchat
/// sends.
#[derive(Clone)]
struct ReplayTransport {
    messages: Arc<Mutex<VecDeque<(SocketAddr, ChitchatMessage)>>>,
    is_empty: Arc<Notify>,
}

#[async_trait]
impl Transport for ReplayTransport {
    async fn open(&self, _: SocketAddr) -> anyhow::Result<Box<dyn Socket>> {
        Ok(Box::new(self.clone()))
    }
}

#[async_trait]
impl Socket for ReplayTransport {
    async fn send(&mut self, _: SocketAddr, message: ChitchatMessage) -> anyhow::Result<()> {
        assert!(
            message.serialize_to_vec().len() <= BODY_BYTES_MAX,
            "the reply is too large for a datagram"
        );
        Ok(())
    }

    async fn recv(&mut self) -> anyhow::Result<(SocketAddr, ChitchatMessage)> {
        let next = self.messages.lock().expect("nobody panics").pop_front();
        match next {
            Some(next) => Ok(next),
            None => {
                self.is_empty.notify_one();
                std::future::pending().await
            }
        }
    }
}
