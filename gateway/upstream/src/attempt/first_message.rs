//! Waits for the first message of a gRPC response. Some servers send their headers at once, and an
//! error only in the trailers. Until the first message, such a call can still be retried.

use std::time::Duration;

use gateway_core::{
    message::{error::ErrorResponse, grpc::Call, reason::Reason},
    support::timer::Deadlines,
};
use http::StatusCode;
use http_body_util::BodyExt;

use super::{FailedAttempt, response::TargetResponse};
use crate::{connection::raw_body::RawBody, retry::FailureKind};

/// Holds the response back until its first message or its trailers arrive, for at most `wait`. The
/// status in the trailers becomes the status of the response. Fails if the stream is reset.
pub(crate) async fn wait_for(
    mut answer: Box<TargetResponse>,
    call: &Call,
    deadlines: &Deadlines,
    wait: Duration,
) -> Result<Box<TargetResponse>, FailedAttempt> {
    let first = deadlines
        .within(wait, answer.response.body_mut().frame())
        .await
        .flatten();
    match first {
        None => Ok(answer),
        Some(Ok(first)) => {
            let status = first
                .trailers_ref()
                .and_then(|trailers| call.http_status(trailers));
            answer.status = status.unwrap_or(StatusCode::OK);
            answer.response = answer
                .response
                .map(|rest| RawBody::Peeked(Box::new((Some(first), rest))));
            Ok(answer)
        }
        Some(Err(error)) => {
            let own_error = answer
                .open_request
                .upload
                .as_ref()
                .and_then(|upload| upload.error());
            Err(match (own_error, answer.request) {
                (Some(error), _) => FailedAttempt::final_failure(error, FailureKind::Client),
                (None, _) if call.may_have_expired(&error) => FailedAttempt::final_failure(
                    ErrorResponse::from_target(Reason::RequestTimeout),
                    FailureKind::Client,
                ),
                (None, Some(head)) => FailedAttempt::reset(head, false),
                (None, None) => FailedAttempt::invalid_response(),
            })
        }
    }
}
