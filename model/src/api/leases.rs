//! Operations with which hosts register themselves as targets.

use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::CLUSTER_WRITE;
use crate::{Name, duration::OptionalText};

crate::operations! {
    /// Register a target, or renew its lease. The upstream's registrars may also do this.
    RegisterTarget {
        /// The name of the upstream.
        pub name: Name,
        /// `IP:PORT` in one of the upstream's `registered` networks.
        pub address: String,
    }: PUT "/v1/upstreams/{name}/targets/{address}", Operator, Registration => 200 RegisterResult,
        common = CLUSTER_WRITE, body_bytes_max = 4 << 10, admits_registrar = true;

    /// End the lease of a target. The upstream's registrars may also do this.
    DeregisterTarget {
        /// The name of the upstream.
        pub name: Name,
        /// `IP:PORT` of the target.
        pub address: String,
        /// Change nothing, and only report whether the target is still in use.
        pub dry_run: Option<bool>,
    }: DELETE "/v1/upstreams/{name}/targets/{address}", Operator => 200 DeregisterResult,
        common = CLUSTER_WRITE, admits_registrar = true;
}

/// The terms of a lease.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Registration {
    /// The lease expires after this time without a renewal, from 2s to 1h. The default is 30s.
    #[serde(
        default,
        with = "OptionalText",
        skip_serializing_if = "Option::is_none"
    )]
    pub ttl: Option<Duration>,
}

/// The lease of a registered target.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RegisterResult {
    /// The lease expires after this time without a renewal.
    #[serde(with = "crate::duration::Text")]
    pub ttl: Duration,
}

/// The result of a request to end a lease.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DeregisterResult {
    /// False if the target had no lease, so that nothing was changed.
    pub was_registered: bool,
    /// The reasons why the host must not stop yet, such as open requests. Empty once no node uses
    /// the target.
    pub pending: Vec<String>,
}
