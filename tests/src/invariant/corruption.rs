//! Promise 10: a node with damaged files does not start, names the file, and deletes nothing.

use super::Observed;

/// The start of a node with a damaged file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DamagedStart {
    /// The path of the file in the data directory, and how it was damaged.
    pub what: String,
    /// The full path of the file.
    pub file: String,
    /// The exit code. `None` if the node started, which is fine if it does not need the damaged
    /// data.
    pub exit: Option<i32>,
    /// The log of this start.
    pub log: String,
    /// Files that a failed start changed or removed.
    pub changed: Vec<String>,
}

/// The recovery steps that the log must contain.
const STEPS: [&str; 3] = [
    "gwctl cluster remove",
    "move the data directory away",
    "gwctl cluster join",
];

/// Finds failed starts with a wrong exit code, an incomplete message, or changed files.
pub(super) fn check(observed: &Observed) -> Vec<String> {
    let mut problems = Vec::new();
    for damaged in &observed.damaged_starts {
        let Some(exit) = damaged.exit else { continue };
        let what = &damaged.what;
        if exit != 78 {
            problems.push(format!(
                "{what}: exit code {exit}: {}",
                damaged.log.lines().last().unwrap_or_default()
            ));
        } else if !damaged.log.contains(&damaged.file) {
            problems.push(format!(
                "{what}: the log does not name the file: {}",
                damaged.log
            ));
        } else if let Some(step) = STEPS.iter().find(|step| !damaged.log.contains(**step)) {
            problems.push(format!(
                "{what}: the log does not contain the step {step:?}: {}",
                damaged.log
            ));
        }

        if !damaged.changed.is_empty() {
            problems.push(format!("{what}: the start changed {:?}", damaged.changed));
        }
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::{super::samples::observed, *};

    fn found(change: impl FnOnce(&mut DamagedStart)) -> usize {
        let mut damaged = DamagedStart {
            what: "log/0: a bit flipped".into(),
            file: "/data/log/0".into(),
            exit: Some(78),
            log: format!("/data/log/0 is damaged. {}", STEPS.join(", ")),
            changed: Vec::new(),
        };
        change(&mut damaged);
        let mut observed = observed();
        observed.damaged_starts = vec![damaged];
        check(&observed).len()
    }

    #[test]
    fn failed_starts_with_a_wrong_message_or_changed_files_are_found() {
        assert_eq!(found(|_| {}), 0);
        assert_eq!(found(|damaged| damaged.exit = None), 0);
        assert_eq!(found(|damaged| damaged.exit = Some(1)), 1);
        assert_eq!(found(|damaged| damaged.file = "/data/log/1".into()), 1);
        assert_eq!(
            found(|damaged| damaged.log = "/data/log/0 is damaged.".into()),
            1
        );
        assert_eq!(found(|damaged| damaged.changed = vec!["log/0".into()]), 1);
    }
}
