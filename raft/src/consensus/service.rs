//! Answers the Raft calls of other members.

use std::sync::Arc;

use cluster_proto::{
    PROTOCOL_MAX, PROTOCOL_MIN,
    common::{Header, Upload},
    raft::{self as proto, append_reply::Outcome, raft_server::Raft as RaftService},
};
use model::NodeId;
use openraft::{
    async_runtime::WatchReceiver,
    raft::{
        AppendEntriesRequest, AppendError, TransferLeaderError, TransferLeaderRequest, VoteRequest,
    },
    storage::{Snapshot, SnapshotMeta},
};
use tokio::sync::OwnedSemaphorePermit;
use tonic::{Extensions, Request, Response, Status};

use crate::{
    consensus::{
        Consensus, chunk_transfer,
        incoming::{Incoming, Received},
        message_validation,
    },
    peer::{authorize::PeerId, budget::Budgets, directory::PeerConnection, peers::Identity},
    runtime::blocking,
    state::{
        types::{Types, Vote},
        wire,
    },
    storage::state_machine::StateMachine,
};

/// The gRPC services `Raft` and `Forward` of this node. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Service {
    pub(crate) consensus: Consensus,
    /// The snapshot that is being received.
    pub(crate) incoming: Incoming,
    /// The memory budget of each member for its messages.
    pub(crate) budgets: Arc<Budgets>,
}

/// The result of a gRPC call.
pub(super) type Reply<T> = Result<Response<T>, Status>;

/// Returns the status for a request that can't be decoded.
pub(crate) fn convert_error(error: cluster_proto::convert::Error) -> Status {
    Status::invalid_argument(error.to_string())
}

/// Checks that a member's call is addressed to this node and cluster, and that the sender in the
/// header is the authenticated caller.
pub(crate) fn check_header(
    consensus: &Consensus,
    peer: Option<&PeerId>,
    header: Option<Header>,
) -> Result<NodeId, Status> {
    let PeerId(peer) =
        *peer.ok_or_else(|| Status::unauthenticated("only members may make this call"))?;
    let header = header.ok_or_else(|| Status::invalid_argument("the request has no header"))?;
    let Identity {
        node_id,
        cluster_id,
        epoch,
        ..
    } = consensus.identity();

    if header.cluster_id != *cluster_id || header.epoch != *epoch {
        return Err(Status::failed_precondition(format!(
            "this node belongs to cluster {cluster_id}, epoch {epoch}; the request is for {}, \
             epoch {}",
            header.cluster_id, header.epoch
        )));
    }
    if header.to != node_id.0 {
        return Err(Status::failed_precondition(format!(
            "this is node {node_id}, not {}",
            header.to
        )));
    }
    if !(PROTOCOL_MIN..=PROTOCOL_MAX).contains(&header.protocol) {
        return Err(Status::failed_precondition(format!(
            "this node speaks protocol versions {PROTOCOL_MIN} to {PROTOCOL_MAX}; the request \
             uses {}",
            header.protocol
        )));
    }
    if peer.0 != header.from {
        let reason = format!(
            "the request says that it comes from node {}, but node {peer} sent it",
            header.from
        );
        return Err(Status::permission_denied(reason));
    }
    Ok(peer)
}

impl Consensus {
    /// Returns the member that has sent a request with this header to the peer port.
    ///
    /// # Errors
    /// The header names another cluster, epoch, protocol version, sender or receiver.
    pub fn caller(
        &self,
        extensions: &Extensions,
        header: Option<Header>,
    ) -> Result<NodeId, Status> {
        check_header(self, extensions.get(), header)
    }
}

/// Returns the status for a call that fails because Raft has stopped.
pub(super) fn stopped(error: impl std::fmt::Display) -> Status {
    Status::unavailable(format!("consensus has stopped: {error}"))
}

fn missing_field(field: &'static str) -> Status {
    Status::invalid_argument(format!("the request has no {field}"))
}

impl Service {
    fn raft(&self) -> &openraft::Raft<Types, StateMachine> {
        &self.consensus.inner.raft
    }

    fn current_term(&self) -> u64 {
        self.raft().metrics().borrow_watched().current_term
    }

    /// Returns the calling member and its message, if the header passes [`check_header`].
    pub(super) fn authenticate<T>(
        &self,
        request: Request<T>,
        take_header: fn(&mut T) -> Option<Header>,
    ) -> Result<(NodeId, T), Status> {
        let (_, extensions, mut message) = request.into_parts();
        let header = take_header(&mut message);
        let caller = self.consensus.caller(&extensions, header)?;
        Ok((caller, message))
    }

    /// Decodes a message that `from` has uploaded. The permit reserves its memory in the budget of
    /// that member.
    pub(super) async fn decode_upload<M: prost::Name + Default>(
        &self,
        from: NodeId,
        upload: &Upload,
    ) -> Result<(M, Option<OwnedSemaphorePermit>), Status> {
        let bytes = usize::try_from(upload.bytes).unwrap_or(usize::MAX);
        let permit = self.budgets.reserve(from, bytes).await;

        let data = self.consensus.inner.inbox.read(from, upload)?;
        let message = cluster_proto::codec::decode::<M>(&data)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        Ok((message, permit))
    }

    /// Reads the vote of a candidate or leader.
    fn read_vote(&self, vote: Option<proto::Vote>, from: NodeId) -> Result<Vote, Status> {
        let vote = wire::read_vote(vote.ok_or_else(|| missing_field("vote"))?);
        message_validation::check_vote(&vote, from, self.current_term())?;
        Ok(vote)
    }

    /// Authenticates, decodes and validates a request for a vote or a pre-vote.
    fn read_vote_request(
        &self,
        request: Request<proto::VoteRequest>,
    ) -> Result<VoteRequest<Types>, Status> {
        let (from, message) = self.authenticate(request, |message| message.header.take())?;
        let vote = self.read_vote(message.vote, from)?;
        let last_log_id = message.last.map(wire::read_log_id);
        message_validation::check_log_id(last_log_id.as_ref(), &vote)?;
        self.consensus.check_candidate(last_log_id)?;
        let leadership_transfer_from = message.transfer_from.map(wire::read_vote);
        Ok(VoteRequest {
            vote,
            last_log_id,
            leadership_transfer_from,
        })
    }
}

fn vote_reply(reply: openraft::raft::VoteResponse<Types>) -> Response<proto::VoteReply> {
    Response::new(proto::VoteReply {
        vote: Some(wire::vote_message(&reply.vote)),
        granted: reply.vote_granted,
        last: reply.last_log_id.as_ref().map(wire::log_id_message),
    })
}

#[tonic::async_trait]
impl RaftService for Service {
    async fn append(&self, request: Request<proto::AppendRequest>) -> Reply<proto::AppendReply> {
        let (from, mut message) = self.authenticate(request, |message| message.header.take())?;
        let vote = self.read_vote(message.vote, from)?;
        // Large entries were uploaded beforehand. Their memory permit is held until the call
        // returns.
        let _memory_permit = match &message.upload {
            Some(upload) => {
                let (uploaded, permit) = self
                    .decode_upload::<proto::AppendRequest>(from, upload)
                    .await?;
                message.entries = uploaded.entries;
                permit
            }
            None => None,
        };

        let entries = message
            .entries
            .into_iter()
            .map(wire::read_entry)
            .collect::<Result<Vec<_>, _>>()
            .map_err(convert_error)?;
        let rpc = AppendEntriesRequest {
            vote,
            prev_log_id: message.prev.map(wire::read_log_id),
            entries,
            leader_commit: message.committed.map(wire::read_log_id),
        };
        message_validation::check_entries(rpc.prev_log_id.as_ref(), &rpc.entries, &vote)?;
        message_validation::check_log_id(rpc.leader_commit.as_ref(), &vote)?;

        let reply = self.raft().append_entries(rpc).await.map_err(stopped)?;
        // Even a conflict shows that the current leader is alive.
        if !matches!(reply, Err(AppendError::HigherVote(_))) {
            self.consensus.record_leader_contact(vote);
        }
        // After a failure the upload is kept, so that a retry need not send it again.
        if reply.is_ok()
            && let Some(upload) = &message.upload
        {
            self.consensus.inner.inbox.remove(from, &upload.key);
        }

        let outcome = match reply {
            Ok(_) => Outcome::Success(true),
            Err(AppendError::Conflict { hint, .. }) => {
                let last = hint
                    .as_ref()
                    .and_then(|hint| hint.log_ids.last())
                    .map(wire::log_id_message);
                Outcome::Conflict(proto::Conflict { last })
            }
            Err(AppendError::HigherVote(vote)) => Outcome::HigherVote(wire::vote_message(&vote)),
        };
        Ok(Response::new(proto::AppendReply {
            outcome: Some(outcome),
        }))
    }

    async fn vote(&self, request: Request<proto::VoteRequest>) -> Reply<proto::VoteReply> {
        let rpc = self.read_vote_request(request)?;
        let reply = self.raft().vote(rpc).await.map_err(stopped)?;
        Ok(vote_reply(reply))
    }

    async fn pre_vote(&self, request: Request<proto::VoteRequest>) -> Reply<proto::VoteReply> {
        let rpc = self.read_vote_request(request)?;
        let reply = self.raft().pre_vote(rpc).await.map_err(stopped)?;
        Ok(vote_reply(reply))
    }

    async fn snapshot(
        &self,
        request: Request<proto::SnapshotRequest>,
    ) -> Reply<proto::SnapshotReply> {
        let (from, message) = self.authenticate(request, |message| message.header.take())?;
        let vote = self.read_vote(message.vote, from)?;
        if !vote.committed {
            return Err(Status::permission_denied(
                "only the leader may send a snapshot",
            ));
        }

        // openraft checks the vote too, but only once the whole snapshot is on the disk.
        let own_vote = self.raft().metrics().borrow_watched().vote;
        // Votes are only partially ordered, so the negation is not the same as `<`.
        let is_current = vote >= own_vote;
        if !is_current {
            return Ok(Response::new(proto::SnapshotReply {
                vote: Some(wire::vote_message(&own_vote)),
                received: None,
            }));
        }

        let membership = message
            .membership
            .ok_or_else(|| missing_field("membership"))?;
        let meta = SnapshotMeta {
            last_log_id: message.last.map(wire::read_log_id),
            last_membership: wire::read_stored_membership(membership).map_err(convert_error)?,
        };
        let applied = self.raft().metrics().borrow_watched().last_applied;
        message_validation::check_snapshot(meta.last_log_id.as_ref(), applied.as_ref(), &vote)?;
        message_validation::check_log_id(meta.last_membership.log_id().as_ref(), &vote)?;

        let inner = &self.consensus.inner;
        let upload = message.upload.ok_or_else(|| missing_field("upload"))?;
        let last = meta.last_log_id;
        let received = self
            .incoming
            .receive(&inner.inbox, &inner.snapshots, from, &upload, last)
            .await?;
        let snapshot = match received {
            Received::Complete(snapshot) => snapshot,
            Received::Partial(bytes) => {
                return Ok(Response::new(proto::SnapshotReply {
                    vote: None,
                    received: Some(bytes),
                }));
            }
        };

        let reply = self
            .raft()
            .install_full_snapshot(vote, Snapshot { meta, snapshot })
            .await
            .map_err(stopped)?;
        Ok(Response::new(proto::SnapshotReply {
            vote: Some(wire::vote_message(&reply.vote)),
            received: None,
        }))
    }

    async fn send_chunks(
        &self,
        request: Request<proto::ChunksRequest>,
    ) -> Reply<proto::ChunksReply> {
        let (from, message) = self.authenticate(request, |message| message.header.take())?;
        let vote = self.read_vote(message.vote, from)?;
        let is_current = vote >= self.raft().metrics().borrow_watched().vote;
        if !vote.committed || !is_current {
            return Err(Status::permission_denied("only the leader may send chunks"));
        }

        let inner = &self.consensus.inner;
        let (batch, _memory_permit) = match &message.upload {
            Some(upload) => {
                let decoded = self.decode_upload(from, upload).await?;
                inner.inbox.remove(from, &upload.key);
                decoded
            }
            None => (proto::ChunkBatch::default(), None),
        };
        let store = inner.state_machine.chunks().clone();
        let snapshots = inner.snapshots.clone();
        let receiving = move || chunk_transfer::receive((&store, &snapshots), message, &batch);
        let missing = blocking::run(receiving).await.map_err(stopped)??;
        Ok(Response::new(proto::ChunksReply { missing }))
    }

    async fn begin_upload(
        &self,
        request: Request<proto::BeginUploadRequest>,
    ) -> Reply<proto::BeginUploadReply> {
        let (from, message) = self.authenticate(request, |message| message.header.take())?;
        let upload = message
            .upload
            .as_ref()
            .ok_or_else(|| missing_field("upload"))?;
        let inbox = &self.consensus.inner.inbox;
        let received = inbox.begin(from, message.kind(), upload)?;
        Ok(Response::new(proto::BeginUploadReply { received }))
    }

    async fn send_part(&self, request: Request<proto::PartRequest>) -> Reply<proto::PartReply> {
        let (from, part) = self.authenticate(request, |message| message.header.take())?;
        // An upload with the term 0 does not depend on its sender being the leader.
        let is_from_old_leader = (1..self.current_term()).contains(&part.term);
        if is_from_old_leader {
            return Err(Status::aborted("the sender is no longer the leader"));
        }

        let inbox = &self.consensus.inner.inbox;
        inbox.store(from, part.key, part.offset, part.data).await?;
        Ok(Response::new(proto::PartReply {}))
    }

    async fn transfer_leader(
        &self,
        request: Request<proto::TransferLeaderRequest>,
    ) -> Reply<proto::TransferLeaderReply> {
        let (from, message) = self.authenticate(request, |message| message.header.take())?;
        let vote = self.read_vote(message.from, from)?;
        let last = message.last.map(wire::read_log_id);
        message_validation::check_log_id(last.as_ref(), &vote)?;

        let rpc = TransferLeaderRequest::new(vote, message.to, last);
        let reply = self
            .raft()
            .handle_transfer_leader(rpc)
            .await
            .map_err(stopped)?;
        let accepted = reply.is_ok();
        let vote = match reply {
            Err(TransferLeaderError::VoteChanged { actual, .. }) => {
                Some(wire::vote_message(&actual))
            }
            Ok(()) | Err(TransferLeaderError::LogNotFlushed { .. }) => None,
        };
        Ok(Response::new(proto::TransferLeaderReply { vote, accepted }))
    }

    async fn probe(&self, request: Request<proto::ProbeRequest>) -> Reply<proto::ProbeReply> {
        let connection = request.extensions().get::<PeerConnection>();
        let certificate = connection.and_then(|connection| connection.certificate.clone());
        let (_, message) = self.authenticate(request, |message| message.header.take())?;
        let certificate = certificate.ok_or_else(|| missing_field("certificate"))?;
        self.consensus
            .answer_probe(&certificate, message)
            .await
            .map(Response::new)
    }
}
