//! `gwctl maintenance`: answers the requests for a host or a route with 503.

use std::time::Duration;

use base::clock::Timestamp;
use clap::{Args, Subcommand};
use model::{
    Name,
    api::{
        ListSwitches, ListedMaintenance, MaintenanceRequest, NamedSwitch, StartMaintenance,
        StopMaintenance, StopMaintenanceRequest,
    },
    check::maintenance_page,
    duration,
};

use super::send;
use crate::{
    error::CommandError,
    global::Global,
    input,
    output::{
        self,
        table::{Columns, join_items, optional},
        time::format_time,
    },
};

/// Commands for maintenances.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Answer a host or a route with 503. For a running maintenance, replace all its options.
    #[command(before_help = "\
Examples:
  gwctl maintenance start --host api.example --except 10.0.0.0/8 --page sorry.html
  gwctl maintenance start --route orders --retry-after 10m -m migration")]
    Start {
        #[command(flatten)]
        subject: Subject,
        /// Serve the clients at this address or in this network as usual. Repeat it for several.
        #[arg(long, value_name = "NETWORK", value_delimiter = ',')]
        except: Vec<String>,
        /// HTML file for browsers, of at most 256 KiB. The default is a built-in page.
        #[arg(long, value_name = "FILE|-")]
        page: Option<String>,
        /// Time after which clients should try again, from 1s to 7d. The default is 1m.
        #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
        retry_after: Option<Duration>,
        /// Reason, which is kept in the list and in the audit log. Clients don't see it.
        #[arg(short, long, value_name = "TEXT")]
        message: Option<String>,
    },
    /// Serve a host or a route again.
    #[command(before_help = "\
Examples:
  gwctl maintenance stop --host api.example
  gwctl maintenance stop --route pay.cards --team pay")]
    Stop {
        #[command(flatten)]
        subject: Subject,
        /// Reason, which is kept in the audit log.
        #[arg(short, long, value_name = "TEXT")]
        message: Option<String>,
    },
    /// List the hosts and routes in maintenance.
    List,
}

/// The requests of a maintenance.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub(crate) struct Subject {
    /// A host, or a wildcard such as `*.example`. For a team, only its own routes on that host.
    #[arg(long, value_name = "HOST")]
    host: Option<String>,
    /// Name of a route.
    #[arg(long, value_name = "NAME")]
    route: Option<Name>,
}

impl Command {
    /// Runs the command.
    pub(crate) async fn run(self, global: &Global) -> Result<(), CommandError> {
        match self {
            Self::Start {
                subject: Subject { host, route },
                except,
                page,
                retry_after,
                message,
            } => {
                let request = MaintenanceRequest {
                    host,
                    route,
                    except,
                    page: page.as_deref().map(read_page).transpose()?,
                    retry_after,
                };
                let operation = StartMaintenance {};
                send(global, &operation, &request, message, describe_start).await
            }
            Self::Stop {
                subject: Subject { host, route },
                message,
            } => {
                let request = StopMaintenanceRequest { host, route };
                let operation = StopMaintenance {};
                send(global, &operation, &request, message, describe_stop).await
            }
            Self::List => {
                let list = global.client()?.call(&ListSwitches {}).await?;
                output::print_list(global.output, &list.maintenances, table)
            }
        }
    }
}

/// Reads and checks a page. The node would refuse a huge one without naming the limit of pages.
fn read_page(path: &str) -> Result<String, CommandError> {
    let page = input::read(path)?;
    maintenance_page(&page).map_err(|error| CommandError::refused(format!("{path}: {error}")))?;
    Ok(page)
}

fn describe_start(NamedSwitch { name, was_on }: &NamedSwitch) -> String {
    if *was_on {
        format!("{name} was in maintenance already, and now has only these options")
    } else {
        format!("{name} is in maintenance")
    }
}

fn describe_stop(NamedSwitch { name, was_on }: &NamedSwitch) -> String {
    if *was_on {
        format!("the maintenance of {name} has ended")
    } else {
        format!("{name} was not in maintenance, so nothing was changed")
    }
}

/// Formats the maintenances as a table.
fn table(items: &[ListedMaintenance]) -> String {
    let now_ms = Timestamp::now().as_millis();
    Columns::new(items)
        .column("HOST", |item| optional(item.host.as_ref()))
        .column("ROUTE", |item| optional(item.route.as_ref()))
        .column("TEAM", |item| optional(item.team.as_ref()))
        .column("EXCEPT", |item| join_items(item.except.iter().cloned()))
        .column("SINCE", |item| format_time(item.since_ms, now_ms))
        .column("BY", |item| &item.by)
        .column("MESSAGE", |item| &item.reason)
        .text()
}
