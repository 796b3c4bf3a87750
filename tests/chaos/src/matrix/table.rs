//! Formats the results of the matrix as a Markdown table.

use super::Row;
use crate::{fault::Fault, metrics::Metric};

/// A fault that can't run here, and the reason.
pub type SkippedFault = (&'static Fault, &'static str);

/// Returns a table with a row for each fault: the number of passed runs, median and worst value of
/// each metric, limits, and the verdict. Faults that were not run follow at the end.
pub fn table(rows: &[Row], not_run: &[SkippedFault]) -> String {
    let mut table =
        "| fault | passed | median (worst) | limits | |\n|---|---|---|---|---|\n".to_owned();
    for row in rows {
        let passed = row
            .runs
            .iter()
            .filter(|run| run.problems.is_empty())
            .count();
        let metrics: Vec<String> = Metric::ALL
            .iter()
            .filter_map(|metric| cell(row, *metric))
            .collect();
        let limits = row
            .fault
            .limits
            .iter()
            .map(|(metric, limit)| format!("{} ≤ {limit}", metric.name()));
        let limits: Vec<String> = limits.collect();
        let verdict = if passed == row.runs.len() {
            "ok"
        } else {
            "**FAILED**"
        };
        table.push_str(&format!(
            "| {} | {passed} of {} | {} | {} | {verdict} |\n",
            row.fault.name,
            row.runs.len(),
            metrics.join("; "),
            limits.join("; ")
        ));
    }

    for (fault, why) in not_run {
        table.push_str(&format!("| {} | not run: {why} | | | |\n", fault.name));
    }
    table
}

/// Returns the median and the worst value of a metric, or `None` if it was never measured.
fn cell(row: &Row, metric: Metric) -> Option<String> {
    let mut values: Vec<f64> = row
        .runs
        .iter()
        .filter_map(|run| run.metrics.0.get(&metric).copied())
        .collect();
    values.sort_by(f64::total_cmp);

    let median = values.get(values.len() / 2)?;
    let worst = values.last()?;
    let text = |value: &f64| match metric {
        Metric::Failed
        | Metric::Lost
        | Metric::Elections
        | Metric::Repeated
        | Metric::WriteP99
        | Metric::Revoked => {
            format!("{value:.0}")
        }
        _ => format!("{value:.2}"),
    };
    Some(format!(
        "{} {} ({})",
        metric.name(),
        text(median),
        text(worst)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{fault, matrix::Run};

    #[test]
    fn a_row_has_passed_runs_median_and_worst_value() {
        let mut faults = fault::all();
        let [fault, other] = [(); 2].map(|()| faults.next().expect("there are several"));
        let mut runs = vec![Run::default(); 3];
        for (run, value) in runs.iter_mut().zip([1.0, 3.0, 2.0]) {
            run.metrics.add(Metric::CaughtUp, value);
        }

        let rows = [Row {
            fault,
            runs: runs.clone(),
        }];
        let text = table(&rows, &[(other, "a reason")]);
        assert!(
            text.contains("| 3 of 3 | caught up, s 2.00 (3.00) |"),
            "{text}"
        );
        assert!(
            text.contains("| ok |") && text.ends_with(" | not run: a reason | | | |\n"),
            "{text}"
        );
        runs[0].problems.push("all".into());
        assert!(table(&[Row { fault, runs }], &[]).contains("| 2 of 3 |"));
    }
}
