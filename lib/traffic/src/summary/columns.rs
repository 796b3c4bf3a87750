//! The protobuf messages of a summary. The layout is columnar, which compresses better than rows.
//!
//! A numeric column is omitted if all its values are 0. Newer versions can add columns, which older
//! versions ignore.
//!
//! Decoding does not check that the columns fit together. The `is_valid` methods do that.

use std::iter::repeat_n;

use prost::Message;

use super::histograms::{HistogramRow, Histograms};
use crate::{
    RequestStats, Tally, Totals,
    grid::Grid,
    names::Names,
    stats::{ConsumerStats, Mergeable},
};

/// The maximum length of a name in a summary, in bytes. It bounds the memory of a sum, which keeps
/// the names of many summaries.
const TEXT_BYTES_MAX: u32 = 512;

/// Splits a flat list of values into one slice per row.
fn split<'a, T>(lengths: &'a [u32], mut values: &'a [T]) -> impl Iterator<Item = &'a [T]> {
    lengths.iter().map(move |length| {
        let (row, rest) = values.split_at((*length as usize).min(values.len()));
        values = rest;
        row
    })
}

pub(super) fn total_length(lengths: &[u32]) -> u64 {
    lengths.iter().map(|length| u64::from(*length)).sum()
}

fn length_to_u32(length: usize) -> u32 {
    u32::try_from(length).expect("a summary is smaller than 4 GiB")
}

/// Returns the value in a row, or 0 if the column is omitted.
pub(super) fn value_at(column: &[u64], row: usize) -> u64 {
    column.get(row).copied().unwrap_or_default()
}

/// A column of strings: their concatenation, and the length of each in bytes.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct StringColumn {
    #[prost(string, tag = "1")]
    text: String,
    #[prost(uint32, repeated, tag = "2")]
    lengths: Vec<u32>,
}

impl StringColumn {
    pub(super) fn push(&mut self, text: &str) {
        self.text.push_str(text);
        self.lengths.push(length_to_u32(text.len()));
    }

    pub(super) fn len(&self) -> usize {
        self.lengths.len()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &str> {
        let mut from = 0_usize;
        self.lengths.iter().map(move |length| {
            let to = from.saturating_add(*length as usize);
            let text = self.text.get(from..to).unwrap_or_default();
            from = to;
            text
        })
    }

    /// True if each position refers to a string of this column.
    pub(super) fn has_positions(&self, positions: &[u32]) -> bool {
        positions
            .iter()
            .all(|position| (*position as usize) < self.len())
    }

    pub(super) fn is_valid(&self) -> bool {
        self.is_valid_up_to(TEXT_BYTES_MAX)
    }

    /// True if the lengths fit the text, and no string has more than `bytes_max` bytes.
    pub(super) fn is_valid_up_to(&self, bytes_max: u32) -> bool {
        let mut end = 0_usize;
        for length in &self.lengths {
            end = end.saturating_add(*length as usize);
            if *length > bytes_max || !self.text.is_char_boundary(end) {
                return false;
            }
        }
        end == self.text.len()
    }
}

/// The columns for [`Tally`].
#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct Tallies {
    #[prost(uint64, repeated, tag = "1")]
    requests: Vec<u64>,
    #[prost(uint64, repeated, tag = "2")]
    client_errors: Vec<u64>,
    #[prost(uint64, repeated, tag = "3")]
    errors: Vec<u64>,
    #[prost(uint64, repeated, tag = "4")]
    bytes: Vec<u64>,
    #[prost(uint64, repeated, tag = "5")]
    durations_us: Vec<u64>,
    #[prost(uint64, repeated, tag = "6")]
    refused: Vec<u64>,
    #[prost(uint64, repeated, tag = "7")]
    failed: Vec<u64>,
    #[prost(uint64, repeated, tag = "8")]
    costs: Vec<u64>,
}

impl Tallies {
    pub(super) fn push(&mut self, tally: &Tally) {
        self.requests.push(tally.requests);
        self.client_errors.push(tally.client_errors);
        self.errors.push(tally.errors);
        self.bytes.push(tally.bytes);
        self.durations_us.push(tally.duration_us);
        self.refused.push(tally.refused);
        self.failed.push(tally.failed);
        self.costs.push(tally.cost);
    }

    /// Drops the columns that contain only zeros.
    pub(super) fn finish(&mut self) {
        for column in [
            &mut self.requests,
            &mut self.client_errors,
            &mut self.errors,
            &mut self.bytes,
            &mut self.durations_us,
            &mut self.refused,
            &mut self.failed,
            &mut self.costs,
        ] {
            clear_if_all_zero(column);
        }
    }

    pub(super) fn row(&self, row: usize) -> Tally {
        Tally {
            requests: value_at(&self.requests, row),
            client_errors: value_at(&self.client_errors, row),
            errors: value_at(&self.errors, row),
            refused: value_at(&self.refused, row),
            failed: value_at(&self.failed, row),
            bytes: value_at(&self.bytes, row),
            duration_us: value_at(&self.durations_us, row),
            cost: value_at(&self.costs, row),
        }
    }
}

pub(super) fn clear_if_all_zero(column: &mut Vec<u64>) {
    if column.iter().all(|value| *value == 0) {
        column.clear();
    }
}

/// Requests by status or code.
#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct Breakdowns {
    /// The number of keys in each row. `keys` and `counts` have the pairs of all rows in sequence.
    #[prost(uint32, repeated, tag = "1")]
    lengths: Vec<u32>,
    #[prost(uint32, repeated, tag = "2")]
    keys: Vec<u32>,
    #[prost(uint64, repeated, tag = "3")]
    counts: Vec<u64>,
}

/// A row of [`Breakdowns`]. Both slices have the same length.
struct BreakdownRow<'a> {
    keys: &'a [u32],
    counts: &'a [u64],
}

impl Breakdowns {
    /// Adds a row with these pairs of key and count.
    pub(super) fn push(&mut self, mut pairs: Vec<(u32, u64)>) {
        pairs.sort_unstable();
        self.lengths.push(length_to_u32(pairs.len()));
        self.keys.extend(pairs.iter().map(|(key, _)| key));
        self.counts.extend(pairs.iter().map(|(_, count)| count));
    }

    fn rows(&self) -> impl Iterator<Item = BreakdownRow<'_>> {
        split(&self.lengths, &self.keys)
            .zip(split(&self.lengths, &self.counts))
            .map(|(keys, counts)| BreakdownRow { keys, counts })
    }

    fn is_valid(&self, rows: usize) -> bool {
        let values = total_length(&self.lengths);
        self.lengths.len() == rows
            && self.keys.len() as u64 == values
            && self.counts.len() as u64 == values
    }
}

/// The columns for [`RequestStats`].
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct StatsColumns {
    #[prost(message, required, tag = "1")]
    pub(super) tallies: Tallies,
    #[prost(message, required, tag = "2")]
    pub(super) durations: Histograms,
    #[prost(message, required, tag = "3")]
    pub(super) statuses: Breakdowns,
    /// By position in `code_names`.
    #[prost(message, required, tag = "4")]
    pub(super) codes: Breakdowns,
    #[prost(message, required, tag = "5")]
    pub(super) code_names: StringColumn,
}

/// A row of [`StatsColumns`].
pub(crate) struct StatsRow<'a> {
    tally: Tally,
    durations: HistogramRow<'a>,
    statuses: BreakdownRow<'a>,
    codes: BreakdownRow<'a>,
}

impl StatsRow<'_> {
    /// Adds the row to `stats`. `codes` maps positions in `code_names` to code ids.
    pub(crate) fn add_to(&self, stats: &mut RequestStats, codes: &[u32]) {
        stats.tally.merge(&self.tally);
        self.durations.add_to(&mut stats.durations);

        for (status, count) in self.statuses.keys.iter().zip(self.statuses.counts) {
            stats.statuses.add(*status, *count);
        }

        for (position, count) in self.codes.keys.iter().zip(self.codes.counts) {
            let code = codes.get(*position as usize).copied().unwrap_or_default();
            stats.codes.add(code, *count);
        }
    }
}

impl StatsColumns {
    /// Returns the id of each code in `names`, and adds new codes.
    pub(crate) fn code_ids(&self, names: &mut Names) -> Vec<u32> {
        names.intern_all(self.code_names.iter())
    }

    pub(super) fn rows(&self) -> impl Iterator<Item = StatsRow<'_>> {
        let columns = self
            .durations
            .rows()
            .zip(self.statuses.rows())
            .zip(self.codes.rows())
            .enumerate();
        columns.map(|(row, ((durations, statuses), codes))| StatsRow {
            tally: self.tallies.row(row),
            durations,
            statuses,
            codes,
        })
    }

    pub(super) fn is_valid(&self, rows: usize) -> bool {
        self.durations.is_valid(rows)
            && self.statuses.is_valid(rows)
            && self.codes.is_valid(rows)
            && self.code_names.is_valid()
    }
}

/// The part with the statistics of all requests.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct TotalsPart {
    /// Has a single row.
    #[prost(message, required, tag = "1")]
    pub(crate) stats: StatsColumns,
    /// Has a single row.
    #[prost(message, required, tag = "2")]
    pub(super) response_times: Histograms,
    #[prost(uint64, repeated, tag = "3")]
    pub(super) revisions: Vec<u64>,
    /// When each revision was installed, in seconds since 1970.
    #[prost(uint64, repeated, tag = "4")]
    pub(super) installed_s: Vec<u64>,
}

impl TotalsPart {
    /// Adds the part to `totals`. `codes` maps positions in `code_names` to code ids.
    pub(crate) fn add_to(&self, totals: &mut Totals, codes: &[u32]) {
        for row in self.stats.rows() {
            row.add_to(&mut totals.stats, codes);
        }
        for row in self.response_times.rows() {
            row.add_to(&mut totals.response_times);
        }
        for (revision, at_s) in self.revisions.iter().zip(&self.installed_s) {
            totals.install(*revision, *at_s);
        }
    }

    pub(super) fn is_valid(&self) -> bool {
        self.stats.is_valid(1)
            && self.response_times.is_valid(1)
            && self.revisions.len() == self.installed_s.len()
    }
}

/// The part with the statistics of each route.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Routes {
    #[prost(message, required, tag = "1")]
    pub(super) names: StringColumn,
    #[prost(message, required, tag = "2")]
    pub(crate) stats: StatsColumns,
    /// By route and upstream.
    #[prost(message, required, tag = "3")]
    pub(super) upstreams: GridColumns,
}

impl Routes {
    pub(crate) fn rows(&self) -> impl Iterator<Item = (&str, StatsRow<'_>)> {
        self.names.iter().zip(self.stats.rows())
    }

    pub(super) fn is_valid(&self) -> bool {
        self.names.is_valid()
            && self.stats.is_valid(self.names.len())
            && self.upstreams.is_valid::<2>()
    }
}

/// The part with the consumers of each route.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Callers {
    #[prost(message, required, tag = "1")]
    pub(crate) routes: StringColumn,
    #[prost(message, required, tag = "2")]
    pub(crate) consumers: StringColumn,
    /// The number of consumers of each route.
    #[prost(uint32, repeated, tag = "3")]
    pub(super) lengths: Vec<u32>,
    /// The position of each row's consumer in `consumers`.
    #[prost(uint32, repeated, tag = "4")]
    pub(super) positions: Vec<u32>,
    #[prost(message, required, tag = "5")]
    pub(super) tallies: Tallies,
    /// The time from the last request to the end of the summary, in seconds.
    #[prost(uint64, repeated, tag = "6")]
    pub(super) idle_s: Vec<u64>,
    /// By route, code, policy and consumer.
    #[prost(message, required, tag = "7")]
    pub(super) failures: GridColumns,
}

impl Callers {
    /// Returns the position of the route, the position of the consumer, and their statistics, for a
    /// summary that ends at `to_s`.
    pub(crate) fn rows(&self, to_s: u64) -> impl Iterator<Item = (usize, usize, ConsumerStats)> {
        let routes = self
            .lengths
            .iter()
            .enumerate()
            .flat_map(|(route, length)| repeat_n(route, *length as usize));
        routes
            .zip(&self.positions)
            .enumerate()
            .map(move |(row, (route, consumer))| {
                let stats = ConsumerStats {
                    tally: self.tallies.row(row),
                    last_request_s: to_s.saturating_sub(value_at(&self.idle_s, row)),
                };
                (route, *consumer as usize, stats)
            })
    }

    pub(super) fn is_valid(&self) -> bool {
        self.routes.is_valid()
            && self.consumers.is_valid()
            && self.lengths.len() == self.routes.len()
            && total_length(&self.lengths) == self.positions.len() as u64
            && self.consumers.has_positions(&self.positions)
            && self.failures.is_valid::<4>()
    }
}

/// The columns for a [`Grid`].
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct GridColumns {
    #[prost(message, required, tag = "1")]
    pub(super) names: StringColumn,
    /// The positions in `names` of the key of each row.
    #[prost(uint32, repeated, tag = "2")]
    pub(super) keys: Vec<u32>,
    #[prost(message, required, tag = "3")]
    pub(super) tallies: Tallies,
    #[prost(message, required, tag = "4")]
    pub(super) times: Histograms,
}

impl GridColumns {
    /// Adds the rows whose keys are wanted, and interns the names of their keys in `ids`. The
    /// columns must have passed [`Self::is_valid`].
    pub(super) fn add_to<const N: usize>(
        &self,
        grid: &mut Grid<N>,
        ids: &mut Names,
        is_wanted: impl Fn([&str; N]) -> bool,
    ) {
        // Names are interned on their first use, so that unwanted rows add none.
        let mut names: Vec<(&str, Option<u32>)> =
            self.names.iter().map(|name| (name, None)).collect();
        let (keys, _) = self.keys.as_chunks::<N>();
        for (index, (key, times)) in keys.iter().zip(self.times.rows()).enumerate() {
            if !is_wanted(key.map(|position| names[position as usize].0)) {
                continue;
            }

            let key_ids = key.map(|position| {
                let (name, id) = &mut names[position as usize];
                *id.get_or_insert_with(|| ids.intern(name))
            });
            let row = grid.row(key_ids);
            row.tally.merge(&self.tallies.row(index));
            times.add_to(&mut row.times);
        }
    }

    /// Returns the key and the tally of each row. The columns must have passed [`Self::is_valid`].
    pub(super) fn tally_rows<const N: usize>(&self) -> impl Iterator<Item = ([&str; N], Tally)> {
        let names: Vec<&str> = self.names.iter().collect();
        let (keys, _) = self.keys.as_chunks::<N>();
        keys.iter().enumerate().map(move |(row, key)| {
            let key = key.map(|position| names[position as usize]);
            (key, self.tallies.row(row))
        })
    }

    /// True if the columns fit together, for keys of `N` names.
    pub(super) fn is_valid<const N: usize>(&self) -> bool {
        self.names.is_valid()
            && self.keys.len().is_multiple_of(N)
            && self.names.has_positions(&self.keys)
            && self.times.is_valid(self.keys.len() / N)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The stored tallies for 3 requests, of which 1 has failed.
    const RELEASED: [u8; 6] = [0x0a, 1, 3, 0x3a, 1, 1];

    #[test]
    fn tallies_keep_their_format_and_omit_empty_columns() {
        let encode = |tally: Tally| {
            let mut tallies = Tallies::default();
            tallies.push(&tally);
            tallies.finish();
            tallies.encode_to_vec()
        };
        let tally = Tally {
            requests: 3,
            failed: 1,
            ..Tally::default()
        };
        assert_eq!(Tallies::decode(&RELEASED[..]).unwrap().row(0), tally);
        assert_eq!(encode(tally), RELEASED);
        assert_eq!(
            encode(Tally { cost: 9, ..tally }),
            [&RELEASED[..], &[0x42, 1, 9][..]].concat()
        );
    }
}
