use super::*;

impl HealthGossip {
    /// Without any targets.
    pub(crate) fn without_targets(registry: &gateway::Registry) -> Self {
        Self::new(Arc::default(), registry).unwrap()
    }
}

const ME: NodeId = NodeId(1);

fn members(count: u64) -> BTreeMap<NodeId, Option<SocketAddr>> {
    (1..=count).map(|node| (NodeId(node), None)).collect()
}

fn sent(checks: &mut HealthGossip, count: u64, now: Instant) -> Vec<(Vec<u8>, Vec<NodeId>)> {
    let mut sent = Vec::new();
    checks.send_due(ME, &members(count), now, |body, to| sent.push((body.to_vec(), to.to_vec())));
    sent
}

#[test]
fn a_node_shares_checks_until_it_is_silent_or_removed() {
    let mut checks = HealthGossip::without_targets(&gateway::Registry::new());
    let now = Instant::now();
    sent(&mut checks, 3, now);
    assert_eq!(checks.shared, [1]);
    checks.receive(NodeId(2), &wire::encode(&[]), now).unwrap();
    checks.receive(NodeId(3), &wire::encode(&[]), now + Duration::from_secs(2)).unwrap();
    sent(&mut checks, 3, now + Duration::from_secs(2));
    assert_eq!((&checks.shared[..], checks.metrics.nodes.get()), (&[1, 2, 3][..], 3));
    sent(&mut checks, 3, now + PEER_TIMEOUT);
    assert_eq!(checks.shared, [1, 3]);
    // Node 3 was removed, so it no longer shares checks, although it sent a datagram just now.
    sent(&mut checks, 2, now + PEER_TIMEOUT);
    assert_eq!(checks.shared, [1]);
}

#[test]
fn a_node_that_does_not_check_is_silent() {
    let mut checks = HealthGossip::without_targets(&gateway::Registry::new());
    assert_eq!(sent(&mut checks, 3, Instant::now()), []);
}

#[test]
fn results_are_received_and_malformed_datagrams_are_not() {
    let mut checks = HealthGossip::without_targets(&gateway::Registry::new());
    let result = CheckResult { target: 5, is_healthy: false };
    checks.receive(NodeId(2), &wire::encode(&[result; 3]), Instant::now()).unwrap();
    assert_eq!(checks.metrics.received.get(), 3);
    assert_eq!(checks.receive(NodeId(2), &[9], Instant::now()), Err(Malformed));
}
