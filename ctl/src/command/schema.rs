//! `gwctl schema`: API schemas, and the JSON Schema of the config.

use clap::Subcommand;
use model::Kind;

use crate::{command::files, failure::Failure, global::Global, output};

/// Generated from the config types by `cargo xtask generate`.
const CONFIG: &str = include_str!("../../config.schema.json");

/// Commands for schemas.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Store a description of an API, or replace it. All nodes get it.
    #[command(before_help = "\
Examples:
  gwctl schema set shop -f openapi.yaml
  gwctl schema set greeter -f protos/")]
    Set(files::Set),
    /// List all descriptions of APIs.
    List,
    /// Delete a description that no policy refers to.
    Delete(files::Delete),
    /// Print the JSON Schema of the configuration document, with which editors complete and check
    /// it.
    #[command(before_help = "\
Examples:
  gwctl schema config")]
    Config,
}

impl Command {
    /// Runs the command.
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        match self {
            Self::Set(set) => set.run(global, Kind::Schema, is_schema_file).await,
            Self::List => files::show_all(global, Kind::Schema).await,
            Self::Delete(delete) => delete.run(global, Kind::Schema).await,
            Self::Config => output::write(CONFIG),
        }
    }
}

/// True if the file name indicates an API schema.
fn is_schema_file(name: &str) -> bool {
    [".yaml", ".yml", ".json", ".proto"].iter().any(|ending| name.ends_with(ending))
}
