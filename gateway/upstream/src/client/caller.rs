//! The party on whose behalf a request is sent to a target: a client, or the gateway itself.
//!
//! NTLM and Negotiate authenticate a connection instead of a request. This is called a *login*
//! here. After a login, the connection to the target must carry only the requests of one client
//! connection, its [`LoginOwner`], and these requests must keep going to that target.
//!
//! "Client" means the downstream client. The type [`Client`] is the worker's HTTP client for
//! upstreams.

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
    /// True if an HTTP/1.1 connection may serve further requests after the response.
    pub(crate) keeps_connection: bool,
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
            keeps_connection: true,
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
            keeps_connection: true,
            route: RouteLabel::default(),
            delivery: None,
        }
    }

    /// A health check. It closes its connection, or each check would leave one more in the pool.
    pub(crate) fn health_check(http_client: &'a Client) -> Self {
        Self {
            keeps_connection: false,
            ..Self::gateway(&http_client.own_connection)
        }
    }

    /// Counts the attempts of this caller for a route.
    #[must_use]
    pub fn for_route(self, route: RouteLabel) -> Self {
        Self { route, ..self }
    }

    /// Sets the counter that tells a policy whether any attempt has reached a target.
    #[must_use]
    pub fn with_delivery(self, delivery: Option<&'a Delivery>) -> Self {
        Self { delivery, ..self }
    }

    /// Returns the account to which the request's buffers and descriptors are charged.
    pub(crate) fn account(&self, http_client: &Client) -> Account {
        // A trusted proxy that reports no other address stands for many clients.
        let is_proxy_address = self.connection.trusted
            && self.address.to_canonical() == self.connection.peer.ip().to_canonical();
        // Requests without any client all use the same placeholder connection.
        let is_placeholder = std::ptr::eq(self.connection, &*http_client.own_connection);
        let charged_address = if is_proxy_address || is_placeholder {
            None
        } else {
            Some(self.address)
        };

        let is_only_request = !self.connection.is_multiplexing();
        Account::new(
            &http_client.request_budget,
            charged_address,
            is_only_request,
        )
    }

    /// Records that an attempt is about to be sent.
    pub(crate) fn add_attempt(&self) {
        if let Some(delivery) = self.delivery {
            delivery.add_attempt();
        }
    }

    /// Undoes [`Self::add_attempt`], because the target has not worked on the attempt.
    pub(crate) fn remove_attempt(&self) {
        if let Some(delivery) = self.delivery {
            delivery.remove_attempt();
        }
    }

    /// Begins a login if the request has credentials for one, or else continues the client's
    /// earlier login at this target. Returns the owner to which the upstream connection must be
    /// pinned, or `None` without a login.
    pub(crate) fn begin_or_continue_login(
        &self,
        target_id: u64,
        request_headers: &HeaderMap,
    ) -> Option<LoginOwner> {
        if connection_auth::is_sent(request_headers) {
            return Some(self.begin_login(target_id));
        }
        let logins = &self.connection.logins;
        let is_logged_in = self.is_client && logins.has(target_id);
        is_logged_in.then(|| logins.owner(self.address))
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

    /// True if a login lasts beyond this request, which holds only for clients.
    pub(crate) fn can_log_in(&self) -> bool {
        self.is_client
    }

    /// Records a login at this target, and returns the owner of the upstream connection. A request
    /// of the gateway itself gets the default owner, which matches no client, so its connection is
    /// not reused.
    pub(crate) fn begin_login(&self, target_id: u64) -> LoginOwner {
        if !self.is_client {
            return LoginOwner::default();
        }
        self.connection.logins.add(target_id);
        self.connection.logins.owner(self.address)
    }

    /// Forwards an interim response (RFC 9110, section 15.2) without its hop-by-hop headers. A `100
    /// Continue` is not forwarded, because the gateway sends its own.
    pub(crate) fn forward_interim(&self, http_client: &Client, mut head: Parts) {
        if !self.gets_interim_responses || head.status == StatusCode::CONTINUE {
            return;
        }
        headers::clean_response(&mut head.headers, false);
        self.connection.interims.push(|out| {
            let start = out.len();
            encode::interim(out, head.status, &head.headers);
            if http_client.has_title_case {
                encode::to_title_case(&mut out[start..]);
            }
        });
        http_client.counts.interims.add(1);
    }
}
