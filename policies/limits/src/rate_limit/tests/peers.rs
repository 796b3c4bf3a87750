//! Requests that wait while their node asks a peer.

use limits::{NodeBoot, Peers, Pusher, ShortNodeId};
use policy::Verdict;
use serde_json::json;

use super::{support::*, *};

/// Two nodes that exchange their counts.
struct Pair {
    nodes: [Node; 2],
    pushers: [Pusher; 2],
}

fn boot(index: usize) -> NodeBoot {
    NodeBoot {
        node: ShortNodeId::from_id(index as u64 + 1),
        started_at: Timestamp::from_secs(1),
    }
}

/// Delivers all datagrams that are due, and their answers.
fn sync(pushers: &mut [Pusher; 2], now: Timestamp) {
    loop {
        let mut sent = Vec::new();
        for (from, pusher) in pushers.iter_mut().enumerate() {
            pusher.poll(now, |datagram| sent.push((from, datagram.body)));
        }
        if sent.is_empty() {
            return;
        }
        for (from, body) in sent {
            pushers[1 - from].receive(boot(from), &body, now).unwrap();
        }
    }
}

impl Pair {
    fn new() -> Self {
        let nodes = [Node::new(), Node::new()];
        let pushers = [0, 1].map(|index| {
            let peers = Peers {
                me: boot(index).node,
                reachable: vec![boot(1 - index)],
                has_members: true,
                is_isolated: false,
            };
            let mut pusher = Pusher::new(nodes[index].rates().limiter().clone());
            pusher.set_peers(peers, Timestamp::from_micros(nodes[index].now_us));
            pusher
        });
        Self { nodes, pushers }
    }

    /// Sends a request to a node. Datagrams travel while the request waits, and afterwards.
    fn send(&mut self, index: usize, policy: &CompiledPolicy) -> Outcome {
        let node = &self.nodes[index];
        let pushers = &mut self.pushers;
        let now = Timestamp::from_micros(node.now_us);
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .build()
            .unwrap();

        // The test kit can't poll the pushers, so it only provides the exchange.
        let passing = build(&json!({"type": "body-limit", "max": "1KiB"}));
        let mut refused = None;
        let outcome = node.run(&passing, |exchange| {
            let mut verdict = policy.inner().request(exchange);
            while let Ok(Verdict::Wait(wait)) = verdict {
                sync(pushers, now);
                let resume = runtime.block_on(wait);
                verdict = resume(exchange);
            }
            refused = verdict.err();
        });
        sync(pushers, now);
        Outcome { refused, ..outcome }
    }
}

#[test]
fn a_request_that_has_asked_a_peer_passes_only_if_the_hold_of_the_peer_has_ended() {
    let limits = json!({"a": {"requests": 1, "per": "month"}, "b": {"requests": 1, "per": "day"}});
    for (spec, keys) in [
        (json!({"type": "quota", "limits": limits}), 2),
        (reserving(&json!({})), 1),
        (concurrency(&json!({})), 1),
    ] {
        let policy = build(&spec);
        let mut pair = Pair::new();
        let at_peer = pair.send(1, &policy);
        assert_eq!(at_peer.code(), None, "{spec}");
        assert_eq!(
            pair.send(0, &policy).code(),
            Some(Code::Exhausted),
            "{spec}"
        );

        // The first node has not heard of the refund when its next request arrives.
        for node in &mut pair.nodes {
            node.now_us += 2_000_000;
        }
        pair.nodes[1].respond_from(Responder::FailedGateway, at_peer, &HeaderMap::new());
        let open = pair.send(0, &policy);
        assert_eq!((open.code(), pair.nodes[0].used()), (None, keys), "{spec}");
        assert_eq!(
            pair.send(0, &policy).code(),
            Some(Code::Exhausted),
            "{spec}"
        );

        pair.nodes[0].respond_from(Responder::FailedGateway, open, &HeaderMap::new());
        assert_eq!(pair.nodes[0].used(), 0, "{spec}");
    }
}

#[test]
fn a_burst_creates_no_debt_for_the_address_that_stands_in_for_a_consumer() {
    let policy = build(&rate_limit(&json!({"by": "consumer"})));
    for (request, expected) in [("consumer=acme", Some(Code::Exhausted)), ("", None)] {
        let mut pair = Pair::new();
        for node in &pair.nodes {
            assert_eq!(node.send(&policy, request).code(), None);
        }
        let now = Timestamp::from_micros(pair.nodes[0].now_us);
        sync(&mut pair.pushers, now);

        pair.nodes[0].now_us += MINUTE_US;
        let later = pair.nodes[0].send(&policy, request);
        assert_eq!(later.code(), expected, "{request}");
    }
}
