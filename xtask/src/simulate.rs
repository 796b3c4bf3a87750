//! `cargo xtask simulate`: runs the simulation in `raft/src/tests/sim`.

use anyhow::Result;
use xshell::{Shell, cmd};

/// Simulate Raft clusters with random faults, on all cores
#[derive(clap::Args)]
pub(crate) struct Args {
    /// The number of seeds
    #[arg(default_value_t = 1000)]
    count: u64,
    /// The first seed
    #[arg(long, value_name = "N", default_value_t = 0)]
    first: u64,
    /// Run only this seed, and print its whole trace. RUST_LOG adds the logs of openraft
    #[arg(long, value_name = "N", conflicts_with_all = ["count", "first"])]
    seed: Option<u64>,
}

pub(crate) fn run(sh: &Shell, args: &Args) -> Result<()> {
    // tokio only accepts a seed with this flag. No other build uses the flag, so this build has its
    // own target directory.
    let tests = cmd!(
        sh,
        "cargo test --quiet --locked --package raft --lib --profile simulate"
    )
    .env("RUSTFLAGS", "--cfg tokio_unstable")
    .arg("--target-dir")
    .arg(crate::target_dir().join("simulate"))
    .args(["--", "--include-ignored", "--nocapture"])
    .arg("seeds_run_without_violations");
    let tests = match args.seed {
        Some(seed) => tests.env("PHALANX_SEED", seed.to_string()),
        None => tests
            .arg("a_seed_gives_the_same_run_twice")
            .env("PHALANX_SEEDS", args.count.to_string())
            .env("PHALANX_FIRST_SEED", args.first.to_string()),
    };
    Ok(tests.run()?)
}
