//! Formats the rows of `gwctl traffic` as CSV.

use model::api::{TrafficReport, TrafficRow};

use super::format::{columns, headings};
use crate::output::{csv, table::optional};

struct Column {
    heading: &'static str,
    /// The heading of the same column in the table.
    table_heading: &'static str,
    cell: fn(&TrafficRow) -> String,
}

const fn column(
    heading: &'static str,
    table_heading: &'static str,
    cell: fn(&TrafficRow) -> String,
) -> Column {
    Column {
        heading,
        table_heading,
        cell,
    }
}

const COLUMNS: [Column; 11] = [
    column("requests", "REQUESTS", |row| row.requests.to_string()),
    column("requests", "REQUESTS (APPROXIMATE)", |row| {
        row.requests.to_string()
    }),
    column("client_errors", "4XX", |row| optional(row.client_errors)),
    column("errors", "ERRORS", |row| optional(row.errors)),
    column("refused", "REFUSED", |row| optional(row.refused)),
    column("bytes", "BYTES", |row| optional(row.bytes)),
    column("average_ms", "AVERAGE", |row| optional(row.average_ms)),
    column("p50_ms", "P50", |row| optional(row.ms.map(|ms| ms.p50))),
    column("p95_ms", "P95", |row| optional(row.ms.map(|ms| ms.p95))),
    column("p99_ms", "P99", |row| optional(row.ms.map(|ms| ms.p99))),
    column("cost", "COST", |row| row.cost.to_string()),
];

/// Formats the rows. Each grouping has only the columns that its table has.
pub(super) fn report(report: &TrafficReport) -> String {
    let in_table = columns(report);
    let shown: Vec<Column> = COLUMNS
        .into_iter()
        .filter(|column| in_table.contains(&column.table_heading))
        .collect();

    let mut head: Vec<String> = headings(&report.by)
        .iter()
        .map(|key| key.to_lowercase())
        .collect();
    head.extend(shown.iter().map(|column| column.heading.to_owned()));

    let mut rows = vec![head];
    for row in &report.rows {
        let mut cells = row.keys.clone();
        cells.extend(shown.iter().map(|column| (column.cell)(row)));
        rows.push(cells);
    }
    csv::text(rows)
}
