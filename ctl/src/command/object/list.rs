//! The command `list`, which lets the node filter and sort.

use std::time::Duration;

use clap::Args;
use model::{
    api::{ListObjects, Object, TrafficRow},
    duration,
};

use super::{Spec, list_with};
use crate::{
    client::Client,
    command::traffic::format::cell,
    failure::Failure,
    global::Global,
    output::{
        self,
        table::{Table, omitted_rows},
    },
};

/// The options of `list`.
#[derive(Debug, Args)]
pub(crate) struct List {
    /// Show only objects that contain all these words. A word can name a field, such as `host:api`,
    /// `upstream=orders` or `errors>1`.
    #[arg(short = 'q', long, value_name = "WORDS")]
    filter: Option<String>,
    /// Sort by this field, such as `host`. A leading `-` sorts in descending order, such as
    /// `-errors`.
    #[arg(long, value_name = "FIELD", allow_hyphen_values = true)]
    sort: Option<String>,
    /// For routes and consumers: add traffic statistics for this recent period, such as `1h`.
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    traffic: Option<Duration>,
}

impl List {
    /// Runs the command.
    pub(super) async fn run<S: Spec>(self, global: &Global, client: &Client) -> Result<(), Failure> {
        let list = ListObjects {
            q: self.filter,
            sort: self.sort,
            traffic: self.traffic,
            ..ListObjects::new(S::KIND)
        };
        let (items, omitted, silent) = if list.sort.is_some() {
            // A sorted list has only one page.
            let page = client.call(&ListObjects { limit: Some(10_000), ..list }).await?;
            let omitted = page.total.saturating_sub(page.items.len());
            (page.items, omitted, page.silent.into_iter().collect())
        } else {
            let (items, silent) = list_with(client, list).await?;
            (items, 0, silent)
        };
        output::print_list(global.output, &items, |items| match self.traffic {
            Some(_) => table_with_traffic::<S>(items),
            None => super::table::<S>(items),
        })?;
        omitted_rows(omitted).lines().for_each(output::note);
        for id in silent {
            let node = client.node_names().await.name(id);
            output::note(&format!("node {node}: no response, so its requests are missing here"));
        }
        Ok(())
    }
}

fn table_with_traffic<S: Spec>(items: &[Object]) -> String {
    let time = if S::KIND == model::Kind::Route { "P99" } else { "AVERAGE" };
    let columns = ["REQUESTS", "4XX", "ERRORS", time, "LAST"];
    let mut table =
        Table::new(&[&["NAME"][..], &columns[..], S::COLUMNS].concat()).with_optional(S::OPTIONAL_COLUMNS);
    let unused = TrafficRow::default();
    for item in items {
        let traffic = columns.iter().map(|column| cell(item.traffic.as_ref().unwrap_or(&unused), column));
        let mut cells = super::row::<S>(item);
        let rest = cells.split_off(1);
        table.row(cells.into_iter().chain(traffic).chain(rest));
    }
    table.text()
}
