//! `gwctl apply`: applies a document as one atomic change.

use clap::Args;
use model::api::{self, ApplyRequest};

use crate::{
    client::Call,
    command::{
        Confirm, Wait,
        changes::{report, report_plan},
    },
    failure::Failure,
    global::Global,
    input,
};

/// A document to apply.
#[derive(Debug, Args)]
pub(crate) struct Apply {
    /// File, folder with `.yaml`, `.yml` and `.json` files (subfolders included), or `-` for
    /// standard input.
    #[arg(short, long, value_name = "FILE|DIR|-")]
    file: String,
    /// Only show the changes, without applying them.
    #[arg(long)]
    dry_run: bool,
    /// Delete all objects that are not in the document, except keys and certificates.
    #[arg(long)]
    prune: bool,
    /// Apply the document only if the configuration is still at this revision, which `plan` prints.
    #[arg(long, value_name = "REVISION")]
    base: Option<u64>,
    #[command(flatten)]
    confirm: Confirm,
    #[command(flatten)]
    wait: Wait,
}

impl Apply {
    /// Runs the command.
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let request =
            ApplyRequest { document: input::document(&self.file)?, prune: self.prune, dry_run: self.dry_run };
        let call = Call::new(&api::Apply {}, &request, &self.confirm.parameters(&self.wait, global))
            .if_match(self.base);
        let applied = global.client()?.send(call).await?;
        if self.dry_run {
            return report_plan(global, &applied);
        }
        report(global, &applied)?;
        self.confirm.remind(&applied);
        Ok(())
    }
}
