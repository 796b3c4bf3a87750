//! Requests that policies send to upstreams.
//!
//! Such a request has the timeouts, retries, TLS settings, balancing and health checks of an
//! upstream in the config, which must exist. So policies need no pool and no gRPC library of their
//! own. `send_duplex` uses the HTTP/2 pool of the same worker. Its request is sent again only if no
//! target has processed it, and dropping it resets the stream.
//!
//! This crate can't depend on the proxy. So `Outbound`, like `Directory` for keys and consumers, is
//! a trait that the layers above implement.

use std::pin::Pin;

use bytes::Bytes;
pub use gateway_core::client::upload::{ChangedBody, RequestBody};
use gateway_core::message::{body::ResponseBody, reason::Reason};
use http::{Request, Response};
use model::Name;

/// The response to a request of a policy, or why there is none.
pub type Outcome = Result<Response<ResponseBody>, Reason>;

/// Sends requests of the gateway itself.
pub trait Outbound {
    /// Sends a request to an upstream of the config, with the timeouts, retries and TLS settings of
    /// that upstream. A [`RouteTimeout`](model::route::RouteTimeout) among the request's extensions
    /// works as on a route.
    ///
    /// The URI is a path with an optional query, such as `/plans?id=7`. Without a `Host` header,
    /// the target's address is sent as the host. [`Verdict::wait`](crate::Verdict::wait)
    /// has an example.
    ///
    /// In `route explain`, nothing is sent, and the outcome is [`Reason::NoTarget`]. So a type that
    /// sends requests should declare [`Explain::Unable`](crate::Explain::Unable).
    fn send(
        &self,
        upstream: &Name,
        request: Request<Bytes>,
    ) -> Pin<Box<dyn Future<Output = Outcome>>>;

    /// Like [`send`](Self::send), for an upstream with `protocol: http2` and a body that is written
    /// while the response arrives. Of the upstream's timeouts, only `connect` applies, so the
    /// caller needs its own.
    fn send_duplex(
        &self,
        _upstream: &Name,
        _request: Request<RequestBody>,
    ) -> Pin<Box<dyn Future<Output = Outcome>>> {
        Box::pin(async { Err(Reason::NoTarget) })
    }
}
