//! One time range of a traffic query, and which requests of the stored summaries it counts.

use std::{borrow::Cow, collections::BTreeSet, ops::Range};

use base::clock::Timestamp;
use model::Visibility;
use serde::{Deserialize, Serialize};
use traffic::{BillQuery, Counts, Parts, Selection, Summary};

use crate::cluster::handle::ClusterHandle;

/// A time range in Unix seconds, and the summary parts to return.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SummaryRange {
    pub(super) times_s: Range<u64>,
    pub(super) parts: Parts,
    #[serde(rename = "scope", default, skip_serializing_if = "Visibility::is_all")]
    visibility: Visibility,
    /// Summaries that begin before this Unix time don't count.
    #[serde(default)]
    pub(super) visible_from_s: u64,
    /// For members that don't answer, also count days that only partly overlap the range.
    #[serde(skip)]
    pub(super) has_overlapping_days: bool,
    /// Asks for only this bill, instead of `parts`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    bill: Option<BillQuery>,
    /// The only consumers whose rows are needed. Version 0.4.0 answers with all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    consumers: Option<BTreeSet<String>>,
}

impl SummaryRange {
    pub(crate) fn new(times_s: Range<u64>, parts: Parts) -> Self {
        Self {
            times_s,
            parts,
            visibility: Visibility::ALL,
            visible_from_s: 0,
            has_overlapping_days: false,
            bill: None,
            consumers: None,
        }
    }

    /// Asks for a bill. Version 0.4.0 knows none, and answers with its consumers.
    pub(crate) fn for_bill(times_s: Range<u64>, query: BillQuery) -> Self {
        let parts = Parts {
            consumers: true,
            ..Parts::default()
        };
        Self {
            bill: Some(query),
            ..Self::new(times_s, parts)
        }
    }

    /// Counts only the requests of the visible routes, since the start of their team.
    pub(crate) fn within(self, visibility: &Visibility, cluster: &ClusterHandle) -> Self {
        let visible_from_s = cluster
            .consensus
            .cluster()
            .borrow()
            .visible_from_s(visibility);
        // A range that begins at the start is read from shorter summaries, so fewer are hidden.
        let Range { start, end } = self.times_s;
        Self {
            times_s: start.max(visible_from_s.min(end.saturating_sub(1)))..end,
            visibility: visibility.clone(),
            visible_from_s,
            ..self
        }
    }

    /// Asks for the rows of only these consumers, or with `None` of all.
    pub(crate) fn for_consumers(self, consumers: Option<BTreeSet<String>>) -> Self {
        Self { consumers, ..self }
    }

    /// Includes partly overlapping days, for queries where overcounting is safer than
    /// undercounting.
    pub(crate) fn with_overlapping_days(self) -> Self {
        Self {
            has_overlapping_days: true,
            ..self
        }
    }

    pub(super) fn is_for_bill(&self) -> bool {
        self.bill.is_some()
    }

    /// Returns the parts of stored summaries that [`Self::add`] needs.
    pub(super) fn stored_parts(&self) -> Parts {
        if self.is_for_bill() {
            Parts::BILL
        } else {
            parts_to_read(self.parts, &self.visibility)
        }
    }

    /// Returns the parts and consumers of stored summaries that [`Self::add`] needs.
    pub(super) fn selection(&self) -> Selection<'_> {
        Selection {
            parts: self.stored_parts(),
            consumers: self.consumers.as_ref(),
        }
    }

    /// Adds the wanted requests of a stored summary to `counts`.
    pub(super) fn add(&self, stored: &Summary, counts: &mut Counts) {
        match &self.bill {
            Some(query) => counts
                .bill
                .add(stored, query, |route| self.visibility.includes(route)),
            None => {
                let only = self.consumers.as_ref();
                let visible = restrict(stored, self.parts, &self.visibility);
                counts.add_for_consumers(&visible, |name| {
                    only.is_none_or(|only| only.contains(name))
                });
            }
        }
    }

    /// Returns the answer for counts that begin at this Unix time.
    pub(super) fn summarize(&self, counts: &Counts, from_s: u64) -> Summary {
        let period = Timestamp::range_from_secs(from_s..self.times_s.end.max(from_s));
        let parts = if self.is_for_bill() {
            Parts::BILL
        } else {
            self.parts
        };
        counts.summary(period, parts)
    }
}

/// Returns the parts that [`restrict`] needs in order to return `parts`.
pub(super) fn parts_to_read(parts: Parts, visibility: &Visibility) -> Parts {
    if visibility.is_all() {
        return parts;
    }
    Parts {
        routes: true,
        targets: true,
        ..parts
    }
}

/// Returns a stored summary with only the requests of the visible routes. This comes before
/// any sum, so that other routes affect neither the totals nor the limits of rows.
pub(super) fn restrict<'s>(
    summary: &'s Summary,
    parts: Parts,
    visibility: &Visibility,
) -> Cow<'s, Summary> {
    if visibility.is_all() {
        return Cow::Borrowed(summary);
    }
    Cow::Owned(summary.select_routes(parts, |route| visibility.includes(route)))
}
