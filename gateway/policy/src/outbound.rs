//! Requests that policies send to upstreams.

use std::pin::Pin;

use bytes::Bytes;
use http::{Request, Response};
use model::Name;

use crate::message::{body::ResponseBody, reason::Reason};

/// The response to a request of a policy, or why there is none.
pub(crate) type Outcome = Result<Response<ResponseBody>, Reason>;

/// Sends requests of the gateway itself.
pub(crate) trait Outbound {
    /// Sends a request to an upstream of the config, with the timeouts, retries and TLS settings of
    /// that upstream.
    fn send(&self, upstream: &Name, request: Request<Bytes>) -> Pin<Box<dyn Future<Output = Outcome>>>;
}
