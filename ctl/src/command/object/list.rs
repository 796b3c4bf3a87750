//! The command `list`, which lets the node filter and sort.

use std::{net::IpAddr, time::Duration};

use clap::Args;
use model::{
    Kind,
    api::{GetCluster, ListObjects, MemberStatus, Object, TrafficRow},
    duration,
    suggest::unknown_name,
};

use super::{Listing, Spec, list_with};
use crate::{
    client::Client,
    command::traffic::format::cell,
    error::CommandError,
    global::Global,
    output::{
        self,
        table::{Columns, Table, omitted_rows},
    },
};

/// The maximum number of objects in a sorted list, which has only one page.
const SORTED_ITEMS_MAX: usize = 10_000;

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
    pub(super) async fn run<S: Spec>(
        self,
        global: &Global,
        client: &Client,
    ) -> Result<(), CommandError> {
        let mut list = ListObjects {
            q: self.filter.clone(),
            sort: self.sort,
            traffic: self.traffic,
            ..ListObjects::new(S::KIND)
        };
        let mut omitted = 0;
        let Listing { items, silent } = if list.sort.is_some() {
            list.limit = Some(SORTED_ITEMS_MAX);
            let page = client.call(&list).await?;
            omitted = page.total.saturating_sub(page.items.len());
            Listing {
                items: page.items,
                silent: page.silent.into_iter().collect(),
            }
        } else {
            list_with(client, list).await?
        };
        if items.is_empty() {
            check_fields(S::KIND, self.filter.as_deref().unwrap_or_default())?;
        }

        let status = match S::KIND {
            Kind::FloatingIp => Some(client.call(&GetCluster {}).await?),
            _ => None,
        };
        output::print_list(global.output, &items, |items| {
            match (&status, self.traffic) {
                (Some(status), _) => table_with_holders(items, &status.members),
                (None, Some(_)) => table_with_traffic::<S>(items),
                (None, None) => super::table::<S>(items),
            }
        })?;

        output::note_lines(&omitted_rows(omitted));
        if silent.is_empty() {
            return Ok(());
        }

        let names = client.node_names().await;
        for id in silent {
            let node = names.name(id);
            output::note(&format!(
                "node {node}: no response, so its requests are missing here"
            ));
        }
        Ok(())
    }
}

/// Fails if a word of the filter names an unknown field. The node searches for such a word as plain
/// text, which can be intended: `CN=api` may be part of an alias. So call this only if nothing
/// matched.
pub(crate) fn check_fields(kind: Kind, filter: &str) -> Result<(), CommandError> {
    let fields = ListObjects::fields(kind);
    for word in filter.split_whitespace() {
        let Some((field, value)) = word.split_once([':', '=', '<', '>']) else {
            continue;
        };
        let is_name =
            !field.is_empty() && field.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        let is_address =
            word.contains("://") || (word.contains(':') && value.parse::<u16>().is_ok());
        if is_name && !is_address && !fields.contains(&field) {
            return Err(CommandError::not_found(unknown_name(
                "field",
                field,
                fields.iter().copied(),
            ))
            .hint(format!("the fields are {}", fields.join(", "))));
        }
    }
    Ok(())
}

/// Formats floating IPs with the members that hold them.
fn table_with_holders(items: &[Object], members: &[MemberStatus]) -> String {
    Columns::new(items)
        .column("NAME", |item| &item.name)
        .column("IP", |item| item.spec["ip"].as_str().unwrap_or_default())
        .column("HOLDER", |item| format_holders(item, members))
        .text()
}

fn format_holders(floating_ip: &Object, members: &[MemberStatus]) -> String {
    let text = floating_ip.spec["ip"].as_str().unwrap_or_default();
    let Ok(ip) = text.parse::<IpAddr>() else {
        return String::new();
    };
    let holders: Vec<&str> = members
        .iter()
        .filter(|member| member.floating_ips.contains(&ip))
        .map(|member| member.name.as_str())
        .collect();
    holders.join(",")
}

fn table_with_traffic<S: Spec>(items: &[Object]) -> String {
    let latency = if S::KIND == Kind::Route {
        "P99"
    } else {
        "AVERAGE"
    };
    let columns = ["REQUESTS", "4XX", "ERRORS", latency, "LAST"];
    let mut table = Table::new(&[&["NAME"][..], &columns[..], S::COLUMNS].concat())
        .with_optional(S::OPTIONAL_COLUMNS);

    let no_traffic = TrafficRow::default();
    for item in items {
        let traffic = columns
            .iter()
            .map(|column| cell(item.traffic.as_ref().unwrap_or(&no_traffic), column));
        let mut cells = super::row::<S>(item);
        // The traffic columns go between the name and the other cells.
        let rest = cells.split_off(1);
        table.row(cells.into_iter().chain(traffic).chain(rest));
    }
    table.text()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_field_is_an_error_but_an_address_is_not() {
        let error = check_fields(Kind::Route, "shop polcy:keys").unwrap_err();
        assert_eq!(error.text, "there is no field polcy: did you mean policy?");
        assert!(error.hint.unwrap().contains("host, path, upstream"));
        assert!(check_fields(Kind::Upstream, "erors>1").is_err());

        for filter in [
            "",
            "policy:keys errors>1",
            "orders:8080",
            "https://a.example",
            "/a:b",
            "[::1]:80",
        ] {
            assert_eq!(check_fields(Kind::Route, filter), Ok(()), "{filter}");
        }
    }
}
