//! Uploads the files of schemas, rule sets and sites.

use std::sync::Arc;

use model::{
    Code, Name,
    api::{
        AbortUpload, BeginUpload, DIGESTS_MAX, FindMissingChunks, FinishUpload, MissingChunks,
        SendChunks,
    },
    files::{Digest, ReadError},
};

use super::write;
use crate::{
    admin::server::{Answer, ApiError, Call, Context, reply},
    node::Node,
    uploads::{Upload, UploadError, migration},
};

endpoints!(find_missing, begin, send, finish, abort);

impl From<UploadError> for ApiError {
    fn from(error: UploadError) -> Self {
        match error {
            UploadError::Consensus(error) => error.into(),
            UploadError::Read(error) => error.into(),
            UploadError::Refused { code, reason } => Self::from_code(code, reason),
        }
    }
}

impl From<ReadError> for ApiError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Chunk { .. } => Self::from_code(
                Code::Internal,
                format!("{error}. Use another node, and replace this one"),
            ),
            _ => Self::invalid(error),
        }
    }
}

/// Returns the upload of a version for the object with this name, if the caller may write that.
fn open(node: &Node, call: &Context, object: &Name, digest: Digest) -> Result<Upload, ApiError> {
    let cluster = node.cluster()?;
    write::check_still_allowed(&cluster, call)?;
    if let Some(team) = call.caller.visibility.team()
        && !call.caller.visibility.includes(object.as_str())
    {
        return Err(ApiError::denied(format!(
            "the names of the objects of team {team} begin with `{team}.`"
        )));
    }

    let holder = cluster.consensus.config().borrow().holder_of(object);
    // A node that lacks a new team would store its files as the platform's.
    if !call.caller.visibility.is_all() && holder.0.as_ref() != call.caller.visibility.team() {
        return Err(ApiError::denied("this node does not know the team"));
    }
    Ok(Upload::new(node, cluster, holder, digest))
}

/// Fails if a request names too many chunks or versions.
pub(super) fn check_count(digests: &[Digest]) -> Result<(), ApiError> {
    if digests.len() > DIGESTS_MAX {
        return Err(ApiError::invalid(format!(
            "a request may have at most {DIGESTS_MAX} digests"
        )));
    }
    Ok(())
}

async fn find_missing(node: Arc<Node>, call: Call<FindMissingChunks>) -> Answer<MissingChunks> {
    let FindMissingChunks { digest, object } = &call.parameters;
    let upload = open(&node, &call, object, *digest)?;
    check_count(&call.body.digests)?;
    let digests = upload.find_missing(call.body.digests).await?;
    reply::json(&MissingChunks { digests })
}

async fn begin(node: Arc<Node>, call: Call<BeginUpload>) -> Answer<()> {
    let BeginUpload { digest, object } = &call.parameters;
    let upload = open(&node, &call, object, *digest)?;
    Box::pin(upload.begin(call.body.bytes, call.body.alongside)).await?;
    Ok(reply::empty())
}

async fn send(node: Arc<Node>, call: Call<SendChunks>) -> Answer<()> {
    let SendChunks { digest, object } = &call.parameters;
    let upload = open(&node, &call, object, *digest)?;
    Box::pin(upload.store(call.body.chunks)).await?;
    Ok(reply::empty())
}

async fn finish(node: Arc<Node>, call: Call<FinishUpload>) -> Answer<()> {
    let FinishUpload { digest, object } = &call.parameters;
    let upload = open(&node, &call, object, *digest)?;
    Box::pin(upload.finish(&call.body.alongside)).await?;
    // The upload may have raised the feature level. The change that follows can only be reverted if
    // the objects that it replaces are migrated.
    Box::pin(migration::migrate_all(&node, &*node.cluster()?)).await;
    Ok(reply::empty())
}

async fn abort(node: Arc<Node>, call: Call<AbortUpload>) -> Answer<()> {
    let AbortUpload { digest, object } = &call.parameters;
    Box::pin(open(&node, &call, object, *digest)?.abort()).await?;
    Ok(reply::empty())
}
