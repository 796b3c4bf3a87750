//! The reasons that only this crate gives.

policy::declare_reasons! {
    /// A rate limit or quota is used up.
    /// Next: Wait for `Retry-After`, or raise the limit. `gwctl limits` and `gwctl usage` show how
    /// much is used.
    /// Teams: Wait for `Retry-After`, or raise the limit. `gwctl limits` and `gwctl usage` show how
    /// much of your own policies is used. For other policies, ask the platform.
    RATE_LIMITED "rate_limited" "exhausted" Client,
    /// A policy of type `concurrency` allows no more requests at a time.
    /// Next: Raise its limit, or look for slow requests.
    TOO_MANY_IN_FLIGHT "too_many_in_flight" "exhausted" Client,
    /// The node can't reach the nodes that share a limit with it.
    /// Next: Repair the network between the nodes (UDP), or stop the node if it was removed.
    /// Teams: Ask the platform.
    PARTITIONED "partitioned" "unavailable" Unreachable,
}
