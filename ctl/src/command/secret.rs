//! `gwctl secret`: stores secrets, and lists their names.

use std::path::Path;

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
        object::{delete, list},
        write::{Wait, report},
    },
    failure::Failure,
    global::Global,
    input::{parse_name, secret},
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
                let put = PutObject {
                    kind: Kind::Secret,
                    name: parse_name(&name)?,
                };
                let value = read_value(&name, &file)?;
                let spec = ObjectSpec(json!({"value": value}));
                let call = Call::new(&put, &spec, &wait.parameters(global));
                let applied = client.send(call).await?;
                report(global, &applied).await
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
            Self::Delete { name, wait } => {
                delete(global, &client, Kind::Secret, &name, &wait).await
            }
        }
    }
}

/// Reads the value of a secret. A `file` that does not exist may be the value, so no error repeats
/// it.
fn read_value(name: &str, file: &str) -> Result<String, Failure> {
    if file != "-" && !Path::new(file).exists() {
        return Err(Failure::usage(
            "the argument after the name must be a file, but there is no such file",
        )
        .hint(format!(
            "pass the value on standard input: printf %s \"$VALUE\" | gwctl secret set {name}"
        )));
    }
    secret(file, Form::Text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_in_place_of_the_file_is_not_repeated() {
        let failure = read_value("a", "hush/1").unwrap_err();
        let text = format!("{} {}", failure.text, failure.hint.unwrap());
        assert!(
            !text.contains("hush") && text.contains("standard input"),
            "{text}"
        );
    }
}
