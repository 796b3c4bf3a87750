//! Builds a [`Summary`], the columnar form of statistics, from the [`Counts`] in memory.

use std::{
    borrow::Cow,
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use ahash::HashMap;
use base::clock::Timestamp;

use super::{
    Parts, Selection, Summary,
    bill::BillPart,
    columns::{
        Callers, GridColumns, Routes, StatsColumns, StringColumn, TotalsPart, clear_if_all_zero,
    },
    sampled::SampledPart,
};
use crate::{
    Counts, RequestStats, SUMMARY_ROWS_MAX,
    grid::Grid,
    names::{Names, OTHERS, OTHERS_ID},
    stats::Mergeable,
};

/// Returns the busiest rows, at most [`SUMMARY_ROWS_MAX`], sorted by key. Each remaining row is
/// merged into an "others" row, whose key `others_key` returns.
fn busiest<'a, K: Ord + Copy, T: Mergeable>(
    rows: impl Iterator<Item = (K, &'a T)>,
    others_key: impl Fn(K) -> K,
) -> Vec<(K, Cow<'a, T>)> {
    let mut rows: Vec<(K, &T)> = rows.filter(|(_, row)| row.requests() > 0).collect();
    let mut others_rows = BTreeMap::<K, T>::new();
    if rows.len() > SUMMARY_ROWS_MAX {
        rows.sort_unstable_by_key(|(key, row)| (Reverse(row.requests()), *key));
        for (key, row) in rows.split_off(SUMMARY_ROWS_MAX) {
            others_rows.entry(others_key(key)).or_default().merge(row);
        }
    }

    let mut result = Vec::with_capacity(rows.len() + others_rows.len());
    for (key, row) in rows {
        match others_rows.get_mut(&key) {
            // The counts may already contain "others" rows.
            Some(sum) => sum.merge(row),
            None => result.push((key, Cow::Borrowed(row))),
        }
    }
    result.extend(
        others_rows
            .into_iter()
            .map(|(key, sum)| (key, Cow::Owned(sum))),
    );
    result.sort_unstable_by_key(|(key, _)| *key);
    result
}

/// Names in alphabetical order. The *rank* of a name is its index in that order.
struct SortedNames<'a> {
    names: Vec<&'a str>,
    ranks_by_id: Vec<usize>,
}

impl<'a> SortedNames<'a> {
    fn new(names: &'a Names) -> Self {
        let mut sorted: Vec<(&str, usize)> = names.iter().zip(0..).collect();
        sorted.sort_unstable();

        let mut ranks_by_id = vec![0; sorted.len()];
        for (rank, (_, id)) in sorted.iter().enumerate() {
            ranks_by_id[*id] = rank;
        }
        Self {
            names: sorted.into_iter().map(|(name, _)| name).collect(),
            ranks_by_id,
        }
    }

    fn rank(&self, id: u32) -> usize {
        self.ranks_by_id[id as usize]
    }
}

/// Writes each distinct name to a column once, so that rows can refer to names by position.
#[derive(Default)]
pub(super) struct Dictionary<'a> {
    pub(super) column: StringColumn,
    positions: HashMap<&'a str, u32>,
}

impl<'a> Dictionary<'a> {
    /// Returns the position of a name in the column, and appends the name if it is new.
    pub(super) fn intern(&mut self, name: &'a str) -> u32 {
        let next = u32::try_from(self.positions.len()).unwrap_or(u32::MAX);
        *self.positions.entry(name).or_insert_with(|| {
            self.column.push(name);
            next
        })
    }
}

/// Writes statistics into columns.
struct StatsWriter<'a> {
    columns: StatsColumns,
    /// Resolves the code ids of the counts.
    names: &'a Names,
    codes: Dictionary<'a>,
}

impl<'a> StatsWriter<'a> {
    fn new(names: &'a Names) -> Self {
        Self {
            columns: StatsColumns::default(),
            names,
            codes: Dictionary::default(),
        }
    }

    fn push(&mut self, stats: &RequestStats) {
        self.columns.tallies.push(&stats.tally);
        self.columns.durations.push(&stats.durations);
        self.columns.statuses.push(stats.statuses.iter().collect());

        // Sort by name, so that the result does not depend on the order in which ids were assigned.
        let mut codes: Vec<(&str, u64)> = stats
            .codes
            .iter()
            .map(|(code, count)| (self.names.name(code), count))
            .collect();
        codes.sort_unstable();

        let codes = codes
            .into_iter()
            .map(|(name, count)| (self.codes.intern(name), count))
            .collect();
        self.columns.codes.push(codes);
    }

    fn finish(mut self) -> StatsColumns {
        self.columns.tallies.finish();
        self.columns.code_names = self.codes.column;
        self.columns
    }
}

impl Counts {
    /// Returns the summary of these counts, with the totals and the chosen parts, for a period
    /// that is stored in whole seconds.
    #[must_use]
    pub fn summary(&self, period: Range<Timestamp>, parts: Parts) -> Summary {
        let to_s = period.end.as_secs();
        Summary {
            from_s: period.start.as_secs(),
            to_s,
            node: 0,
            node_name: String::new(),
            has_gap: false,
            gap_from_s: None,
            totals: self.totals_part(),
            routes: parts.routes.then(|| self.routes_part()),
            callers: parts.consumers.then(|| self.callers_part(to_s)),
            targets: parts.targets.then(|| self.grid_columns(&self.targets)),
            sampled: parts.sampled.then(|| SampledPart::new(&self.sampled)),
            bill: parts.bill.then(|| BillPart::new(&self.bill)),
        }
    }

    /// Like [`Self::summary`], but sorts and copies only the rows of the selected consumers.
    #[must_use]
    pub fn summary_of(&self, period: Range<Timestamp>, selection: Selection<'_>) -> Summary {
        let Selection { parts, consumers } = selection;
        let Some(consumers) = consumers.filter(|_| parts.consumers) else {
            return self.summary(period, parts);
        };

        let other_parts = Parts {
            consumers: false,
            ..parts
        };
        let mut summary = self.summary(period, other_parts);
        summary.callers = Some(self.select_consumers(consumers).callers_part(summary.to_s));
        summary
    }

    /// Returns only the callers and failures of these consumers.
    fn select_consumers(&self, consumers: &BTreeSet<String>) -> Self {
        let find_ids = |names: &Names| -> BTreeSet<u32> {
            let ids = consumers.iter().filter_map(|name| names.find(name));
            ids.collect()
        };
        let mut selected = Self::default();

        let wanted = find_ids(&self.consumers);
        for ((route, consumer), caller) in &self.callers {
            if wanted.contains(consumer) {
                let route = selected.route_id(self.routes.names.name(*route));
                let consumer = selected.consumer_id(self.consumers.name(*consumer));
                selected.add_caller(route, consumer, caller);
            }
        }

        let wanted = find_ids(&self.keys);
        for (key, row) in self.failures.iter_ids() {
            let [.., consumer] = key;
            if wanted.contains(&consumer) {
                let ids = key.map(|id| selected.key_id(self.keys.name(id)));
                selected.failures.row(ids).merge(row);
            }
        }
        selected
    }

    fn totals_part(&self) -> TotalsPart {
        let mut stats = StatsWriter::new(&self.codes);
        stats.push(&self.totals.stats);
        let mut part = TotalsPart {
            stats: stats.finish(),
            ..TotalsPart::default()
        };
        part.response_times.push(&self.totals.response_times);
        (part.revisions, part.installed_s) = self.totals.installs.iter().unzip();
        part
    }

    fn routes_part(&self) -> Routes {
        let mut names = StringColumn::default();
        let mut stats = StatsWriter::new(&self.codes);
        for (name, row) in busiest(self.routes.iter(), |_| OTHERS) {
            names.push(name);
            stats.push(&row);
        }
        Routes {
            names,
            stats: stats.finish(),
            upstreams: self.grid_columns(&self.upstreams),
        }
    }

    /// Returns the part with the consumers of each route, for a summary that ends at `to_s`.
    pub(super) fn callers_part(&self, to_s: u64) -> Callers {
        let mut part = Callers {
            failures: self.grid_columns(&self.failures),
            ..Callers::default()
        };
        // There are many more rows than names, so the rows are sorted by ranks instead of strings.
        let routes = SortedNames::new(&self.routes.names);
        let consumers = SortedNames::new(&self.consumers);
        let callers = self.callers.iter().map(|((route, consumer), caller)| {
            ((routes.rank(*route), consumers.rank(*consumer)), caller)
        });
        let rows = busiest(callers, |(route, _)| (route, consumers.rank(OTHERS_ID)));

        // Number the consumers that have rows, in the order of their names.
        let mut has_rows = vec![false; consumers.names.len()];
        for ((_, consumer), _) in &rows {
            has_rows[*consumer] = true;
        }
        let mut positions = Vec::with_capacity(has_rows.len());
        let mut next = 0_u32;
        for (name, has_rows) in consumers.names.iter().zip(has_rows) {
            positions.push(next);
            if has_rows {
                part.consumers.push(name);
                next += 1;
            }
        }

        // The rows are sorted by route, so each route is stored once, with the number of its rows.
        let mut last_route = None;
        for ((route, consumer), caller) in &rows {
            if last_route != Some(*route) {
                last_route = Some(*route);
                part.routes.push(routes.names[*route]);
                part.lengths.push(0);
            }
            if let Some(length) = part.lengths.last_mut() {
                *length += 1;
            }
            part.positions.push(positions[*consumer]);
            part.tallies.push(&caller.tally);
            part.idle_s.push(to_s.saturating_sub(caller.last_request_s));
        }

        part.tallies.finish();
        clear_if_all_zero(&mut part.idle_s);
        part
    }

    /// Returns the columns for a table whose keys have `N` names. In rows beyond the limit, the
    /// last name becomes "others".
    fn grid_columns<const N: usize>(&self, grid: &Grid<N>) -> GridColumns {
        let rows = busiest(grid.iter(&self.keys), |mut key| {
            key[N - 1] = OTHERS;
            key
        });

        let mut columns = GridColumns::default();
        let mut names = Dictionary::default();
        for (key, row) in rows {
            for name in key {
                columns.keys.push(names.intern(name));
            }
            columns.tallies.push(&row.tally);
            columns.times.push(&row.times);
        }
        columns.names = names.column;
        columns.tallies.finish();
        columns
    }
}
