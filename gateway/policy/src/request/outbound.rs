//! Requests that policies send to upstreams.

use std::pin::Pin;

use bytes::Bytes;
use gateway_core::message::{body::ResponseBody, reason::Reason};
use http::{Request, Response};
use model::Name;

/// The response to a request of a policy, or why there is none.
pub type Outcome = Result<Response<ResponseBody>, Reason>;

/// Sends requests of the gateway itself.
pub trait Outbound {
    /// Sends a request to an upstream of the config, with the timeouts, retries and TLS settings of
    /// that upstream.
    fn send(&self, upstream: &Name, request: Request<Bytes>) -> Pin<Box<dyn Future<Output = Outcome>>>;
}
