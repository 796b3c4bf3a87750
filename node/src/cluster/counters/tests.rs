use limits::{Key, KeyName, LimitName, Period, PolicyId, Request, Rule, Scope, Timeframe};
use model::{Usage, api::KeySelection, usage::QuotaUsage};

use super::*;

/// The tests use the real clock, so the window must not end during a test.
const DAY: Timeframe = Timeframe::Window {
    length_ms: 86_400_000,
    scope: Scope::Cluster,
};
const FAR_PERIOD: Timeframe = Timeframe::Period(Period {
    number: 1,
    ends_at_minute: u32::MAX,
});

impl Counters {
    /// Counters with room for a few keys.
    pub(crate) fn for_tests(registry: &gateway_proxy::Registry) -> Self {
        let rates = RateLimits::new(limits::Settings { keys: 100, seed: 1 });
        Self::new(rates, true, registry).unwrap()
    }
}

fn process(node: u64, at_ms: u64) -> NodeProcess {
    NodeProcess {
        node: NodeId(node),
        at_ms,
    }
}

fn counters(me: NodeProcess) -> Counters {
    let counters = Counters::for_tests(&gateway_proxy::Registry::new());
    counters.view.set_start(me);
    counters
}

fn members(count: u64) -> BTreeMap<NodeId, Option<SocketAddr>> {
    (1..=count).map(|node| (NodeId(node), None)).collect()
}

/// Tries `times` requests under a limit of 100. Returns how many are admitted.
fn admitted(counters: &Counters, timeframe: Timeframe, times: usize) -> usize {
    let rule = Rule::new(100, timeframe, PolicyId::default()).unwrap();
    let request = Request {
        key: Key::MIN,
        rule,
        cost: 1,
    };
    let limiter = &counters.view.limiter;
    let admitted = (0..times)
        .filter_map(|_| limiter.acquire(request, Timestamp::now()).admission)
        .count();

    let limit = Arc::new(LimitName {
        policy: "all".to_owned(),
        limit: None,
    });
    limiter.set_name(
        Key::MIN,
        KeyName {
            limit,
            by: "".into(),
        },
    );
    admitted
}

/// Carries the datagrams that are due from one node to another.
fn deliver(from: &mut Counters, to: &mut Counters) {
    let sender = from.view.process();
    from.make_due();
    from.send_due(&members(3), Instant::now(), |body, receivers| {
        assert!(receivers.contains(&to.view.me()));
        to.receive(sender, body).unwrap();
    });
}

fn unreported(counters: &Counters) -> Vec<QuotaUsage> {
    let unstored = counters.view.unstored().into_iter();
    unstored.map(|key| counters.view.to_report(key)).collect()
}

fn usage_by_node(counters: &Counters) -> Vec<(u64, u64)> {
    let most_used = counters.view.most_used(
        1,
        |_| true,
        KeyFilter {
            visibility: &model::Visibility::ALL,
            selection: &KeySelection::default(),
            consumers: None,
        },
        &Default::default(),
    );
    most_used.items[0]
        .by_node
        .iter()
        .map(|(node, used)| (node.0, *used))
        .collect()
}

#[test]
fn an_idle_node_sends_nothing_and_is_isolated_when_the_timeouts_have_passed() {
    let mut counters = counters(process(1, 1));
    let limiter = counters.view.limiter.clone();
    let start = Instant::now() + PEER_TIMEOUT;
    counters.hear(NodeId(2), 1, PEER_TIMEOUT, start);
    counters.hear(NodeId(3), 1, 3 * PEER_TIMEOUT, start);

    let mut at = start;
    for (nodes, next_at) in [(3, start + PEER_TIMEOUT), (2, start + 3 * PEER_TIMEOUT)] {
        at = counters.send_due(&members(3), at, |_, _| panic!("nothing is due"));
        assert_eq!(
            (limiter.nodes(), limiter.is_isolated(), at),
            (nodes, false, next_at)
        );
    }
    counters.send_due(&members(3), at, |_, _| ());
    assert_eq!((limiter.nodes(), limiter.is_isolated()), (1, true));
}

#[test]
fn a_starting_node_is_not_isolated_while_distant_members_confirm_their_boots() {
    let mut counters = counters(process(1, 1));
    for step in 0..12_u32 {
        let waited = PEER_TIMEOUT / 2 * step;
        let now = counters.began_at + waited;
        counters.extend_grace_period(now);
        counters.send_due(&members(3), now, |_, _| ());
        assert_eq!(
            counters.view.limiter.is_isolated(),
            waited >= PEER_TIMEOUT_MAX,
            "{waited:?}"
        );
    }
}

#[test]
fn a_node_that_starts_learns_its_own_counts_and_those_of_former_members() {
    let mut running = counters(process(1, 1));
    for (node, requests) in [(2, 40), (3, 25)] {
        let mut former = counters(process(node, 1));
        assert_eq!(admitted(&former, DAY, requests), requests);
        deliver(&mut former, &mut running);
    }
    assert_eq!(admitted(&running, DAY, 5), 5);
    running.update_reachable(&members(2), Instant::now() + 2 * PEER_TIMEOUT);

    let starting = counters(process(2, 2));
    for _ in 0..2 {
        starting.view.merge(running.view.page(&[], 0, usize::MAX));
    }
    assert_eq!(usage_by_node(&starting), [(1, 5), (2, 40), (3, 25)]);
    assert_eq!(admitted(&starting, DAY, 100), 30);
}

#[test]
fn the_quota_usage_of_a_silent_process_is_reported_once_and_counts_once() {
    let mut survivor = counters(process(1, 7));
    let mut dead = counters(process(2, 9));
    assert_eq!(admitted(&dead, FAR_PERIOD, 40), 40);
    deliver(&mut dead, &mut survivor);
    assert_eq!(admitted(&survivor, FAR_PERIOD, 5), 5);

    let mut committed = Usage::default();
    committed.apply(&unreported(&survivor), model::usage::KEYS_MAX);
    let counts = &committed.get(Key::MIN.get()).unwrap().counts;
    let used: Vec<_> = counts
        .iter()
        .map(|(process, count)| (*process, count.used))
        .collect();
    assert_eq!(used, [(process(1, 7), 5), (process(2, 9), 40)]);

    survivor.view.set_usage(committed);
    assert_eq!(unreported(&survivor), []);
    assert_eq!(admitted(&survivor, FAR_PERIOD, 100), 55);
}

#[test]
fn the_next_process_reports_the_quota_usage_in_the_file_under_its_name() {
    let dir = tempfile::tempdir().unwrap();
    let data = journal::DataDir::plain(dir.path());
    let stopping = counters(process(1, 7));
    assert_eq!(admitted(&stopping, FAR_PERIOD, 40), 40);
    stopping.view.save(&data);

    let restored_dir = tempfile::tempdir().unwrap();
    let restored = journal::DataDir::plain(restored_dir.path());
    snapshots::FILE.copy(&data, &restored);

    let next = Counters::for_tests(&gateway_proxy::Registry::new());
    next.view.load(&restored);
    next.view.set_start(process(1, 9));
    assert_eq!(unreported(&next), unreported(&stopping));
    assert_eq!(admitted(&next, FAR_PERIOD, 100), 60);
}

#[test]
fn a_malformed_datagram_is_refused() {
    assert_eq!(
        counters(process(1, 1)).receive(process(2, 1), b"?"),
        Err(Malformed)
    );
}
