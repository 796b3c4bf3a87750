//! Tests of load balancing: shares, skipped endpoints, and the strategies.

use std::sync::Arc;

use gateway_core::support::timer;
use model::Name;
use serde_json::json;

use super::*;
use crate::{compiled::CompileContext, sources::Sources};

const STRATEGIES: [&str; 4] = ["round_robin", "random", "least_requests", "p2c"];

fn context() -> CompileContext {
    CompileContext::new(Sources::new().0, None)
}

fn compiled(spec: serde_json::Value) -> CompiledUpstream {
    timer::refresh();
    let spec = Arc::new(serde_json::from_value(spec).unwrap());
    CompiledUpstream::compile(&Name::new("u").unwrap(), &spec, None, &context(), |_| None).unwrap()
}

fn upstream(balance: &str, weights: &[u16]) -> CompiledUpstream {
    let targets: Vec<_> = (weights.iter().enumerate())
        .map(|(at, weight)| json!({"address": format!("10.0.0.{at}:80"), "weight": weight}))
        .collect();
    compiled(json!({"balance": balance, "targets": targets}))
}

/// Returns the index of an endpoint in its upstream.
fn index_of(upstream: &CompiledUpstream, picked: PickedEndpoint<'_>) -> usize {
    upstream
        .endpoints
        .all()
        .iter()
        .position(|endpoint| std::ptr::eq(endpoint, picked.endpoint))
        .unwrap()
}

/// Returns how many of the requests each endpoint gets.
fn counts(upstream: &CompiledUpstream, requests: usize) -> Vec<usize> {
    let mut counts = vec![0; upstream.endpoints.all().len()];
    for _ in 0..requests {
        counts[index_of(
            upstream,
            Choice::with_affinity(upstream, Affinity::default())
                .pick()
                .unwrap(),
        )] += 1;
    }
    counts
}

fn eject(upstream: &CompiledUpstream, at: usize) {
    upstream.endpoints.all()[at]
        .state
        .ejected_until_ms
        .store(u64::MAX, Relaxed);
}

#[test]
fn every_strategy_respects_weights() {
    for balance in STRATEGIES {
        let counts = counts(&upstream(balance, &[1, 2, 5]), 8_000);
        for (count, want) in counts.iter().zip([1_000, 2_000, 5_000]) {
            assert!(count.abs_diff(want) < 300, "{balance}: {counts:?}");
        }
    }
}

#[test]
fn the_share_of_an_unavailable_endpoint_is_spread_over_all_others() {
    for balance in STRATEGIES {
        let upstream = upstream(balance, &[1, 1, 1, 1]);
        eject(&upstream, 1);
        let counts = counts(&upstream, 3_000);
        assert_eq!(counts[1], 0, "{balance}");
        assert!(
            counts
                .iter()
                .all(|count| *count == 0 || count.abs_diff(1_000) < 200),
            "{balance}: {counts:?}"
        );
    }
}

#[test]
fn retries_go_to_untried_endpoints_and_to_available_ones_first() {
    for balance in STRATEGIES {
        for weights in [&[1; 5][..], &[1, 60_000, 1, 1, 1]] {
            let upstream = upstream(balance, weights);
            eject(&upstream, 0);
            eject(&upstream, 3);
            let mut choice = Choice::with_affinity(&upstream, Affinity::default());
            let mut next = || {
                choice
                    .pick()
                    .map(|picked| (index_of(&upstream, picked), picked.was_tried))
                    .unwrap()
            };
            let mut first = [next(), next(), next()];
            first.sort_unstable();
            assert_eq!(first, [(1, false), (2, false), (4, false)], "{balance}");

            let mut then = [next(), next()];
            then.sort_unstable();
            assert_eq!(then, [(0, false), (3, false)], "{balance}");
            assert!(next().1, "{balance}");
        }
    }
}

#[test]
fn no_draw_leads_a_retry_back_to_the_first_endpoint() {
    for balance in STRATEGIES {
        let upstream = upstream(balance, &[1, 1]);
        for _ in 0..50 {
            let mut choice = Choice::with_affinity(&upstream, Affinity::default());
            choice.take(0);
            assert!(!choice.pick().unwrap().was_tried, "{balance}");
        }
    }
}

#[test]
fn hedges_go_to_available_endpoints_that_were_not_tried() {
    for balance in STRATEGIES {
        let upstream = upstream(balance, &[1; 4]);
        eject(&upstream, 2);
        let mut choice = Choice::with_affinity(&upstream, Affinity::default());
        let mut seen = vec![index_of(&upstream, choice.pick().unwrap())];
        while let Some(index) = choice.next_untried() {
            let picked = choice.take(index);
            assert!(!picked.was_tried, "{balance}");
            seen.push(index_of(&upstream, picked));
        }
        seen.sort_unstable();
        assert_eq!(seen, [0, 1, 3], "{balance}");
    }

    let one = upstream("p2c", &[1]);
    let mut choice = Choice::with_affinity(&one, Affinity::default());
    choice.pick();
    assert_eq!(choice.next_untried(), None);
}

#[test]
fn an_upstream_may_have_no_endpoint_or_a_single_one() {
    for balance in STRATEGIES {
        let none = upstream(balance, &[0]);
        let one = upstream(balance, &[1]);
        assert!(
            Choice::with_affinity(&none, Affinity::default())
                .pick()
                .is_none()
        );

        let mut choice = Choice::with_affinity(&one, Affinity::default());
        assert_eq!(
            [
                choice.pick().unwrap().was_tried,
                choice.pick().unwrap().was_tried
            ],
            [false, true]
        );
    }
}

#[test]
fn least_requests_balances_the_requests_in_flight_by_weight() {
    let upstream = upstream("least_requests", &[1, 1, 1]);
    let in_flight = || {
        let all = upstream.endpoints.all().iter();
        all.map(|endpoint| endpoint.state.load.in_flight.load(Relaxed))
            .collect::<Vec<_>>()
    };
    let held: Vec<Load> = (0..300)
        .map(|_| {
            let picked = Choice::with_affinity(&upstream, Affinity::default())
                .pick()
                .unwrap();
            let endpoint = picked.endpoint;
            let mut others = in_flight();
            let own = others.remove(index_of(&upstream, picked));
            assert!(
                others.iter().any(|other| *other >= own),
                "the busiest is picked: {own}, {others:?}"
            );
            Load::begin(&upstream.spec.balance, endpoint)
        })
        .collect();

    // An endpoint falls behind while it is not among the two random candidates.
    assert!(
        in_flight().iter().all(|count| (96..=102).contains(count)),
        "{:?}",
        in_flight()
    );

    drop(held);
    assert_eq!(in_flight(), [0, 0, 0]);
    let two = self::upstream("least_requests", &[1, 3]);
    let _held: Vec<Load> = (0..400)
        .map(|_| {
            Load::begin(
                &two.spec.balance,
                Choice::with_affinity(&two, Affinity::default())
                    .pick()
                    .unwrap()
                    .endpoint,
            )
        })
        .collect();
    let heavier = two.endpoints.all()[1].state.load.in_flight.load(Relaxed);
    assert!((285..=315).contains(&heavier), "{heavier}");
}

#[test]
fn p2c_prefers_fast_endpoints_and_avoids_failing_ones() {
    let upstream = upstream("p2c", &[1, 1, 1]);
    let all = upstream.endpoints.all();
    for (endpoint, took_us) in all.iter().zip([1_000, 1_000, 20_000]) {
        endpoint
            .state
            .load
            .latency
            .record(took_us, timer::now().as_millis());
    }

    let slow_gets_none = counts(&upstream, 1_000);
    assert_eq!(slow_gets_none[2], 0, "{slow_gets_none:?}");
    let mut load = Load::begin(&upstream.spec.balance, &all[0]);
    load.record_failure();
    drop(load);

    // It is only chosen if the other candidate is the slow endpoint.
    let failing_gets_less = counts(&upstream, 1_000);
    assert!(
        failing_gets_less[0] < 400 && failing_gets_less[1] > 600,
        "{failing_gets_less:?}"
    );
}

#[test]
fn p2c_tries_a_new_endpoint_with_one_request_at_a_time() {
    let upstream = upstream("p2c", &[1, 1]);
    let all = upstream.endpoints.all();
    all[0]
        .state
        .load
        .latency
        .record(1_000, timer::now().as_millis());
    let first = Choice::with_affinity(&upstream, Affinity::default())
        .pick()
        .unwrap()
        .endpoint;
    assert!(std::ptr::eq(first, &all[1]), "the new endpoint is tried");
    let _load = Load::begin(&upstream.spec.balance, first);
    assert_eq!(
        counts(&upstream, 100),
        [100, 0],
        "no more requests until it has answered"
    );
}

#[test]
fn p2c_gives_a_fast_endpoint_no_more_than_its_weight() {
    let upstream = upstream("p2c", &[1, 99]);
    for (endpoint, took_us) in upstream.endpoints.all().iter().zip([10, 1_000]) {
        endpoint
            .state
            .load
            .latency
            .record(took_us, timer::now().as_millis());
    }
    let counts = counts(&upstream, 10_000);
    assert!((50..400).contains(&counts[0]), "{counts:?}");
}

#[test]
fn other_strategies_do_not_record_the_load() {
    for balance in ["round_robin", "random"] {
        let upstream = upstream(balance, &[1, 1]);
        let endpoint = &upstream.endpoints.all()[0];
        let mut load = Load::begin(&upstream.spec.balance, endpoint);
        load.record_response();
        assert_eq!(endpoint.state.load.in_flight.load(Relaxed), 0);
        assert_eq!(
            endpoint
                .state
                .load
                .latency
                .expected_us(timer::now().as_millis()),
            None
        );
    }
}

fn targets(addresses: std::ops::Range<usize>) -> Vec<serde_json::Value> {
    addresses
        .map(|at| json!({"address": format!("10.0.0.{at}:80")}))
        .collect()
}

/// Returns the label of the endpoint that a request with this affinity is sent to.
fn label(upstream: &CompiledUpstream, affinity: Affinity) -> &str {
    &Choice::with_affinity(upstream, affinity)
        .pick()
        .unwrap()
        .endpoint
        .label
}

fn hashed(hash: u64) -> Affinity {
    Affinity {
        hash: Some(maglev::next_choice(hash, 7)),
        bound: None,
    }
}

#[test]
fn keys_stay_at_their_endpoint_while_others_change_or_fail() {
    let maglev = |addresses| {
        compiled(json!({"balance": {"maglev": {"by": "address"}}, "targets": targets(addresses)}))
    };
    let ten = maglev(0..10);
    let nine = maglev(0..9);
    let keys = || (0..2_000).map(hashed);
    let before: Vec<&str> = keys().map(|key| label(&ten, key)).collect();
    let same = maglev(0..10);
    assert_eq!(
        before,
        keys().map(|key| label(&same, key)).collect::<Vec<_>>()
    );

    let moved = keys()
        .zip(&before)
        .filter(|(key, before)| label(&nine, *key) != **before)
        .count();
    assert!((100..400).contains(&moved), "{moved}");

    eject(&ten, 3);
    let failed = &*ten.endpoints.all()[3].label;
    let mut taken = std::collections::BTreeMap::new();
    for (key, before) in keys().zip(&before) {
        let now = label(&ten, key);
        assert!(
            now == *before || *before == failed,
            "only keys of the ejected endpoint move"
        );
        if *before == failed {
            *taken.entry(now).or_insert(0) += 1;
        }
    }
    assert!(
        taken.len() == 9 && taken.values().all(|count| *count < 60),
        "they are spread over all others: {taken:?}"
    );
}

#[test]
fn requests_without_a_key_use_round_robin() {
    let upstream =
        compiled(json!({"balance": {"maglev": {"by": "address"}}, "targets": targets(0..4)}));
    assert_eq!(counts(&upstream, 400), [100; 4]);
}

#[test]
fn retries_of_a_key_always_use_the_same_endpoints() {
    let upstream =
        compiled(json!({"balance": {"maglev": {"by": "address"}}, "targets": targets(0..4)}));
    let order = || {
        let mut choice = Choice::with_affinity(&upstream, hashed(5));
        [0; 4].map(|_| index_of(&upstream, choice.pick().unwrap()))
    };
    let mut sorted = order();
    assert_eq!(order(), sorted);
    sorted.sort_unstable();
    assert_eq!(sorted, [0, 1, 2, 3]);
}

fn read_affinity(
    upstream: &CompiledUpstream,
    headers: &[(&'static str, &str)],
    query: Option<&str>,
) -> Affinity {
    let mut map = http::HeaderMap::new();
    for (name, value) in headers {
        map.try_append(*name, value.parse().unwrap()).unwrap();
    }
    upstream
        .affinity
        .as_ref()
        .unwrap()
        .read(&map, query, || [10, 1, 2, 3].into())
}

#[test]
fn the_hash_key_is_read_from_the_request() {
    let by = |by: serde_json::Value| {
        compiled(json!({"balance": {"maglev": {"by": by}}, "targets": targets(0..2)}))
    };
    let header = by(json!({"header": "X-User"}));
    let of = |user: &str| read_affinity(&header, &[("x-user", user)], None).hash;
    assert!(of("a").is_some() && of("a") == of("a") && of("a") != of("b"));
    assert_eq!(
        (of(""), read_affinity(&header, &[], None).hash),
        (None, None)
    );

    let cookie = by(json!({"cookie": "sid"}));
    let of = |cookies: &str| read_affinity(&cookie, &[("cookie", cookies)], None).hash;
    assert!(
        of("a=1; sid=2").is_some() && of("sid=2") == of("a=1; sid=2") && of("sid=") == of("a=1")
    );

    let query = by(json!({"query": "user"}));
    let of = |text: &str| read_affinity(&query, &[], Some(text)).hash;
    assert!(
        of("user=a%20b").is_some() && of("user=a%20b") == of("x&user=a+b") && of("x").is_none()
    );
    assert!(
        read_affinity(&by(json!("address")), &[], None)
            .hash
            .is_some()
    );
}

#[test]
fn a_sticky_cookie_leads_to_the_same_target_on_every_node() {
    let sticky = |more: serde_json::Value| {
        let mut targets = targets(0..4);
        targets.push(more);
        compiled(json!({"sticky": {"cookie": "to"}, "targets": targets}))
    };
    let here = sticky(json!({"address": "10.0.0.4:80"}));
    let there = sticky(json!({"address": "10.0.0.5:80", "weight": 9}));
    let choice = Choice::with_affinity(&here, Affinity::default());
    let endpoint = &here.endpoints.all()[2];
    let set = choice
        .cookie(endpoint)
        .unwrap()
        .to_str()
        .unwrap()
        .to_owned();
    let cookie = set.split(';').next().unwrap();
    assert!(
        !set.contains("10.0.0") && set.ends_with("; Path=/; HttpOnly"),
        "{set}"
    );

    for upstream in [&here, &there] {
        let affinity = read_affinity(upstream, &[("cookie", cookie)], None);
        for _ in 0..20 {
            assert_eq!(label(upstream, affinity), "10.0.0.2:80");
        }
    }

    let affinity = read_affinity(&here, &[("cookie", cookie)], None);
    assert_eq!(
        Choice::with_affinity(&here, affinity).cookie(endpoint),
        None,
        "the client already has this cookie"
    );

    eject(&here, 2);
    let mut choice = Choice::with_affinity(&here, affinity);
    let other = choice.pick().unwrap().endpoint;
    assert!(
        other.label != endpoint.label && choice.cookie(other).is_some(),
        "the client gets the cookie of the other endpoint"
    );
}

#[test]
fn a_target_with_weight_0_only_keeps_its_sticky_clients() {
    let upstream = compiled(json!({
        "sticky": {"cookie": "to"},
        "targets": [{"address": "10.0.0.1:80"}, {"address": "10.0.0.2:80", "weight": 0}],
    }));
    assert_eq!(counts(&upstream, 100), [100, 0]);

    let bound = Affinity {
        hash: None,
        bound: Some(1),
    };
    assert_eq!(label(&upstream, bound), "10.0.0.2:80");

    eject(&upstream, 0);
    assert_eq!(
        counts(&upstream, 100),
        [100, 0],
        "not even if all others are unavailable"
    );
}

#[test]
fn lower_priorities_take_over_what_the_first_can_t_handle() {
    let mut targets = targets(0..4);
    targets.extend((4..8).map(|at| json!({"address": format!("10.0.0.{at}:80"), "priority": 1})));
    let first = |upstream: &CompiledUpstream| counts(upstream, 10_000)[..4].iter().sum::<usize>();
    let with = |ejected: usize| {
        let upstream = compiled(json!({"balance": "random", "targets": targets}));
        for at in 0..ejected {
            eject(&upstream, at);
        }
        first(&upstream)
    };
    assert_eq!((with(0), with(1)), (10_000, 10_000));
    assert!(with(2).abs_diff(7_000) < 300, "{}", with(2));
    assert!(with(3).abs_diff(3_500) < 300, "{}", with(3));
    assert_eq!(with(4), 0);
    assert!(with(8).abs_diff(5_000) < 300, "{}", with(8));
}

#[test]
fn in_panic_mode_unavailable_endpoints_get_requests() {
    let with = |ejected: usize| {
        let upstream = compiled(json!({"panic_percent": 50, "targets": targets(0..4)}));
        for at in 0..ejected {
            eject(&upstream, at);
        }
        counts(&upstream, 400)
    };
    assert_eq!(with(2), [0, 0, 200, 200]);
    assert_eq!(with(3), [100; 4]);
}

#[test]
fn a_new_target_gets_its_share_gradually() {
    let upstream = compiled(json!({"slow_start": "1ms", "targets": targets(0..2)}));
    let since = |at: usize| &upstream.endpoints.all()[at].state.in_use_since_ms;
    since(0).store(0, Relaxed);
    since(1).store(timer::now().as_millis() + 1_000, Relaxed);
    assert_eq!(
        counts(&upstream, 100),
        [100, 0],
        "the new target is not in use yet"
    );

    since(1).store(0, Relaxed);
    assert_eq!(counts(&upstream, 100), [50, 50]);
    since(1).store(timer::now().as_millis() + 1_000, Relaxed);
    eject(&upstream, 0);
    assert_eq!(
        counts(&upstream, 100),
        [0, 100],
        "the other target is ejected"
    );
}
