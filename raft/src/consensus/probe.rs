//! The one call with which members ask each other about their state (docs/adr/0128).
//!
//! Each probe exchanges the health reports and feature levels of the two members. The member probe,
//! the failover, the health monitor and the status each decide when they send one.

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
    /// Probes a member, and records its health and feature level. The leader names the entry that
    /// the member has `lost`. This has no timeout.
    pub(super) async fn probe(
        &self,
        node: NodeId,
        detail: ProbeDetail,
        lost: Option<LogId>,
    ) -> Result<ProbeReply, Status> {
        let lost = lost.as_ref().map(wire::log_id_message);
        self.send_probe(
            node,
            ProbeRequest {
                detail: detail.into(),
                lost,
                ..ProbeRequest::default()
            },
        )
        .await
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
            self.inner.directory.first_probe().await;
            if !self.inner.directory.may_call_raft(caller) {
                return Err(Status::permission_denied(format!(
                    "node {from} is not a member"
                )));
            }
            let health = request.health.unwrap_or_default().into();
            self.receive_report(from, health, request.lost.map(wire::read_log_id))?;
        }

        let is_stopped = self.cluster().borrow().is_stopped(from);
        stopped::record_call(&self.inner.callers, from, is_stopped);
        self.inner.addresses.set_own(from, &request.address);
        self.inner.levels.set(from, request.feature_level);

        let leader_state = if detail == ProbeDetail::LeaderState {
            Some(self.leader_state(from).await?)
        } else {
            None
        };
        let follower = |(NodeId(node_id), silent): (_, Option<_>)| Follower {
            node_id,
            silent_ms: silent.map(millis),
        };
        let followers = self
            .own_followers()
            .filter(|_| detail != ProbeDetail::Members);
        let followers = followers.map(|all| all.into_iter().map(follower).collect());
        Ok(ProbeReply {
            feature_level: self.inner.levels.own(),
            health: Some(self.own_report().into()),
            followers: followers.map(|followers| proto::Followers { followers }),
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

        let probing = timeout(
            limit + self.distance_allowance(),
            self.probe(leader, ProbeDetail::None, None),
        );
        let follower = |follower: Follower| {
            (
                NodeId(follower.node_id),
                follower.silent_ms.map(Duration::from_millis),
            )
        };
        Some(
            probing
                .await
                .ok()?
                .ok()?
                .followers?
                .followers
                .into_iter()
                .map(follower)
                .collect(),
        )
    }

    /// Returns how long ago each other member last answered this node, or `None` if it is not the
    /// leader.
    pub(super) fn own_followers(&self) -> Option<Followers> {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        let answered = metrics.heartbeat.as_ref()?.iter();
        let others = answered.filter(|(id, _)| **id != metrics.id);
        Some(
            others
                .map(|(id, at)| (NodeId(*id), at.as_ref().map(|at| at.elapsed())))
                .collect(),
        )
    }
}
