//! `cargo xtask fuzz`: runs the targets in `tests/fuzz/` with libFuzzer.
//!
//! No input reaches some lines of the parsers, such as the code that reads a socket or issues a
//! token.

mod coverage;

use std::{
    fs::File,
    num::NonZero,
    path::{self, Path, PathBuf},
    process::{Child, Command, ExitStatus},
    sync::Mutex,
    thread,
    time::Duration,
};

use anyhow::{Context, Result, bail, ensure};
use xshell::{Cmd, Shell, cmd};

use self::coverage::{Llvm, Parsers};

/// The flags with which cargo-fuzz guides libFuzzer, and the flag that counts lines.
const COVERAGE_FLAGS: [&str; 7] = [
    "-Cpasses=sancov-module",
    "-Cllvm-args=-sanitizer-coverage-level=4",
    "-Cllvm-args=-sanitizer-coverage-inline-8bit-counters",
    "-Cllvm-args=-sanitizer-coverage-pc-table",
    "-Cllvm-args=-sanitizer-coverage-trace-compares",
    "-Cllvm-args=-simplifycfg-branch-fold-threshold=0",
    "-Cinstrument-coverage",
];

/// The CPU time of a target that unauthenticated clients reach.
const EXPOSED_TIME: Duration = Duration::from_secs(300);
/// The CPU time of any other target.
const OTHER_TIME: Duration = Duration::from_secs(60);

/// Fuzz targets with libFuzzer on all cores, or reproduce a finding
///
/// Each target has a directory in target/fuzz/runs, with its log, its findings, the lines that it
/// has run, and new inputs for later runs.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Targets, separated by commas, or `all`. Without them, the targets are listed
    targets: Option<String>,
    /// Run only these inputs, to reproduce a finding
    #[arg(value_name = "FILE")]
    files: Vec<PathBuf>,
    /// The CPU time of each target [default: 300 if tests/fuzz/parsers.toml has it, otherwise 60]
    #[arg(long, conflicts_with = "files")]
    seconds: Option<u64>,
    /// Build with this sanitizer
    #[arg(long, value_parser = ["address"])]
    sanitizer: Option<String>,
    /// Options for libFuzzer, such as -minimize_crash=1
    #[arg(last = true, value_name = "OPTION")]
    options: Vec<String>,
}

/// A target that is built.
struct Fuzzer {
    target: String,
    /// Has the program `fuzzer`, and all files that a run writes.
    folder: PathBuf,
    /// Empty if only authenticated callers reach the target.
    parsers: Parsers,
}

struct Outcome {
    has_passed: bool,
    inputs: u64,
}

pub(crate) fn run(sh: &Shell, args: &Args) -> Result<()> {
    let known = list_targets(sh)?;
    let targets = match args.targets.as_deref() {
        None => {
            println!("{}", known.join("\n"));
            return Ok(());
        }
        Some("all") => known.clone(),
        Some(names) => names.split(',').map(str::to_owned).collect(),
    };
    if let Some(unknown) = targets.iter().find(|target| !known.contains(target)) {
        bail!("there is no fuzz target `{unknown}`; `cargo xtask fuzz` lists them");
    }

    cmd!(sh, "c++ --version")
        .quiet()
        .ignore_stdout()
        .run()
        .context("libFuzzer needs a C++ compiler: install one, such as Debian's package g++")?;

    let mut parsers = coverage::read_parsers(sh)?;
    let mut fuzzers = Vec::new();
    for target in targets {
        fuzzers.push(Fuzzer {
            folder: build(sh, &target, args.sanitizer.as_deref())?,
            parsers: parsers.remove(&target).unwrap_or_default(),
            target,
        });
    }
    if args.files.is_empty() {
        return fuzz_all(sh, &fuzzers, args);
    }

    for fuzzer in &fuzzers {
        let mut command = fuzzer.command(sh, args);
        for file in &args.files {
            // The fuzzer runs in the checkout root, which may not be the user's working directory.
            command = command.arg(path::absolute(file)?);
        }
        command.run()?;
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

/// Builds the fuzzer for a target, and returns its directory. Switching targets only relinks.
fn build(sh: &Shell, target: &str, sanitizer: Option<&str>) -> Result<PathBuf> {
    // With `--target`, the flags don't apply to build scripts and procedural macros.
    let host = cmd!(sh, "rustc --print host-tuple").read()?;
    let output = crate::target_dir().join("fuzz");
    let build_dir = output.join(sanitizer.unwrap_or("libfuzzer"));
    let mut cargo = cmd!(
        sh,
        "cargo build --locked --package fuzz --features libfuzzer --profile fuzz"
    )
    .args(["--target", host.as_str(), "--target-dir"])
    .arg(&build_dir)
    .env("PHALANX_FUZZ_TARGET", target);

    let mut flags = COVERAGE_FLAGS.join(" ");
    if let Some(sanitizer) = sanitizer {
        flags = format!("{flags} -Zsanitizer={sanitizer}");
        // Makes the stable toolchain accept a sanitizer.
        cargo = cargo.env("RUSTC_BOOTSTRAP", "1");
    }
    cargo.env("RUSTFLAGS", flags).quiet().run()?;

    let folder = sh.create_dir(output.join("runs").join(target))?;
    sh.create_dir(folder.join("corpus"))?;
    sh.copy_file(build_dir.join(host).join("fuzz/fuzzer"), &folder)?;
    Ok(folder)
}

/// Runs one fuzzer on each core, and prints a table in Markdown. Fails after any finding.
fn fuzz_all(sh: &Shell, fuzzers: &[Fuzzer], args: &Args) -> Result<()> {
    let llvm = &Llvm::install(sh)?;
    println!("| target | CPU time, s | inputs | lines that ran |\n|---|---|---|---|");

    let queue = &Mutex::new(fuzzers.iter());
    let next = || queue.lock().expect("no worker panics").next();
    let cores = thread::available_parallelism().map_or(1, NonZero::get);
    let mut outcomes = Vec::new();
    thread::scope(|scope| -> Result<()> {
        let start_worker = |_| {
            let sh = sh.clone();
            let fuzz = move |fuzzer: &Fuzzer| fuzzer.fuzz(&sh, llvm, args);
            scope.spawn(move || std::iter::from_fn(next).map(fuzz).collect())
        };
        let workers: Vec<_> = (0..cores).map(start_worker).collect();
        for worker in workers {
            let done: Result<Vec<Outcome>> = worker.join().expect("no worker panics");
            outcomes.extend(done?);
        }
        Ok(())
    })?;

    let inputs: u64 = outcomes.iter().map(|outcome| outcome.inputs).sum();
    let findings = outcomes
        .iter()
        .filter(|outcome| !outcome.has_passed)
        .count();
    println!(
        "\n{} targets, {inputs} inputs, {findings} findings",
        outcomes.len()
    );
    ensure!(findings == 0, "the table names the log of each finding");
    Ok(())
}

impl Fuzzer {
    fn command<'a>(&self, sh: &'a Shell, args: &Args) -> Cmd<'a> {
        sh.cmd(self.folder.join("fuzzer"))
            .args(["-timeout=10", "-rss_limit_mb=2048"])
            .arg(format!("-artifact_prefix={}/", self.folder.display()))
            .args(&args.options)
            .env("LLVM_PROFILE_FILE", self.folder.join("profraw"))
    }

    /// Fuzzes until the CPU time is used or an input fails, and prints a row of the table.
    fn fuzz(&self, sh: &Shell, llvm: &Llvm, args: &Args) -> Result<Outcome> {
        let target = &self.target;
        let cpu_time = match args.seconds {
            Some(seconds) => Duration::from_secs(seconds),
            None if self.parsers.is_empty() => OTHER_TIME,
            None => EXPOSED_TIME,
        };

        let stop_file = self.folder.join("stop");
        sh.remove_path(&stop_file)?;
        let log = self.folder.join("log");
        let command = self
            .command(sh, args)
            .arg(format!("-stop_file={}", stop_file.display()))
            .arg("-print_final_stats=1")
            // libFuzzer adds new inputs to the first directory.
            .arg(self.folder.join("corpus"))
            .arg(Path::new("tests/fuzz/corpus").join(target));
        let mut child = Command::from(command).stderr(File::create(&log)?).spawn()?;
        let has_passed = stop_after(&mut child, cpu_time, &stop_file)?.success();

        let inputs = count_inputs(&sh.read_binary_file(&log)?);
        if has_passed {
            let lines = llvm.report(sh, &self.parsers, &self.folder)?;
            println!(
                "| `{target}` | {} | {inputs} | {lines} |",
                cpu_time.as_secs()
            );
        } else {
            println!(
                "| `{target}` | | {inputs} | **finding:** {} |",
                log.display()
            );
        }
        Ok(Outcome { has_passed, inputs })
    }
}

/// Waits for a fuzzer, and stops it once it has used its CPU time. The time limit of libFuzzer is
/// wall-clock time, so on a busy machine it would shorten the run.
#[expect(clippy::disallowed_methods, reason = "CPU time can only be polled")]
fn stop_after(fuzzer: &mut Child, cpu_time: Duration, stop_file: &Path) -> Result<ExitStatus> {
    loop {
        if let Some(status) = fuzzer.try_wait()? {
            return Ok(status);
        }
        if read_cpu_time(fuzzer.id())? >= cpu_time {
            // libFuzzer ignores an empty file.
            std::fs::write(stop_file, "stop")?;
        }
        thread::sleep(Duration::from_millis(500));
    }
}

/// Returns the sum of `utime` and `stime` of a process (proc_pid_stat(5)).
fn read_cpu_time(pid: u32) -> Result<Duration> {
    const TICK: Duration = Duration::from_millis(10);
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let mut time = Duration::ZERO;
    for ticks in stat.split(' ').skip(13).take(2) {
        time += TICK * ticks.parse()?;
    }
    Ok(time)
}

/// Returns the number of inputs from the log of libFuzzer, or 0 if the log ends early.
fn count_inputs(log: &[u8]) -> u64 {
    String::from_utf8_lossy(log)
        .lines()
        .find_map(|line| line.strip_prefix("stat::number_of_executed_units:"))
        .and_then(|count| count.trim().parse().ok())
        .unwrap_or_default()
}
