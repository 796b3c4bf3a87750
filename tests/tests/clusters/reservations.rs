//! Tests limits with large costs and refunds in simulated clusters.

use limits::{EXCHANGE_TIMEOUT_US, Rule};
use phalanx_tests::{
    limits::{Budget, Net},
    rng::Rng,
};

const SECOND_US: u64 = 1_000_000;

fn quota(limit: u32) -> Rule {
    Rule::for_period(limit, 480_000).unwrap()
}

fn daily(limit: u32) -> Rule {
    Rule::new(limit, Rule::WINDOW_MS_MAX).unwrap()
}

/// Sends requests to each node in turn, with a second between them.
fn one_by_one(budget: &mut Budget, nodes: usize, cost: u32, times: usize) {
    for number in 0..times {
        budget.request(number % nodes, (cost, cost), 0);
        budget.run(SECOND_US);
    }
}

#[test]
fn a_cold_burst_on_all_nodes_gets_exactly_the_budget() {
    for seed in 0..30 {
        for (nodes, rule, cost) in
            [(3, quota(8_000), 400), (3, daily(8_000), 400), (10, quota(8_000), 400), (3, daily(12), 2)]
        {
            let mut budget = Budget::new(nodes, rule, Net::default(), seed);
            for number in 0..90 {
                budget.request(number % nodes, (cost, cost), 0);
                budget.run(seed * 10);
            }
            budget.run(SECOND_US);
            let in_burst = budget.admitted();
            one_by_one(&mut budget, nodes, cost, 10);
            let expected = (rule.limit() / cost) as usize;
            assert_eq!((in_burst, budget.admitted()), (expected, expected), "seed {seed}, {rule:?}");
        }
    }
}

#[test]
fn reservations_stay_within_the_limit_and_refunds_can_be_used_on_every_node() {
    for seed in 0..30 {
        for rule in [quota(100_000), daily(100_000), Rule::new(100_000, 1_000).unwrap()] {
            let (nodes, mut rng) = (2 + usize::try_from(seed % 4).unwrap(), Rng::new(seed, 2));
            let mut budget = Budget::new(nodes, rule, Net { loss: 5, ..Net::default() }, seed);
            for _ in 0..600 {
                let most = *rng.choose(&[100, 5_000, 60_000]);
                let reserved = u32::try_from(1 + rng.below(most)).unwrap();
                let node = usize::try_from(rng.below(nodes as u64)).unwrap();
                budget.request(node, (reserved, reserved / 20), rng.below(300_000));
                let pause_us = *rng.choose(&[0, 0, 200, 30_000]);
                budget.run(pause_us);
            }
            assert!(budget.used_max <= 100_001.0, "seed {seed}, {rule:?}: {}", budget.used_max);
            budget.run(5 * SECOND_US);
            // One request takes all that is left.
            #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a sum of costs")]
            let (before, rest) = (budget.admitted(), 100_000 - budget.used() as u32);
            one_by_one(&mut budget, 1, rest, 1);
            assert_eq!(budget.admitted(), before + 1, "seed {seed}, {rule:?}: {rest} are left");
        }
    }
}

#[test]
fn a_refund_reaches_a_node_that_knows_the_count_only_from_a_reply() {
    for rule in [quota(1_000_000), daily(1_000_000)] {
        let mut budget = Budget::new(3, rule, Net { loss: 0, ..Net::default() }, 1);
        budget.request(0, (9_000, 0), 2 * SECOND_US);
        budget.run(SECOND_US);
        // This is refused, after the node has learned the reservation.
        budget.request(1, (995_000, 995_000), 0);
        budget.run(2 * SECOND_US);
        budget.request(1, (995_000, 995_000), 0);
        budget.run(SECOND_US);
        assert_eq!(budget.admitted(), 2, "{rule:?}");
    }
}

#[test]
fn a_small_reservation_in_a_quota_stays_charged_if_its_node_is_killed() {
    let mut budget = Budget::new(3, quota(1_000_000), Net { loss: 0, ..Net::default() }, 1);
    budget.request(2, (100, 0), 60 * SECOND_US);
    budget.run(SECOND_US);
    budget.kill(2);
    budget.detect();
    one_by_one(&mut budget, 1, 999_901, 1);
    assert_eq!(budget.admitted(), 1);
}

#[test]
fn far_from_the_limit_few_requests_wait() {
    let mut budget = Budget::new(3, quota(1_000_000), Net::default(), 1);
    for number in 0..300 {
        budget.request(number % 3, (4_000, 300), 100_000);
        budget.run(20_000);
    }
    assert!(budget.admitted() == 300 && budget.waits <= 9, "{} waits", budget.waits);
}

#[test]
fn a_silent_node_keeps_its_share_until_it_is_unreachable() {
    let mut budget = Budget::new(3, quota(9_000), Net { loss: 0, ..Net::default() }, 1);
    budget.request(2, (900, 10), 60 * SECOND_US);
    budget.run(SECOND_US);
    budget.kill(2);
    one_by_one(&mut budget, 1, 900, 10);
    assert_eq!(budget.admitted(), 1 + 6, "a third of the rest is held");
    assert!(budget.wait_us_max < 2 * EXCHANGE_TIMEOUT_US);
    budget.detect();
    one_by_one(&mut budget, 2, 900, 10);
    assert_eq!(budget.admitted(), 10, "the reservation of the killed node stays charged");
}
