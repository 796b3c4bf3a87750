//! `cargo xtask fuzz`: runs the targets in `tests/fuzz/` with libFuzzer.

use std::path::{self, Path, PathBuf};

use anyhow::{Context, Result, ensure};
use xshell::{Shell, cmd};

/// The flags with which cargo-fuzz measures coverage.
const COVERAGE_FLAGS: [&str; 6] = [
    "-Cpasses=sancov-module",
    "-Cllvm-args=-sanitizer-coverage-level=4",
    "-Cllvm-args=-sanitizer-coverage-inline-8bit-counters",
    "-Cllvm-args=-sanitizer-coverage-pc-table",
    "-Cllvm-args=-sanitizer-coverage-trace-compares",
    "-Cllvm-args=-simplifycfg-branch-fold-threshold=0",
];

/// Fuzz a target with libFuzzer, or reproduce a finding
///
/// Findings are written to target/fuzz/findings, and new inputs for later runs to
/// target/fuzz/corpus.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// A target, or `all`. Without it, the targets are listed
    target: Option<String>,
    /// Run only these inputs, to reproduce a finding
    #[arg(value_name = "FILE")]
    files: Vec<PathBuf>,
    /// How long to fuzz each target; 0 fuzzes until the first finding
    #[arg(long, default_value_t = 60, conflicts_with = "files")]
    seconds: u32,
    /// Build with this sanitizer
    #[arg(long, value_parser = ["address"])]
    sanitizer: Option<String>,
    /// Options for libFuzzer, such as -minimize_crash=1
    #[arg(last = true, value_name = "OPTION")]
    options: Vec<String>,
}

pub(crate) fn run(sh: &Shell, args: &Args) -> Result<()> {
    let mut targets = list_targets(sh)?;
    let Some(wanted) = &args.target else {
        println!("{}", targets.join("\n"));
        return Ok(());
    };
    targets.retain(|target| wanted == "all" || target == wanted);
    ensure!(
        !targets.is_empty(),
        "there is no fuzz target `{wanted}`; `cargo xtask fuzz` lists them"
    );

    cmd!(sh, "c++ --version")
        .quiet()
        .ignore_stdout()
        .run()
        .context("libFuzzer needs a C++ compiler: install one, such as Debian's package g++")?;

    for target in &targets {
        let fuzzer = build(sh, target, args.sanitizer.as_deref())?;
        run_fuzzer(sh, &fuzzer, target, args)?;
    }
    Ok(())
}

/// Returns the names of the corpus directories. A test in `fuzz` checks that they match the
/// targets.
fn list_targets(sh: &Shell) -> Result<Vec<String>> {
    let folders = sh.read_dir("tests/fuzz/corpus")?;
    Ok(folders
        .iter()
        .filter_map(|folder| folder.file_name()?.to_str())
        .map(str::to_owned)
        .collect())
}

/// Builds the fuzzer for a target, and returns its path. Switching targets only relinks.
fn build(sh: &Shell, target: &str, sanitizer: Option<&str>) -> Result<PathBuf> {
    // With `--target`, the flags don't apply to build scripts and procedural macros.
    let host = cmd!(sh, "rustc --print host-tuple").read()?;
    let folder = crate::target_dir()
        .join("fuzz")
        .join(sanitizer.unwrap_or("libfuzzer"));
    let mut cargo = cmd!(
        sh,
        "cargo build --locked --package fuzz --features libfuzzer --profile fuzz"
    )
    .args(["--target", host.as_str(), "--target-dir"])
    .arg(&folder)
    .env("PHALANX_FUZZ_TARGET", target);

    let mut flags = COVERAGE_FLAGS.join(" ");
    if let Some(sanitizer) = sanitizer {
        flags = format!("{flags} -Zsanitizer={sanitizer}");
        // Makes the stable toolchain accept a sanitizer.
        cargo = cargo.env("RUSTC_BOOTSTRAP", "1");
    }
    cargo.env("RUSTFLAGS", flags).run()?;
    Ok(folder.join(host).join("fuzz/fuzzer"))
}

fn run_fuzzer(sh: &Shell, fuzzer: &Path, target: &str, args: &Args) -> Result<()> {
    let output = crate::target_dir().join("fuzz");
    let findings = sh.create_dir(output.join("findings").join(target))?;
    let mut command = cmd!(sh, "{fuzzer} -timeout=10 -rss_limit_mb=2048")
        .arg(format!("-artifact_prefix={}/", findings.display()));
    if args.files.is_empty() {
        // libFuzzer adds new inputs to the first directory.
        command = command
            .arg(format!("-max_total_time={}", args.seconds))
            .arg("-print_final_stats=1")
            .arg(sh.create_dir(output.join("corpus").join(target))?)
            .arg(Path::new("tests/fuzz/corpus").join(target));
    }

    for file in &args.files {
        // The fuzzer runs in the checkout root, which may not be the user's working directory.
        command = command.arg(path::absolute(file)?);
    }

    command
        .args(&args.options)
        .run()
        .with_context(|| format!("the fuzz target `{target}` has failed"))
}
