//! The requests of each consumer, by its groups and by route (docs/design/statistics.md#bills).
//!
//! Unlike the other tables, a bill has no limit of rows. It counts only verified consumers, and all
//! its names are from the config, so the config bounds its size.

use ahash::HashMap;
use serde::{Deserialize, Serialize};

use crate::{
    names::{NONE_ID, Names, OTHERS},
    record::{Record, Verdict},
};

/// Stands between the names in [`BillRow::groups`]. No name contains it.
pub const GROUP_SEPARATOR: char = '+';

/// Requests by their outcome. Each request has exactly one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct BillCounts {
    /// Requests with [`Verdict::Admitted`].
    pub admitted: u64,
    /// Requests with [`Verdict::Refused`].
    pub refused: u64,
    /// Requests with [`Verdict::Failed`].
    pub failed: u64,
    /// Requests whose client left before any response, whatever their verdict was until then.
    pub abandoned: u64,
}

impl BillCounts {
    /// Adds other counts.
    pub fn merge(&mut self, other: &Self) {
        self.admitted = self.admitted.saturating_add(other.admitted);
        self.refused = self.refused.saturating_add(other.refused);
        self.failed = self.failed.saturating_add(other.failed);
        self.abandoned = self.abandoned.saturating_add(other.abandoned);
    }
}

impl From<&Record> for BillCounts {
    fn from(record: &Record) -> Self {
        let mut counts = Self::default();
        match record.verdict {
            _ if record.is_abandoned => counts.abandoned = 1,
            Verdict::Admitted => counts.admitted = 1,
            Verdict::Refused => counts.refused = 1,
            Verdict::Failed => counts.failed = 1,
        }
        counts
    }
}

/// Selects the rows of a bill, and says which of them are added up.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BillQuery {
    /// Counts only the requests of this consumer.
    pub consumer: Option<String>,
    /// If false, all rows have the groups [`NONE`](crate::NONE).
    pub is_by_group: bool,
    /// If false, all rows have the route [`NONE`](crate::NONE).
    pub is_by_route: bool,
}

impl BillQuery {
    /// Keeps all rows unchanged.
    pub const ALL: Self = Self {
        consumer: None,
        is_by_group: true,
        is_by_route: true,
    };

    /// True if the query counts this consumer. The requests of [`OTHERS`] may be anybody's.
    pub(crate) fn includes(&self, consumer: &str) -> bool {
        let wanted = self.consumer.as_deref();
        wanted.is_none_or(|wanted| wanted == consumer || consumer == OTHERS)
    }
}

/// A row of a [`Bill`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BillRow<'a> {
    /// The name of the consumer. Only summaries without a bill of their own have
    /// [`OTHERS`].
    pub consumer: &'a str,
    /// The groups that the consumer had, in the order of its config and joined by
    /// [`GROUP_SEPARATOR`]. Otherwise [`NONE`](crate::NONE) or [`UNKNOWN`](crate::UNKNOWN).
    pub groups: &'a str,
    /// The name of the route.
    pub route: &'a str,
    /// The requests.
    pub counts: BillCounts,
}

/// The exact counts of each consumer, by its groups and by route.
#[derive(Debug, Clone)]
pub struct Bill {
    /// All names in the keys of `rows`.
    pub(crate) names: Names,
    /// Keyed by the ids of the consumer, its groups and the route.
    rows: HashMap<[u32; 3], BillCounts>,
    /// True if requests are missing, because a stored bill was damaged or too large.
    pub is_incomplete: bool,
}

impl Default for Bill {
    fn default() -> Self {
        Self {
            names: Names::unlimited(),
            rows: HashMap::default(),
            is_incomplete: false,
        }
    }
}

impl Bill {
    /// Adds counts to the row with these ids. Requests without a consumer are not billed.
    pub(crate) fn add_by_ids(&mut self, key: [u32; 3], counts: &BillCounts) {
        let [consumer, ..] = key;
        if consumer != NONE_ID {
            self.rows.entry(key).or_default().merge(counts);
        }
    }

    /// Adds the counts of a row.
    pub fn add_row(&mut self, row: &BillRow<'_>) {
        let key = [row.consumer, row.groups, row.route].map(|name| self.names.intern(name));
        self.add_by_ids(key, &row.counts);
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        self.is_incomplete |= other.is_incomplete;
        let ids = self.names.intern_all(other.names.iter());
        for (key, counts) in &other.rows {
            self.add_by_ids(key.map(|id| ids[id as usize]), counts);
        }
    }

    /// Returns the rows, sorted by consumer, groups and route.
    #[must_use]
    pub fn rows(&self) -> Vec<BillRow<'_>> {
        let mut rows = Vec::with_capacity(self.rows.len());
        for (key, counts) in &self.rows {
            let [consumer, groups, route] = key.map(|id| self.names.name(id));
            rows.push(BillRow {
                consumer,
                groups,
                route,
                counts: *counts,
            });
        }
        rows.sort_unstable_by_key(|row| (row.consumer, row.groups, row.route));
        rows
    }
}
