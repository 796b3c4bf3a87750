//! Decides at which disk operation a process crashes.

use std::collections::BTreeMap;

/// A count for each step of the storage.
pub(crate) type Counts = BTreeMap<&'static str, u64>;

/// All kinds of disk operations of a node. A crash at each of them is a separate test case.
pub(crate) const STEPS: [&str; 29] = [
    // Operations of the journal: journal.rs, log.rs.
    "log create",
    "log head",
    "vote",
    "append",
    "truncate",
    "purge",
    "log sync",
    "log folder sync",
    "log remove",
    // Operations of the store: store/writer.rs, boot.rs.
    "store make",
    "apply",
    "store write",
    "store flush",
    "boot create",
    "boot write",
    "boot remove",
    // Operations on other files: snapshot.rs, high_water.rs.
    "snapshot create",
    "snapshot write",
    "snapshot sync",
    "snapshot rename",
    "snapshot folder sync",
    "snapshot remove",
    "new mark create",
    "new mark write",
    "new mark sync",
    "new mark rename",
    "folder sync",
    "mark write",
    "mark sync",
];

/// Steps that are too rare for a fuse, and the probability in percent that the process crashes at
/// each.
const RARE_STEPS: [(&str, u64); 6] = [
    ("truncate", 60),
    ("store make", 2),
    ("boot create", 3),
    ("boot write", 3),
    ("boot remove", 5),
    ("snapshot remove", 20),
];

/// The probability in percent that a process crashes at this step without a fuse.
pub(super) fn crash_chance(step: &str) -> u64 {
    RARE_STEPS
        .iter()
        .find(|(rare, _)| *rare == step)
        .map_or(0, |(_, percent)| *percent)
}

/// When a fuse blows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Fuse {
    #[default]
    Never,
    /// At the operation with this number, counted from now.
    Operation(u64),
    /// At this step, when it happens for the given number of times from now.
    Step(&'static str, u64),
}

impl Fuse {
    /// True if the fuse blows at this operation. It blows only once.
    pub(super) fn blows(&mut self, at: &'static str) -> bool {
        match self {
            Self::Operation(left) => *left = left.saturating_sub(1),
            Self::Step(step, left) if *step == at => *left = left.saturating_sub(1),
            Self::Never | Self::Step(..) => {}
        }
        let blows = matches!(self, Self::Operation(0) | Self::Step(_, 0));
        if blows {
            *self = Self::Never;
        }
        blows
    }
}
