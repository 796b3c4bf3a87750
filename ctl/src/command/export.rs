//! `gwctl export`: prints the configuration as a document.

use clap::Args;
use model::{Revision, api::ExportConfig};

use crate::{
    command::team::note_omitted_teams,
    error::CommandError,
    global::Global,
    output::{self, Format},
};

/// The options of the command. The format is YAML, unless `-o json` is set.
#[derive(Debug, Args)]
pub(crate) struct Export {
    /// Print the configuration of this earlier revision.
    #[arg(long, value_name = "REVISION")]
    revision: Option<u64>,
}

impl Export {
    /// Runs the command.
    pub(crate) async fn run(self, global: &Global) -> Result<(), CommandError> {
        let export = ExportConfig {
            revision: self.revision.map(Revision),
            format: None,
        };
        let client = global.client()?;
        let document = client.call(&export).await?;
        let format = if global.output == Format::Table {
            Format::Yaml
        } else {
            global.output
        };
        output::print(format, &document, ToString::to_string)?;
        note_omitted_teams(&client, "export").await;
        Ok(())
    }
}
