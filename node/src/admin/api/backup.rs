//! Streams the whole replicated state and the days of traffic statistics as one file.

use std::{sync::Arc, time::Duration};

use backup_keys::PublicKey;
use bytes::Bytes;
use http::header;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use model::api::GetBackup;
use tokio::sync::{Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;

use super::{
    audit,
    write::{WriteOptions, catch_up},
};
use crate::{
    admin::server::{Answer, ApiError, Call, Reply},
    backup::{Content, PART_BYTES},
    node::{Node, crashes},
    traffic,
};

endpoints!(backup);

/// How long a client may take to receive a chunk.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Limits concurrent backups, because each needs as much disk space as a snapshot.
static CONCURRENT_BACKUPS: Semaphore = Semaphore::const_new(2);

/// The backup contains everything that was committed before the request.
/// With `stale=true`, it contains the state of this node, which also works without a quorum.
async fn backup(node: Arc<Node>, call: Call<GetBackup>) -> Answer<()> {
    let Ok(slot) = CONCURRENT_BACKUPS.try_acquire() else {
        let reason =
            "this node is already sending two backups. Try again later, or at another node";
        return Err(ApiError::from_code(model::Code::Exhausted, reason));
    };

    let cluster = &*node.cluster()?;
    if call.parameters.stale != Some(true) {
        catch_up(cluster, &call, WriteOptions::read(&call)?.timeout()).await?;
    }

    let backup = cluster.consensus.backup().await?;
    call.caller.check_credential(cluster)?;
    audit::record(cluster, &call, String::new()).await?;
    tracing::info!(
        target: "audit",
        author = call.caller.label,
        token_id = call.caller.token_id,
        revision = %backup.revision,
        "backup"
    );

    let crashes = Box::pin(crashes::find(cluster, 0..u64::MAX)).await;
    let data = &node.settings.data;
    let exporting = traffic::backup::export(&node.traffic, cluster, data, crashes, Duration::MAX);
    // Boxed, because the future is large.
    let exported = Box::pin(exporting).await;
    let export = exported.map_err(|error| {
        let reason = format!("can't collect the traffic statistics: {error:#}. Try another node");
        ApiError::from_code(model::Code::Unavailable, reason)
    })?;

    let traffic_days = export.days.len();
    let silent_nodes = export.silent.len();
    let secrets = serde_json::to_string(&backup.secrets(&node.catalog)).unwrap_or_default();
    let skipped_chunks = backup.skipped_chunks();
    let content = Content {
        traffic: export,
        state: backup,
    };
    let length = content.bytes();
    let revision = content.state.revision;

    let (parts, body) = mpsc::channel(2);
    panics::spawn(panics::Operation::Admin, async move {
        // The backup counts against the limit until its last part is sent.
        let _slot = slot;
        send_content(&content, &parts).await;
    });

    let reply = Reply::raw(StreamBody::new(ReceiverStream::new(body)).boxed_unsync())
        .with_header(header::CONTENT_LENGTH, length)
        .with_header("x-phalanx-revision", revision.0)
        .with_header("x-phalanx-traffic-days", traffic_days)
        .with_header("x-phalanx-silent", silent_nodes)
        .with_header("x-phalanx-skipped-chunks", skipped_chunks);
    let reply = with_public_keys(reply, &node.settings.backup_encrypt_to);
    Ok(match base::header_value::from_text(secrets) {
        Ok(secrets) => reply.with_header("x-phalanx-secrets", secrets),
        Err(_) => reply,
    })
}

/// Adds the keys of the setting `backup_encrypt_to`. gwctl encrypts the backup to them by default.
fn with_public_keys(reply: Reply<()>, keys: &[PublicKey]) -> Reply<()> {
    let keys: Vec<String> = keys.iter().map(ToString::to_string).collect();
    match base::header_value::from_text(keys.join(",")) {
        Ok(value) if !keys.is_empty() => reply.with_header("x-phalanx-encrypt-to", value),
        _ => reply,
    }
}

/// Sends the backup in parts, until it ends, a read fails, or the client stalls.
async fn send_content(content: &Content, parts: &mpsc::Sender<std::io::Result<Frame<Bytes>>>) {
    let length = content.bytes();
    let mut offset = 0_u64;
    while offset < length {
        let mut part = vec![0; PART_BYTES];
        let read = tokio::task::block_in_place(|| content.read_at(&mut part, offset));

        // Close the connection if the client stalls. The client can detect the truncation from the
        // content length.
        let Ok(Ok(permit)) = tokio::time::timeout(STALL_TIMEOUT, parts.reserve()).await else {
            return;
        };
        match read {
            Ok(count) => {
                part.truncate(count);
                offset += count as u64;
                permit.send(Ok(Frame::data(Bytes::from(part))));
            }
            Err(error) => {
                permit.send(Err(error));
                return;
            }
        }
    }
}
