use base::clock;
use limits::{Decision, Record, Rule};

use super::*;

/// 100 requests a day: the test uses the real clock, so the window must not end during the test.
const RULE: (u32, u32) = (100, 86_400_000);

impl Counters {
    /// Counters with room for a few keys.
    pub(crate) fn for_tests(registry: &gateway::Registry) -> Self {
        let settings = limits::Settings { keys: 100, shared_keys: 10, peers: NUMBERS_MAX, seed: 1 };
        let (rates, pushers) = RateLimits::new(settings);
        Self::new(rates, pushers, registry).unwrap()
    }
}

fn counters() -> Counters {
    Counters::for_tests(&gateway::Registry::new())
}

fn members(many: u64) -> BTreeMap<NodeId, Option<SocketAddr>> {
    (1..=many).map(|node| (NodeId(node), None)).collect()
}

/// Tries `times` requests with the same key. Returns how many are admitted.
fn admitted(counters: &Counters, times: u32) -> u32 {
    let rule = Rule::new(RULE.0, RULE.1).unwrap();
    let limiter = counters.rates().limiter();
    // A record of a peer takes effect within a millisecond.
    let now_us = clock::unix_us() + 2_000;
    let ask = || limiter.acquire(std::num::NonZeroU64::MIN, rule, 1, now_us, &mut false);
    (0..times).map(|_| u32::from(matches!(ask(), Decision::Admit { .. }))).sum()
}

#[test]
fn an_idle_node_sends_nothing_and_is_isolated_when_the_timeouts_have_passed() {
    let mut counters = counters();
    counters.view().set_start(NodeProcess { node: NodeId(1), at_ms: 1 });
    let (members, start) = (members(3), Instant::now() + PEER_TIMEOUT);
    counters.hear(NodeId(2), 1, PEER_TIMEOUT, start);
    counters.hear(NodeId(3), 1, 3 * PEER_TIMEOUT, start);
    let mut at = start;
    for (nodes, next_at) in [(3, start + PEER_TIMEOUT), (2, start + 3 * PEER_TIMEOUT)] {
        at = counters.send_due(&members, at, |_, _| panic!("nothing is due"));
        assert_eq!((counters.view().reached(), at), ((nodes, false), next_at));
    }
    counters.send_due(&members, at, |_, _| ());
    assert_eq!(counters.view().reached(), (1, true));
}

#[test]
fn a_starting_node_is_not_isolated_while_distant_members_confirm_their_boots() {
    let mut counters = counters();
    counters.view().set_start(NodeProcess { node: NodeId(1), at_ms: 1 });
    for step in 0..12_u32 {
        let waited = PEER_TIMEOUT / 2 * step;
        let now = counters.began_at + waited;
        counters.await_members(now);
        counters.send_due(&members(3), now, |_, _| ());
        assert_eq!(counters.rates().limiter().is_isolated(), waited >= PEER_TIMEOUT_MAX, "{waited:?}");
    }
}

#[test]
fn counters_reach_other_nodes_and_survive_a_restart_of_their_sender() {
    let (mut one, mut other) = (counters(), counters());
    one.view().set_start(NodeProcess { node: NodeId(1), at_ms: 1 });
    other.view().set_start(NodeProcess { node: NodeId(2), at_ms: 1 });
    let (members, now) = (members(2), Instant::now());
    for (counters, peer) in [(&mut one, 2), (&mut other, 1)] {
        counters.receive(NodeId(peer), 1, &wire::encode(&[]), now).unwrap();
        counters.send_due(&members, now, |_, _| ());
    }
    assert_eq!(admitted(&one, 60), 60);
    one.make_due();
    let mut bodies = Vec::new();
    one.send_due(&members, Instant::now(), |body, _| bodies.push(body.to_vec()));
    assert_eq!(bodies.len(), 1);
    // The record of an idle node. For a busy node, the receiver would add an estimate of the
    // requests admitted since.
    let wire::Body::Records(records) = wire::decode(&bodies[0]).unwrap() else { panic!("expected counts") };
    let record = records[0];
    let at_rest =
        |current| wire::encode(&[Record { current, admitted_rate: 0.0, request_rate: 0.0, ..record }]);
    assert_eq!(record.current, 60);
    other.receive(NodeId(1), 1, &at_rest(60), now).unwrap();
    // The restarted node has admitted ten more. The requests it admitted before count once.
    other.receive(NodeId(1), 2, &at_rest(70), now).unwrap();
    assert_eq!(admitted(&other, 100), 30);
    other.update_reachable(&members, now);
    let (used, keys) = other.view().most_used(10, &model::api::KeySelection::default(), &Default::default());
    assert_eq!((keys, used[0].usage.remaining), (1, 0));
    assert_eq!(used[0].by_node, [(NodeId(1), 70), (NodeId(2), 30)]);
}

#[test]
fn a_node_that_starts_learns_its_own_counts_and_those_of_silent_nodes() {
    let (mut running, mut starting) = (counters(), counters());
    running.view().set_start(NodeProcess { node: NodeId(1), at_ms: 1 });
    starting.view().set_start(NodeProcess { node: NodeId(2), at_ms: 2 });
    let (members, now) = (members(2), Instant::now());
    let window = u32::try_from(clock::unix_ms() / u64::from(RULE.1)).unwrap();
    for (node, current) in [(2, 40), (3, 25)] {
        let record = Record {
            rule: Rule::new(RULE.0, RULE.1),
            ..Record::new(std::num::NonZeroU64::MIN, window, current)
        };
        running.receive(NodeId(node), 1, &wire::encode(&[record]), now).unwrap();
    }
    assert_eq!(admitted(&running, 5), 5);
    running.update_reachable(&members, now + 2 * PEER_TIMEOUT);
    for _ in 0..2 {
        let answer = running.view().windows_for(NodeId(2));
        // The future only waits for the next step.
        let _ = futures::FutureExt::now_or_never(starting.view().learn_answer(answer));
        starting.take_learned(now);
    }
    let (used, _) = starting.view().most_used(1, &model::api::KeySelection::default(), &Default::default());
    assert_eq!(used[0].by_node, [(NodeId(1), 5), (NodeId(2), 40), (NodeId(3), 25)]);
}

#[test]
fn sending_stays_below_the_limit_of_bytes_per_second() {
    let mut counters = counters();
    let (members, now) = (members(50), Instant::now());
    counters.not_before = now;
    let (everyone, mut sent) = (members.keys().copied().collect::<Vec<_>>(), 0);
    for _ in 0..1_000 {
        counters.poll_at = Some(now);
        if counters.not_before <= now {
            counters.send(&everyone, now, &[1], 0, &mut |_, to| sent += to.len() * (1 + DATAGRAM_BYTES));
        }
    }
    assert!(counters.not_before > now && sent <= 50 * (1 + DATAGRAM_BYTES), "{sent}");
    assert_eq!(
        counters.send_due(&members, now, |_, _| panic!("sent too early")).max(now),
        counters.not_before
    );
    assert!(counters.receive(NodeId(2), 1, b"?", now).is_err());
}
