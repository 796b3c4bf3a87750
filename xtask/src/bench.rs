//! `cargo xtask bench`: lists and runs the benchmarks.

use anyhow::Result;
use xshell::Shell;

use crate::cases::{self, Kind};

/// List the benchmarks, or run one
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Check that the benchmarks work: run all of them, or NAME, with tiny sizes in the debug build
    #[arg(long)]
    smoke: bool,
    /// The benchmark and its arguments, which `NAME --help` explains. Without NAME, list all
    /// benchmarks. Set PHALANX_GWNODE to measure another gwnode than the release build
    #[arg(value_name = "NAME", trailing_var_arg = true)]
    command: Vec<String>,
}

pub(crate) fn run(sh: &Shell, args: &Args) -> Result<()> {
    cases::run(sh, Kind::Benchmark, &args.command, args.smoke)
}
