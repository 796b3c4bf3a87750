//! Formats the rows of `gwctl traffic` as CSV.

use model::api::{TrafficReport, TrafficRow};

use super::format::headings;
use crate::output::{csv, table::optional};

/// The heading of a column, and the function that returns its cell in a row.
type Column = (&'static str, fn(&TrafficRow) -> String);

const COLUMNS: [Column; 9] = [
    ("requests", |row| row.requests.to_string()),
    ("client_errors", |row| optional(row.client_errors)),
    ("errors", |row| optional(row.errors)),
    ("refused", |row| optional(row.refused)),
    ("bytes", |row| optional(row.bytes)),
    ("average_ms", |row| optional(row.average_ms)),
    ("p50_ms", |row| optional(row.ms.map(|ms| ms.p50))),
    ("p95_ms", |row| optional(row.ms.map(|ms| ms.p95))),
    ("p99_ms", |row| optional(row.ms.map(|ms| ms.p99))),
];

/// Formats the rows. All groupings have the same columns after their keys, so some may be empty.
pub(super) fn report(report: &TrafficReport) -> String {
    let mut head: Vec<String> = headings(&report.by).iter().map(|key| key.to_lowercase()).collect();
    head.extend(COLUMNS.map(|(heading, _)| heading.to_owned()));
    let cells = |row: &TrafficRow| -> Vec<String> {
        row.keys.iter().cloned().chain(COLUMNS.map(|(_, cell)| cell(row))).collect()
    };
    csv::text([head].into_iter().chain(report.rows.iter().map(cells)))
}
