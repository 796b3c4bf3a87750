//! `gwctl block`: refuses addresses and consumers at once.

use base::clock::Timestamp;
use clap::{Args, Subcommand};
use model::api::{
    AddBlocks, BlockDuration, BlockRequest, DeleteBlocks, ListSwitches, NamedSwitch, SwitchList,
    UnblockRequest,
};
use serde_json::json;

use super::send;
use crate::{
    command::consumer::set_disabled,
    error::CommandError,
    global::Global,
    output::{
        self,
        table::Table,
        time::{format_expiry, format_time},
    },
};

/// Commands for blocks.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Refuse addresses on all routes, and end their open streams. Or block a consumer.
    #[command(before_help = "\
Examples:
  gwctl block add 203.0.113.7 --for 12h -m scraper
  gwctl block add 198.51.100.0/24 2001:db8::/48 --for ever
  gwctl block add --consumer acme")]
    Add {
        #[command(flatten)]
        clients: Clients,
        /// How long the block lasts, such as `12h`, or `ever`. This replaces an earlier duration.
        #[arg(
            long = "for",
            value_name = "DURATION|ever",
            required_unless_present = "consumer"
        )]
        duration: Option<BlockDuration>,
        /// Reason, which is kept in the list and in the audit log.
        #[arg(short, long, value_name = "TEXT")]
        message: Option<String>,
    },
    /// List the blocked addresses and consumers.
    List,
    /// End blocks.
    #[command(before_help = "\
Examples:
  gwctl block delete 203.0.113.7
  gwctl block delete --consumer acme")]
    Delete {
        #[command(flatten)]
        clients: Clients,
        /// Reason, which is kept in the audit log.
        #[arg(short, long, value_name = "TEXT")]
        message: Option<String>,
    },
}

/// The clients whose block begins or ends.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub(crate) struct Clients {
    /// IP addresses, or networks such as `198.51.100.0/24`.
    #[arg(value_name = "ADDRESS|NETWORK")]
    networks: Vec<String>,
    /// Name of a consumer. Its block lasts until it is deleted.
    #[arg(long, value_name = "NAME")]
    consumer: Option<String>,
}

impl Command {
    /// Runs the command.
    pub(crate) async fn run(self, global: &Global) -> Result<(), CommandError> {
        match self {
            Self::Add {
                clients,
                duration,
                message,
            } => {
                // Only a consumer can come without `--for`.
                let duration = duration.unwrap_or(BlockDuration(None));
                Box::pin(add(global, clients, duration, message)).await
            }
            Self::List => {
                let list = global.client()?.call(&ListSwitches {}).await?;
                let blocks = json!({"items": list.blocks, "consumers": list.consumers});
                output::print(global.output, &blocks, |_| table(&list))
            }
            Self::Delete { clients, message } => Box::pin(delete(global, clients, message)).await,
        }
    }
}

async fn add(
    global: &Global,
    clients: Clients,
    duration: BlockDuration,
    message: Option<String>,
) -> Result<(), CommandError> {
    if let Some(consumer) = clients.consumer {
        if duration.0.is_some() {
            let hint = "leave out --for, and end the block with `gwctl block delete --consumer`";
            return Err(CommandError::usage("the block of a consumer has no duration").hint(hint));
        }
        return set_disabled(global, consumer, true, message).await;
    }

    let request = BlockRequest {
        networks: clients.networks,
        duration,
    };
    let describe = |NamedSwitch { name, was_on }: &NamedSwitch| {
        if *was_on {
            format!("{name} was blocked already, and is now blocked for {duration}")
        } else {
            format!("{name} is blocked for {duration}")
        }
    };
    send(global, &AddBlocks {}, &request, message, describe).await
}

async fn delete(
    global: &Global,
    clients: Clients,
    message: Option<String>,
) -> Result<(), CommandError> {
    if let Some(consumer) = clients.consumer {
        return set_disabled(global, consumer, false, message).await;
    }

    let request = UnblockRequest {
        networks: clients.networks,
    };
    let describe = |NamedSwitch { name, was_on }: &NamedSwitch| {
        if *was_on {
            format!("the block of {name} has ended")
        } else {
            format!("{name} had no block, so nothing was changed")
        }
    };
    send(global, &DeleteBlocks {}, &request, message, describe).await
}

/// Formats the blocked networks and consumers as a table.
fn table(list: &SwitchList) -> String {
    let now_ms = Timestamp::now().as_millis();
    let mut table = Table::new(&["CLIENT", "ENDS", "SINCE", "BY", "MESSAGE"]);
    for block in &list.blocks {
        table.row([
            block.network.clone(),
            block.until_ms.map_or("never".to_owned(), format_expiry),
            format_time(block.since_ms, now_ms),
            block.by.clone(),
            block.reason.clone(),
        ]);
    }
    for consumer in &list.consumers {
        table.row([
            format!("consumer {consumer}"),
            "never".to_owned(),
            String::new(),
            String::new(),
            String::new(),
        ]);
    }
    table.text()
}
