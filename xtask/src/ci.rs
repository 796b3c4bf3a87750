//! `cargo xtask ci`: all checks that a change must pass.

use std::{num::NonZero, thread, time::Instant};

use anyhow::{Context, Result};
use clap::ValueEnum;
use xshell::{Shell, cmd};

use crate::{
    build, cases, dist, generate, io_uring, test,
    tools::{self, Tool},
};

/// Run all checks that a change must pass
#[derive(clap::Args)]
pub(crate) struct Args {
    /// The checks to run [default: all except advisories]
    #[arg(value_enum)]
    checks: Vec<Check>,
}

/// The checks, in the order in which they run: the quick ones first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Check {
    /// rustfmt
    Format,
    /// Ruff, for the Python files that .config/ruff.toml does not exclude
    Python,
    /// Licenses, bans and sources with cargo-deny, and unused dependencies with cargo-machete
    Dependencies,
    /// The Helm chart; needs helm or micromamba
    Chart,
    /// Clippy
    Lint,
    /// rustdoc, for broken links in doc comments
    Doc,
    /// The tests of the `unsafe` code under AddressSanitizer; needs io_uring
    Sanitizer,
    /// `cargo test`
    Test,
    /// `cargo xtask test`, which runs the other tests
    Extended,
    /// `cargo xtask generate --check`
    Generated,
    /// `cargo xtask bench --smoke` and `cargo xtask check --smoke`
    Bench,
    /// Security advisories for dependencies; needs the internet
    Advisories,
}

pub(crate) fn run(sh: &Shell, args: &Args) -> Result<()> {
    let checks = if args.checks.is_empty() {
        default_checks(sh)
    } else {
        args.checks.clone()
    };

    // Clippy compiles the crates of the workspace, so that one build serves all checks.
    // `cargo clippy` would go through all dependencies a second time.
    sh.set_var("RUSTC_WORKSPACE_WRAPPER", "clippy-driver");
    sh.set_var("CLIPPY_ARGS", "--deny=warnings");

    let mut times = Vec::new();
    for check in checks {
        let name = format!("{check:?}").to_lowercase();
        let start = Instant::now();
        eprintln!("\n== {name}");
        run_check(sh, check).with_context(|| format!("`cargo xtask ci {name}` failed"))?;
        times.push(format!("{name} {} s", start.elapsed().as_secs()));
    }
    eprintln!("\n== passed: {}", times.join(", "));
    Ok(())
}

/// Returns the default checks that this machine can run, and prints the skipped checks.
fn default_checks(sh: &Shell) -> Vec<Check> {
    let mut checks = Check::value_variants().to_vec();
    checks.retain(|check| *check != Check::Advisories);

    if !tools::can_install(sh, Tool::Helm) {
        checks.retain(|check| *check != Check::Chart);
        eprintln!("SKIPPED chart: neither helm nor micromamba is in PATH");
    }
    if let Some(reason) = io_uring::why_unavailable() {
        checks.retain(|check| *check != Check::Sanitizer);
        eprintln!("SKIPPED sanitizer: {reason}");
    }
    checks
}

fn run_check(sh: &Shell, check: Check) -> Result<()> {
    match check {
        Check::Format => cmd!(sh, "cargo fmt --all --check").run()?,
        Check::Python => check_python(sh)?,
        Check::Dependencies => {
            tools::install(sh, &[Tool::Deny, Tool::Machete])?;
            cmd!(sh, "cargo deny --locked check licenses bans sources").run()?;
            // Without `--with-metadata`, cargo-machete ignores dev-dependencies.
            cmd!(sh, "cargo-machete --with-metadata --skip-target-dir").run()?;
        }
        Check::Chart => dist::check_chart(sh)?,
        Check::Lint => {
            build::debug(sh)?;
        }
        Check::Doc => check_docs(sh)?,
        Check::Sanitizer => io_uring::run_sanitizer(sh)?,
        Check::Test => cmd!(sh, "cargo test --locked --no-fail-fast").run()?,
        Check::Extended => test::run(sh, &test::Args::default())?,
        Check::Generated => generate::check(sh)?,
        Check::Bench => cases::smoke(sh)?,
        Check::Advisories => {
            tools::install(sh, &[Tool::Deny])?;
            cmd!(sh, "cargo deny --locked check advisories").run()?;
        }
    }
    Ok(())
}

/// Lints the Python files, also those that are not committed yet.
fn check_python(sh: &Shell) -> Result<()> {
    tools::install(sh, &[Tool::Ruff])?;

    // Ruff itself finds only the files whose names end with `.py`.
    let found = cmd!(sh, "git grep --untracked -l ^#!/.*python -- :!*.md :!*.py").read()?;
    let scripts: Vec<&str> = found.lines().collect();
    cmd!(
        sh,
        "ruff check --config .config/ruff.toml --no-cache --force-exclude . {scripts...}"
    )
    .run()?;
    Ok(())
}

/// Builds the docs of all libraries, on all cores. `xtask/check-docs` shares out the crates.
fn check_docs(sh: &Shell) -> Result<()> {
    let folder = crate::target_dir().join("checked-docs");
    sh.remove_path(&folder)?;
    sh.create_dir(&folder)?;

    let start_worker = |_| {
        let sh = sh.clone();
        sh.set_var("RUSTDOC", crate::root().join("xtask/check-docs"));
        sh.set_var("PHALANX_DOCS", &folder);
        thread::spawn(move || cmd!(sh, "cargo test --locked --workspace --doc --quiet").run())
    };
    let cores = thread::available_parallelism().map_or(1, NonZero::get);
    let workers: Vec<_> = (0..cores).map(start_worker).collect();
    for worker in workers {
        worker.join().expect("a worker does not panic")?;
    }
    Ok(())
}
