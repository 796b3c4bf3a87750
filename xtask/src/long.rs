//! `cargo xtask long`: the checks that take too long for each change.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    hash::{BuildHasher, RandomState},
    num::NonZero,
    path::{Path, PathBuf},
    process::Command,
    thread,
    time::Instant,
};

use anyhow::{Result, ensure};
use clap::ValueEnum;
use xshell::{Cmd, Shell, cmd};

use crate::{
    build, cases,
    nextest::{Ignored, nextest},
    tools::{self, Tool},
};

/// The oracles and simulations that need no real node, as a filterset of nextest.
const ORACLE_TESTS: &str = "(binary_id(gateway-check::checks) & test(oracle::)) | binary_id(verdict::oracle) \
    | (package(floating) | package(traffic)) & test(/(^|::)(simulation|situations)::/)";
/// Prints the folder with the binaries of the previous release, after building them if needed.
const BUILD_PREVIOUS_RELEASE: &str = "\
from harness.releases import build_old_release
from harness.processes import scope
with scope(): print(build_old_release())";
/// The number of lines that are printed from the log of a failed check.
const FAILURE_LINES: usize = 40;

/// Run the long checks, and print a table of their results
///
/// A failed check does not stop the others. The table and the log of each check are written to
/// target/long. Real nodes use the release build, or $PHALANX_GWNODE. Upgrades start from a build
/// of the previous release, or from $PHALANX_GWNODE_BEFORE.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// The parts to run [default: all]
    #[arg(value_enum)]
    parts: Vec<Part>,
    /// Repeat the run that printed this seed. A failed property prints its own seed [default:
    /// random]
    #[arg(long, value_name = "N")]
    seed: Option<u64>,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Part {
    /// Each fuzz target; needs a C++ compiler
    Fuzz,
    /// The property tests, the oracles, and the comparisons with nginx
    Oracles,
    /// The tests that `cargo xtask test` leaves out; needs Docker and user namespaces
    Tests,
    /// Each fault once, on real nodes; needs FUSE
    Matrix,
    /// Simulated Raft clusters
    Simulation,
    /// Histories of clients under random faults and power failures; needs FUSE
    Linearizability,
    /// Two hours of traffic, changes and faults; needs user namespaces
    Soak,
    /// Upgrades from the previous release, and the configs that it must install; needs user
    /// namespaces
    Upgrade,
}

/// A command, and its row in the table.
struct Check<'a> {
    name: &'static str,
    size: &'static str,
    command: Cmd<'a>,
    /// The last line of the output that contains this text has the figures for the table. Without
    /// such a line, the check fails, because the command has not done all of its work.
    summary_marker: Option<&'static str>,
}

pub(crate) fn run(sh: &Shell, args: &Args) -> Result<()> {
    let parts = if args.parts.is_empty() {
        Part::value_variants()
    } else {
        args.parts.as_slice()
    };
    let random_seed = RandomState::new().hash_one(0_u8) % 1_000_000_000;
    let seed = args.seed.unwrap_or(random_seed);
    let folder = sh.create_dir(crate::target_dir().join("long"))?;

    let mut table = describe_run(sh, seed)?;
    table += "\n\n| check | size | result | minutes |\n|---|---|---|---|\n";
    let mut failed = Vec::new();
    for part in parts {
        let name = format!("{part:?}").to_lowercase();
        eprintln!("\n== cargo xtask long {name} --seed {seed}");
        // The variables that one part sets must not reach the next.
        let part_shell = sh.clone();
        let has_passed = match run_part(&part_shell, *part, seed, &folder, &mut table) {
            Ok(has_passed) => has_passed,
            Err(error) => {
                eprintln!("error: {error:#}");
                table += &format!("| {name} | | **failed** to start | |\n");
                false
            }
        };
        if !has_passed {
            failed.push(name);
        }
        sh.write_file(folder.join("results.md"), &table)?;
    }

    println!("\n{table}");
    ensure!(
        failed.is_empty(),
        "`cargo xtask long {} --seed {seed}` failed",
        failed.join(" ")
    );
    Ok(())
}

fn describe_run(sh: &Shell, seed: u64) -> Result<String> {
    let version = env!("CARGO_PKG_VERSION");
    let commit = cmd!(sh, "git describe --always --dirty --exclude=*").read()?;
    let date = cmd!(sh, "date -u +%F").read()?;
    let cores = thread::available_parallelism().map_or(1, NonZero::get);
    Ok(format!(
        "Version {version}, commit {commit}, {date}, {cores} cores, seed {seed}:"
    ))
}

/// Runs the checks of a part, and adds their rows to `table`. Returns true if all have passed.
fn run_part(sh: &Shell, part: Part, seed: u64, folder: &Path, table: &mut String) -> Result<bool> {
    let mut have_all_passed = true;
    for check in prepare(sh, part, &seed.to_string(), folder)? {
        let Check { name, size, .. } = check;
        let log = folder.join(format!("{name}.log"));
        eprintln!("{name}: running, with its output in {}", log.display());

        let start = Instant::now();
        let file = File::create(&log)?;
        let status = Command::from(check.command)
            .stdout(file.try_clone()?)
            .stderr(file)
            .status()?;
        let minutes = start.elapsed().as_secs_f64() / 60.0;

        let output = String::from_utf8_lossy(&fs::read(&log)?).into_owned();
        let (has_passed, result) = judge(status.success(), &output, check.summary_marker);
        if !has_passed {
            have_all_passed = false;
            let lines: Vec<&str> = output.lines().collect();
            let first = lines.len().saturating_sub(FAILURE_LINES);
            eprintln!("{}", lines[first..].join("\n"));
        }
        eprintln!("{name}: {result}");
        table.push_str(&format!("| {name} | {size} | {result} | {minutes:.0} |\n"));
    }
    Ok(have_all_passed)
}

/// Returns whether a check has passed, and its result for the table.
fn judge(has_succeeded: bool, output: &str, summary_marker: Option<&str>) -> (bool, String) {
    let verdict = if has_succeeded {
        "passed"
    } else {
        "**failed**"
    };
    let Some(marker) = summary_marker else {
        return (has_succeeded, verdict.to_owned());
    };
    match output.lines().rfind(|line| line.contains(marker)) {
        Some(summary) => (has_succeeded, format!("{verdict}: {}", summary.trim())),
        None => (false, format!("**failed**: no line has `{marker}`")),
    }
}

/// Installs and builds what a part needs, and returns its checks.
fn prepare<'a>(sh: &'a Shell, part: Part, seed: &str, folder: &Path) -> Result<Vec<Check<'a>>> {
    // Builds replace this file, and `current_exe` would then name a deleted one.
    let xtask = &crate::target_dir().join("debug/xtask");
    let keep = &folder.join("kept");
    let checks = match part {
        Part::Fuzz => vec![Check {
            name: "fuzz",
            size: "all targets",
            command: cmd!(sh, "{xtask} fuzz all"),
            summary_marker: Some(" targets, "),
        }],
        Part::Oracles => prepare_oracles(sh, xtask, seed)?,
        Part::Tests => vec![Check {
            name: "tests",
            size: "containers, handovers of floating IPs, and the judge",
            command: cmd!(sh, "{xtask} test --long"),
            summary_marker: Some("tests run:"),
        }],
        Part::Matrix => {
            let chaos = prepare_chaos(sh)?;
            let previous = find_or_build_previous_release(sh)?;
            vec![Check {
                name: "matrix",
                size: "each fault once",
                command: cmd!(sh, "{chaos} matrix --runs 1 --seed {seed} --keep {keep}")
                    .env("PHALANX_GWNODE_BEFORE", previous.join("gwnode")),
                // `chaos` also succeeds if this machine can't inject some of the faults.
                summary_marker: Some("skipped faults: 0"),
            }]
        }
        Part::Simulation => vec![Check {
            name: "simulation",
            size: "1,000 seeds",
            command: cmd!(sh, "{xtask} simulate 1000 --first {seed}"),
            summary_marker: Some("no violation in"),
        }],
        Part::Linearizability => {
            let chaos = prepare_chaos(sh)?;
            vec![
                Check {
                    name: "histories",
                    size: "10 clusters with random faults",
                    command: cmd!(sh, "{chaos} histories --count 10 --seed {seed}")
                        .arg("--keep")
                        .arg(keep.join("histories")),
                    summary_marker: Some("histories are consistent"),
                },
                Check {
                    name: "power",
                    size: "4 clusters with 6 power failures each",
                    command: cmd!(sh, "{chaos} power --count 4 --losses 6 --seed {seed}")
                        .args(["--disorder", "--keep"])
                        .arg(keep.join("power")),
                    summary_marker: Some("histories are consistent"),
                },
            ]
        }
        Part::Soak => vec![Check {
            name: "soak",
            size: "two hours",
            command: cmd!(sh, "{xtask} check soak"),
            summary_marker: Some("largest memory ratio"),
        }],
        Part::Upgrade => {
            let previous = find_or_build_previous_release(sh)?;
            vec![
                Check {
                    name: "upgrade",
                    size: "from the previous release, back, and again",
                    command: cmd!(sh, "{xtask} check upgrade --old {previous} --plant-faults"),
                    summary_marker: Some("on lasting connections):"),
                },
                Check {
                    name: "upgrade_replicas",
                    size: "with a full history, from each feature level",
                    command: cmd!(sh, "{xtask} check upgrade_replicas --old {previous}"),
                    summary_marker: Some("identical replicas at all"),
                },
                Check {
                    name: "upgrade_configs",
                    size: "the docs, the scenarios, names in texts, and limits",
                    command: cmd!(sh, "{xtask} check upgrade_configs --old {previous}"),
                    summary_marker: Some("the previous release installs"),
                },
            ]
        }
    };
    Ok(checks)
}

fn prepare_oracles<'a>(sh: &'a Shell, xtask: &Path, seed: &str) -> Result<Vec<Check<'a>>> {
    tools::install(sh, &[Tool::Nextest, Tool::Iproute, Tool::UtilLinux])?;
    build::debug(sh)?;
    cases::build_measured_node(sh, &crate::target_dir().join("release"))?;

    let run_tests =
        |filter: &str| nextest(sh, "run", Ignored::Included, filter).args(["--profile", "long"]);
    Ok(vec![
        Check {
            name: "properties",
            size: "5 random seeds for each",
            command: run_tests(&select_properties(sh)?)
                .args(["--stress-count", "5", "--fail-fast"])
                .env("PHALANX_SEED", "random"),
            summary_marker: None,
        },
        Check {
            name: "oracles",
            size: "10,000 changes of routes, 10,000 guards and as many diagnoses, 2,000 runs of \
                   floating IPs, 1,000 runs of each case of the judge",
            command: run_tests(ORACLE_TESTS)
                .env("PHALANX_SEED", seed)
                .env("ORACLE_FIRST_SEED", seed)
                .env("PROPTEST_CASES", "10000")
                .env("ORACLE_RUNS", "10000")
                .env("FLOATING_RUNS", "2000")
                .env("JUDGE_RUNS", "1000"),
            summary_marker: None,
        },
        Check {
            name: "resolver",
            size: "500 setups, compared with glibc",
            command: run_tests("binary_id(resolver::glibc)")
                .arg("--no-capture")
                .env("PHALANX_SEED", seed)
                .env("RESOLVER_SETUPS", "500"),
            summary_marker: Some("accepted differences"),
        },
        Check {
            name: "parity",
            size: "compared with nginx",
            command: cmd!(sh, "{xtask} check parity --seed {seed}"),
            summary_marker: Some("unlisted differences in"),
        },
        Check {
            name: "busy_targets",
            size: "compared with nginx",
            command: cmd!(sh, "{xtask} check busy_targets --first-seed {seed}"),
            summary_marker: Some("Phalanx fails more than nginx"),
        },
        Check {
            name: "import_protections",
            size: "compared with nginx",
            command: cmd!(sh, "{xtask} check import_protections --seed {seed}"),
            summary_marker: Some("only the import admits"),
        },
        Check {
            name: "sites",
            size: "compared with nginx, in Chromium, and with two real apps",
            command: cmd!(sh, "{xtask} check sites --seed {seed}"),
            summary_marker: Some("differ from nginx"),
        },
        Check {
            name: "attacks",
            size: "bans with real programs",
            command: cmd!(sh, "{xtask} check attacks"),
            summary_marker: Some("that reach nginx"),
        },
    ])
}

/// Returns a filterset with all property tests. Their names have nothing in common, so they are
/// taken from the sources.
fn select_properties(sh: &Shell) -> Result<String> {
    let files = cmd!(sh, "git grep -l proptest! -- *.rs :!xtask").read()?;
    let mut names = BTreeSet::<String>::new();
    for file in files.lines() {
        let source = sh.read_file(file)?;
        names.extend(find_property_names(&source).map(str::to_owned));
    }
    let names = Vec::from_iter(names).join("|");
    Ok(format!("test(/(^|::)({names})$/)"))
}

/// Returns the names of the functions after the first `proptest!`. A few may be ordinary tests.
fn find_property_names(source: &str) -> impl Iterator<Item = &str> {
    let lines = source.lines().map(str::trim_start);
    lines
        .skip_while(|line| !line.contains("proptest!"))
        .filter_map(|line| line.strip_prefix("fn ")?.split(['(', '<']).next())
}

/// Installs the tools for faults, and builds the nodes. Returns the path of `chaos`.
fn prepare_chaos(sh: &Shell) -> Result<PathBuf> {
    tools::install(sh, &[Tool::Faketime, Tool::Fuse])?;
    cases::build_measured_node(sh, &crate::target_dir().join("release"))?;
    Ok(build::binaries(sh)?.join("chaos"))
}

/// Returns the folder with `gwnode` and `gwctl` of the previous release.
fn find_or_build_previous_release(sh: &Shell) -> Result<PathBuf> {
    if let Some(gwnode) = sh.var_os("PHALANX_GWNODE_BEFORE") {
        return Ok(std::path::absolute(gwnode)?.with_file_name(""));
    }

    tools::install(sh, &[Tool::Python])?;
    let _inside = sh.push_dir("tests/bench");
    let python = cmd!(sh, "python3 -c").arg(BUILD_PREVIOUS_RELEASE);
    Ok(PathBuf::from(python.read()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_result_has_the_last_line_with_the_marker_and_never_hides_a_failure() {
        let output = "1 of 1 runs\n1 of 2 runs\nerror: exit code 1\n";
        let failed = (false, "**failed**: 1 of 2 runs".to_owned());
        assert_eq!(judge(false, output, Some("runs")), failed);
        assert_eq!(judge(true, output, None), (true, "passed".to_owned()));
    }

    #[test]
    fn a_command_that_succeeds_without_its_summary_fails() {
        let failed = (false, "**failed**: no line has `seeds`".to_owned());
        assert_eq!(judge(true, "running 0 tests\n", Some("seeds")), failed);
    }

    #[test]
    fn properties_are_selected_by_their_names() {
        let sh = Shell::new().unwrap();
        sh.change_dir(crate::root());
        let filter = select_properties(&sh).unwrap();
        assert!(filter.contains("|a_false_property_fails|"), "{filter}");
        assert!(!filter.contains("with_seed|"), "{filter}");
    }
}
