//! Plans and makes a change that names local files (docs/reference/files.md#uploads).
//!
//! A plan uploads nothing. A write begins with a plan, so that errors and questions come before the
//! first upload.

mod transfer;

use std::collections::BTreeSet;

use model::{
    api::{Apply, ApplyRequest, CommonParameters, Consistency, PlannedVersion, WriteResult},
    files::{Chunk, Digest},
};
use model_files::LocalFiles;

use self::transfer::Transfer;
use crate::{
    client::{Call, Client},
    command::write::unprotect_parameter,
    error::CommandError,
    input::ask_to_unprotect,
    output::{self, changes::describe_risks, command_name},
};

/// The chunks of a site that a node needs.
#[derive(Clone, Copy)]
pub(super) enum SiteChunks {
    /// Only the list of its files.
    List,
    /// The contents too, because a trial serves a file.
    Contents,
}

/// Returns the `versions` of a request that handles a document without an upload.
pub(super) async fn describe_versions(
    client: &Client,
    all_files: &[LocalFiles],
    site_chunks: SiteChunks,
) -> Result<Vec<PlannedVersion>, CommandError> {
    let mut versions = Vec::new();
    for files in all_files {
        let transfer = Transfer::for_plan(client, files);
        versions.push(match site_chunks {
            SiteChunks::List => Box::pin(transfer.describe()).await?,
            SiteChunks::Contents => Box::pin(transfer.describe_with_contents()).await?,
        });
    }
    Ok(versions)
}

/// A document, with the files whose digests it has.
pub(super) struct DocumentChange<'a> {
    pub(super) client: &'a Client,
    pub(super) request: ApplyRequest,
    pub(super) files: &'a [LocalFiles],
    pub(super) parameters: CommonParameters,
    /// The revision since which the owner's objects must be unchanged.
    pub(super) base: Option<u64>,
}

impl DocumentChange<'_> {
    /// Returns the result of a dry run.
    pub(super) async fn plan(&self) -> Result<WriteResult, CommandError> {
        let versions = describe_versions(self.client, self.files, SiteChunks::List).await?;
        Box::pin(self.plan_with(&self.parameters, versions)).await
    }

    async fn plan_with(
        &self,
        parameters: &CommonParameters,
        versions: Vec<PlannedVersion>,
    ) -> Result<WriteResult, CommandError> {
        let mut request = self.request.clone();
        request.dry_run = true;
        request.versions = versions;

        let mut call = Call::new(&Apply {}, &request, parameters).if_match(self.base);
        if !request.versions.is_empty() {
            call = call.compressed();
        }
        self.client.send(call).await
    }

    /// Uploads the missing files, and applies the document.
    pub(super) async fn apply(&self) -> Result<WriteResult, CommandError> {
        let write = |parameters: CommonParameters| {
            Call::new(&Apply {}, &self.request, &parameters).if_match(self.base)
        };
        if self.files.is_empty() {
            return self.client.send(write(self.parameters.clone())).await;
        }
        Box::pin(self.upload_and_send(write)).await
    }

    /// Checks the document and uploads the missing files. Then sends the request that `write` makes
    /// from the parameters, which include the user's confirmation.
    pub(super) async fn upload_and_send(
        &self,
        write: impl FnOnce(CommonParameters) -> Call<WriteResult>,
    ) -> Result<WriteResult, CommandError> {
        // The plan decides which files are needed, so it must not be outdated.
        let linearizable = CommonParameters {
            consistency: Some(Consistency::Linearizable),
            ..self.parameters.clone()
        };
        let described = describe_versions(self.client, self.files, SiteChunks::List).await?;
        let all_missing: Vec<BTreeSet<Digest>> = described
            .iter()
            .map(|version| version.chunks.iter().map(Chunk::digest).collect())
            .collect();
        let planned = Box::pin(self.plan_with(&linearizable, described)).await?;
        let mut parameters = self.parameters.clone();
        if !planned.unprotect.is_empty() {
            self.confirm(&planned)?;
            parameters.unprotect = unprotect_parameter(&planned.unprotect);
        }

        let versions = Vec::from_iter(self.files.iter().map(LocalFiles::digest));
        for (files, missing) in self.files.iter().zip(&all_missing) {
            // Even an unchanged object lacks chunks if they are damaged.
            let is_unchanged = !may_change(&planned, files);
            if is_unchanged && missing.is_empty() {
                continue;
            }
            let transfer = Transfer::for_upload(self.client, files);
            match interruptible(Box::pin(transfer.upload(missing, &versions))).await {
                Ok(chunks) if is_unchanged && chunks > 0 => report_repair(files),
                Ok(_) => {}
                Err(error) => {
                    // If this fails too, the cluster ends the idle upload by itself.
                    let _ = interruptible(Box::pin(transfer.abort())).await;
                    return Err(transfer.explain(error));
                }
            }
        }

        interruptible(Box::pin(self.client.send(write(parameters)))).await
    }

    /// Asks whether the change may end a protection. Without a terminal, fails as the write would.
    fn confirm(&self, planned: &WriteResult) -> Result<(), CommandError> {
        let losses = describe_risks(planned);
        let refusal = CommandError::unprotected(&planned.unprotect).with_lines(losses);
        if !self.client.may_ask() {
            return Err(refusal);
        }
        ask_to_unprotect(&refusal, &planned.unprotect)
    }
}

/// False if the plan shows that the object stays as it is.
fn may_change(planned: &WriteResult, files: &LocalFiles) -> bool {
    let mut steps = planned.steps.iter();
    planned.steps.len() < planned.counts.total()
        || steps.any(|step| step.kind == files.kind && step.name == files.name)
}

/// Reports an upload that the result of the write does not show.
fn report_repair(files: &LocalFiles) {
    output::note(&format!(
        "Repaired {} {}: its damaged files were uploaded again. That needs no new revision.",
        command_name(files.kind),
        files.name
    ));
}

/// Fails if the user presses Ctrl-C during `work`. After the first call, that signal no longer ends
/// the process.
async fn interruptible<T>(
    work: impl Future<Output = Result<T, CommandError>>,
) -> Result<T, CommandError> {
    tokio::select! {
        biased;
        Ok(()) = tokio::signal::ctrl_c() => {
            let hint = "check the current state before you repeat the command";
            Err(CommandError::unknown("interrupted").hint(hint))
        }
        result = work => result,
    }
}
