//! The node's own requests to outside servers, such as identity providers and ACME authorities
//! ([ADR 0129](../../../docs/adr/0129-one-resolver-and-one-http-client.md)). Requests of routes
//! never take this way.

mod client;
mod connector;

pub use client::{HttpClient, RequestOptions};
pub use connector::{Connector, HttpProxy, ProxyException};

#[cfg(test)]
mod tests;
