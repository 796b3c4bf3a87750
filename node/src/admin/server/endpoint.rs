//! Connects a declared operation with its handler.

use std::{ops::Deref, sync::Arc};

use bytes::Bytes;
use futures::{FutureExt, TryFutureExt, future::BoxFuture};
use http::{HeaderMap, Response};
use model::{
    Config,
    api::{
        self, CommonParameters, Operation, ParseRequestError, PathValues, RequestBody, Signature,
    },
    event::Action,
};
use serde_json::Value;

use super::{
    access::Caller,
    memory,
    reply::{Answer, ApiError, Body, Reply},
};
use crate::node::Node;

/// The parts of a request that all operations have.
pub(crate) struct Context {
    pub(crate) caller: Caller,
    pub(crate) common: CommonParameters,
    pub(crate) headers: HeaderMap,
    /// The request for the history, with its default message.
    pub(crate) action: Action,
    /// The config when the head of the request arrived. A write undoes no later revocation.
    pub(crate) config_at_arrival: Arc<Config>,
}

/// An authorized, parsed request for the operation `O`.
pub(crate) struct Call<O: Operation> {
    pub(crate) context: Context,
    pub(crate) parameters: O,
    pub(crate) body: O::Body,
}

impl<O: Operation> Deref for Call<O> {
    type Target = Context;

    fn deref(&self) -> &Context {
        &self.context
    }
}

/// Parses the parameters and the body of a request, and starts the handler.
type Start = dyn Fn(
        Arc<Node>,
        Context,
        &Value,
        &[u8],
    ) -> Result<BoxFuture<'static, Answer<()>>, ParseRequestError>
    + Send
    + Sync;

/// An operation with its handler.
pub(crate) struct Endpoint {
    pub(crate) signature: Signature,
    start: Box<Start>,
}

impl Endpoint {
    /// Creates an endpoint. The signature of `handler` determines the operation.
    pub(crate) fn new<O, F>(
        handler: impl Fn(Arc<Node>, Call<O>) -> F + Send + Sync + 'static,
    ) -> Self
    where
        O: Operation,
        F: Future<Output = Answer<O::Response>> + Send + 'static,
    {
        let start: Box<Start> = Box::new(move |node, context, parameters, body| {
            let call = Call {
                context,
                parameters: api::read_parameters(parameters)?,
                body: O::Body::read(body)?,
            };
            Ok(handler(node, call).map_ok(Reply::untyped).boxed())
        });
        Self::untyped(Signature::new::<O>(), start)
    }

    /// Returns an endpoint whose handler parses the request itself.
    pub(crate) fn untyped(signature: Signature, start: Box<Start>) -> Self {
        Self { signature, start }
    }

    /// Handles a request whose caller has the role for this operation.
    pub(crate) async fn handle(
        &self,
        node: Arc<Node>,
        mut context: Context,
        path: PathValues,
        query: &str,
        body: Bytes,
    ) -> Result<Response<Body>, ApiError> {
        let declaration = &self.signature.declaration;
        let (common, parameters) = self
            .signature
            .decode(path, query)
            .map_err(ApiError::invalid)?;
        context.common = common;
        // A repeat would return a newly generated secret together with the outcome of the first
        // request, which has stored another one.
        if declaration.creates_secret {
            context.headers.remove("idempotency-key");
        }

        let _memory = if declaration.has_document {
            memory::for_document(body.len()).await?
        } else {
            None
        };
        let handling =
            (self.start)(node, context, &parameters, &body).map_err(ApiError::invalid)?;

        // Free the raw body early, because the handler has a parsed copy.
        drop(body);
        Ok(handling.await?.into_response(declaration))
    }
}
