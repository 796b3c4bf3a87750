//! `gwctl schema`: API schemas, and the JSON Schema of the config.

use clap::{Args, Subcommand};
use model::Kind;

use crate::{
    command::files, error::CommandError, global::Global, input::shape::CONFIG_SCHEMA, output,
};

/// Commands for schemas.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Store or replace an API schema. All nodes get it.
    #[command(before_help = "\
Examples:
  gwctl schema set shop -f openapi.yaml
  gwctl schema set shop -f openapi.yaml --dry-run
  gwctl schema set vendor -f vendor.json --skip-unsupported
  gwctl schema set greeter -f protos/")]
    Set(SetSchema),
    /// Show an API schema, or write its files into a folder.
    Get(files::Get),
    /// List all API schemas.
    List,
    /// Delete a schema that no policy refers to.
    Delete(files::Delete),
    /// Print the JSON Schema of the configuration document, with which editors complete and check
    /// it.
    #[command(before_help = "\
Examples:
  gwctl schema config")]
    Config,
}

/// The options of `set`.
#[derive(Debug, Args)]
pub(crate) struct SetSchema {
    #[command(flatten)]
    set: files::Set,
    /// Leave out operations that are not supported, and list them. Their requests are refused.
    #[arg(long)]
    skip_unsupported: bool,
}

impl Command {
    /// Runs the command.
    pub(crate) async fn run(self, global: &Global) -> Result<(), CommandError> {
        match self {
            Self::Set(SetSchema {
                set,
                skip_unsupported,
            }) => {
                let texts = set.read(Kind::Schema)?;
                set.store(global, Kind::Schema, texts, skip_unsupported)
                    .await
            }
            Self::Get(get) => get.run(global, Kind::Schema).await,
            Self::List => files::show_all(global, Kind::Schema).await,
            Self::Delete(delete) => delete.run(global, Kind::Schema).await,
            Self::Config => output::write(CONFIG_SCHEMA),
        }
    }
}
