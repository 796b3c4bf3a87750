//! The node's own requests to outside servers, such as identity providers and ACME authorities
//! (docs/design/upstreams.md#outside-servers). Requests of routes never take this way.
//!
//! Policy types get the `HttpClient` in their `StartContext`. Its errors name only the host and the
//! port of a URL.

mod client;
mod connector;

pub use client::{HttpClient, RequestOptions};
pub use connector::{Connector, HttpProxy, ProxyException, ProxyExceptions};

#[cfg(test)]
mod tests;
