//! Responses of the admin API, with problem documents (RFC 9457) for errors.

use std::marker::PhantomData;

use base::key_material::hide;
use bytes::Bytes;
use http::{
    HeaderMap, HeaderValue, Response, StatusCode,
    header::{self, IntoHeaderName},
};
use http_body_util::{BodyExt, Full, combinators::UnsyncBoxBody};
use model::{
    Code, Config, Kind, Name, Revision, Violation, Visibility,
    api::{Declaration, Problem},
    cluster::REJOIN_ADVICE,
    config::StoredObject,
    gate::{self, Losses},
    suggest,
};
use policy::admin::Failure;
use serde::Serialize;

use crate::identity;

/// The body of a response, complete or streamed.
pub(crate) type Body = UnsyncBoxBody<Bytes, std::io::Error>;
/// The result of a handler whose operation responds with a `T`.
pub(crate) type Answer<T> = Result<Reply<T>, ApiError>;

/// A request that the admin API refuses or that has failed, with the reason.
#[derive(Debug)]
pub(crate) struct ApiError {
    status: StatusCode,
    code: String,
    detail: String,
    violations: Vec<Violation>,
    /// The names that confirm a change which ends a protection.
    unprotect: Vec<String>,
}

impl ApiError {
    /// True if the outcome of the request is unknown.
    pub(crate) fn is_timeout(&self) -> bool {
        self.status == StatusCode::GATEWAY_TIMEOUT
    }

    pub(crate) fn new(status: StatusCode, code: &str, detail: impl Into<String>) -> Self {
        Self {
            status,
            code: code.to_owned(),
            detail: detail.into(),
            violations: Vec::new(),
            unprotect: Vec::new(),
        }
    }

    /// Turns a `no_quorum` error into a `disk` error if `fault` reports that this node's disk has
    /// failed or stalled. Such a node can lose sight of the leader although the cluster has a
    /// quorum.
    pub(crate) fn blame_disk(self, fault: impl FnOnce() -> Option<raft::Fault>) -> Self {
        if self.code != "no_quorum" {
            return self;
        }
        match fault() {
            Some(fault @ (raft::Fault::Stalled(_) | raft::Fault::Failed(_))) => {
                let detail = format!(
                    "this node can't store changes, because {fault}. Nothing was changed. Use \
                     another node"
                );
                Self::new(self.status, "disk", detail)
            }
            _ => self,
        }
    }

    pub(crate) fn invalid(detail: impl ToString) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "invalid", detail.to_string())
    }

    pub(crate) fn violations(violations: Vec<Violation>) -> Self {
        let detail = match violations.len() {
            1 => "the request has 1 error; nothing was changed".to_owned(),
            many => format!("the request has {many} errors; nothing was changed"),
        };
        Self {
            violations,
            ..Self::new(StatusCode::UNPROCESSABLE_ENTITY, "invalid", detail)
        }
    }

    fn unprotected(
        Losses {
            violations,
            unprotect,
        }: Losses,
    ) -> Self {
        let advice = match gate::flag(&unprotect) {
            Some(flag) => format!(
                "To confirm it, add the query parameter unprotect={} or the option {flag}",
                unprotect.join(",")
            ),
            None => {
                "A team confirms only the loss of its own protections: ask the platform".to_owned()
            }
        };
        let detail = format!(
            "this change ends a protection or leaves a gap in one, so nothing was changed. {advice}"
        );
        Self {
            violations,
            unprotect,
            ..Self::new(StatusCode::UNPROCESSABLE_ENTITY, "unprotected", detail)
        }
    }

    /// Returns the option of `gwctl` that confirms the refused change, if there is one.
    pub(crate) fn confirming_flag(&self) -> Option<String> {
        gate::flag(&self.unprotect)
    }

    /// Returns the violations, or the reason if the request was refused for something else.
    pub(crate) fn into_violations(self) -> Result<Vec<Violation>, String> {
        if self.violations.is_empty() {
            Err(self.detail)
        } else {
            Ok(self.violations)
        }
    }

    /// True for a conflict with a concurrent config change.
    pub(crate) fn is_conflict(&self) -> bool {
        self.status == StatusCode::CONFLICT && self.code == "conflict"
    }

    /// True if an object was not in the state that the write has expected.
    pub(crate) fn is_failed_precondition(&self) -> bool {
        self.status == StatusCode::PRECONDITION_FAILED
    }

    /// True if a concurrent change has broken a condition of the write, which can be planned again.
    pub(crate) fn is_outdated(&self) -> bool {
        self.is_conflict() || self.status == StatusCode::PRECONDITION_FAILED
    }

    /// Replaces the code. The status stays.
    pub(crate) fn with_code(self, code: &str) -> Self {
        Self {
            code: code.to_owned(),
            ..self
        }
    }

    /// Replaces the violations. The detail stays.
    pub(crate) fn map_violations(
        mut self,
        change: impl FnOnce(Vec<Violation>) -> Vec<Violation>,
    ) -> Self {
        self.violations = change(self.violations);
        self
    }

    pub(crate) fn not_found(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, "not_found", detail)
    }

    /// Refuses a name that `config` does not have, and suggests a similar one.
    pub(crate) fn unknown_object(
        config: &Config,
        visibility: &Visibility,
        kind: Kind,
        name: &Name,
    ) -> Self {
        Self::not_found(suggest::unknown_object(config, visibility, kind, name))
    }

    /// Returns a stored object. A hidden object is reported as if it did not exist.
    pub(crate) fn unless_visible(
        config: &Config,
        visibility: &Visibility,
        kind: Kind,
        name: &Name,
    ) -> Result<StoredObject, Self> {
        config
            .get(kind, name)
            .filter(|_| config.is_visible(visibility, kind, name))
            .ok_or_else(|| Self::unknown_object(config, visibility, kind, name))
    }

    /// Fails if there are violations.
    pub(crate) fn unless_empty(violations: Vec<Violation>) -> Result<(), Self> {
        if violations.is_empty() {
            return Ok(());
        }
        Err(Self::violations(violations))
    }

    pub(crate) fn denied(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::FORBIDDEN, "denied", detail)
    }

    pub(crate) fn draining() -> Self {
        Self::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "draining",
            "the node is draining",
        )
    }

    pub(crate) fn unauthenticated(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::UNAUTHORIZED, "unauthenticated", detail)
    }

    pub(crate) fn not_in_cluster() -> Self {
        let detail = "this node is in no cluster yet: gwctl cluster init, or gwctl cluster join";
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "not_formed", detail)
    }

    pub(crate) fn removed() -> Self {
        Self::removed_with_member("HOST:PORT")
    }

    /// Like [`Self::removed`], with the admin address of a member to use instead.
    pub(crate) fn removed_with_member(address: &str) -> Self {
        let detail = format!(
            "this node was removed from its cluster; nothing was changed. Use another node \
             (gwctl --address {address}). {REJOIN_ADVICE}"
        );
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "removed", detail)
    }

    pub(crate) fn from_code(code: Code, detail: impl Into<String>) -> Self {
        Failure::new(code, detail).into()
    }

    pub(crate) fn response(self, request_id: &str) -> Response<Body> {
        let problem = Problem {
            kind: format!("urn:phalanx:problem:{}", self.code),
            title: self.status.canonical_reason().unwrap_or("Error").to_owned(),
            status: self.status.as_u16(),
            detail: self.detail,
            code: self.code,
            violations: self.violations,
            unprotect: self.unprotect,
            request_id: request_id.to_owned(),
            more: Default::default(),
        };
        let json = serde_json::to_string(&problem).unwrap_or_default();
        let mut response = Response::new(full_body(hide(&json).into_owned()));
        *response.status_mut() = self.status;

        let content_type = HeaderValue::from_static("application/problem+json");
        response
            .headers_mut()
            .insert(header::CONTENT_TYPE, content_type);
        if self.status == StatusCode::UNAUTHORIZED {
            let challenge = HeaderValue::from_static("Bearer realm=\"phalanx\"");
            response
                .headers_mut()
                .insert(header::WWW_AUTHENTICATE, challenge);
        }
        response
    }
}

impl From<raft::Error> for ApiError {
    fn from(error: raft::Error) -> Self {
        let detail = error.to_string();
        match error {
            raft::Error::Invalid(violations) => Self::violations(violations),
            raft::Error::Unprotected(losses) => Self::unprotected(losses),
            raft::Error::NoQuorum => {
                Self::new(StatusCode::SERVICE_UNAVAILABLE, "no_quorum", detail)
            }
            raft::Error::Busy => Self::new(StatusCode::SERVICE_UNAVAILABLE, "busy", detail),
            raft::Error::TimedOut(_) => {
                Self::new(StatusCode::GATEWAY_TIMEOUT, "unknown_outcome", detail)
            }
            raft::Error::Unconfirmed(_) => Self::new(StatusCode::CONFLICT, "unconfirmed", detail),
            // Status 412 is only for a failed If-Match or If-None-Match (RFC 9110, section
            // 15.5.13). The handlers know whether the request had one.
            other => Self::from_code(other.code(), detail),
        }
    }
}

impl From<identity::Error> for ApiError {
    fn from(error: identity::Error) -> Self {
        Self::from_code(error.code(), error.to_string())
    }
}

impl From<Failure> for ApiError {
    fn from(failure: Failure) -> Self {
        Self::new(failure.status, &failure.code, failure.detail)
    }
}

impl From<ApiError> for Failure {
    fn from(error: ApiError) -> Self {
        Self {
            status: error.status,
            code: error.code,
            detail: error.detail,
        }
    }
}

/// Returns a fully buffered body.
pub(crate) fn full_body(body: impl Into<Bytes>) -> Body {
    Full::new(body.into())
        .map_err(|never| match never {})
        .boxed_unsync()
}

/// A successful response whose body is a `T`. The declaration of the operation gives the default
/// status and media type.
pub(crate) struct Reply<T> {
    status: Option<StatusCode>,
    headers: HeaderMap,
    body: Body,
    content: PhantomData<fn() -> T>,
}

impl<T> Reply<T> {
    /// Returns a response whose body is already encoded.
    pub(crate) fn raw(body: Body) -> Self {
        Self {
            status: None,
            headers: HeaderMap::new(),
            body,
            content: PhantomData,
        }
    }

    /// Overrides the default status with another declared status.
    pub(crate) fn with_status(self, status: StatusCode) -> Self {
        Self {
            status: Some(status),
            ..self
        }
    }

    pub(crate) fn with_header(
        mut self,
        name: impl IntoHeaderName,
        value: impl Into<HeaderValue>,
    ) -> Self {
        self.headers.insert(name, value.into());
        self
    }

    /// Adds the revision of the content as the ETag, and the revision of the config that was read.
    pub(crate) fn with_revisions(mut self, etag: Revision, config: Revision) -> Self {
        if let Ok(quoted) = base::header_value::from_text(format!("\"{etag}\"")) {
            self.headers.insert(header::ETAG, quoted);
        }
        self.with_header("x-phalanx-revision", config.0)
    }

    /// Erases the type of the body, so that all handlers fit into one list.
    pub(super) fn untyped(self) -> Reply<()> {
        Reply {
            status: self.status,
            headers: self.headers,
            body: self.body,
            content: PhantomData,
        }
    }

    pub(crate) fn into_response(self, operation: &Declaration) -> Response<Body> {
        let declared = operation
            .statuses
            .first()
            .and_then(|status| StatusCode::from_u16(*status).ok());
        let status = self.status.or(declared).unwrap_or_default();
        let mut response = Response::new(self.body);
        *response.status_mut() = status;
        *response.headers_mut() = self.headers;
        if matches!(status, StatusCode::OK | StatusCode::CREATED) {
            let media_type = HeaderValue::from_static(operation.media_type);
            response
                .headers_mut()
                .entry(header::CONTENT_TYPE)
                .or_insert(media_type);
        }
        response
    }
}

/// Returns a JSON response.
pub(crate) fn json<T: Serialize>(value: &T) -> Answer<T> {
    let body = serde_json::to_vec(value).map_err(|error| {
        ApiError::from_code(
            Code::Internal,
            format!("the answer can't be written: {error}"),
        )
    })?;
    Ok(Reply::raw(full_body(body)))
}

/// Returns a JSON response that was read at `revision`, and whose own revision is `etag`.
pub(crate) fn tagged<T: Serialize>(value: &T, etag: Revision, revision: Revision) -> Answer<T> {
    Ok(json(value)?.with_revisions(etag, revision))
}

/// Returns a response without a body.
pub(crate) fn empty<T>() -> Reply<T> {
    Reply::raw(full_body(Bytes::new()))
}
