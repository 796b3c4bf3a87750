//! `gwctl usage --month`: the admitted requests of all consumers, for billing.

use std::collections::BTreeSet;

use base::clock;
use clap::ValueEnum;
use jiff::{Timestamp, ToSpan, civil::Date, tz::TimeZone};
use model::{
    Name,
    api::{AdmittedReport, ConsumerRequests, Crash, GetAdmittedRequests, TrafficPeriod},
};

use crate::{
    client::{Client, NodeNames},
    error::CommandError,
    global::Global,
    output::{self, Format, csv, number::count, table::Table},
    text::join,
};

/// The headings of the counts before the labels.
const COUNT_HEADINGS: [&str; 3] = ["admitted", "refused", "failed"];

/// A column by which the requests of each consumer are split.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(super) enum Split {
    Group,
    Route,
}

impl Split {
    fn name(self) -> &'static str {
        match self {
            Self::Group => "group",
            Self::Route => "route",
        }
    }

    fn cell(self, item: &ConsumerRequests) -> String {
        let value = match self {
            Self::Group => &item.group,
            Self::Route => &item.route,
        };
        value.clone().unwrap_or_default()
    }
}

/// The columns that differ between bills. `abandoned` is the last one, so that scripts find the
/// others where version 0.4.0 has them.
struct Layout<'r> {
    splits: BTreeSet<Split>,
    /// The names of the labels that any consumer has.
    labels: BTreeSet<&'r str>,
}

impl<'r> Layout<'r> {
    fn new(report: &'r AdmittedReport, by: &[Split]) -> Self {
        let labels = report.items.iter().flat_map(|item| item.labels.keys());
        Self {
            splits: by.iter().copied().collect(),
            labels: labels.map(String::as_str).collect(),
        }
    }

    fn headings(&self, label_prefix: &str) -> Vec<String> {
        let mut headings = vec!["consumer".to_owned()];
        headings.extend(self.splits.iter().map(|split| split.name().to_owned()));
        headings.extend(COUNT_HEADINGS.map(str::to_owned));
        headings.extend(
            self.labels
                .iter()
                .map(|name| format!("{label_prefix}{name}")),
        );
        headings.push("abandoned".to_owned());
        headings
    }

    fn cells(&self, item: &ConsumerRequests, format_number: fn(u64) -> String) -> Vec<String> {
        let mut cells = vec![item.consumer.clone()];
        cells.extend(self.splits.iter().map(|split| split.cell(item)));
        cells.extend([item.admitted, item.refused, item.failed].map(format_number));
        for name in &self.labels {
            cells.push(item.labels.get(*name).cloned().unwrap_or_default());
        }
        cells.push(format_number(item.abandoned));
        cells
    }
}

/// A calendar month in UTC, because the nodes store the statistics of days in UTC.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Month {
    /// Such as `2026-11`.
    name: String,
    from_s: u64,
    to_s: u64,
}

impl Month {
    /// Parses `2026-11`, or `last` for the previous month.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let first_day = match text {
            "last" => Timestamp::now()
                .to_zoned_datetime(TimeZone::UTC)
                .date()
                .first_of_month()
                .checked_sub(1.month()),
            _ => format!("{text}-01").parse::<Date>(),
        };
        first_day
            .ok()
            .and_then(Self::from_first_day)
            .ok_or_else(|| format!("{text:?} is not a month: write 2026-11 or last"))
    }

    fn from_first_day(day: Date) -> Option<Self> {
        let next_month = day.checked_add(1.month()).ok()?;
        Some(Self {
            name: day.strftime("%Y-%m").to_string(),
            from_s: start_of_day_s(day)?,
            to_s: start_of_day_s(next_month)?,
        })
    }

    /// Prints the report. Fails with the exit code for findings if requests may be missing.
    pub(super) async fn run(
        &self,
        global: &Global,
        client: &Client,
        consumer: Option<Name>,
        by: &[Split],
    ) -> Result<(), CommandError> {
        let period = TrafficPeriod {
            since: None,
            from_s: Some(self.from_s),
            to_s: Some(self.to_s),
        };
        let consumer = consumer.as_ref().map(Name::to_string);
        let request = GetAdmittedRequests {
            period,
            consumer,
            by: (!by.is_empty()).then(|| join(by.iter().map(|split| split.name()), ",")),
        };
        let (report, names) = client.with_node_names(client.call(&request)).await?;
        output::print(global.output, &report, |report| match global.output {
            Format::Csv => self.csv(report, by),
            _ => self.table(report, by),
        })?;

        if let Some(from_s) = report.from_s
            && from_s > self.from_s
        {
            let start = format_utc(from_s);
            output::note(&format!("Note: the statistics begin at {start}."));
        }
        if clock::Timestamp::now().as_secs() < self.to_s {
            output::note(&format!("Note: {} has not ended yet.", self.name));
        }

        let names = names.with_former(&report.former);
        let gaps = describe_gaps(&report, &names);
        for gap in &gaps {
            output::note(&format!("Warning: {gap}"));
        }
        if gaps.is_empty() {
            Ok(())
        } else {
            Err(CommandError::found())
        }
    }

    fn table(&self, report: &AdmittedReport, by: &[Split]) -> String {
        let layout = Layout::new(report, by);
        let headings: Vec<String> = layout
            .headings("")
            .iter()
            .map(|heading| heading.to_uppercase())
            .collect();
        let head: Vec<&str> = headings.iter().map(String::as_str).collect();

        let first_count = 1 + layout.splits.len();
        let counts = first_count..first_count + COUNT_HEADINGS.len();
        let mut table = Table::new(&head).with_numbers(counts);
        let mut admitted = 0_u64;
        for item in &report.items {
            table.row(layout.cells(item, count));
            admitted = admitted.saturating_add(item.admitted);
        }
        format!(
            "{}Admitted in {} (UTC): {}\n",
            table.text(),
            self.name,
            count(admitted)
        )
    }

    fn csv(&self, report: &AdmittedReport, by: &[Split]) -> String {
        let layout = Layout::new(report, by);
        let mut head = layout.headings("label:");
        head.insert(0, "month".to_owned());

        let rows = report.items.iter().map(|item| {
            let mut row = layout.cells(item, |number| number.to_string());
            row.insert(0, self.name.clone());
            row
        });
        csv::text([head].into_iter().chain(rows))
    }
}

/// Returns the start of a day (UTC) in seconds since the Unix epoch.
fn start_of_day_s(day: Date) -> Option<u64> {
    let midnight = day.to_zoned_datetime(TimeZone::UTC).ok()?;
    u64::try_from(midnight.timestamp().as_second()).ok()
}

/// Formats Unix seconds as `2026-11-30 23:59 UTC`.
fn format_utc(at_s: u64) -> String {
    match i64::try_from(at_s).map(Timestamp::from_second) {
        Ok(Ok(time)) => time.strftime("%Y-%m-%d %H:%M UTC").to_string(),
        _ => at_s.to_string(),
    }
}

/// Returns the start of a sentence that says which node has crashed, and when.
pub(super) fn describe_crash(crash: &Crash, names: &NodeNames) -> String {
    let node = names.name(crash.node_id);
    let [from, to] = [crash.from_s, crash.to_s].map(format_utc);
    if from == to {
        format!("node {node} crashed or was killed at {to}")
    } else {
        format!("node {node} crashed or was killed between {from} and {to}")
    }
}

/// Returns a sentence for each reason why requests may be missing.
fn describe_gaps(report: &AdmittedReport, names: &NodeNames) -> Vec<String> {
    let mut gaps = Vec::new();
    if report.from_s.is_none() {
        gaps.push("no node has statistics for this month".to_owned());
    }
    for node in report.silent.iter().map(|id| names.name(*id)) {
        gaps.push(format!(
            "node {node} did not respond, so some of its requests may be missing"
        ));
    }
    let lost_from_s = |id| {
        let lost = report.lost.iter().find(|lost| lost.node_id == id)?;
        Some(lost.from_s)
    };
    for id in &report.left {
        let node = names.name(*id);
        let missing = match lost_from_s(*id) {
            Some(from_s) => format!("its requests since {}", format_utc(from_s)),
            None => "some of its requests".to_owned(),
        };
        gaps.push(format!(
            "node {node} has left the cluster, and {missing} may be missing"
        ));
    }
    for crash in &report.crashes {
        let missing = match lost_from_s(crash.node_id) {
            Some(from_s) if from_s <= crash.to_s => "the requests after its last copy",
            _ => "the requests of its last minute",
        };
        let crash = describe_crash(crash, names);
        gaps.push(format!("{crash}, so {missing} may be missing"));
    }
    for gap in &report.restores {
        let [from, to] = [gap.from_s, gap.to_s].map(format_utc);
        gaps.push(format!(
            "a backup was restored, so the requests between {from} and {to} are missing"
        ));
    }
    if report.incomplete {
        gaps.push(
            "requests are missing: the statistics of a node are damaged or too large".to_owned(),
        );
    }
    if report.unassigned > 0 {
        let requests = count(report.unassigned);
        gaps.push(format!(
            "{requests} requests are missing: an earlier version had too many pairs of route and \
             consumer"
        ));
    }
    gaps
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_month_has_whole_days_in_utc() {
        let month = Month::parse("2026-12").unwrap();
        assert_eq!((month.from_s, month.to_s), (1_796_083_200, 1_798_761_600));
        assert!(Month::parse("last").unwrap().to_s <= clock::Timestamp::now().as_secs());
        for wrong in ["2026-13", "2026-12-01", "1969-12", "9999-12", "november"] {
            assert!(Month::parse(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn an_incomplete_bill_has_a_gap() {
        let report = json!({"from_s": 1, "to_s": 900, "items": [], "incomplete": true});
        let report: AdmittedReport = serde_json::from_value(report).unwrap();
        assert!(describe_gaps(&report, &NodeNames::default())[0].contains("damaged"));
    }

    #[test]
    fn a_crash_is_a_gap_with_its_node_and_time() {
        let report: AdmittedReport = serde_json::from_value(json!({
            "from_s": 1,
            "to_s": 900,
            "items": [],
            "crashes": [
                {"node_id": 2, "from_s": 60, "to_s": 70},
                {"node_id": 3, "from_s": 60, "to_s": 600},
            ],
        }))
        .unwrap();
        let gaps = describe_gaps(&report, &NodeNames::default());
        assert!(gaps[0].starts_with("node 2 crashed or was killed at 1970-01-01 00:01 UTC, so"));
        assert!(gaps[1].contains("between 1970-01-01 00:01 UTC and 1970-01-01 00:10 UTC"));
    }

    #[test]
    fn the_gap_of_a_lost_node_begins_with_its_last_copy() {
        let report: AdmittedReport = serde_json::from_value(json!({
            "from_s": 1,
            "to_s": 900,
            "items": [],
            "left": [2],
            "lost": [{"node_id": 2, "from_s": 120}],
            "crashes": [
                {"node_id": 2, "from_s": 60, "to_s": 70},
                {"node_id": 2, "from_s": 600, "to_s": 700},
            ],
        }))
        .unwrap();
        let gaps = describe_gaps(&report, &NodeNames::default());
        assert!(gaps[0].contains("its requests since 1970-01-01 00:02 UTC"));
        assert!(gaps[1].contains("its last minute"));
        assert!(gaps[2].contains("after its last copy"));
    }

    #[test]
    fn a_bill_has_the_labels_and_names_missing_nodes() {
        let report: AdmittedReport = serde_json::from_value(json!({
            "from_s": 1,
            "to_s": 2,
            "silent": [3],
            "items": [
                {
                    "consumer": "acme",
                    "labels": {"customer": "4711"},
                    "admitted": 3_000,
                    "refused": 6,
                    "failed": 1,
                },
                {"consumer": "idle", "admitted": 0, "refused": 0, "failed": 0},
            ],
        }))
        .unwrap();
        let csv = Month::parse("2026-11").unwrap().csv(&report, &[]);
        let head = "month,consumer,admitted,refused,failed,label:customer,abandoned";
        assert_eq!(
            csv,
            format!("{head}\n2026-11,acme,3000,6,1,4711,0\n2026-11,idle,0,0,0,,0\n")
        );
        assert!(
            describe_gaps(&report, &NodeNames::default())[0].starts_with("node 3 did not respond")
        );
    }

    #[test]
    fn a_split_bill_has_its_columns_and_names_the_gap_of_a_restore() {
        let report: AdmittedReport = serde_json::from_value(json!({
            "from_s": 1,
            "to_s": 900,
            "restores": [{"from_s": 60, "to_s": 600}],
            "items": [{
                "consumer": "c-1",
                "labels": {"id": "C-1", "note": "=1+1"},
                "group": "eu+paid",
                "route": "orders",
                "admitted": 4,
                "refused": 3,
                "failed": 2,
                "abandoned": 1,
            }],
        }))
        .unwrap();
        let month = Month::parse("2026-11").unwrap();
        assert_eq!(
            month.csv(&report, &[Split::Route, Split::Group]),
            "month,consumer,group,route,admitted,refused,failed,label:id,label:note,abandoned\n\
             2026-11,c-1,eu+paid,orders,4,3,2,C-1,'=1+1,1\n"
        );
        let table = month.table(&report, &[Split::Route]);
        assert!(table.contains("orders") && !table.contains("paid"));

        let gaps = describe_gaps(&report, &NodeNames::default());
        assert!(gaps[0].contains("between 1970-01-01 00:01 UTC and 1970-01-01 00:10 UTC"));
    }
}
