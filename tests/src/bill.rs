//! The monthly bill, as tests compare it.

use std::{collections::BTreeMap, process::Command};

/// How the requests of a consumer are split into rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Split {
    /// Without `--by`.
    Consumer,
    /// `--by group`.
    Group,
    /// `--by route`.
    Route,
    /// `--by group,route`.
    GroupAndRoute,
}

impl Split {
    /// All splits.
    pub const ALL: [Self; 4] = [
        Self::Consumer,
        Self::Group,
        Self::Route,
        Self::GroupAndRoute,
    ];

    pub(crate) fn has_groups(self) -> bool {
        matches!(self, Self::Group | Self::GroupAndRoute)
    }

    pub(crate) fn has_route(self) -> bool {
        matches!(self, Self::Route | Self::GroupAndRoute)
    }
}

/// The key of a row. The fields by which the bill is not split are empty.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct BillRow {
    /// The name of the consumer.
    pub consumer: String,
    /// The sorted groups that the consumer had.
    pub groups: Vec<String>,
    /// The name of the route.
    pub route: String,
}

/// The bill of a test run.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Bill {
    /// The admitted requests of each row.
    pub admitted: BTreeMap<BillRow, u64>,
    /// The warnings with which `gwctl` has reported a gap.
    pub warnings: Vec<String>,
}

/// Returns a month in UTC, such as `2026-11`. `time` is a text for `date -d`, such as `now`.
pub fn month_at(time: &str) -> String {
    let date = Command::new("date")
        .args(["-u", "-d", time, "+%Y-%m"])
        .output()
        .expect("date runs");
    assert!(date.status.success(), "{time}: {date:?}");
    String::from_utf8_lossy(&date.stdout).trim().to_owned()
}
