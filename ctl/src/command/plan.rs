//! `gwctl plan`: shows the changes that applying a document would make.

use clap::Args;
use model::api::{Apply, ApplyRequest};

use crate::{command::changes::report_plan, failure::Failure, global::Global, input};

/// The options of the command.
#[derive(Debug, Args)]
pub(crate) struct Plan {
    /// File, folder with `.yaml`, `.yml` and `.json` files (subfolders included), or `-` for
    /// standard input.
    #[arg(short, long, value_name = "FILE|DIR|-")]
    file: String,
    /// Delete all objects that are not in the document, except keys and certificates.
    #[arg(long)]
    prune: bool,
    /// Exit with code 8 if there is something to change.
    #[arg(long)]
    exit_code: bool,
}

impl Plan {
    /// Shows all objects that would change, with their changed fields.
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let request =
            ApplyRequest { document: input::document(&self.file)?, prune: self.prune, dry_run: true };
        let applied = global.client()?.call_with(&Apply {}, &request).await?;
        report_plan(global, &applied)?;
        if self.exit_code && !applied.steps.is_empty() { Err(Failure::found()) } else { Ok(()) }
    }
}
