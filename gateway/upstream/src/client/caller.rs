//! The sender of a request to a target. It also receives interim responses, and owns authenticated
//! connections.

use std::net::IpAddr;

use gateway_core::{
    client::{
        connection::Connection,
        connection_auth::{self, LoginOwner},
    },
    message::{h1::encode, headers},
    observe::traffic::RouteLabel,
    support::{delivery::Delivery, request_budget::Account},
};
use http::{HeaderMap, StatusCode, Version, response::Parts};

use super::Client;
use crate::compiled::CompiledUpstream;

/// The sender of a request to a target: a client or the gateway itself.
#[derive(Debug)]
pub struct Caller<'a> {
    /// The client connection on which the request arrived.
    pub(crate) connection: &'a Connection,
    /// The client's address, as reported by trusted proxies.
    address: IpAddr,
    /// True if interim responses are forwarded.
    gets_interim_responses: bool,
    /// True if the response goes to the client, so that the client's logins at targets apply.
    is_client: bool,
    /// The route for which the attempts count in the traffic statistics.
    pub(crate) route: RouteLabel,
    /// Set if a policy must know whether the request reaches a target.
    pub(crate) delivery: Option<&'a Delivery>,
}

impl<'a> Caller<'a> {
    /// A client that sent a request in this version of HTTP. Only HTTP/1.1 clients get interim
    /// responses: HTTP/1.0 has none (RFC 9110, section 15.2), and HTTP/2 clients get only the
    /// gateway's own `100 Continue`.
    pub fn client(connection: &'a Connection, address: IpAddr, version: Version) -> Self {
        let gets_interim_responses = version == Version::HTTP_11;
        Self {
            connection,
            address,
            gets_interim_responses,
            is_client: true,
            route: RouteLabel::default(),
            delivery: None,
        }
    }

    /// The gateway itself, which sends a request because of this client connection.
    pub fn gateway(connection: &'a Connection) -> Self {
        Self {
            connection,
            address: connection.peer.ip(),
            gets_interim_responses: false,
            is_client: false,
            route: RouteLabel::default(),
            delivery: None,
        }
    }

    /// Counts the attempts of this caller for a route.
    #[must_use]
    pub fn for_route(self, route: RouteLabel) -> Self {
        Self { route, ..self }
    }

    /// Counts the attempts of this caller that reach a target.
    #[must_use]
    pub fn with_delivery(self, delivery: Option<&'a Delivery>) -> Self {
        Self { delivery, ..self }
    }

    /// Returns the account to which the request's buffers and descriptors are charged.
    pub(crate) fn account(&self, client: &Client) -> Account {
        let is_proxy = self.connection.trusted
            && self.address.to_canonical() == self.connection.peer.ip().to_canonical();
        let is_shared = is_proxy || std::ptr::eq(self.connection, &*client.own_connection);
        let address = (!is_shared).then_some(self.address);
        Account::new(
            &client.request_budget,
            address,
            !self.connection.is_multiplexing(),
        )
    }

    /// Records that an attempt is about to be sent.
    pub(crate) fn add_attempt(&self) {
        if let Some(delivery) = self.delivery {
            delivery.add_attempt();
        }
    }

    /// Records that the target has not worked on an attempt.
    pub(crate) fn remove_attempt(&self) {
        if let Some(delivery) = self.delivery {
            delivery.remove_attempt();
        }
    }

    /// Returns the owner to which the upstream connection must be pinned, if the request begins a
    /// login or its client connection is already logged in at this target.
    pub(crate) fn login(&self, target: u64, request: &HeaderMap) -> Option<LoginOwner> {
        if connection_auth::is_sent(request) {
            return Some(self.begin_login(target));
        }
        let logins = &self.connection.logins;
        (self.is_client && logins.has(target)).then(|| logins.owner(self.address))
    }

    /// Returns the index of the endpoint to which connection-based authentication pins the client.
    pub(crate) fn login_endpoint(&self, upstream: &CompiledUpstream) -> Option<usize> {
        let logins = &self.connection.logins;
        if self.is_client && !logins.is_empty() {
            logins.find_latest(|id| upstream.endpoints.index_of_target(*id))
        } else {
            None
        }
    }

    /// True if the client's own connection can be logged in at targets.
    pub(crate) fn can_log_in(&self) -> bool {
        self.is_client
    }

    /// Records a login at this target, and returns the owner of the upstream connection. A request
    /// of the gateway itself has no owner, so its connection is not reused.
    pub(crate) fn begin_login(&self, target: u64) -> LoginOwner {
        if !self.is_client {
            return LoginOwner::default();
        }
        self.connection.logins.add(target);
        self.connection.logins.owner(self.address)
    }

    /// Forwards an interim response (RFC 9110, section 15.2) without its hop-by-hop headers. A `100
    /// Continue` is not forwarded, because the gateway sends its own.
    pub(crate) fn forward_interim(&self, client: &Client, mut head: Parts) {
        if !self.gets_interim_responses || head.status == StatusCode::CONTINUE {
            return;
        }
        headers::clean_response(&mut head.headers, false);
        self.connection.interims.push(|out| {
            let start = out.len();
            encode::interim(out, head.status, &head.headers);
            if client.has_title_case {
                encode::to_title_case(&mut out[start..]);
            }
        });
        client.counts.interims.add(1);
    }
}
