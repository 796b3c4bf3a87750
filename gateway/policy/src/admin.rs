//! Operations that a policy type adds to the admin API.
//!
//! Declare an operation with [`model::operations`], write a handler that takes its [`Call`], and
//! return its [`Endpoint`] from [`PolicyType::endpoints`](crate::PolicyType::endpoints). The node
//! checks the role and the limits, and lists the operation in its OpenAPI document.

use std::sync::Arc;

use futures::{FutureExt, future::BoxFuture};
use http::StatusCode;
use model::{
    Code, Purge, Visibility,
    api::{self, Operation, ParseRequestError, PurgeResult, RequestBody, Signature},
    cluster::Role,
};
use serde::Serialize;
use serde_json::Value;

use crate::cluster::Cluster;

/// An authorized, parsed request for the operation `O`.
pub struct Call<O: Operation> {
    /// The parameters from the path and the query.
    pub parameters: O,
    /// The body of the request.
    pub body: O::Body,
    /// The cluster of the node that has received the request.
    pub cluster: Arc<dyn Cluster>,
    /// The sender of the request.
    pub caller: Box<dyn AdminCaller>,
}

/// The caller of an operation. The node implements it.
pub trait AdminCaller: Send + Sync {
    /// Returns the caller's role. Hide the content of clients' requests unless
    /// [`Role::may_see_values`].
    fn role(&self) -> Role;

    /// Returns the objects that the caller may see and change. An operation that declares
    /// `admits_teams` must keep to them.
    fn visibility(&self) -> &Visibility;

    /// Appends to the purge log in the caller's name, and waits as the parameter `wait` says.
    ///
    /// # Errors
    /// Fails without a quorum, for a viewer, or if the caller's token is no longer valid.
    fn purge(&self, purges: Vec<Purge>) -> BoxFuture<'_, Result<PurgeResult, Failure>>;
}

/// Why an operation has failed. The caller gets it as a problem document (RFC 9457).
#[derive(Debug)]
pub struct Failure {
    /// The status of the response.
    pub status: StatusCode,
    /// The machine-readable error code, such as `not_found`.
    pub code: String,
    /// What happened, and what to do.
    pub detail: String,
}

impl Failure {
    /// Returns a failure with the status of `code`.
    pub fn new(code: Code, detail: impl Into<String>) -> Self {
        let status =
            StatusCode::from_u16(code.http_status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        Self {
            status,
            code: code.as_str().to_owned(),
            detail: detail.into(),
        }
    }
}

/// Resolves to the body of a response, in JSON.
type PendingResponse = BoxFuture<'static, Result<Vec<u8>, Failure>>;
/// Parses the parameters and the body of a request, and starts the handler.
type ErasedHandler = dyn Fn(
        Arc<dyn Cluster>,
        Box<dyn AdminCaller>,
        &Value,
        &[u8],
    ) -> Result<PendingResponse, ParseRequestError>
    + Send
    + Sync;

/// An operation with its handler.
pub struct Endpoint {
    /// The method, the path, the role and the schemas.
    pub signature: Signature,
    /// The type-erased handler.
    pub start: Box<ErasedHandler>,
}

impl Endpoint {
    /// Creates the endpoint for `handler`. Its argument type determines the operation.
    pub fn new<O, F>(handler: fn(Call<O>) -> F) -> Self
    where
        O: Operation<Response: Serialize>,
        F: Future<Output = Result<O::Response, Failure>> + Send + 'static,
    {
        let start: Box<ErasedHandler> = Box::new(move |cluster, caller, parameters, body| {
            let parameters = api::read_parameters(parameters)?;
            let body = O::Body::read(body)?;
            let response = handler(Call {
                parameters,
                body,
                cluster,
                caller,
            });
            Ok(response.map(encode_response::<O::Response>).boxed())
        });
        Self {
            signature: Signature::new::<O>(),
            start,
        }
    }
}

fn encode_response<T: Serialize>(result: Result<T, Failure>) -> Result<Vec<u8>, Failure> {
    serde_json::to_vec(&result?).map_err(|error| Failure::new(Code::Internal, error.to_string()))
}
