//! Load balancing: how a target is chosen for a request.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// How a target is chosen for a request. All strategies take the weights of the targets into
/// account.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Balance {
    /// Each target in turn.
    #[default]
    RoundRobin,
    /// A random target.
    Random,
    /// The target with fewer requests in flight, out of two random ones.
    LeastRequests,
    /// The target that is expected to respond sooner, out of two random ones. This depends on its
    /// recent response times and its requests in flight.
    P2c,
    /// The same target for all requests with the same key, on all nodes. If targets are added or
    /// removed, few keys move to another target.
    Maglev(Hashing),
}

/// Settings for [`Balance::Maglev`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Hashing {
    /// The part of the request that is the key. Requests without a key are sent to each target in
    /// turn.
    pub by: HashKey,
}

/// The part of a request that is the key for load balancing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum HashKey {
    /// The value of this header, after all policies have run.
    Header(#[schemars(extend("x-text" = "plain"))] String),
    /// The value of this cookie.
    Cookie(#[schemars(length(max = 256), extend("x-text" = "plain"))] String),
    /// The first value of this query parameter.
    Query(#[schemars(length(min = 1, max = 256), extend("x-text" = "plain"))] String),
    /// The address of the client, which may be reported by a trusted proxy.
    Address,
}
