//! `gwctl apply` and `gwctl plan`: apply a document as one atomic change, or show its changes.

use clap::Args;
use model::api::{self, ApplyRequest};

use crate::{
    client::Call,
    command::{Confirm, Wait, changes::report_plan},
    failure::Failure,
    global::Global,
    input,
};

/// A document, and how it is applied.
#[derive(Debug, Args)]
struct Document {
    /// File, folder with `.yaml`, `.yml` and `.json` files (subfolders included), or `-` for
    /// standard input.
    #[arg(short, long, value_name = "FILE|DIR|-")]
    file: String,
    /// Delete all objects that are not in the document, except keys and certificates.
    #[arg(long)]
    prune: bool,
}

impl Document {
    fn request(&self, dry_run: bool) -> Result<ApplyRequest, Failure> {
        Ok(ApplyRequest { document: input::document(&self.file)?, prune: self.prune, dry_run })
    }
}

/// The options of `gwctl apply`.
#[derive(Debug, Args)]
pub(crate) struct Apply {
    #[command(flatten)]
    document: Document,
    /// Only show the changes, without applying them.
    #[arg(long)]
    dry_run: bool,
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
        let request = self.document.request(self.dry_run)?;
        let call = Call::new(&api::Apply {}, &request, &self.confirm.parameters(&self.wait, global));
        let applied = global.client()?.send(call.if_match(self.base)).await?;
        if self.dry_run { report_plan(global, &applied) } else { self.confirm.report(global, &applied) }
    }
}

/// The options of `gwctl plan`.
#[derive(Debug, Args)]
pub(crate) struct Plan {
    #[command(flatten)]
    document: Document,
    /// Exit with code 8 if there is something to change.
    #[arg(long)]
    exit_code: bool,
}

impl Plan {
    /// Shows all objects that would change, with their changed fields.
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let request = self.document.request(true)?;
        let applied = global.client()?.call_with(&api::Apply {}, &request).await?;
        report_plan(global, &applied)?;
        if self.exit_code && !applied.steps.is_empty() { Err(Failure::found()) } else { Ok(()) }
    }
}
