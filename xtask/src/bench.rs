//! `cargo xtask bench`: lists and runs the benchmarks.
//!
//! Each file in `tests/bench/micro/src/cases` (Rust) and in `tests/bench/cases` (Python) is a
//! benchmark. The first line of its doc comment or docstring is its summary.

use std::{
    path::Path,
    process::Command,
    sync::{
        Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
    time::Instant,
};

use anyhow::{Context, Result, ensure};
use xshell::{Cmd, Shell, cmd};

use crate::{
    build,
    tools::{self, Tool},
};

/// The tools that the Python benchmarks need.
const TOOLS: [Tool; 16] = [
    Tool::Python,
    Tool::Curl,
    Tool::Iproute,
    Tool::Wrk,
    Tool::H2load,
    Tool::Nginx,
    Tool::NginxRedis,
    Tool::Redis,
    Tool::Haproxy,
    Tool::Openssl,
    Tool::Chromium,
    Tool::Envoy,
    Tool::Etcd,
    Tool::Keepalived,
    Tool::UtilLinux,
    Tool::Valgrind,
];
/// The Rust benchmarks that start real nodes. The others measure code in their own process.
const RUST_ON_NODES: [&str; 2] = ["limits_live", "training"];
/// The number of concurrent smoke runs. They mostly wait for nodes.
const SMOKE_JOBS: usize = 3;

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

#[derive(Clone, Copy, PartialEq, Eq)]
enum Language {
    Rust,
    Python,
}

struct Benchmark {
    name: String,
    language: Language,
    /// The doc comment or docstring of the file.
    description: String,
}

impl Benchmark {
    /// Returns the command that runs the benchmark. `binaries` is the directory of `microbench`.
    fn command<'a>(&self, sh: &'a Shell, binaries: &Path) -> Cmd<'a> {
        let runner = match self.language {
            Language::Rust => sh.cmd(binaries.join("microbench")),
            Language::Python => cmd!(sh, "python3 tests/bench/run.py"),
        };
        runner.arg(&self.name)
    }

    /// Returns its tools from conda-forge, which the other benchmarks can do without.
    fn conda_tools(&self) -> &'static [Tool] {
        match self.name.as_str() {
            "discovery" => &[Tool::Consul, Tool::KubeApiserver],
            "gateway_api" => &[Tool::KubeApiserver],
            _ => &[],
        }
    }

    /// Returns the tools of the parts that a smoke run skips.
    fn full_run_tools(&self) -> &'static [Tool] {
        match self.name.as_str() {
            "programs" => &[
                Tool::Java,
                Tool::ProgramLibraries,
                Tool::Prometheus,
                Tool::Rclone,
                Tool::SeaweedFs,
                Tool::Subversion,
                Tool::Temporal,
                Tool::Tomcat,
            ],
            _ => &[],
        }
    }
}

pub(crate) fn run(sh: &Shell, args: &Args) -> Result<()> {
    let Some((name, arguments)) = args.command.split_first() else {
        return if args.smoke { smoke(sh) } else { list(sh) };
    };
    let benchmark = find_all(sh)?
        .into_iter()
        .find(|benchmark| benchmark.name == *name)
        .with_context(|| {
            format!("there is no benchmark `{name}`; `cargo xtask bench` lists all of them")
        })?;

    let has_option = |option: &str| arguments.iter().any(|argument| argument == option);
    if has_option("--help") {
        print_help(sh, &benchmark)
    } else if args.smoke || has_option("--smoke") {
        run_smoke(sh, &[benchmark], arguments)
    } else {
        run_full(sh, &benchmark, arguments)
    }
}

/// Runs all benchmarks with tiny sizes in the debug build. Fails if any fails.
pub(crate) fn smoke(sh: &Shell) -> Result<()> {
    run_smoke(sh, &find_all(sh)?, &[])
}

/// Returns all benchmarks. The slow ones, in Python, come first.
fn find_all(sh: &Shell) -> Result<Vec<Benchmark>> {
    let mut benchmarks = Vec::new();
    for (language, folder, suffix) in [
        (Language::Python, "tests/bench/cases", ".py"),
        (Language::Rust, "tests/bench/micro/src/cases", ".rs"),
    ] {
        for path in sh.read_dir(folder)? {
            let name = path
                .file_name()
                .and_then(|name| name.to_str()?.strip_suffix(suffix));
            let Some(name) = name.filter(|name| !name.starts_with('_')) else {
                continue;
            };

            let description = read_description(&sh.read_file(&path)?, language);
            ensure!(
                !description.is_empty(),
                "{} must begin with a description",
                path.display()
            );
            benchmarks.push(Benchmark {
                name: name.to_owned(),
                language,
                description,
            });
        }
    }
    Ok(benchmarks)
}

fn read_description(source: &str, language: Language) -> String {
    match language {
        Language::Rust => {
            let lines = source.lines().map_while(|line| line.strip_prefix("//!"));
            lines.map(str::trim).collect::<Vec<_>>().join("\n")
        }
        Language::Python => source
            .split("\"\"\"")
            .nth(1)
            .unwrap_or_default()
            .trim()
            .to_owned(),
    }
}

fn list(sh: &Shell) -> Result<()> {
    let mut benchmarks = find_all(sh)?;
    benchmarks.sort_by(|a, b| a.name.cmp(&b.name));
    for benchmark in benchmarks {
        let summary = benchmark.description.lines().next().unwrap_or_default();
        println!("{:18}{summary}", benchmark.name);
    }
    Ok(())
}

fn print_help(sh: &Shell, benchmark: &Benchmark) -> Result<()> {
    match benchmark.language {
        Language::Rust => println!("{}", benchmark.description),
        Language::Python => {
            tools::install(sh, &[Tool::Python])?;
            benchmark
                .command(sh, &crate::target_dir())
                .arg("--help")
                .quiet()
                .run()?;
        }
    }
    Ok(())
}

/// Builds the measured code in release mode, and runs the benchmark.
fn run_full(sh: &Shell, benchmark: &Benchmark, arguments: &[String]) -> Result<()> {
    let release_dir = crate::target_dir().join("release");
    let binaries = match benchmark.language {
        Language::Python => {
            tools::install(sh, &TOOLS)?;
            tools::install(sh, benchmark.conda_tools())?;
            tools::install(sh, benchmark.full_run_tools())?;
            if !arguments.iter().any(|word| word.starts_with("--build")) {
                build_measured_node(sh, &release_dir)?;
            }
            release_dir
        }
        Language::Rust if RUST_ON_NODES.contains(&benchmark.name.as_str()) => {
            build_measured_node(sh, &release_dir)?;
            // Only the nodes are measured, so the load driver needs no release build.
            build::binaries(sh)?
        }
        Language::Rust => {
            cmd!(sh, "cargo build --release --locked --package microbench").run()?;
            release_dir
        }
    };
    Ok(benchmark.command(sh, &binaries).args(arguments).run()?)
}

/// Points `PHALANX_GWNODE` to a new release build, unless the variable is already set.
pub(crate) fn build_measured_node(sh: &Shell, release_dir: &Path) -> Result<()> {
    if sh.var_os("PHALANX_GWNODE").is_none() {
        cmd!(
            sh,
            "cargo build --release --locked --package gwnode --package ctl"
        )
        // Profilers need the symbols.
        .args(["--config", "profile.release.package.gwnode.strip=false"])
        .run()?;
        sh.set_var("PHALANX_GWNODE", release_dir.join("gwnode"));
    }
    Ok(())
}

fn run_smoke(sh: &Shell, benchmarks: &[Benchmark], arguments: &[String]) -> Result<()> {
    let needs_python = benchmarks
        .iter()
        .any(|benchmark| benchmark.language == Language::Python);
    if needs_python {
        tools::install(sh, &TOOLS)?;
    }

    let binaries = build::binaries(sh)?;
    let mut jobs = Vec::new();
    for benchmark in benchmarks {
        let conda_tools = benchmark.conda_tools();
        if !conda_tools.iter().all(|tool| tools::can_install(sh, *tool)) {
            println!(
                "{}: Skipped all parts: installing its tools needs micromamba.",
                benchmark.name
            );
            continue;
        }

        tools::install(sh, conda_tools)?;
        let command = benchmark
            .command(sh, &binaries)
            .arg("--smoke")
            .args(arguments)
            .env("PHALANX_GWNODE", binaries.join("gwnode"));
        jobs.push((benchmark.name.as_str(), Command::from(command)));
    }

    let failures = run_jobs(jobs);
    ensure!(
        failures == 0,
        "{failures} of {} benchmarks failed",
        benchmarks.len()
    );
    Ok(())
}

/// Runs the named commands, [`SMOKE_JOBS`] at a time. Returns the number of failures.
fn run_jobs(jobs: Vec<(&str, Command)>) -> usize {
    let queue = Mutex::new(jobs.into_iter());
    let next_job = || queue.lock().expect("no thread panics with the lock").next();
    let failures = AtomicUsize::new(0);
    thread::scope(|scope| {
        for _ in 0..SMOKE_JOBS {
            scope.spawn(|| {
                while let Some((name, command)) = next_job() {
                    if !run_job(name, command) {
                        failures.fetch_add(1, Ordering::Relaxed);
                    }
                }
            });
        }
    });
    failures.into_inner()
}

/// Runs a benchmark, and prints a line with its time, followed by its output if it failed. Returns
/// true if it succeeded.
fn run_job(name: &str, mut command: Command) -> bool {
    let start = Instant::now();
    let failure = match command.output() {
        Ok(output) if output.status.success() => {
            let stdout = String::from_utf8_lossy(&output.stdout);
            for line in stdout.lines().filter(|line| line.starts_with("Skipped")) {
                println!("{name}: {line}");
            }
            None
        }
        Ok(output) => {
            let stdout = String::from_utf8_lossy(&output.stdout);
            let stderr = String::from_utf8_lossy(&output.stderr);
            Some(format!("{}\n{stdout}{stderr}", output.status))
        }
        Err(error) => Some(format!("can't start it: {error}")),
    };

    let seconds = start.elapsed().as_secs_f64();
    match &failure {
        None => println!("{name:18}{seconds:5.1} s  ok"),
        Some(details) => println!("{name:18}{seconds:5.1} s  FAILED, {details}"),
    }
    failure.is_none()
}
