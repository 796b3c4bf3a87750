//! Finds and runs the cases of `cargo xtask bench` and `cargo xtask check`.
//!
//! Each file in one of the [`FOLDERS`] is a case: a benchmark or a check. The first line of its doc
//! comment or docstring is its summary.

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

/// The folders with cases. The slow cases, in Python, come first.
const FOLDERS: [(&str, Kind, Language); 3] = [
    ("tests/bench/checks", Kind::Check, Language::Python),
    ("tests/bench/cases", Kind::Benchmark, Language::Python),
    (
        "tests/bench/micro/src/cases",
        Kind::Benchmark,
        Language::Rust,
    ),
];
/// The tools that the Python cases need.
const TOOLS: [Tool; 17] = [
    Tool::Python,
    Tool::Curl,
    Tool::Ffuf,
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

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Benchmark,
    Check,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Language {
    Rust,
    Python,
}

struct Case {
    name: String,
    kind: Kind,
    language: Language,
    /// The doc comment or docstring of the file.
    description: String,
}

impl Case {
    /// Returns the command that runs the case. `binaries` is the directory of `microbench`.
    fn command<'a>(&self, sh: &'a Shell, binaries: &Path) -> Cmd<'a> {
        let runner = match (self.language, self.kind) {
            (Language::Rust, _) => sh.cmd(binaries.join("microbench")),
            (Language::Python, Kind::Benchmark) => cmd!(sh, "python3 tests/bench/run.py"),
            (Language::Python, Kind::Check) => cmd!(sh, "python3 tests/bench/check.py"),
        };
        runner.arg(&self.name)
    }

    /// Returns its tools from conda-forge, which the other cases can do without.
    fn conda_tools(&self) -> &'static [Tool] {
        match self.name.as_str() {
            "discovery" => &[Tool::Consul, Tool::KubeApiserver],
            "gateway_api" => &[Tool::KubeApiserver],
            _ => &[],
        }
    }

    /// Returns the tools that a smoke run does without.
    fn full_run_tools(&self) -> &'static [Tool] {
        match self.name.as_str() {
            "attacks" if self.kind == Kind::Check => &[Tool::Rclone],
            "loads" => &[Tool::NginxCurrent],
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

/// Runs the case that `command` names. Without a name, lists all cases of this kind, or runs them
/// if `is_smoke` is true.
pub(crate) fn run(sh: &Shell, kind: Kind, command: &[String], is_smoke: bool) -> Result<()> {
    let mut cases = find_all(sh)?;
    cases.retain(|case| case.kind == kind);

    let Some((name, arguments)) = command.split_first() else {
        if is_smoke {
            return run_smoke(sh, &cases, &[]);
        }
        list(cases);
        return Ok(());
    };
    let case = cases
        .into_iter()
        .find(|case| case.name == *name)
        .with_context(|| {
            let noun = match kind {
                Kind::Benchmark => "benchmark",
                Kind::Check => "check",
            };
            format!(
                "there is no {noun} `{name}`; `cargo xtask bench` lists the benchmarks, and \
                 `cargo xtask check` the checks"
            )
        })?;

    let has_option = |option: &str| arguments.iter().any(|argument| argument == option);
    if has_option("--help") {
        print_help(sh, &case)
    } else if is_smoke || has_option("--smoke") {
        run_smoke(sh, &[case], arguments)
    } else {
        run_full(sh, &case, arguments)
    }
}

/// Runs all benchmarks and checks with tiny sizes in the debug build. Fails if any fails.
pub(crate) fn smoke(sh: &Shell) -> Result<()> {
    run_smoke(sh, &find_all(sh)?, &[])
}

/// Returns all cases, in the order of [`FOLDERS`].
fn find_all(sh: &Shell) -> Result<Vec<Case>> {
    let mut cases = Vec::new();
    for (folder, kind, language) in FOLDERS {
        let suffix = match language {
            Language::Rust => ".rs",
            Language::Python => ".py",
        };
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
            cases.push(Case {
                name: name.to_owned(),
                kind,
                language,
                description,
            });
        }
    }
    Ok(cases)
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

fn list(mut cases: Vec<Case>) {
    cases.sort_by(|a, b| a.name.cmp(&b.name));
    for case in cases {
        let summary = case.description.lines().next().unwrap_or_default();
        println!("{:20}{summary}", case.name);
    }
}

fn print_help(sh: &Shell, case: &Case) -> Result<()> {
    match case.language {
        Language::Rust => println!("{}", case.description),
        Language::Python => {
            tools::install(sh, &[Tool::Python])?;
            case.command(sh, &crate::target_dir())
                .arg("--help")
                .quiet()
                .run()?;
        }
    }
    Ok(())
}

/// Builds the measured code in release mode, and runs the case.
fn run_full(sh: &Shell, case: &Case, arguments: &[String]) -> Result<()> {
    let release_dir = crate::target_dir().join("release");
    let binaries = match case.language {
        Language::Python => {
            tools::install(sh, &TOOLS)?;
            tools::install(sh, case.conda_tools())?;
            tools::install(sh, case.full_run_tools())?;
            if !arguments.iter().any(|word| word.starts_with("--build")) {
                build_measured_node(sh, &release_dir)?;
            }
            release_dir
        }
        Language::Rust if RUST_ON_NODES.contains(&case.name.as_str()) => {
            build_measured_node(sh, &release_dir)?;
            // Only the nodes are measured, so the load driver needs no release build.
            build::binaries(sh)?
        }
        Language::Rust => {
            cmd!(sh, "cargo build --release --locked --package microbench").run()?;
            release_dir
        }
    };
    Ok(case.command(sh, &binaries).args(arguments).run()?)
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

fn run_smoke(sh: &Shell, cases: &[Case], arguments: &[String]) -> Result<()> {
    let needs_python = cases.iter().any(|case| case.language == Language::Python);
    if needs_python {
        tools::install(sh, &TOOLS)?;
    }

    let binaries = build::binaries(sh)?;
    let mut jobs = Vec::new();
    for case in cases {
        let conda_tools = case.conda_tools();
        if !conda_tools.iter().all(|tool| tools::can_install(sh, *tool)) {
            println!(
                "{}: Skipped all parts: installing its tools needs micromamba.",
                case.name
            );
            continue;
        }

        tools::install(sh, conda_tools)?;
        let command = case
            .command(sh, &binaries)
            .arg("--smoke")
            .args(arguments)
            .env("PHALANX_GWNODE", binaries.join("gwnode"));
        jobs.push((case.name.as_str(), Command::from(command)));
    }

    let failures = run_jobs(jobs);
    ensure!(failures == 0, "{failures} of {} cases failed", cases.len());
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

/// Runs a case, and prints a line with its time, followed by its output if it failed. Returns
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
