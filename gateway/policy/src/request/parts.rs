//! The parts from which a host assembles an [`Exchange`].

use std::{borrow::Cow, sync::Arc};

use base::clock::Timestamp;
use gateway_core::{
    client::{client_address::ClientAddress, upload::Upload},
    message::{matcher::Arrival, pattern::PathPattern},
    support::{freshness::ConfigFreshness, memory::Memory, rate_limits::RateLimits},
    tls::client::ClientCertificate,
};
use http::{HeaderMap, HeaderValue, Method};
use model::Name;

use crate::{
    Exchange, Hooks,
    directory::{Directory, ScopedDirectory},
    outbound::Outbound,
    remaining_chain::EmptyChain,
    request::exchange::Counting,
};

/// The parts of an [`Exchange`] that belong to the node and its config.
pub struct Environment<'a> {
    /// See [`Exchange::directory`].
    pub directory: &'a dyn Directory,
    /// See [`Exchange::outbound`].
    pub outbound: &'a dyn Outbound,
    /// See [`Exchange::freshness`].
    pub freshness: &'a ConfigFreshness,
    /// See [`Exchange::rates`].
    pub rates: &'a Arc<RateLimits>,
    /// See [`Exchange::memory`].
    pub memory: &'a Arc<Memory>,
}

/// The parts of an [`Exchange`] that belong to the request.
pub struct RoutedRequest<'a> {
    /// See [`Exchange::route`].
    pub route: &'a Name,
    /// The path pattern of the route that the request has matched.
    pub pattern: &'a PathPattern,
    /// See [`Exchange::id`].
    pub id: &'a HeaderValue,
    /// See [`Exchange::method`].
    pub method: &'a Method,
    /// See [`Exchange::host`].
    pub host: &'a str,
    /// See [`Exchange::path`].
    pub path: &'a str,
    /// See [`Exchange::query`].
    pub query: Option<&'a str>,
    /// See [`Exchange::headers`].
    pub headers: &'a mut HeaderMap,
    /// See [`Exchange::body`].
    pub body: &'a mut Option<Upload>,
    /// See [`Exchange::arrival`].
    pub arrival: Arrival,
    /// See [`Exchange::client`].
    pub client: ClientAddress,
    /// See [`Exchange::certificate`].
    pub certificate: Option<&'a ClientCertificate>,
}

impl<'a> Exchange<'a> {
    /// Creates the exchange for a request that begins now, without a caller or a remaining chain.
    #[inline]
    pub fn new(
        environment: Environment<'a>,
        request: RoutedRequest<'a>,
        hooks: &'a mut Hooks,
    ) -> Self {
        Self {
            directory: ScopedDirectory::new(environment.directory),
            route: request.route,
            method: request.method,
            new_method: None,
            new_path: None,
            host: request.host,
            path: request.path,
            pattern: request.pattern,
            query: request.query.map(Cow::Borrowed),
            headers: request.headers,
            received: None,
            body: request.body,
            arrival: request.arrival,
            id: request.id,
            client: request.client,
            certificate: request.certificate,
            now: Timestamp::now(),
            resumed_at: None,
            freshness: environment.freshness,
            rates: environment.rates,
            memory: environment.memory,
            outbound: environment.outbound,
            remaining: &EmptyChain,
            caller: None,
            verified_consumer: None,
            hooks,
            parsed_body: None,
            counting: Counting::Own,
        }
    }
}
