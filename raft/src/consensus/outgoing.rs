//! Uploads log entries and snapshots from the leader to another member.

use bytes::Bytes;
use cluster_proto::{
    common::Upload,
    raft::{AppendRequest, Entry, SnapshotReply, SnapshotRequest, UploadKind},
};
use model::NodeId;
use openraft::type_config::alias::SnapshotOf;
use prost::Message;
use tonic::Status;

use crate::{
    peer::{
        peers::Peers,
        transfer::send::{Source, Uploader},
    },
    state::{
        types::{Types, Vote},
        wire,
    },
    storage::snapshot::SnapshotFile,
};

/// Uploads consecutive log entries.
pub(super) async fn send_entries(
    peers: &Peers,
    uploader: Uploader,
    entries: Vec<Entry>,
) -> Result<Upload, Status> {
    // A leader only appends to its log (Ongaro, "Consensus", figure 3.2). So the term and the first
    // index determine the bytes, and an upload can be resumed with further entries at its end.
    let first = entries
        .first()
        .and_then(|entry| entry.log_id.as_ref())
        .map_or(0, |id| id.index);
    let key = Bytes::from([uploader.term.to_be_bytes(), first.to_be_bytes()].concat());
    let data = encode_entries(entries);

    let to = NodeId(uploader.header.to);
    peers.set_uploading(to, true);
    // After a failure the flag stays set, because the member still waits for the entries.
    let upload = uploader.send(UploadKind::Changes, key, data).await?;
    peers.set_uploading(to, false);
    Ok(upload)
}

fn encode_entries(entries: Vec<Entry>) -> Bytes {
    let request = AppendRequest {
        entries,
        ..AppendRequest::default()
    };
    Bytes::from(request.encode_to_vec())
}

/// Uploads a snapshot, and waits until the member has installed it. That takes longer the larger
/// the snapshot is, so it has no timeout. The keepalive detects a broken connection.
pub(super) async fn send_snapshot(
    uploader: Uploader,
    vote: Vote,
    snapshot: SnapshotOf<Types, SnapshotFile>,
) -> Result<SnapshotReply, Status> {
    let source = Source::File(snapshot.snapshot.open()?);
    let upload = source.describe().await?;
    let request = SnapshotRequest {
        header: Some(uploader.header.clone()),
        vote: Some(wire::vote_message(&vote)),
        last: snapshot.meta.last_log_id.as_ref().map(wire::log_id_message),
        membership: Some(wire::stored_membership_message(
            &snapshot.meta.last_membership,
        )),
        upload: Some(upload.clone()),
    };

    let mut client = uploader.client();
    let reply = client.snapshot(request.clone()).await?.into_inner();
    let Some(received) = reply.received else {
        return Ok(reply);
    };

    // The member does not have the whole snapshot yet.
    uploader
        .send_rest(UploadKind::Snapshot, &upload, source, received)
        .await?;
    Ok(client.snapshot(request).await?.into_inner())
}
