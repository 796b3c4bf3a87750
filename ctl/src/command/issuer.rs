//! `gwctl issuer`: the signing keys of token issuers.

use clap::Subcommand;
use model::{
    Kind,
    api::{Object, RotateIssuer, RotateIssuerRequest},
};

use crate::{
    client::Call,
    command::{
        object::list,
        write::{WriteOptions, report},
    },
    error::CommandError,
    global::Global,
    input::parse_name,
    output::{self, table::Table, time::format_date},
};

/// Commands for token issuers.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List the signing keys of all token issuers. The cluster rotates them every 30 days.
    List,
    /// Rotate the signing key of a token issuer. The new key is used after a day, so that all
    /// verifiers have fetched it by then.
    Rotate {
        /// Name of the token-issuer policy.
        policy: String,
        /// Use the new key at once, and refuse all tokens that were signed with earlier keys.
        #[arg(long)]
        now: bool,
        #[command(flatten)]
        write_options: WriteOptions,
    },
}

impl Command {
    /// Runs the command.
    pub(crate) async fn run(self, global: &Global) -> Result<(), CommandError> {
        let client = global.client()?;
        match self {
            Self::List => {
                let items = list(&client, Kind::RotatingKey).await?;
                output::print_list(global.output, &items, format_table)
            }
            Self::Rotate {
                policy,
                now,
                write_options,
            } => {
                let rotate = RotateIssuer {
                    name: parse_name(&policy)?,
                };
                let request = RotateIssuerRequest { now };
                let call = Call::new(&rotate, &request, &write_options.parameters(global));
                let applied = client.send(call).await?;
                report(global, &applied).await
            }
        }
    }
}

fn format_table(keys: &[Object]) -> String {
    let mut table = Table::new(&["POLICY", "KEY", "ALGORITHM", "USED FROM"]);
    // The keys of login sessions rotate too, but belong to no issuer.
    for key in keys.iter().filter(|key| key.spec["algorithm"] != "session") {
        let text = |field: &str| key.spec[field].as_str().unwrap_or_default().to_owned();
        let used_from = key.spec["used_from_s"].as_u64().map(format_date);
        table.row([
            text("policy"),
            key.name.to_string(),
            text("algorithm"),
            used_from.unwrap_or_default(),
        ]);
    }
    table.text()
}
