//! `gwctl secret`: stores secrets, and lists their names.

use base::secret::Form;
use clap::Subcommand;
use model::{
    Kind,
    api::{ObjectSpec, PutObject},
};
use serde_json::json;

use crate::{
    client::Call,
    command::{
        Wait,
        changes::report,
        object::{delete, list, parse_name},
        secret,
    },
    failure::Failure,
    global::Global,
    output::{self, table::Columns},
};

/// Commands for secrets.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Store or replace a secret. Its value can't be read back.
    #[command(before_help = "\
Examples:
  gwctl secret set idp-shop < client-secret.txt
  gwctl secret set idp-shop client-secret.txt --wait all")]
    Set {
        /// Name of the secret.
        name: String,
        /// File with the secret, or `-` for standard input. Line breaks at the end are removed.
        #[arg(default_value = "-")]
        file: String,
        #[command(flatten)]
        wait: Wait,
    },
    /// List the names of all secrets.
    List,
    /// Delete a secret that no other object refers to.
    Delete {
        /// Name of the secret.
        name: String,
        #[command(flatten)]
        wait: Wait,
    },
}

impl Command {
    /// Runs the command.
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let client = global.client()?;
        match self {
            Self::Set { name, file, wait } => {
                let put = PutObject { kind: Kind::Secret, name: parse_name(&name)? };
                let value = secret(&file, Form::Text)?;
                let spec = ObjectSpec(json!({"value": value}));
                let applied = client.send(Call::new(&put, &spec, &wait.parameters(global))).await?;
                report(global, &applied)
            }
            Self::List => {
                let items = list(&client, Kind::Secret).await?;
                output::print_list(global.output, &items, |items| {
                    Columns::new(items)
                        .column("NAME", |item| &item.name)
                        .column("CHANGED AT REVISION", |item| item.changed)
                        .text()
                })
            }
            Self::Delete { name, wait } => delete(global, &client, (Kind::Secret, &name), None, &wait).await,
        }
    }
}
