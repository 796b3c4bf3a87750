//! Runs the simulation with many seeds: a few with every test run, and any number with
//! `cargo xtask simulate`.

use std::{
    sync::{
        Mutex,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    thread,
};

use super::{
    disk::Liar,
    fuse::Counts,
    run::{Plant, RunResult, simulate},
};

fn run_without_violations(number: u64) -> RunResult {
    let result = simulate(number, Plant::Nothing);
    assert!(
        result.violations.is_empty(),
        "seed {number} (cargo xtask simulate --seed {number}):\n{}\n--- trace\n{}",
        result.violations.join("\n"),
        result.trace.join("\n"),
    );
    assert!(
        result.acknowledged > 0,
        "seed {number}: nothing was acknowledged"
    );
    result
}

pub(super) fn read_number(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    Some(
        text.parse()
            .unwrap_or_else(|_| panic!("{variable} must be a number, but is {text:?}")),
    )
}

/// Runs one seed, and prints its whole trace. `RUST_LOG` adds the logs of openraft.
fn trace_seed(number: u64) {
    let filter = tracing_subscriber::EnvFilter::from_default_env();
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .without_time()
        .with_ansi(false)
        .init();
    let result = run_without_violations(number);
    println!(
        "{}\n{} acknowledged; crashes {:?}",
        result.trace.join("\n"),
        result.acknowledged,
        result.blown
    );
}

/// Runs `count` seeds on all cores, and prints a summary.
fn run_seeds(first: u64, count: u64) {
    let next = AtomicU64::new(first);
    let cores = thread::available_parallelism().map_or(1, usize::from);
    let blown = Mutex::new(Counts::new());
    let acknowledged = AtomicUsize::new(0);
    thread::scope(|scope| {
        for _ in 0..cores {
            scope.spawn(|| {
                loop {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    if number >= first + count {
                        return;
                    }
                    let result = run_without_violations(number);
                    acknowledged.fetch_add(result.acknowledged, Ordering::Relaxed);
                    let mut blown = blown.lock().unwrap();
                    for (step, times) in result.blown {
                        *blown.entry(step).or_default() += times;
                    }
                }
            });
        }
    });

    let acknowledged = acknowledged.into_inner();
    let blown = blown.into_inner().unwrap();
    println!("crashes {blown:?}\nno violation in {acknowledged} responses");
}

/// `cargo xtask simulate` names this test, and selects the seeds with these variables.
#[test]
#[ignore = "runs a long simulation: run `cargo xtask test`"]
fn seeds_run_without_violations() {
    match proptest::selected_seed() {
        Some(number) => trace_seed(number),
        None => run_seeds(
            read_number("PHALANX_FIRST_SEED").unwrap_or(0),
            read_number("PHALANX_SEEDS").unwrap_or(4),
        ),
    }
}

/// Only `cargo xtask simulate` runs this test: tokio's order of waking tasks can't be seeded
/// without `tokio_unstable`.
#[test]
#[cfg(tokio_unstable)]
fn a_seed_gives_the_same_run_twice() {
    let first = simulate(3, Plant::Nothing);
    let second = simulate(3, Plant::Nothing);
    let differs = first
        .trace
        .iter()
        .zip(&second.trace)
        .find(|(first, second)| first != second);
    assert!(first.trace == second.trace, "{differs:?}");
}

#[test]
#[ignore = "runs a long simulation: run `cargo xtask test`"]
fn planted_faults_are_found() {
    let disks = [
        Liar::Sync,
        Liar::Step("log sync"),
        Liar::Step("log folder sync"),
        Liar::Step("snapshot sync"),
    ];
    let plants = disks
        .map(Plant::Disk)
        .into_iter()
        .chain([Plant::StaleRead, Plant::LostAcknowledgement]);
    for plant in plants {
        let found = (0..40).any(|number| !simulate(number, plant).violations.is_empty());
        assert!(found, "{plant:?} was not found");
    }
}
