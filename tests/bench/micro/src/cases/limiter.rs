//! The time per rate limit decision, and the memory for up to a million keys.

use std::time::Duration;

use limits::{Limiter, NodeBoot, Peers, Pusher, Request, Rule, Settings, ShortNodeId, Timestamp};
use phalanx_tests::limits::{key, per_minute};

use crate::harness::{Bench, print_bytes, print_time, resident_bytes, time_fastest};

const START: Timestamp = Timestamp::from_micros(20_000 * 86_400_000_000);

pub(super) fn run(bench: &Bench) {
    let capacity = bench.size(1_000_000, 1_000);
    let rounds = bench.size(10, 1);
    let decisions = bench.size(500_000, 1_000);
    let rule = per_minute(Rule::LIMIT_MAX);

    // A limiter that is dropped would leave its memory to the next one.
    let mut pushers = Vec::new();
    for keys in bench.size([1, 200_000, 1_000_000], [1, 10, 100]) {
        let before = resident_bytes();
        let limiter = Limiter::new(
            Settings {
                keys: capacity,
                seed: 1,
            },
            || {},
        );
        let mut pusher = Pusher::new(limiter.clone());
        pusher.set_peers(two_peers(), START);
        pushers.push(pusher);

        for client in 0..keys {
            limiter.acquire(
                Request {
                    key: key(client),
                    rule,
                    cost: 1,
                },
                START,
            );
        }
        print_bytes(
            &format!("{keys} keys: memory"),
            resident_bytes().saturating_sub(before),
        );

        for threads in [1, 2] {
            let (time, ()) =
                time_fastest(rounds, || decide(&limiter, rule, keys, threads, decisions));
            print_time(
                &format!("{keys} keys: a decision, {threads} threads"),
                time / decisions,
            );
        }
    }
}

fn two_peers() -> Peers {
    let reachable = [2, 3].map(|id| NodeBoot {
        node: ShortNodeId::from_id(id),
        started_at: START,
    });
    Peers {
        me: ShortNodeId::from_id(1),
        reachable: reachable.to_vec(),
        has_members: true,
        is_isolated: false,
    }
}

/// Makes `decisions` rate limit decisions on each thread.
fn decide(limiter: &Limiter, rule: Rule, keys: u64, threads: u64, decisions: u32) {
    std::thread::scope(|scope| {
        for thread in 0..threads {
            scope.spawn(move || {
                let mut number = thread * 7_919;
                for decision in 0..u64::from(decisions) {
                    // Uses keys in random order, and updates the time every 100 decisions, like a
                    // worker.
                    number = number
                        .wrapping_mul(6_364_136_223_846_793_005)
                        .wrapping_add(1_442_695);
                    let request = Request {
                        key: key((number >> 33) % keys),
                        rule,
                        cost: 1,
                    };
                    limiter.acquire(request, START + Duration::from_micros(decision / 100));
                }
            });
        }
    });
}
