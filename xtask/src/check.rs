//! `cargo xtask check`: lists and runs the checks on real nodes. Unlike a benchmark, a check has a
//! result that must hold.

use anyhow::Result;
use xshell::Shell;

use crate::cases::{self, Kind};

/// List the checks on real nodes, or run one: upgrades, the soak, comparisons with nginx and others
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Run all checks, or NAME, with tiny sizes in the debug build
    #[arg(long)]
    smoke: bool,
    /// The check and its arguments, which `NAME --help` explains. Without NAME, list all checks.
    /// Set PHALANX_GWNODE to check another gwnode than the release build
    #[arg(value_name = "NAME", trailing_var_arg = true)]
    command: Vec<String>,
}

pub(crate) fn run(sh: &Shell, args: &Args) -> Result<()> {
    cases::run(sh, Kind::Check, &args.command, args.smoke)
}
