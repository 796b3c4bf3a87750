//! `cargo xtask`: the entry point for all work on Phalanx. Each command has its own file.

mod bench;
mod build;
mod cases;
mod check;
mod ci;
mod dist;
mod fuzz;
mod generate;
mod io_uring;
mod long;
mod mutate;
mod nextest;
mod simulate;
mod test;
mod tools;

use std::{
    path::{Path, PathBuf},
    process::ExitCode,
};

use clap::Parser;
use xshell::Shell;

/// Tests, checks, measures and releases Phalanx. Each command installs the tools that it needs into
/// target/tools.
#[derive(Parser)]
#[command(name = "cargo xtask", bin_name = "cargo xtask")]
enum Command {
    Test(test::Args),
    Ci(ci::Args),
    Long(long::Args),
    Check(check::Args),
    Generate(generate::Args),
    Bench(bench::Args),
    Fuzz(fuzz::Args),
    Mutate(mutate::Args),
    Simulate(simulate::Args),
    Dist(dist::Args),
}

fn main() -> ExitCode {
    match run(&Command::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(command: &Command) -> anyhow::Result<()> {
    let sh = &Shell::new()?;
    sh.change_dir(root());
    if let Some(folder) = sh.var_os("CARGO_TARGET_DIR") {
        sh.set_var("CARGO_TARGET_DIR", std::path::absolute(folder)?);
    }
    match command {
        Command::Test(args) => test::run(sh, args),
        Command::Ci(args) => ci::run(sh, args),
        Command::Long(args) => long::run(sh, args),
        Command::Check(args) => check::run(sh, args),
        Command::Generate(args) => generate::run(sh, args),
        Command::Bench(args) => bench::run(sh, args),
        Command::Fuzz(args) => fuzz::run(sh, args),
        Command::Mutate(args) => mutate::run(sh, args),
        Command::Simulate(args) => simulate::run(sh, args),
        Command::Dist(args) => dist::run(sh, args),
    }
}

/// Returns the root of the checkout.
fn root() -> PathBuf {
    // Cargo does not compile xtask again when the checkout is copied, so `env!` could be stale.
    let xtask =
        std::env::var_os("CARGO_MANIFEST_DIR").unwrap_or_else(|| env!("CARGO_MANIFEST_DIR").into());
    Path::new(&xtask)
        .parent()
        .expect("xtask is in the checkout")
        .to_owned()
}

/// Returns the absolute path of cargo's target directory.
fn target_dir() -> PathBuf {
    // The executable is TARGET/debug/xtask, even with `CARGO_TARGET_DIR` or `build.target-dir`.
    let program = std::env::current_exe().expect("the path of this program");
    program
        .ancestors()
        .nth(2)
        .expect("cargo runs xtask from its target directory")
        .to_owned()
}
