use super::*;

impl HealthGossip {
    /// Without any targets.
    pub(crate) fn without_targets(registry: &gateway_proxy::Registry) -> Self {
        Self::new(Arc::default(), registry).unwrap()
    }
}

const ME: NodeId = NodeId(1);

fn members(count: u64) -> BTreeMap<NodeId, Option<SocketAddr>> {
    (1..=count).map(|node| (NodeId(node), None)).collect()
}

fn update(checks: &mut HealthGossip, count: u64, now: Instant) {
    checks.send_due(ME, &members(count), now, |_, _| ());
}

#[test]
fn a_node_shares_checks_until_it_is_silent_or_removed() {
    let mut checks = HealthGossip::without_targets(&gateway_proxy::Registry::new());
    let now = Instant::now();
    update(&mut checks, 3, now);
    assert_eq!(checks.shared, [1]);

    checks.hear(NodeId(2), now);
    checks
        .receive(NodeId(3), &wire::encode(&[]), now + Duration::from_secs(2))
        .unwrap();
    update(&mut checks, 3, now + Duration::from_secs(2));
    assert_eq!(
        (&checks.shared[..], checks.metrics.nodes.get()),
        (&[1, 2, 3][..], 3)
    );

    update(&mut checks, 3, now + PEER_TIMEOUT);
    assert_eq!(checks.shared, [1, 3]);
    // Node 3 was removed, so it no longer shares checks, although it sent a datagram just now.
    update(&mut checks, 2, now + PEER_TIMEOUT);
    assert_eq!(checks.shared, [1]);
}

#[test]
fn a_node_without_results_is_silent_and_needs_no_timer() {
    let mut checks = HealthGossip::without_targets(&gateway_proxy::Registry::new());
    assert_eq!(
        checks.send_due(ME, &members(3), Instant::now(), |_, _| panic!(
            "nothing is due"
        )),
        None
    );
}

#[test]
fn results_are_received_and_malformed_datagrams_are_not() {
    let mut checks = HealthGossip::without_targets(&gateway_proxy::Registry::new());
    let result = CheckResult {
        target: 5,
        is_healthy: false,
    };
    checks
        .receive(NodeId(2), &wire::encode(&[result; 3]), Instant::now())
        .unwrap();
    assert_eq!(checks.metrics.received.get(), 3);
    assert_eq!(
        checks.receive(NodeId(2), &[9], Instant::now()),
        Err(Malformed)
    );
}
