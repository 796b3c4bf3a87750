//! `gwctl schema`: API schemas, and the JSON Schema of the config.

use std::collections::BTreeMap;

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
  gwctl schema set vendor -f vendor.json --skip-unsupported
  gwctl schema set greeter -f protos/")]
    Set(SetSchema),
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
                let contents = collect_files(&set.files)?;
                files::store(global, Kind::Schema, &set, contents, skip_unsupported).await
            }
            Self::List => files::show_all(global, Kind::Schema).await,
            Self::Delete(delete) => delete.run(global, Kind::Schema).await,
            Self::Config => output::write(CONFIG_SCHEMA),
        }
    }
}

/// Collects the files of an API schema from directories and single files.
fn collect_files(paths: &[String]) -> Result<BTreeMap<String, String>, CommandError> {
    let mut files = BTreeMap::new();
    for path in paths {
        files::add(path, is_schema_file, &mut files)?;
    }
    if files.is_empty() {
        return Err(CommandError::usage(format!(
            "{} has no schema files",
            paths.join(", ")
        )));
    }
    Ok(files)
}

/// True if the file name indicates an API schema.
fn is_schema_file(name: &str) -> bool {
    [".yaml", ".yml", ".json", ".proto"]
        .iter()
        .any(|ending| name.ends_with(ending))
}
