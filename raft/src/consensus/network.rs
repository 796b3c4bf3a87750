//! Sends the messages of openraft to other members as gRPC calls.

use std::{future::Future, sync::Arc, time::Duration};

use cluster_proto::{
    MESSAGE_BYTES_MAX, REPLY_BYTES_MAX,
    raft::{self as proto, append_reply::Outcome, raft_client::RaftClient},
};
use model::{NodeId, cluster::Cluster};
use openraft::{
    errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable},
    network::{RPCOption, RaftNetworkFactory, v2::RaftNetworkV2},
    raft::{
        AppendEntriesRequest, AppendError, AppendResult, ConflictHint, SnapshotResponse,
        TransferLeaderError, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
        VoteResponse,
    },
    type_config::alias::SnapshotOf,
};
use tokio::sync::watch;
use tonic::{Response, Status};

use crate::{
    consensus::{
        chunk_transfer,
        compaction::Cutoff,
        outgoing,
        stopped::{ProbeTimes, ReplicationGate},
    },
    peer::{
        dial::Channel,
        peers::Peers,
        transfer::{INLINE_BYTES_MAX, send::Uploader},
    },
    state::{
        types::{LogId, PeerNode, Types, Vote},
        wire,
    },
    storage::{
        chunks::ChunkStore,
        snapshot::{SnapshotFile, Snapshots},
    },
};

/// The timeout of heartbeats, votes and leadership transfers. It covers a new connection and a call
/// with round trips of 600 ms. openraft suggests shorter timeouts, but uses late replies too.
const REPLY_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout for the reply to log entries. It is enough for a few syncs of a disk that
/// needs seconds for each. The keepalive detects a broken connection sooner.
const DISK_TIMEOUT: Duration = Duration::from_secs(15);
/// How often a member that needs the snapshot is called until it answers.
const CALL_INTERVAL: Duration = Duration::from_millis(200);
/// The backoff after a member has had no room for the snapshot.
const NO_ROOM_BACKOFF: Duration = Duration::from_secs(10);

/// Creates the [`Link`]s for openraft.
pub(super) struct Network {
    pub(super) peers: Peers,
    pub(super) cutoff: Cutoff,
    pub(super) cluster: watch::Receiver<Arc<Cluster>>,
    pub(super) probe_times: ProbeTimes,
    pub(super) chunks: Arc<ChunkStore>,
    pub(super) snapshots: Snapshots,
}

/// Sends messages to one member.
pub(crate) struct Link {
    peers: Peers,
    cutoff: Cutoff,
    gate: ReplicationGate,
    chunks: Arc<ChunkStore>,
    snapshots: Snapshots,
    to: NodeId,
    address: String,
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Link;

    async fn new_client(&mut self, target: u64, node: &PeerNode) -> Link {
        Link {
            peers: self.peers.clone(),
            cutoff: self.cutoff.clone(),
            gate: ReplicationGate::new(self.cluster.clone(), &self.probe_times),
            chunks: self.chunks.clone(),
            snapshots: self.snapshots.clone(),
            to: NodeId(target),
            address: node.address.clone(),
        }
    }
}

type RpcError = RPCError<Types>;

fn unreachable_error(error: impl ToString) -> RpcError {
    RPCError::Unreachable(Unreachable::from_string(error))
}

fn network_error(error: impl ToString) -> RpcError {
    RPCError::Network(NetworkError::from_string(error))
}

fn status_error(status: &Status) -> RpcError {
    match status.code() {
        tonic::Code::Unavailable | tonic::Code::PermissionDenied => unreachable_error(status),
        _ => network_error(status),
    }
}

fn missing_field(field: &str) -> RpcError {
    network_error(format!("the reply has no {field}"))
}

impl Link {
    fn client(&self) -> Result<RaftClient<Channel>, RpcError> {
        let channel = self
            .peers
            .channel(self.to, &self.address)
            .map_err(unreachable_error)?;
        Ok(RaftClient::new(channel)
            .max_decoding_message_size(REPLY_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX))
    }

    fn uploader(&self, vote: &Vote) -> Result<Uploader, RpcError> {
        self.peers
            .uploader(self.to, &self.address, vote.leader_id.term)
            .map_err(unreachable_error)
    }

    async fn call<T>(
        timeout: Duration,
        call: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, RpcError> {
        match tokio::time::timeout(timeout, call).await {
            Ok(Ok(reply)) => Ok(reply.into_inner()),
            Ok(Err(status)) => Err(status_error(&status)),
            Err(_elapsed) => Err(network_error("no reply in time")),
        }
    }

    /// Uploads a snapshot. After a failure, this returns only when the next attempt can succeed.
    /// openraft retries every 200 ms, and each attempt reads the whole file while no entry can be
    /// applied.
    async fn send_snapshot(
        &mut self,
        vote: Vote,
        snapshot: SnapshotOf<Types, SnapshotFile>,
    ) -> Result<proto::SnapshotReply, RpcError> {
        self.gate.wait(self.to).await.map_err(unreachable_error)?;
        let uploader = self.uploader(&vote)?;
        let last_index = snapshot.meta.last_log_id.map_or(0, |last| last.index);
        let sending = async {
            let stored = (&self.chunks, &self.snapshots);
            chunk_transfer::send(&uploader, &vote, stored, last_index).await?;
            outgoing::send_snapshot(uploader, vote, snapshot).await
        };
        let status = match Box::pin(sending).await {
            Ok(reply) => return Ok(reply),
            Err(status) => status,
        };

        if status.code() == tonic::Code::ResourceExhausted {
            tokio::time::sleep(NO_ROOM_BACKOFF).await;
        }
        self.wait_for_answer(vote).await;
        Err(status_error(&status))
    }

    /// Sends heartbeats until the member answers one.
    async fn wait_for_answer(&mut self, vote: Vote) {
        loop {
            let heartbeat = AppendEntriesRequest {
                vote,
                prev_log_id: None,
                entries: Vec::new(),
                leader_commit: None,
            };
            let sending = self.append_entries(heartbeat, RPCOption::new(REPLY_TIMEOUT));
            if Box::pin(sending).await.is_ok() {
                return;
            }
            tokio::time::sleep(CALL_INTERVAL).await;
        }
    }

    fn vote_request(&self, rpc: &VoteRequest<Types>) -> proto::VoteRequest {
        proto::VoteRequest {
            header: Some(self.peers.header(self.to)),
            vote: Some(wire::vote_message(&rpc.vote)),
            last: rpc.last_log_id.as_ref().map(wire::log_id_message),
            transfer_from: rpc
                .leadership_transfer_from
                .as_ref()
                .map(wire::vote_message),
        }
    }
}

fn read_vote_reply(reply: proto::VoteReply) -> Result<VoteResponse<Types>, RpcError> {
    let vote = wire::read_vote(reply.vote.ok_or_else(|| missing_field("vote"))?);
    Ok(VoteResponse {
        vote,
        vote_granted: reply.granted,
        last_log_id: reply.last.map(wire::read_log_id),
    })
}

/// Decodes the reply to the entries after `prev`, up to `last`. openraft trusts the log ids in the
/// result, so they are taken from the request, and an implausible conflict hint is dropped.
fn read_append_reply(
    reply: proto::AppendReply,
    prev: Option<LogId>,
    last: Option<LogId>,
) -> Result<AppendResult<Types>, RpcError> {
    Ok(
        match reply.outcome.ok_or_else(|| missing_field("outcome"))? {
            Outcome::Success(_) => Ok(last),
            Outcome::Conflict(conflict) => {
                let log_id = prev.ok_or_else(|| missing_field("entry that conflicts"))?;
                let tail = conflict.last.map(wire::read_log_id);
                let is_plausible = tail.is_none_or(|tail| tail.index < log_id.index);
                let hint = is_plausible.then(|| ConflictHint::new(tail.into_iter().collect()));
                Err(AppendError::Conflict { log_id, hint })
            }
            Outcome::HigherVote(vote) => Err(AppendError::HigherVote(wire::read_vote(vote))),
        },
    )
}

impl RaftNetworkV2<Types> for Link {
    type SnapshotData = SnapshotFile;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendResult<Types>, RpcError> {
        if let Some(first) = rpc.entries.first()
            && self.cutoff.covers(first.log_id.index)
        {
            // After an error, openraft purges the log, and sends the snapshot.
            return Err(network_error(
                "the snapshot is smaller than the missing entries",
            ));
        }

        self.gate.wait(self.to).await.map_err(unreachable_error)?;

        // The log limits the bytes of one batch.
        let entries: Vec<_> = rpc.entries.iter().map(wire::entry_message).collect();
        let bytes: usize = entries.iter().map(prost::Message::encoded_len).sum();
        let last = rpc
            .entries
            .last()
            .map(|entry| entry.log_id)
            .or(rpc.prev_log_id);
        let mut request = proto::AppendRequest {
            header: Some(self.peers.header(self.to)),
            vote: Some(wire::vote_message(&rpc.vote)),
            prev: rpc.prev_log_id.as_ref().map(wire::log_id_message),
            entries,
            committed: rpc.leader_commit.as_ref().map(wire::log_id_message),
            upload: None,
        };

        if bytes > INLINE_BYTES_MAX {
            // Ask without the entries first, so that they are not uploaded only to conflict.
            let entries = std::mem::take(&mut request.entries);
            let reply = Self::call(DISK_TIMEOUT, self.client()?.append(request.clone())).await?;
            if let Err(refusal) = read_append_reply(reply, rpc.prev_log_id, rpc.prev_log_id)? {
                return Ok(Err(refusal));
            }

            let uploading = outgoing::send_entries(&self.peers, self.uploader(&rpc.vote)?, entries);
            let upload = Box::pin(uploading)
                .await
                .map_err(|status| status_error(&status))?;
            request.upload = Some(upload);
        }

        // Entries are acknowledged after they are on the disk. With a short timeout, a slow disk
        // would receive the same entries again and again, and never acknowledge them.
        let timeout = if rpc.entries.is_empty() {
            REPLY_TIMEOUT
        } else {
            DISK_TIMEOUT
        };
        let reply = Self::call(timeout, self.client()?.append(request)).await?;
        self.gate.record_answer();
        read_append_reply(reply, rpc.prev_log_id, last)
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RpcError> {
        let request = self.vote_request(&rpc);
        let reply = Self::call(REPLY_TIMEOUT, self.client()?.vote(request)).await?;
        read_vote_reply(reply)
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RpcError> {
        let request = self.vote_request(&rpc);
        let reply = Self::call(REPLY_TIMEOUT, self.client()?.pre_vote(request)).await?;
        read_vote_reply(reply)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: SnapshotOf<Types, SnapshotFile>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let sending = Box::pin(self.send_snapshot(vote, snapshot));
        let reply = tokio::select! {
            biased;
            reply = sending => reply?,
            closed = cancel => return Err(closed.into()),
        };
        let vote = reply.vote.ok_or_else(|| missing_field("vote"))?;
        Ok(SnapshotResponse::new(wire::read_vote(vote)))
    }

    async fn transfer_leader(
        &mut self,
        rpc: TransferLeaderRequest<Types>,
        _: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RpcError> {
        let request = proto::TransferLeaderRequest {
            header: Some(self.peers.header(self.to)),
            from: Some(wire::vote_message(rpc.from_leader())),
            to: *rpc.to_node_id(),
            last: rpc.last_log_id().map(wire::log_id_message),
        };
        let reply = Self::call(REPLY_TIMEOUT, self.client()?.transfer_leader(request)).await?;
        if reply.accepted {
            return Ok(Ok(()));
        }

        let refusal = match reply.vote {
            Some(vote) => TransferLeaderError::VoteChanged {
                expected: *rpc.from_leader(),
                actual: wire::read_vote(vote),
            },
            None => TransferLeaderError::LogNotFlushed {
                expected: rpc.last_log_id().copied(),
                actual: None,
            },
        };
        Ok(Err(refusal))
    }
}
