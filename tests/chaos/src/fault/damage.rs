//! Damages the files of a killed node, one after another.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
};

use phalanx_tests::{
    invariant::{DamagedStart, Impairment},
    rng::Rng,
};

use super::Fault;
use crate::{
    experiment::Experiment,
    metrics::{
        Limit,
        Metric::{CaughtUp, Elections, Failed, Lost},
    },
};

const LIMITS: &[Limit] = &[
    (Failed, 0.0),
    (Lost, 0.0),
    (CaughtUp, 5.0),
    (Elections, 0.0),
];

pub(super) const FAULTS: &[Fault] = &[
    Fault {
        name: "torn tail of each file",
        requires: &[],
        limits: LIMITS,
        inject: |experiment| {
            damage(experiment, "its tail torn", |bytes, rng| {
                let used = used_length(bytes);
                let torn = usize::try_from(1 + rng.below(512)).unwrap_or(1).min(used);
                bytes[used - torn..used].fill(0);
            });
        },
    },
    Fault {
        name: "a bit flipped in each file",
        requires: &[],
        limits: LIMITS,
        inject: |experiment| {
            damage(experiment, "a bit flipped", |bytes, rng| {
                let at = usize::try_from(rng.below(used_length(bytes) as u64)).unwrap_or_default();
                bytes[at] ^= 1 << rng.below(8);
            });
        },
    },
    Fault {
        name: "each file cut short",
        requires: &[],
        limits: LIMITS,
        inject: |experiment| {
            damage(experiment, "cut short", |bytes, rng| {
                bytes.truncate(
                    usize::try_from(rng.below(used_length(bytes) as u64)).unwrap_or_default(),
                );
            });
        },
    },
];

/// Returns the length of a file without trailing zeros, which may never have been used.
fn used_length(bytes: &[u8]) -> usize {
    bytes
        .iter()
        .rposition(|byte| *byte != 0)
        .map_or(0, |last| last + 1)
}

/// Damages the files of a follower, and starts it with each of them. If it does not start, the
/// original file is restored. That is safe, because the node has not run since.
fn damage(experiment: &mut Experiment, what: &str, change: fn(&mut Vec<u8>, &mut Rng)) {
    let follower = experiment.nodes.follower();
    let data = experiment.nodes.data(follower).to_owned();
    let folder = experiment.nodes.folder(follower).to_owned();
    experiment.begin_impairment(follower, Impairment::Down);
    experiment.nodes.kill(&[follower]);
    for path in files(&data).expect("read the data directory") {
        // A start does not verify the chunks of sites, and each release adds more of them.
        if path.starts_with(data.join("files")) {
            continue;
        }
        // An earlier start may have removed the file.
        let Ok(original) = fs::read(&path) else {
            continue;
        };
        if used_length(&original) == 0 {
            continue;
        }

        let mut bytes = original.clone();
        change(&mut bytes, &mut experiment.rng);
        fs::write(&path, bytes).expect("write the damaged file");
        let before = contents(&data);
        let log = experiment.nodes.log(follower).len();
        let exit = match experiment.nodes.try_start(follower) {
            Ok(()) => {
                experiment.wait_for_writes();
                experiment.nodes.kill(&[follower]);
                None
            }
            Err(code) => Some(code),
        };
        let after = contents(&data);
        let changed = before
            .into_iter()
            .filter(|(path, bytes)| after.get(path) != Some(bytes));
        let relative = path.strip_prefix(&data).unwrap_or(&path);
        experiment.damaged_starts.push(DamagedStart {
            what: format!("{}: {what}", relative.display()),
            file: folder.join(relative).display().to_string(),
            exit,
            log: experiment.nodes.log(follower).split_off(log),
            changed: match exit {
                Some(_) => changed
                    .map(|(path, _)| path.display().to_string())
                    .collect(),
                None => Vec::new(),
            },
        });

        if exit.is_some() {
            fs::write(&path, original).expect("restore the file");
        }
    }
    experiment.restart_node(follower);
}

/// Returns all regular files in a folder and its subfolders.
fn files(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        match entry.file_type()? {
            kind if kind.is_dir() => files.extend(self::files(&entry.path())?),
            kind if kind.is_file() => files.push(entry.path()),
            _ => {}
        }
    }
    files.sort();
    Ok(files)
}

fn contents(folder: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let files = files(folder).expect("read the data directory");
    files
        .into_iter()
        .filter_map(|path| Some((path.clone(), fs::read(path).ok()?)))
        .collect()
}
