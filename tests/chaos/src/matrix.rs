//! Runs every fault several times, and prints a table of the results.
//!
//! `chaos-kept` has the logs of failed runs. Some faults need FUSE or libfaketime.
//! `cargo xtask test` runs only six faults, without time limits.
//!
//! `PHALANX_GWNODE` is the binary to test, with `gwctl` next to it. The default is a debug build.
//! `PHALANX_IMAGE` is the image, by default `phalanx:dev`. The rolling upgrade runs only if
//! `PHALANX_GWNODE_BEFORE` or `PHALANX_IMAGE_BEFORE` names the build to upgrade from.

mod table;

use std::{
    any::Any,
    fs, io,
    panic::{AssertUnwindSafe, catch_unwind},
    path::Path,
};

pub use self::table::{SkippedFault, table};
use crate::{experiment::RunResult, fault::Fault, metrics::Metrics, nodes::Platform};

/// The runs of one fault.
pub struct Row {
    /// The fault.
    pub fault: &'static Fault,
    /// The result of each run.
    pub runs: Vec<Run>,
}

/// The result of one run.
#[derive(Debug, Clone, Default)]
pub struct Run {
    /// The metrics.
    pub metrics: Metrics,
    /// The violations and exceeded limits. Empty if the run passed.
    pub problems: Vec<String>,
}

/// Injects a fault into a new cluster once. Saves logs, history and metrics in a folder of `keep`
/// if the run failed.
pub fn run(fault: &'static Fault, platform: Platform, nodes: usize, seed: u64, keep: &Path) -> Run {
    let mut experiment = match catch_unwind(|| fault.start_experiment(platform, nodes, seed)) {
        Ok(Ok(experiment)) => experiment,
        Ok(Err(error)) => {
            return Run {
                problems: vec![format!("starting the cluster failed: {error}")],
                ..Run::default()
            };
        }
        Err(panic) => {
            return Run {
                problems: vec![format!("starting the cluster failed: {}", message(&*panic))],
                ..Run::default()
            };
        }
    };
    let injected = catch_unwind(AssertUnwindSafe(|| fault.run(&mut experiment)));
    let mut problems: Vec<String> = injected
        .err()
        .map(|panic| message(&*panic))
        .into_iter()
        .collect();
    let ended = match catch_unwind(AssertUnwindSafe(|| experiment.end())) {
        Ok(ended) => ended,
        Err(panic) => {
            problems.push(message(&*panic));
            return Run {
                problems,
                ..Run::default()
            };
        }
    };
    problems.extend(ended.violations.iter().map(ToString::to_string));

    let value = |metric| {
        ended
            .metrics
            .0
            .get(&metric)
            .map_or("not measured".to_owned(), |value| format!("{value:.2}"))
    };
    let missed = ended.metrics.missed(fault.limits);
    problems
        .extend(missed.map(|(metric, limit)| {
            format!("{}: {}, limit {limit}", metric.name(), value(*metric))
        }));
    if !problems.is_empty() {
        let name: String = fault
            .name
            .chars()
            .map(|c| if c.is_ascii_alphanumeric() { c } else { '-' })
            .collect();
        let folder = keep.join(format!("{name}-{seed}"));
        match save_run(&ended, &problems, &folder) {
            Ok(()) => println!("saved in {}", folder.display()),
            Err(error) => eprintln!("saving {} failed: {error}", folder.display()),
        }
    }

    Run {
        metrics: ended.metrics,
        problems,
    }
}

fn message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().cloned();
    text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()))
        .unwrap_or_default()
}

fn save_run(ended: &RunResult, problems: &[String], folder: &Path) -> io::Result<()> {
    fs::create_dir_all(folder)?;
    for (node, log) in &ended.logs {
        fs::write(folder.join(format!("{node}.log")), log)?;
    }
    fs::write(folder.join("problems"), problems.join("\n"))?;
    fs::write(
        folder.join("failures"),
        format!("{:#?}", ended.observed.failures),
    )?;
    fs::write(
        folder.join("impairments"),
        format!("{:#?}", ended.observed.impaired_periods),
    )?;
    fs::write(folder.join("usage"), format!("{:#?}", ended.observed.usage))?;

    let samples: Vec<String> = ended
        .observed
        .reports
        .samples
        .iter()
        .map(|sample| format!("{sample:?}"))
        .collect();
    fs::write(folder.join("samples"), samples.join("\n"))?;
    ended.observed.history.save(&folder.join("history"))
}
