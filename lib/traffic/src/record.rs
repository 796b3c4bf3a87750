//! The record of a request.

use std::{net::IpAddr, time::Duration};

use base::clock::Timestamp;
use serde::{Deserialize, Serialize};

use crate::names::{NONE_ID, OTHERS_ID};

const GRPC_UNKNOWN: u8 = 2;
const GRPC_DEADLINE_EXCEEDED: u8 = 4;
const GRPC_INTERNAL: u8 = 13;
const GRPC_UNAVAILABLE: u8 = 14;
const GRPC_DATA_LOSS: u8 = 15;

/// Whether the gateway has served a request.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Verdict {
    /// The request has passed the policies, whatever status it got from its target.
    #[default]
    Admitted,
    /// A policy or a rule of the gateway has refused the request.
    Refused,
    /// The gateway has answered with a 5xx of its own, for example because no target responded, or
    /// because a policy could not use the response.
    Failed,
}

/// Whose fault it is that the gateway has refused or failed a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// The client's: its request is invalid or not allowed, or exceeds the client's share of a
    /// limit.
    Client,
    /// A server's, or the gateway's. A request may have provoked it, such as a timeout or a crash.
    Server,
    /// A server can't be reached at all. No request can cause that.
    Unreachable,
}

/// The upstream that served a request of a route with a canary.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub enum Variant {
    /// The route has no canary, or the request was not sent to an upstream.
    #[default]
    None,
    /// The route's own upstream.
    Stable,
    /// The canary's upstream.
    Canary,
}

/// A client that an untrusted peer reports in a header. The peer may have invented it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReportedClient {
    /// A hash of the client's address.
    pub hash: u8,
    /// True if the peer has a private address.
    pub has_private_peer: bool,
}

/// The counted properties of a finished request. Objects of the config are ids from one
/// [`Recorder`](crate::Recorder) or [`Counts`](crate::Counts); 0 means none.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Record {
    /// When the request ended.
    pub ended_at: Timestamp,
    /// The latency: the time from the end of the request to the response head.
    pub duration: Duration,
    /// The size of the request body.
    pub bytes_in: u64,
    /// The size of the response body.
    pub bytes_out: u64,
    /// The cost that a policy has reported, or 0.
    pub cost: u64,
    /// The revision of the config, or 0 if the targets of the upstream have changed since it was
    /// installed.
    pub revision: u64,
    /// The matched route.
    pub route: u32,
    /// The consumer that sent the request.
    pub consumer: u32,
    /// The [groups](crate::BillRow::groups) of that consumer.
    pub groups: u32,
    /// The upstream that the route has chosen.
    pub upstream: u32,
    /// The policy that has refused or failed the request. For a request that succeeds, the policy
    /// that has taken most of its time, if one has.
    pub policy: u32,
    /// The client's IPv4 address, or the /64 network of its IPv6 address.
    pub address: Option<IpAddr>,
    /// Set if the gateway itself has refused or failed the request.
    pub fault: Option<Fault>,
    /// True for the method OPTIONS, with which browsers prepare a request to another origin.
    pub is_preflight: bool,
    /// Whether the gateway has served the request.
    pub verdict: Verdict,
    /// The side of the route's canary to which the request was sent.
    pub side: Variant,
    /// The status of the response.
    pub status: u16,
    /// The error code if the gateway itself rejected or failed the request: a 1-based index into
    /// the list passed to [`Counts::new`](crate::Counts::new). 0 means none.
    pub code: u8,
    /// The gRPC status. 0 stands for success, or a request without gRPC.
    pub grpc_status: u8,
    /// True for a gRPC call that has lasted until the client's deadline.
    pub is_past_deadline: bool,
    /// True if the body of the response has ended with an error.
    pub is_incomplete: bool,
    /// True if the client has left before any response.
    pub is_abandoned: bool,
    /// True if the client is blocked, or a maintenance covers the request. Such a request is not
    /// judged, even if a redirect or a policy has answered it first.
    pub is_switched_off: bool,
    /// The client that `address` reports, although the node does not trust it as a proxy.
    pub reported_client: Option<ReportedClient>,
}

impl Record {
    /// True for 5xx and incomplete responses, and for the gRPC statuses that count as server
    /// errors: unknown, internal, unavailable, data loss, and deadline exceeded unless it was the
    /// client's deadline. Unlike in OpenTelemetry, "unimplemented" is a client error: any client
    /// can call an unknown method. For the same reason, a 5xx is no error if it is the [client's
    /// fault](Fault::Client).
    #[must_use]
    pub fn is_error(&self) -> bool {
        match self.grpc_status {
            _ if self.fault == Some(Fault::Client) => false,
            GRPC_UNKNOWN | GRPC_INTERNAL | GRPC_UNAVAILABLE | GRPC_DATA_LOSS => true,
            GRPC_DEADLINE_EXCEEDED if !self.is_past_deadline => true,
            _ => self.status >= 500 || self.is_incomplete,
        }
    }

    /// Returns the code's id in a name table whose first entries are "none" and "others".
    pub(crate) fn code_id(&self) -> u32 {
        if self.code == 0 {
            NONE_ID
        } else {
            u32::from(self.code) + OTHERS_ID
        }
    }

    /// True for the failed requests and gRPC calls that are not server errors.
    pub(crate) fn is_client_error(&self) -> bool {
        (self.status >= 400 || self.grpc_status != 0 || self.is_incomplete) && !self.is_error()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grpc_errors_of_the_server_count_as_errors_and_those_of_clients_do_not() {
        let is_error = |status, grpc_status| {
            Record {
                status,
                grpc_status,
                ..Record::default()
            }
            .is_error()
        };
        let errors: Vec<u8> = (0..=16).filter(|status| is_error(200, *status)).collect();
        assert_eq!(errors, [2, 4, 13, 14, 15]);
        assert!(is_error(500, 0) && !is_error(499, 0));
    }

    #[test]
    fn refused_calls_and_the_deadlines_of_clients_are_client_errors() {
        for grpc_status in [4, 7, 8, 12, 16] {
            let record = Record {
                status: 200,
                grpc_status,
                is_past_deadline: true,
                ..Record::default()
            };
            assert!(record.is_client_error(), "{grpc_status}");
        }
    }
}
