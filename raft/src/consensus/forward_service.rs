//! The leader's side of the calls in `forward.rs`.

use std::time::Duration;

use cluster_proto::{
    convert,
    forward::{self as proto, forward_reply::Result as Answer, forward_server::Forward},
};
use model::{NodeId, cluster::ClusterChange};
use tonic::{Request, Response, Status};

use crate::{
    consensus::{
        USAGE_ITEMS_MAX,
        forward::{self, ForwardError},
        membership,
        proposer::Conditions,
        service::{Reply, Service, convert_error},
        usage_request,
    },
    state::types::{Command, read_usage_report},
};

/// Maximum timeout that a call may request.
const TIMEOUT_MAX: Duration = Duration::from_secs(60);

fn timeout(ms: u64) -> Duration {
    Duration::from_millis(ms).min(TIMEOUT_MAX)
}

fn reply(answer: Result<Answer, ForwardError>) -> Response<proto::ForwardReply> {
    let answer = answer.unwrap_or_else(|why| Answer::Failure(forward::failure(&why)));
    Response::new(proto::ForwardReply {
        result: Some(answer),
    })
}

fn outcome(response: Result<convert::Response, ForwardError>) -> Response<proto::ForwardReply> {
    reply(response.map(|response| Answer::Response((&response).into())))
}

#[tonic::async_trait]
impl Forward for Service {
    async fn change(&self, request: Request<proto::ChangeRequest>) -> Reply<proto::ForwardReply> {
        let (caller, mut message) = self.open(request, |message| message.header.take())?;
        let _memory = match message.upload.take() {
            Some(upload) => match self.uploaded::<proto::ChangeRequest>(caller, &upload).await {
                Ok((uploaded, permit)) => {
                    message.ops = uploaded.ops;
                    message.expect = uploaded.expect;
                    permit
                }
                // The caller uploads the change again.
                Err(status) if status.code() == tonic::Code::NotFound => {
                    return Ok(reply(Err(ForwardError::NotReady)));
                }
                Err(status) => return Err(status),
            },
            None => None,
        };
        let timeout = timeout(message.timeout_ms);
        let edit = forward::read_change(message).map_err(convert_error)?;
        Ok(outcome(
            self.consensus
                .proposer()
                .change(edit, Conditions::forwarded_by(caller), timeout)
                .await,
        ))
    }

    async fn cluster_change(
        &self,
        request: Request<proto::ClusterChangeRequest>,
    ) -> Reply<proto::ForwardReply> {
        let (caller, message) = self.open(request, |message| message.header.take())?;
        let change = convert::cluster_change(&message.change).map_err(convert_error)?;
        if matches!(change, ClusterChange::Update { node_id, .. } if node_id != caller) {
            return Err(Status::permission_denied(
                "a member may only change its own entry",
            ));
        }

        // Only the leader may propose this. Otherwise a compromised node could choose the new
        // secrets.
        if matches!(change, ClusterChange::Release { .. }) {
            return Err(Status::permission_denied(
                "only the leader may complete a removal",
            ));
        }

        // A former leader has missed the renewals that the new leader got.
        if matches!(change, ClusterChange::ExpireLeases { .. }) {
            return Err(Status::permission_denied("only the leader expires leases"));
        }
        // Otherwise a compromised follower could keep audit records from their sinks.
        if matches!(change, ClusterChange::AuditDelivered { .. }) {
            return Err(Status::permission_denied(
                "only the leader sends the audit log",
            ));
        }

        let request = crate::state::types::Request {
            idempotency_key: Some(message.idempotency_key).filter(|key| !key.is_empty()),
            action: convert::action(&message.action).map_err(convert_error)?,
            ..crate::state::types::Request::new(&message.author, Command::Cluster(change))
        };
        let timeout = timeout(message.timeout_ms);
        Ok(outcome(
            self.consensus
                .commit_cluster_change(Some(caller), request, timeout)
                .await,
        ))
    }

    async fn report_usage(
        &self,
        request: Request<proto::ReportUsageRequest>,
    ) -> Reply<proto::ForwardReply> {
        let (caller, message) = self.open(request, |message| message.header.take())?;
        let report = read_usage_report(message.report.unwrap_or_default());
        if report.len() > USAGE_ITEMS_MAX {
            return Err(Status::invalid_argument(
                "a report of usage may have at most 1,000 items",
            ));
        }

        let request = usage_request(report);
        let conditions = Conditions::forwarded_by(caller);
        Ok(outcome(
            self.consensus
                .proposer()
                .request(request, conditions, timeout(message.timeout_ms))
                .await,
        ))
    }

    async fn read_index(
        &self,
        request: Request<proto::ReadIndexRequest>,
    ) -> Reply<proto::ForwardReply> {
        let (_, message) = self.open(request, |message| message.header.take())?;
        let timeout = self.consensus.inner.settings.election_max;
        Ok(reply(
            self.consensus
                .read_index(timeout, message.is_background)
                .await
                .map(Answer::Index),
        ))
    }

    async fn transfer(
        &self,
        request: Request<proto::TransferRequest>,
    ) -> Reply<proto::ForwardReply> {
        let (_, message) = self.open(request, |message| message.header.take())?;
        let to = message.to.map(NodeId);
        let timeout = timeout(message.timeout_ms);
        let leader = membership::transfer(&self.consensus, to, timeout).await;
        Ok(reply(leader.map(|leader| Answer::Leader(leader.0))))
    }
}
