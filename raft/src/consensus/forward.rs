//! Calls from a node to the leader, and the encoding of the leader's replies.
//!
//! `call.rs` makes these calls with a [`LeaderClient`], and `forward_service.rs` answers them.

use std::{pin::pin, sync::atomic::Ordering, time::Duration};

use base::clock::millis;
use bytes::Bytes;
use cluster_proto::{
    MESSAGE_BYTES_MAX,
    common::{Header, Upload},
    convert, forward as proto,
    forward::{forward_client::ForwardClient, forward_reply::Result as Answer},
    raft::UploadKind,
};
use model::{
    Code, NodeId, Revision, Violation,
    files::{ContentsChange, Holder},
    gate::Losses,
    usage::QuotaUsage,
};
use prost::Message;
use tonic::Status;

use crate::{
    Error,
    consensus::{Consensus, Edit, Expect},
    peer::{
        dial::Channel,
        transfer::{
            INLINE_BYTES_MAX,
            send::{Source, Uploader},
            while_progressing,
        },
    },
    state::{
        contents,
        types::{Command, Request, Response, usage_report},
    },
};

/// Why a call to the leader failed.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum ForwardError {
    /// The leader answered with this error.
    #[error(transparent)]
    Failed(#[from] Error),
    /// The node that was called is not the leader, can't commit yet, or is unreachable. Nothing was
    /// proposed.
    #[error("the node is not the leader, or can't commit yet")]
    NotReady,
    /// The leader checks other changes, and has not begun this one. Nothing was proposed.
    #[error("the leader is busy")]
    Busy,
    /// The call was sent, but no answer arrived. The change may have happened.
    #[error("the leader did not answer")]
    Lost,
}

/// The failure code of a node that is not the leader, or can't commit yet.
const NOT_READY: &str = "not_ready";
/// The reason with which [`NOT_READY`] means [`ForwardError::Busy`].
const BUSY: &str = "busy";
/// The reason of an `invalid` failure whose violations are lost protections.
const UNPROTECTED: &str = "unprotected";
/// The failure code for an outcome that the leader does not know.
const LOST: &str = "lost";
/// The failure code of a leader without a majority.
const NO_QUORUM: &str = "no_quorum";
/// The failure code of a refusal is this prefix, followed by its [`Code`].
const REFUSED_PREFIX: &str = "refused.";
/// The failure code while another change must be confirmed.
const UNCONFIRMED: &str = "unconfirmed";
/// The failure code of any other error. The caller treats it like an unknown code.
const FATAL: &str = "fatal";

/// Maximum size of a reply, in bytes. Lists of violations in large documents can be long.
const OUTCOME_BYTES_MAX: usize = 16 << 20;

/// Sends a call and returns the answer. Errors distinguish connections that failed before the call
/// was sent, connections that broke later, and rejections by the leader.
async fn await_answer(
    timeout: Duration,
    call: impl Future<Output = Result<tonic::Response<proto::ForwardReply>, Status>>,
) -> Result<Answer, ForwardError> {
    let reply = match tokio::time::timeout(timeout, call).await {
        Ok(Ok(reply)) => reply.into_inner(),
        Ok(Err(status)) => return Err(classify_status(&status)),
        Err(_elapsed) => return Err(ForwardError::Lost),
    };
    match reply.result {
        Some(Answer::Failure(failure)) => Err(read_failure(failure)),
        Some(answer) => Ok(answer),
        None => Err(ForwardError::Lost),
    }
}

/// Decides whether a failed call was never sent, has an unknown outcome, or was refused.
fn classify_status(status: &Status) -> ForwardError {
    if never_connected(status) {
        return ForwardError::NotReady;
    }
    // A status that the leader sent has no source. tonic adds a source to errors of a broken
    // connection, whatever their code.
    if std::error::Error::source(status).is_some() {
        return ForwardError::Lost;
    }

    let code = match status.code() {
        tonic::Code::Unavailable | tonic::Code::Cancelled => return ForwardError::Lost,
        tonic::Code::Internal => Code::Internal,
        _ => Code::Unavailable,
    };
    let reason = format!("the leader refused the call: {}", status.message());
    ForwardError::Failed(Error::Refused { code, reason })
}

/// True if there was no connection, so the call was never sent. tonic uses the same code for this
/// as for a broken connection.
pub(super) fn never_connected(status: &Status) -> bool {
    let first = std::error::Error::source(status);
    std::iter::successors(first, |error| error.source())
        .any(|error| error.is::<tonic::ConnectError>())
}

/// Decodes the answer to a change. After an answer of another type, the outcome is unknown.
fn read_response(answer: Answer) -> Result<Response, ForwardError> {
    let Answer::Response(response) = answer else {
        return Err(ForwardError::Lost);
    };
    Response::try_from(response).map_err(|error| Error::Fatal(error.to_string()).into())
}

/// A client for one call to the leader.
pub(super) struct LeaderClient {
    client: ForwardClient<Channel>,
    uploader: Uploader,
    header: Option<Header>,
    timeout: Duration,
}

impl Consensus {
    /// Prepares a call to `leader` that may take `timeout`. Fails with [`ForwardError::NotReady`]
    /// if the leader's address is unknown, as on a node that has just joined.
    pub(super) fn forward_to(
        &self,
        leader: NodeId,
        timeout: Duration,
    ) -> Result<LeaderClient, ForwardError> {
        let channel = self.channel(leader).map_err(|_| ForwardError::NotReady)?;
        let client = ForwardClient::new(channel)
            .max_decoding_message_size(OUTCOME_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        let uploader = self.uploader(leader).map_err(|_| ForwardError::NotReady)?;
        Ok(LeaderClient {
            client,
            uploader,
            header: Some(self.header(leader)),
            timeout,
        })
    }
}

impl LeaderClient {
    /// Asks the leader to check and commit an edit of the config.
    pub(super) async fn change(mut self, edit: Edit) -> Result<Response, ForwardError> {
        let expect = edit.expect.iter().map(|expect| proto::Expect {
            kind: expect.kind.plural().to_owned(),
            name: expect.name.to_string(),
            changed: expect.changed.map(|revision| revision.0),
        });
        let unrevoked = edit.unrevoked.iter().map(|(kind, name)| proto::Expect {
            kind: kind.plural().to_owned(),
            name: name.to_string(),
            changed: None,
        });
        let mut content = proto::ChangeRequest {
            ops: edit.ops.iter().map(Into::into).collect(),
            expect: expect.collect(),
            unrevoked: unrevoked.collect(),
            ..Default::default()
        };
        if content.encoded_len() > INLINE_BYTES_MAX {
            // The request then only refers to the uploaded content.
            let data = Bytes::from(std::mem::take(&mut content).encode_to_vec());
            content.upload = Some(Box::pin(self.upload(data)).await?);
        }

        let request = proto::ChangeRequest {
            header: self.header,
            base: edit.base.map(|revision| revision.0),
            keep: edit
                .keep
                .iter()
                .map(|kind| kind.plural().to_owned())
                .collect(),
            author: edit.author,
            idempotency_key: edit.idempotency_key.unwrap_or_default(),
            timeout_ms: millis(self.timeout),
            action: convert::optional_bytes(edit.action.as_ref()),
            confirm_within_ms: edit.confirm_within.map_or(0, millis),
            guard: convert::optional_bytes(edit.guard.as_ref()),
            reverts_unconfirmed: edit.reverts_unconfirmed.unwrap_or_default().0,
            undoes_start: edit.undoes.start.0,
            undoes_end: edit.undoes.end.0,
            intent: convert::optional_bytes(Some(&edit.intent)),
            ..content
        };
        let answer = await_answer(self.timeout, self.client.change(request)).await?;
        read_response(answer)
    }

    /// Uploads a large change. The leader proposes nothing yet, so a failed upload can be repeated.
    async fn upload(&self, data: Bytes) -> Result<Upload, ForwardError> {
        let sending = pin!(async {
            let source = Source::Memory(data.clone());
            let key = source.describe().await?.key;
            self.uploader.send(UploadKind::Changes, key, data).await
        });
        let bytes_sent = || self.uploader.sent.load(Ordering::Relaxed);

        match while_progressing(self.timeout, bytes_sent, sending).await {
            Some(Ok(upload)) => Ok(upload),
            // The change exceeds the leader's size limit, so a retry would not help.
            Some(Err(status)) if status.code() == tonic::Code::OutOfRange => {
                let reason = status.message().to_owned();
                Err(ForwardError::Failed(Error::Refused {
                    code: Code::Invalid,
                    reason,
                }))
            }
            Some(Err(_)) | None => Err(ForwardError::NotReady),
        }
    }

    /// Asks the leader to commit a change of the cluster, such as a new member.
    pub(super) async fn cluster_change(
        mut self,
        request: Request,
    ) -> Result<Response, ForwardError> {
        let Command::Cluster(change) = &request.command else {
            let reason = "a change to the config was sent as one to the cluster";
            return Err(Error::Fatal(reason.into()).into());
        };

        let request = proto::ClusterChangeRequest {
            header: self.header,
            change: convert::cluster_change_bytes(change),
            author: request.author,
            idempotency_key: request.idempotency_key.unwrap_or_default(),
            timeout_ms: millis(self.timeout),
            action: convert::optional_bytes(request.action.as_ref()),
        };
        let answer = await_answer(self.timeout, self.client.cluster_change(request)).await?;
        read_response(answer)
    }

    /// Asks the leader to store the usage of quotas.
    pub(super) async fn report_usage(
        mut self,
        report: &[QuotaUsage],
    ) -> Result<Response, ForwardError> {
        let request = proto::ReportUsageRequest {
            header: self.header,
            report: Some(usage_report(report)),
            timeout_ms: millis(self.timeout),
        };
        let answer = await_answer(self.timeout, self.client.report_usage(request)).await?;
        read_response(answer)
    }

    /// Asks the leader to commit a change of files.
    pub(super) async fn change_contents(
        mut self,
        holder: &Holder,
        change: &ContentsChange,
    ) -> Result<Response, ForwardError> {
        let data = Bytes::from(contents::message(holder, change).encode_to_vec());
        let request = proto::ChangeContentsRequest {
            upload: Some(Box::pin(self.upload(data)).await?),
            header: self.header,
            timeout_ms: millis(self.timeout),
        };
        let answer = await_answer(self.timeout, self.client.change_contents(request)).await?;
        read_response(answer)
    }

    /// Returns the log index that this node must apply before a linearizable read.
    pub(super) async fn read_index(mut self, is_background: bool) -> Result<u64, ForwardError> {
        let request = proto::ReadIndexRequest {
            header: self.header,
            is_background,
        };
        match await_answer(self.timeout, self.client.read_index(request)).await? {
            Answer::Index(index) => Ok(index),
            _ => Err(ForwardError::Lost),
        }
    }

    /// Asks the leader to transfer the leadership. Returns the new leader.
    pub(super) async fn transfer(mut self, to: Option<NodeId>) -> Result<NodeId, ForwardError> {
        let request = proto::TransferRequest {
            header: self.header,
            to: to.map(|id| id.0),
            timeout_ms: millis(self.timeout),
        };
        match await_answer(self.timeout, self.client.transfer(request)).await? {
            Answer::Leader(leader) => Ok(NodeId(leader)),
            _ => Err(ForwardError::Lost),
        }
    }
}

/// Decodes a forwarded edit. On the wire, zero or an empty string means that a field is absent.
pub(crate) fn read_change(request: proto::ChangeRequest) -> Result<Edit, convert::Error> {
    let ops = request.ops.into_iter().map(TryInto::try_into);
    let expect = request.expect.iter().map(read_expect);
    let unrevoked = request
        .unrevoked
        .iter()
        .map(|object| read_expect(object).map(|object| (object.kind, object.name)));
    let keep = request
        .keep
        .iter()
        .map(|plural| convert::parse_kind(plural));
    let confirm_within = match request.confirm_within_ms {
        0 => None,
        ms => Some(Duration::from_millis(ms)),
    };
    let reverts_unconfirmed = match request.reverts_unconfirmed {
        0 => None,
        revision => Some(Revision(revision)),
    };

    Ok(Edit {
        ops: ops.collect::<Result<_, _>>()?,
        expect: expect.collect::<Result<_, _>>()?,
        unrevoked: unrevoked.collect::<Result<_, _>>()?,
        base: request.base.map(Revision),
        keep: keep.collect::<Result<_, _>>()?,
        author: request.author,
        idempotency_key: Some(request.idempotency_key).filter(|key| !key.is_empty()),
        action: convert::parse_action(&request.action)?,
        confirm_within,
        guard: convert::parse_guard(&request.guard)?,
        reverts_unconfirmed,
        undoes: Revision(request.undoes_start)..Revision(request.undoes_end),
        intent: convert::parse_intent(&request.intent)?.unwrap_or_default(),
    })
}

fn read_expect(expect: &proto::Expect) -> Result<Expect, convert::Error> {
    Ok(Expect {
        kind: convert::parse_kind(&expect.kind)?,
        name: convert::parse_name(&expect.name)?,
        changed: expect.changed.map(Revision),
    })
}

/// Encodes a failure for the reply.
pub(crate) fn encode_failure(error: &ForwardError) -> proto::Failure {
    let with_code = |code: &str, reason: String| proto::Failure {
        code: code.to_owned(),
        reason,
        ..Default::default()
    };
    let invalid = |violations: &[Violation], reason: &str| {
        let encode = |Violation { path, message, .. }| proto::Violation { path, message };
        proto::Failure {
            violations: violations.iter().cloned().map(encode).collect(),
            ..with_code(Code::Invalid.as_str(), reason.to_owned())
        }
    };
    match error {
        ForwardError::NotReady => with_code(NOT_READY, String::new()),
        ForwardError::Busy => with_code(NOT_READY, BUSY.to_owned()),
        ForwardError::Lost | ForwardError::Failed(Error::TimedOut(_)) => {
            with_code(LOST, String::new())
        }
        ForwardError::Failed(Error::NoQuorum) => with_code(NO_QUORUM, String::new()),
        ForwardError::Failed(Error::Invalid(violations)) => invalid(violations, ""),
        ForwardError::Failed(Error::Unprotected(losses)) => proto::Failure {
            unprotect: losses.unprotect.clone(),
            ..invalid(&losses.violations, UNPROTECTED)
        },
        ForwardError::Failed(Error::Conflict { what, current }) => proto::Failure {
            current: current.0,
            ..with_code(Code::Conflict.as_str(), what.clone())
        },
        ForwardError::Failed(Error::Unconfirmed(reason)) => with_code(UNCONFIRMED, reason.clone()),
        ForwardError::Failed(Error::Refused { code, reason }) => with_code(
            &format!("{REFUSED_PREFIX}{}", code.as_str()),
            reason.clone(),
        ),
        ForwardError::Failed(error) => with_code(FATAL, error.to_string()),
    }
}

/// The inverse of [`encode_failure`].
fn read_failure(failure: proto::Failure) -> ForwardError {
    let proto::Failure {
        code,
        reason,
        violations,
        current,
        unprotect,
    } = failure;
    if let Some(code) = code.strip_prefix(REFUSED_PREFIX).and_then(Code::parse) {
        return ForwardError::Failed(Error::Refused { code, reason });
    }

    let error = match code.as_str() {
        NOT_READY if reason == BUSY => return ForwardError::Busy,
        NOT_READY => return ForwardError::NotReady,
        LOST => return ForwardError::Lost,
        NO_QUORUM => Error::NoQuorum,
        UNCONFIRMED => Error::Unconfirmed(reason),
        // The next two codes are the names of `Code::Invalid` and `Code::Conflict`.
        "invalid" => {
            let decode = |proto::Violation { path, message }| Violation::new(path, message);
            let violations = violations.into_iter().map(decode).collect();
            if reason == UNPROTECTED {
                Error::Unprotected(Losses {
                    violations,
                    unprotect,
                })
            } else {
                Error::Invalid(violations)
            }
        }
        "conflict" => Error::Conflict {
            what: reason,
            current: Revision(current),
        },
        _ => Error::Refused {
            code: Code::Unavailable,
            reason: format!("the leader: {reason}"),
        },
    };
    ForwardError::Failed(error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_broken_connection_does_not_count_as_a_rejection() {
        let result = |status: Status| await_answer(Duration::from_secs(1), async { Err(status) });
        let broken = Status::from_error(Box::new(std::io::Error::from(
            std::io::ErrorKind::ConnectionReset,
        )));
        assert_eq!(broken.code(), tonic::Code::Unknown);
        assert!(matches!(result(broken).await, Err(ForwardError::Lost)));
        let refused = result(Status::permission_denied("not a member")).await;
        assert!(matches!(
            refused,
            Err(ForwardError::Failed(Error::Refused { .. }))
        ));
    }

    #[test]
    fn decoding_a_failure_reverses_encoding() {
        let violation = Violation::new("routes.a", "is bad");
        for error in [
            Error::NoQuorum,
            Error::Invalid(vec![violation]),
            Error::Conflict {
                what: "route a".into(),
                current: Revision(3),
            },
            Error::Refused {
                code: Code::NotFound,
                reason: "no such".into(),
            },
            Error::Unconfirmed("revision 3".into()),
        ] {
            let text = format!("{error:?}");
            let ForwardError::Failed(decoded) =
                read_failure(encode_failure(&ForwardError::Failed(error)))
            else {
                panic!("{text}")
            };
            assert_eq!(format!("{decoded:?}"), text);
        }
        assert!(matches!(
            read_failure(encode_failure(&ForwardError::NotReady)),
            ForwardError::NotReady
        ));
        let busy = encode_failure(&ForwardError::Busy);
        assert!(matches!(read_failure(busy), ForwardError::Busy));
        assert!(matches!(
            read_failure(encode_failure(&ForwardError::Lost)),
            ForwardError::Lost
        ));
    }
}
