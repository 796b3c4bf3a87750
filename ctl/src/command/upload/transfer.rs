//! The requests that upload the files of one object. Each can be repeated, also on another node.

use std::{collections::BTreeSet, time::Duration};

use base::backoff::Backoff;
use model::{
    Code, Kind,
    api::{
        AbortUpload, BeginUpload, ChunkDigests, Chunks, CommonParameters, DIGESTS_MAX,
        FindMissingChunks, FinishUpload, Operation, PlannedVersion, SendChunks, UploadRequest,
    },
    files::{BATCH_BYTES_MAX, BATCH_CHUNKS_MAX, Chunk, Digest, disk_bytes},
};
use model_files::LocalFiles;
use serde::de::DeserializeOwned;

use crate::{
    client::{Call, Client},
    error::{CONFLICT, CommandError, NOT_FOUND, TIMEOUT, UNAVAILABLE},
    output::{command_name, progress::ProgressBar},
};

/// How often a request of an upload is repeated. The backoffs outlast the election of a leader.
const RETRIES_MAX: u32 = 6;
const BACKOFF: Backoff = Backoff {
    base: Duration::from_millis(250),
    max: Duration::from_secs(3),
};
/// How often an upload starts over, because the cluster has deleted chunks that it relied on.
const RESTARTS_MAX: u32 = 2;
/// The maximum size of a site's missing chunks that the request for a trial carries.
const TRIAL_BYTES_MAX: u64 = 16 << 20;

/// The digest and the size of a chunk.
type SizedChunk = (Digest, u64);

pub(super) struct Transfer<'a> {
    client: &'a Client,
    files: &'a LocalFiles,
    retries_max: u32,
}

impl<'a> Transfer<'a> {
    /// Repeats no request, so that an unreachable cluster is reported at once.
    pub(super) fn for_plan(client: &'a Client, files: &'a LocalFiles) -> Self {
        Self {
            client,
            files,
            retries_max: 0,
        }
    }

    /// Repeats a request after a broken connection or a timeout, and while there is no leader.
    pub(super) fn for_upload(client: &'a Client, files: &'a LocalFiles) -> Self {
        Self {
            client,
            files,
            retries_max: RETRIES_MAX,
        }
    }

    /// Returns the chunks that a dry run needs, and that the cluster lacks.
    pub(super) async fn describe(&self) -> Result<PlannedVersion, CommandError> {
        let list_chunks = self.files.list_chunks();
        let missing = if self.files.kind == Kind::Site {
            self.select_missing(&list_chunks).await?
        } else {
            self.find_missing(&list_chunks).await?
        };
        Ok(PlannedVersion {
            digest: self.files.digest(),
            chunks: self.read(&self.in_order(&missing))?,
        })
    }

    /// Like [`Self::describe`], but includes the missing contents of a site, unless they are large.
    pub(super) async fn describe_with_contents(&self) -> Result<PlannedVersion, CommandError> {
        let missing = self.find_missing(&self.files.list_chunks()).await?;
        let missing = self.in_order(&missing);
        if total_bytes(&missing) > TRIAL_BYTES_MAX {
            return self.describe().await;
        }
        Ok(PlannedVersion {
            digest: self.files.digest(),
            chunks: self.read(&missing)?,
        })
    }

    /// Uploads the missing chunks. `described` are the chunks from [`Self::describe`]. None of the
    /// change's `versions` makes room for the upload. Returns the number of uploaded chunks.
    pub(super) async fn upload(
        &self,
        described: &BTreeSet<Digest>,
        versions: &[Digest],
    ) -> Result<usize, CommandError> {
        let digest = self.files.digest();
        let alongside = Vec::from_iter(versions.iter().copied().filter(|other| *other != digest));
        let begin = BeginUpload {
            digest,
            object: self.files.name.clone(),
        };

        // Another object's upload may have brought chunks since the plan, so ask for those again.
        // If the cluster has deleted any of the others, the upload starts over.
        let mut list_chunks = self.files.list_chunks();
        list_chunks.retain(|digest| described.contains(digest));
        let mut missing = self.find_missing(&list_chunks).await?;
        let mut restarts = 0;
        loop {
            let chunks = self.in_order(&missing);
            let request = UploadRequest {
                bytes: chunks.iter().map(|(_, bytes)| disk_bytes(*bytes)).sum(),
                alongside: alongside.clone(),
            };
            self.call(&begin, &request).await?;
            match self.send_and_finish(&chunks, &request).await {
                Err(error) if error.exit == CONFLICT && restarts < RESTARTS_MAX => restarts += 1,
                result => return result.map(|()| chunks.len()),
            }

            // A part of the list that the cluster has no longer proves that it has the files.
            let all = self.files.sized_chunks();
            let digests = Vec::from_iter(all.into_iter().map(|(digest, _)| digest));
            missing = self.select_missing(&digests).await?;
        }
    }

    /// Ends the upload, so that the cluster deletes its chunks.
    pub(super) async fn abort(&self) -> Result<(), CommandError> {
        let abort = AbortUpload {
            digest: self.files.digest(),
            object: self.files.name.clone(),
        };
        self.client.call(&abort).await
    }

    /// Turns the error of one request into that of the upload.
    pub(super) fn explain(&self, mut error: CommandError) -> CommandError {
        // Whatever has become of this request, the config is unchanged.
        if error.exit == TIMEOUT {
            if error.code.is_empty() {
                error.text = "it was interrupted".to_owned();
            }
            error.exit = UNAVAILABLE;
            error.hint = Some("repeat the command".to_owned());
        }
        let kind = command_name(self.files.kind);
        error.text = format!(
            "the upload of {kind} {} has failed, and nothing was changed: {}",
            self.files.name, error.text
        );
        error
    }

    /// Returns the missing chunks among `list_chunks` and their files. A part of the list is sent
    /// after its files, so only the files of missing parts can be missing.
    async fn find_missing(&self, list_chunks: &[Digest]) -> Result<BTreeSet<Digest>, CommandError> {
        let mut missing = self.select_missing(list_chunks).await?;
        let candidates = Vec::from_iter(self.files.file_chunks(&missing));
        missing.extend(self.select_missing(&candidates).await?);
        Ok(missing)
    }

    async fn select_missing(&self, digests: &[Digest]) -> Result<BTreeSet<Digest>, CommandError> {
        let find = FindMissingChunks {
            digest: self.files.digest(),
            object: self.files.name.clone(),
        };
        let mut missing = BTreeSet::new();
        for page in digests.chunks(DIGESTS_MAX) {
            let request = ChunkDigests {
                digests: page.to_vec(),
            };
            match self.call(&find, &request).await {
                Ok(response) => missing.extend(response.digests),
                Err(error) if error.exit == NOT_FOUND => {
                    return Err(error.hint("a node of 0.4.0 takes no uploads: upgrade the cluster"));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(missing)
    }

    async fn send_and_finish(
        &self,
        chunks: &[SizedChunk],
        request: &UploadRequest,
    ) -> Result<(), CommandError> {
        let send = SendChunks {
            digest: self.files.digest(),
            object: self.files.name.clone(),
        };
        let mut bar = ProgressBar::new("Uploading", total_bytes(chunks));
        for batch in split_batches(chunks) {
            let body = Chunks {
                chunks: self.read(batch)?,
            };
            self.call(&send, &body).await?;
            bar.advance(total_bytes(batch));
        }

        let finish = FinishUpload {
            digest: self.files.digest(),
            object: self.files.name.clone(),
        };
        self.call(&finish, request).await
    }

    /// Returns these chunks in the order of an upload.
    fn in_order(&self, digests: &BTreeSet<Digest>) -> Vec<SizedChunk> {
        let mut chunks = self.files.sized_chunks();
        chunks.retain(|(digest, _)| digests.contains(digest));
        chunks
    }

    fn read(&self, chunks: &[SizedChunk]) -> Result<Vec<Chunk>, model_files::Error> {
        let digests = chunks.iter().map(|(digest, _)| *digest);
        digests
            .map(|digest| self.files.read_chunk(digest))
            .collect()
    }

    async fn call<O>(&self, operation: &O, body: &O::Body) -> Result<O::Response, CommandError>
    where
        O: Operation<Response: DeserializeOwned>,
    {
        let mut retries = 0;
        loop {
            let call = Call::new(operation, body, &CommonParameters::default()).compressed();
            match Box::pin(self.client.send(call)).await {
                Err(error) if retries < self.retries_max.min(retries_for(&error)) => {}
                result => return result,
            }
            self.client.addresses.rotate();
            tokio::time::sleep(BACKOFF.delay(retries)).await;
            retries += 1;
        }
    }
}

/// Returns how often a request with this error is worth repeating.
fn retries_for(error: &CommandError) -> u32 {
    match error.exit {
        // Another node can help if this one is stopping, but a freeze outlasts all backoffs.
        UNAVAILABLE if error.code == Code::Unavailable.as_str() => 1,
        UNAVAILABLE | TIMEOUT => RETRIES_MAX,
        _ => 0,
    }
}

fn total_bytes(chunks: &[SizedChunk]) -> u64 {
    chunks.iter().map(|(_, bytes)| bytes).sum()
}

/// Splits chunks into the bodies of requests, and keeps their order.
fn split_batches(chunks: &[SizedChunk]) -> Vec<&[SizedChunk]> {
    let mut batches = Vec::new();
    let mut start = 0;
    let mut batch_bytes = 0;
    for (index, (_, bytes)) in chunks.iter().enumerate() {
        if index - start == BATCH_CHUNKS_MAX || batch_bytes + *bytes > BATCH_BYTES_MAX as u64 {
            batches.push(&chunks[start..index]);
            start = index;
            batch_bytes = 0;
        }
        batch_bytes += *bytes;
    }
    if start < chunks.len() {
        batches.push(&chunks[start..]);
    }
    batches
}

#[cfg(test)]
mod tests {
    use model::files::CHUNK_BYTES;

    use super::*;

    #[test]
    fn an_upload_waits_for_a_leader_but_not_for_the_end_of_a_freeze() {
        for (code, expected) in [("no_quorum", RETRIES_MAX), ("unavailable", 1)] {
            let error = CommandError {
                code: code.to_owned(),
                ..CommandError::unavailable("")
            };
            assert_eq!(retries_for(&error), expected, "{code}");
        }
    }

    #[test]
    fn a_batch_has_a_limited_size_and_number_of_chunks() {
        let lengths = |count: usize, bytes: usize| {
            let chunks = vec![(Digest::new(b""), bytes as u64); count];
            Vec::from_iter(split_batches(&chunks).iter().map(|batch| batch.len()))
        };
        assert_eq!(lengths(5, CHUNK_BYTES), [2, 2, 1]);
        assert_eq!(lengths(BATCH_CHUNKS_MAX + 1, 1), [BATCH_CHUNKS_MAX, 1]);
        assert!(lengths(0, 1).is_empty());
    }
}
