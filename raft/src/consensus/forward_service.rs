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
        call::contents_request,
        forward::{self, ForwardError},
        membership,
        proposer::Conditions,
        service::{Reply, Service, convert_error},
        usage_request,
    },
    state::{
        contents,
        types::{self, Command, read_usage_report},
    },
};

/// Maximum timeout that a call may request.
const TIMEOUT_MAX: Duration = Duration::from_secs(60);

fn capped_timeout(ms: u64) -> Duration {
    Duration::from_millis(ms).min(TIMEOUT_MAX)
}

fn encode_reply(answer: Result<Answer, ForwardError>) -> Response<proto::ForwardReply> {
    let answer = answer.unwrap_or_else(|error| Answer::Failure(forward::encode_failure(&error)));
    Response::new(proto::ForwardReply {
        result: Some(answer),
    })
}

fn encode_outcome(
    response: Result<convert::Response, ForwardError>,
) -> Response<proto::ForwardReply> {
    encode_reply(response.map(|response| Answer::Response((&response).into())))
}

/// Fails if the member `caller` may not request this change.
fn authorize(change: &ClusterChange, caller: NodeId) -> Result<(), Status> {
    let reason = match change {
        ClusterChange::Update { node_id, .. } if *node_id != caller => {
            "a member may only change its own entry"
        }
        // Otherwise a compromised node could choose the new secrets.
        ClusterChange::Release { .. } => "only the leader may complete a removal",
        // A former leader has missed the renewals that the new leader got.
        ClusterChange::ExpireLeases { .. } => "only the leader expires leases",
        // Otherwise a compromised follower could keep audit records from their sinks.
        ClusterChange::AuditDelivered { .. } => "only the leader sends the audit log",
        _ => return Ok(()),
    };
    Err(Status::permission_denied(reason))
}

#[tonic::async_trait]
impl Forward for Service {
    async fn change(&self, request: Request<proto::ChangeRequest>) -> Reply<proto::ForwardReply> {
        let (caller, mut message) = self.authenticate(request, |message| message.header.take())?;
        // A large change was uploaded beforehand. Its memory permit is held until the call returns.
        let _memory_permit = match message.upload.take() {
            Some(upload) => match self
                .decode_upload::<proto::ChangeRequest>(caller, &upload)
                .await
            {
                Ok((uploaded, permit)) => {
                    message.ops = uploaded.ops;
                    message.expect = uploaded.expect;
                    message.unrevoked = uploaded.unrevoked;
                    permit
                }
                // The caller uploads the change again.
                Err(status) if status.code() == tonic::Code::NotFound => {
                    return Ok(encode_reply(Err(ForwardError::NotReady)));
                }
                Err(status) => return Err(status),
            },
            None => None,
        };

        let timeout = capped_timeout(message.timeout_ms);
        let edit = forward::read_change(message).map_err(convert_error)?;
        let conditions = Conditions::forwarded_by(caller);
        let proposer = self.consensus.proposer();
        Ok(encode_outcome(
            proposer.change(edit, conditions, timeout).await,
        ))
    }

    async fn cluster_change(
        &self,
        request: Request<proto::ClusterChangeRequest>,
    ) -> Reply<proto::ForwardReply> {
        let (caller, message) = self.authenticate(request, |message| message.header.take())?;
        let change = convert::parse_cluster_change(&message.change).map_err(convert_error)?;
        authorize(&change, caller)?;

        let request = types::Request {
            idempotency_key: Some(message.idempotency_key).filter(|key| !key.is_empty()),
            action: convert::parse_action(&message.action).map_err(convert_error)?,
            ..types::Request::new(&message.author, Command::Cluster(change))
        };
        let timeout = capped_timeout(message.timeout_ms);
        let response = self
            .consensus
            .commit_cluster_change(Some(caller), request, timeout)
            .await;
        Ok(encode_outcome(response))
    }

    async fn report_usage(
        &self,
        request: Request<proto::ReportUsageRequest>,
    ) -> Reply<proto::ForwardReply> {
        let (caller, message) = self.authenticate(request, |message| message.header.take())?;
        let report = read_usage_report(message.report.unwrap_or_default());
        if report.len() > USAGE_ITEMS_MAX {
            return Err(Status::invalid_argument(
                "a report of usage may have at most 1,000 items",
            ));
        }

        let request = usage_request(report);
        let conditions = Conditions::forwarded_by(caller);
        let timeout = capped_timeout(message.timeout_ms);
        let proposer = self.consensus.proposer();
        let response = proposer.request(request, conditions, timeout).await;
        Ok(encode_outcome(response))
    }

    async fn change_contents(
        &self,
        request: Request<proto::ChangeContentsRequest>,
    ) -> Reply<proto::ForwardReply> {
        let (caller, message) = self.authenticate(request, |message| message.header.take())?;
        let upload = message.upload.unwrap_or_default();
        let (uploaded, _memory_permit) = match self.decode_upload(caller, &upload).await {
            Ok(decoded) => decoded,
            // The caller uploads the change again.
            Err(status) if status.code() == tonic::Code::NotFound => {
                return Ok(encode_reply(Err(ForwardError::NotReady)));
            }
            Err(status) => return Err(status),
        };
        self.consensus.inner.inbox.remove(caller, &upload.key);
        let (holder, change) = contents::read(&uploaded).map_err(convert_error)?;

        let request = contents_request(holder, change);
        let conditions = Conditions::forwarded_by(caller);
        let timeout = capped_timeout(message.timeout_ms);
        let proposer = self.consensus.proposer();
        let response = proposer.request(request, conditions, timeout).await;
        Ok(encode_outcome(response))
    }

    async fn read_index(
        &self,
        request: Request<proto::ReadIndexRequest>,
    ) -> Reply<proto::ForwardReply> {
        let (_, message) = self.authenticate(request, |message| message.header.take())?;
        let timeout = self.consensus.inner.settings.election_max;
        let index = self
            .consensus
            .read_index(timeout, message.is_background)
            .await;
        Ok(encode_reply(index.map(Answer::Index)))
    }

    async fn transfer(
        &self,
        request: Request<proto::TransferRequest>,
    ) -> Reply<proto::ForwardReply> {
        let (_, message) = self.authenticate(request, |message| message.header.take())?;
        let to = message.to.map(NodeId);
        let timeout = capped_timeout(message.timeout_ms);
        let leader = membership::transfer(&self.consensus, to, timeout).await;
        Ok(encode_reply(leader.map(|leader| Answer::Leader(leader.0))))
    }
}
