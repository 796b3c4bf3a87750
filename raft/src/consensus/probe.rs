//! The one call with which members ask each other about their state.
//!
//! Each probe exchanges the health reports and feature levels of the two members. The member probe,
//! the failover, the health monitor and the status each decide when they send one.
//!
//! Each caller has its own interval and timeout. The leader adds when it last heard each member. A
//! new fact of a few bytes becomes a field of the reply, and not a new call.
//!
//! Two details are sent only on request. The list of members is large. The leader state comes from
//! Raft's own task, so that a leader whose Raft hangs fails the probe. Everything else must work
//! without that task.
//!
//! A starting node believes no report before its first member probe, because the caller may have
//! been removed. It answers only a request for the members earlier, and ignores that report.

use std::{collections::BTreeMap, time::Duration};

use base::clock::millis;
use cluster_proto::raft::{self as proto, Follower, ProbeDetail, ProbeReply, ProbeRequest};
use model::NodeId;
use openraft::{Instant as _, async_runtime::WatchReceiver};
use tokio::time::timeout;
use tonic::Status;

use super::{Consensus, stopped};
use crate::{
    peer::directory::PeerCertificate,
    state::{types::LogId, wire},
};

/// For each other member, how long ago it last answered the leader. `None` if it never did.
pub type Followers = BTreeMap<NodeId, Option<Duration>>;

impl Consensus {
    /// Probes a member, and records its health and feature level. Has no timeout.
    ///
    /// The leader sets `lost` to an entry that the member had acknowledged and no longer has.
    pub(super) async fn probe(
        &self,
        node: NodeId,
        detail: ProbeDetail,
        lost: Option<LogId>,
    ) -> Result<ProbeReply, Status> {
        let request = ProbeRequest {
            detail: detail.into(),
            lost: lost.as_ref().map(wire::log_id_message),
            ..ProbeRequest::default()
        };
        self.send_probe(node, request).await
    }

    /// Like [`Self::probe`]. Adds the fields that all probes have to `request`.
    pub(super) async fn send_probe(
        &self,
        node: NodeId,
        request: ProbeRequest,
    ) -> Result<ProbeReply, Status> {
        let mut client = self
            .client(node)
            .map_err(|error| Status::unavailable(error.to_string()))?;
        let request = ProbeRequest {
            header: Some(self.header(node)),
            address: self.identity().address.clone(),
            feature_level: self.inner.levels.own(),
            health: Some(self.own_report().into()),
            ..request
        };
        let reply = Box::pin(client.probe(request)).await?.into_inner();

        self.inner.levels.set(node, reply.feature_level);
        self.inner
            .health
            .record(node, reply.health.clone().unwrap_or_default().into());
        Ok(reply)
    }

    /// Answers the probe of another member.
    pub(super) async fn answer_probe(
        &self,
        caller: &PeerCertificate,
        request: ProbeRequest,
    ) -> Result<ProbeReply, Status> {
        let from = caller.node_id;
        let detail = request.detail();
        // Only after its first member probe does this node know whether it can believe the caller.
        // A request for the members can't wait for that: nodes that start together would deadlock.
        if detail != ProbeDetail::Members {
            self.inner.directory.wait_for_first_probe().await;
            if !self.inner.directory.may_call_raft(caller) {
                return Err(Status::permission_denied(format!(
                    "node {from} is not a member"
                )));
            }
            let health = request.health.unwrap_or_default().into();
            self.receive_report(from, health, request.lost.map(wire::read_log_id))?;
        }

        let is_stopped = self.cluster().borrow().is_stopped(from);
        stopped::record_call(&self.inner.probe_times, from, is_stopped);
        self.inner
            .addresses
            .set_self_reported(from, &request.address);
        self.inner.levels.set(from, request.feature_level);

        let leader_state = if detail == ProbeDetail::LeaderState {
            Some(self.leader_state(from).await?)
        } else {
            None
        };
        let followers = if detail == ProbeDetail::Members {
            None
        } else {
            self.own_followers().map(followers_message)
        };
        Ok(ProbeReply {
            feature_level: self.inner.levels.own(),
            health: Some(self.own_report().into()),
            followers,
            members: (detail == ProbeDetail::Members)
                .then(|| self.list_members(&request.members_digest)),
            leader_state,
        })
    }

    /// Returns how long ago each other member last answered the leader. Asks the leader if that is
    /// another node.
    pub async fn followers(&self, limit: Duration) -> Option<Followers> {
        let leader = self.status().leader?;
        if leader == self.identity().node_id {
            return self.own_followers();
        }

        let limit = limit + self.distance_allowance();
        let probing = self.probe(leader, ProbeDetail::None, None);
        match timeout(limit, probing).await {
            Ok(Ok(reply)) => reply.followers.map(read_followers),
            Ok(Err(_)) | Err(_) => None,
        }
    }

    /// Returns how long ago each other member last answered this node, or `None` if it is not the
    /// leader.
    pub(super) fn own_followers(&self) -> Option<Followers> {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        let heartbeats = metrics.heartbeat.as_ref()?;
        let followers = heartbeats
            .iter()
            .filter(|(id, _)| **id != metrics.id)
            .map(|(id, acked_at)| {
                (
                    NodeId(*id),
                    acked_at.as_ref().map(|acked_at| acked_at.elapsed()),
                )
            })
            .collect();
        Some(followers)
    }
}

fn followers_message(followers: Followers) -> proto::Followers {
    let followers = followers
        .into_iter()
        .map(|(id, silence)| Follower {
            node_id: id.0,
            silent_ms: silence.map(millis),
        })
        .collect();
    proto::Followers { followers }
}

fn read_followers(message: proto::Followers) -> Followers {
    let mut followers = Followers::new();
    for Follower { node_id, silent_ms } in message.followers {
        followers.insert(NodeId(node_id), silent_ms.map(Duration::from_millis));
    }
    followers
}
