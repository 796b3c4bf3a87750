//! `gwctl traffic`: statistics of requests, errors and latency.

pub(crate) mod format;

use clap::Args;
use http::Method;
use jiff::{Timestamp, civil::DateTime, tz::TimeZone};
use model::{
    Name,
    api::{ClusterStatus, TrafficComparison, TrafficReport, UnusedRoutes},
};

use crate::{
    client::Call,
    command::encode,
    failure::Failure,
    global::Global,
    output::{self, Format},
};

/// The options of the command.
#[derive(Debug, Args)]
#[command(before_help = "\
Examples:
  gwctl traffic
  gwctl traffic --route orders --by consumer --since 1h
  gwctl traffic --by address
  gwctl traffic --compare 42
  gwctl traffic --unused 90d")]
pub(crate) struct Traffic {
    /// Group requests by `route`, `consumer`, `route,consumer`, `target`, `node`, `status`, `code`,
    /// `label:NAME`, `label:NAME,consumer`, `address` of the client, or `path` if no route matches.
    #[arg(long, default_value = "route", conflicts_with_all = ["compare", "unused"])]
    by: String,
    /// Count only requests of this route.
    #[arg(long, conflicts_with_all = ["compare", "unused"])]
    route: Option<Name>,
    /// Count only requests of this consumer.
    #[arg(long, conflicts_with_all = ["compare", "unused"])]
    consumer: Option<Name>,
    /// Count only requests to the node with this id.
    #[arg(long, value_name = "ID", conflicts_with_all = ["compare", "unused"])]
    node: Option<u64>,
    /// Count only requests that are newer than this, such as `1h` or `90d`.
    #[arg(long, default_value = "5m", value_name = "DURATION", conflicts_with_all = ["compare", "unused"])]
    since: String,
    /// Count the requests from this time on, such as `2026-12-24T14:00`.
    #[arg(long, value_name = "TIME", value_parser = parse_time, conflicts_with_all = ["compare", "unused", "since"])]
    from: Option<i64>,
    /// Count the requests before this time.
    #[arg(long, value_name = "TIME", value_parser = parse_time, conflicts_with_all = ["compare", "unused"])]
    to: Option<i64>,
    /// Number of rows to show, the busiest first.
    #[arg(long, default_value_t = 20, value_name = "NUMBER")]
    limit: usize,
    /// Compare the 10 minutes before and after this revision, and show regressions.
    #[arg(long, value_name = "REVISION")]
    compare: Option<u64>,
    /// Show the routes without a request in this time.
    #[arg(long, value_name = "DURATION", conflicts_with = "compare")]
    unused: Option<String>,
}

/// Parses a local time, or a time with an offset. Returns seconds since the Unix epoch.
fn parse_time(text: &str) -> Result<i64, String> {
    let local = || text.parse::<DateTime>()?.to_zoned(TimeZone::system()).map(|time| time.timestamp());
    let time = text.parse::<Timestamp>().or_else(|_| local());
    let time =
        time.map_err(|_| format!("{text:?} is not a time: write 2026-12-24T14:00 or 2026-12-24T14:00Z"))?;
    Ok(time.as_second())
}

impl Traffic {
    /// Runs the command.
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let client = global.client()?;
        if let Some(revision) = self.compare {
            let call = Call::new(Method::GET, format!("/v1/traffic/compare?revision={revision}"));
            let compared: TrafficComparison = client.json(call).await?;
            return output::print(global.output, &compared, format::comparison);
        }
        if let Some(since) = &self.unused {
            let period_s = model::duration::parse(since).map_err(Failure::usage)?.as_secs();
            let call = Call::new(Method::GET, format!("/v1/traffic/unused?since={}", encode(since)));
            let unused: UnusedRoutes = client.json(call).await?;
            return output::print(global.output, &unused, |unused| format::unused(unused, period_s));
        }
        let mut report: TrafficReport = client.json(Call::new(Method::GET, self.path())).await?;
        if report.by == "node" && global.output == Format::Table {
            let status: ClusterStatus = client.json(Call::new(Method::GET, "/v1/cluster")).await?;
            for key in report.rows.iter_mut().flat_map(|row| &mut row.keys) {
                if let Some(member) = status.members.iter().find(|member| member.id.to_string() == *key) {
                    *key = format!("{} ({key})", member.name);
                }
            }
        }
        output::print(global.output, &report, format::report)
    }

    fn path(&self) -> String {
        let mut path = format!("/v1/traffic?by={}&limit={}", encode(&self.by), self.limit);
        let mut add = |name: &str, value: String| path.push_str(&format!("&{name}={value}"));
        match self.from {
            Some(from_s) => add("from_s", from_s.to_string()),
            None => add("since", encode(&self.since)),
        }
        self.to.into_iter().for_each(|to_s| add("to_s", to_s.to_string()));
        self.route.iter().for_each(|route| add("route", route.to_string()));
        self.consumer.iter().for_each(|consumer| add("consumer", consumer.to_string()));
        self.node.iter().for_each(|node| add("node", node.to_string()));
        path
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_have_an_offset_or_are_local() {
        assert_eq!(parse_time("2026-12-24T14:00Z"), Ok(1_798_120_800));
        assert_eq!(parse_time("2026-12-24T14:00+02:00"), Ok(1_798_113_600));
        assert!(parse_time("2026-12-24T14:00").is_ok());
        assert!(parse_time("2pm").unwrap_err().contains("write 2026-12-24T14:00"));
    }
}
