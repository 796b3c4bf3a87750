//! `chaos`: injects faults into clusters, and checks that the promises hold.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    path::{Path, PathBuf},
    process::ExitCode,
    time::{Duration, Instant},
};

use chaos::{
    compose::{Compose, NetworkMode, Options},
    fault,
    matrix::{self, Row, SkippedFault},
    nodes::Platform,
    power::{self, DiskMode},
    random_faults,
};
use clap::{Args, Parser, Subcommand};
use phalanx_tests::{
    history::{self, History, Pace, Recording},
    rng::Rng,
};

/// Injects faults into clusters, and checks that the promises hold
#[derive(Parser)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Records the operations of concurrent clients while nodes are randomly killed, paused and
    /// isolated, and checks each history for consistency
    Histories {
        /// Number of histories
        #[arg(long, default_value_t = 10)]
        count: u64,
        /// Operations in each history
        #[arg(long, default_value_t = 5_000)]
        operations: usize,
        /// Seed of the first history; it increases by one for each
        #[arg(long, default_value_t = 1)]
        seed: u64,
        #[command(flatten)]
        cluster: ClusterOptions,
        /// Folder for histories with violations
        #[arg(long, default_value = "chaos-kept")]
        keep: PathBuf,
    },
    /// Simulates power failures of all nodes at once, and checks that no acknowledged write is lost
    Power {
        /// Number of clusters
        #[arg(long, default_value_t = 5)]
        count: u64,
        /// Power failures of each cluster
        #[arg(long, default_value_t = 6)]
        losses: u64,
        /// Keep some of the unsynced writes, in random order and incomplete
        #[arg(long)]
        disorder: bool,
        /// Seed of the first cluster; it increases by one for each
        #[arg(long, default_value_t = 1)]
        seed: u64,
        #[command(flatten)]
        cluster: ClusterOptions,
        /// Folder for histories with violations
        #[arg(long, default_value = "chaos-kept")]
        keep: PathBuf,
    },
    /// Injects every fault into new clusters, and prints a table of the results
    Matrix {
        /// Only faults whose names contain this text; can be repeated
        #[arg(long, value_name = "NAME")]
        fault: Vec<String>,
        /// Runs of each fault
        #[arg(long, default_value_t = 20)]
        runs: u64,
        #[command(flatten)]
        cluster: ClusterOptions,
        /// Seed of the first run; it increases by one for each
        #[arg(long, default_value_t = 1)]
        seed: u64,
        /// Folder for logs, histories and measurements of failed runs
        #[arg(long, default_value = "chaos-kept")]
        keep: PathBuf,
    },
    /// Checks a saved history again
    Judge {
        /// File with the history
        history: PathBuf,
    },
    /// Starts a cluster in containers, and keeps it running until Ctrl-C
    Up {
        /// Number of nodes
        #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(3..=64))]
        nodes: u8,
        /// Image of the nodes [default: $PHALANX_IMAGE, or phalanx:dev]
        #[arg(long, value_name = "TAG")]
        image: Option<String>,
        /// Connect the nodes directly, without relays
        #[arg(long)]
        direct: bool,
    },
    /// Removes the remains of container clusters whose process has ended
    Sweep,
}

/// The options of the cluster.
#[derive(Args, Clone, Copy)]
struct ClusterOptions {
    /// Number of nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(3..=64))]
    nodes: u8,
    /// Use containers of $PHALANX_IMAGE, or phalanx:dev, instead of processes
    #[arg(long)]
    containers: bool,
    /// Connect the containers directly, and cut links with iptables
    #[arg(long, requires = "containers")]
    direct: bool,
}

impl ClusterOptions {
    fn platform(self) -> Platform {
        match (self.containers, self.direct) {
            (false, _) => Platform::Processes,
            (true, false) => Platform::Containers(NetworkMode::Relayed),
            (true, true) => Platform::Containers(NetworkMode::Direct),
        }
    }
}

fn main() -> ExitCode {
    let passed = match Cli::parse().command {
        Command::Histories {
            count,
            operations,
            seed,
            cluster,
            keep,
        } => run_seeds(seed, count, &keep, |seed| {
            Some(record(cluster, operations, seed))
        }),
        Command::Power {
            count,
            losses,
            disorder,
            seed,
            cluster,
            keep,
        } => {
            let disk_mode = if disorder {
                DiskMode::KeepsSomeUnsynced
            } else {
                DiskMode::LosesUnsynced
            };
            run_seeds(seed, count, &keep, |seed| {
                power(cluster, losses, seed, disk_mode)
            })
        }
        Command::Matrix {
            fault,
            runs,
            cluster,
            seed,
            keep,
        } => matrix(&fault, cluster, runs, seed, &keep),
        Command::Judge { history } => match History::read(&history) {
            Ok(history) => check(&history),
            Err(error) => {
                eprintln!("{error}");
                false
            }
        },
        Command::Up {
            nodes,
            image,
            direct,
        } => up(nodes, image, direct),
        Command::Sweep => {
            for project in &Compose::sweep() {
                println!("{project}: removed");
            }
            true
        }
    };
    if passed {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

/// Records and checks a history for this many seeds. Returns true if all runs passed.
fn run_seeds(first: u64, count: u64, keep: &Path, run: impl Fn(u64) -> Option<History>) -> bool {
    let mut failed = Vec::new();
    let mut operations = 0;
    let mut unknown = 0;
    for seed in first..first + count {
        let run_and_check = || {
            let Some(history) = run(seed) else {
                return false;
            };
            operations += history.operations.len();
            unknown += count_unknown(&history);
            check_and_save(&history, seed, keep)
        };
        // A panic, such as a timeout, is a failure of this seed only.
        if !catch_unwind(AssertUnwindSafe(run_and_check)).unwrap_or(false) {
            failed.push(seed);
        }
    }

    if !failed.is_empty() {
        println!("failed seeds: {failed:?}");
    }
    println!(
        "{} of {count} histories are consistent; {operations} operations, {unknown} of unknown \
         outcome",
        count - failed.len() as u64
    );
    failed.is_empty()
}

/// Runs the faults whose names contain any of `names`, or all faults. Returns true if all runs
/// passed.
fn matrix(names: &[String], cluster: ClusterOptions, runs: u64, first: u64, keep: &Path) -> bool {
    let mut rows: Vec<Row> = Vec::new();
    let mut not_run: Vec<SkippedFault> = Vec::new();
    let is_selected =
        |name: &str| names.is_empty() || names.iter().any(|part| name.contains(part.as_str()));
    for fault in fault::all().filter(|fault| is_selected(fault.name)) {
        match fault.unmet_requirement(cluster.platform()) {
            Some(why) => not_run.push((fault, why)),
            None => rows.push(Row {
                fault,
                runs: Vec::new(),
            }),
        }
    }

    // Each fault runs once per round, so that all have results if the program is stopped early.
    for seed in first..first + runs {
        for row in &mut rows {
            let began = Instant::now();
            let run = matrix::run(
                row.fault,
                cluster.platform(),
                cluster.nodes.into(),
                seed,
                keep,
            );
            println!(
                "{}, seed {seed}: {:.0} s: {:?}",
                row.fault.name,
                began.elapsed().as_secs_f64(),
                run.metrics.0
            );
            for problems in run.problems.iter().take(5) {
                println!("  {problems}");
            }
            row.runs.push(run);
        }
        println!("\n{}", matrix::table(&rows, &not_run));
    }

    let all_runs: Vec<_> = rows.iter().flat_map(|row| &row.runs).collect();
    let passed = all_runs
        .iter()
        .filter(|run| run.problems.is_empty())
        .count();
    println!(
        "{passed} of {} runs kept all promises and limits; skipped faults: {}",
        all_runs.len(),
        not_run.len()
    );
    passed == all_runs.len()
}

/// Simulates power failures of a cluster. Returns the history, or `None` after printing an error.
fn power(cluster: ClusterOptions, losses: u64, seed: u64, disk_mode: DiskMode) -> Option<History> {
    let lost = match power::lose_all(
        cluster.platform(),
        cluster.nodes.into(),
        losses,
        seed,
        disk_mode,
    ) {
        Ok(lost) => lost,
        Err(error) => {
            eprintln!("{error}");
            return None;
        }
    };
    let longest = |times: &[Duration]| {
        times
            .iter()
            .max()
            .copied()
            .unwrap_or_default()
            .as_secs_f64()
    };
    println!(
        "seed {seed}: {losses} power failures; at most {:.2} s until every node served requests, \
         {:.2} s until writes succeeded",
        longest(&lost.proxying),
        longest(&lost.writing)
    );
    Some(lost.history)
}

/// Prints the violations in a history. Returns true if there are none.
fn check(history: &History) -> bool {
    let violations = history::judge(history);
    for violation in &violations {
        println!("{violation}");
    }
    violations.is_empty()
}

/// Records a history under random faults.
fn record(cluster: ClusterOptions, operations: usize, seed: u64) -> History {
    let began = Instant::now();
    let mut nodes = cluster
        .platform()
        .form(cluster.nodes.into(), Vec::new(), seed);
    let recording = Recording::start(&nodes.members(), "r", seed, &Pace::BUSY);
    random_faults::inject(
        &mut *nodes,
        &recording,
        &mut Rng::new(seed, u64::MAX),
        operations,
    );
    recording.wait_for_writes(20);

    let history = recording.stop();
    println!(
        "seed {seed}: recorded in {:.0} s",
        began.elapsed().as_secs_f64()
    );
    history
}

fn count_unknown(history: &History) -> usize {
    history
        .operations
        .iter()
        .filter(|operation| operation.has_unknown_outcome())
        .count()
}

/// Checks a history, and saves it if it has violations. Returns true if it has none.
fn check_and_save(history: &History, seed: u64, keep: &Path) -> bool {
    let unknown = count_unknown(history);
    let passed = check(history);
    let verdict = if passed {
        "consistent"
    } else {
        "not consistent"
    };
    println!(
        "seed {seed}: {} operations, {unknown} of unknown outcome: {verdict}",
        history.operations.len()
    );
    if !passed {
        let path = keep.join(format!("{seed}.history"));
        match history.save(&path) {
            Ok(()) => println!("saved as {}", path.display()),
            Err(error) => eprintln!("saving {} failed: {error}", path.display()),
        }
    }
    passed
}

/// Starts a cluster in containers, and keeps it running until this process ends.
fn up(nodes: u8, image: Option<String>, direct: bool) -> ! {
    let mut options = Options::default();
    options.image = image.unwrap_or(options.image);
    if direct {
        options.network = NetworkMode::Direct;
    }

    let compose = Compose::up(nodes.into(), options);
    compose.route_to_origins();
    for (index, member) in compose.members().iter().enumerate() {
        let socket = compose.data(index).join("admin.sock");
        println!(
            "{}  http://{}  gwctl --socket {}",
            member.name,
            member.proxy,
            socket.display()
        );
    }

    println!("Press Ctrl-C to stop the cluster and remove everything.");
    loop {
        std::thread::park();
    }
}
