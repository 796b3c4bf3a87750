//! The time per rate limit decision, and the memory for up to a million keys.

use std::num::NonZeroU64;

use limits::{Limiter, Rule, Settings};

use crate::harness::{Bench, print_bytes, print_time, resident_bytes, time_fastest};

const NOW_US: u64 = 20_000 * 86_400_000_000;

pub(super) fn run(bench: &Bench) {
    let (capacity, rounds, decisions) = bench.size((1_000_000, 15, 2_000_000), (1_000, 1, 1_000));
    let rule = Rule::new(1 << 29, 60_000).expect("the rule is valid");
    for keys in bench.size([1, 100_000, 1_000_000], [1, 10, 100]) {
        let before = resident_bytes();
        let settings = Settings { keys: capacity, shared_keys: capacity / 100, peers: 2, seed: 1 };
        let (limiter, _pusher) = Limiter::new(settings);
        limiter.set_nodes(3, false);
        for number in 0..keys {
            limiter.acquire(digest(number), rule, 1, NOW_US, &mut false);
        }
        print_bytes(&format!("{keys} keys: memory"), resident_bytes().saturating_sub(before));
        for threads in [1, 2] {
            let (time, ()) = time_fastest(rounds, || decide(&limiter, rule, keys, threads, decisions));
            print_time(&format!("{keys} keys: a decision, {threads} threads"), time / decisions);
        }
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
                    number = number.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695);
                    let now_us = NOW_US + decision / 100;
                    limiter.acquire(digest((number >> 33) % keys), rule, 1, now_us, &mut false);
                }
            });
        }
    });
}

fn digest(number: u64) -> NonZeroU64 {
    NonZeroU64::new((number + 1).wrapping_mul(0x9E37_79B9_7F4A_7C15)).expect("the product is not 0")
}
