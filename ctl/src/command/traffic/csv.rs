//! Formats the rows of `gwctl traffic` as CSV.

use model::api::{TrafficReport, TrafficRow};

use super::format::{columns, headings};
use crate::output::{csv, table::optional};

/// The heading of a column in CSV and in the table, and the function that returns its cell in a
/// row.
type Column = (&'static str, &'static str, fn(&TrafficRow) -> String);

const COLUMNS: [Column; 11] = [
    ("requests", "REQUESTS", |row| row.requests.to_string()),
    ("requests", "REQUESTS (APPROXIMATE)", |row| {
        row.requests.to_string()
    }),
    ("client_errors", "4XX", |row| optional(row.client_errors)),
    ("errors", "ERRORS", |row| optional(row.errors)),
    ("refused", "REFUSED", |row| optional(row.refused)),
    ("bytes", "BYTES", |row| optional(row.bytes)),
    ("average_ms", "AVERAGE", |row| optional(row.average_ms)),
    ("p50_ms", "P50", |row| optional(row.ms.map(|ms| ms.p50))),
    ("p95_ms", "P95", |row| optional(row.ms.map(|ms| ms.p95))),
    ("p99_ms", "P99", |row| optional(row.ms.map(|ms| ms.p99))),
    ("cost", "COST", |row| row.cost.to_string()),
];

/// Formats the rows. Each grouping has only the columns that its table has.
pub(super) fn report(report: &TrafficReport) -> String {
    let shown = columns(report);
    let own = || {
        COLUMNS
            .iter()
            .filter(|(_, heading, _)| shown.contains(heading))
    };
    let mut head: Vec<String> = headings(&report.by)
        .iter()
        .map(|key| key.to_lowercase())
        .collect();
    head.extend(own().map(|(heading, ..)| (*heading).to_owned()));

    let cells = |row: &TrafficRow| -> Vec<String> {
        row.keys
            .iter()
            .cloned()
            .chain(own().map(|(.., cell)| cell(row)))
            .collect()
    };
    csv::text([head].into_iter().chain(report.rows.iter().map(cells)))
}
