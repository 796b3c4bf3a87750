//! Operations about switches: blocks, maintenances, and the list of all kinds.

use std::{fmt, str::FromStr, time::Duration};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{CLUSTER_WRITE, CONFIG_READ};
use crate::{
    Name, NodeId,
    duration::{self, OptionalText, ParseDurationError},
};

crate::operations! {
    /// List the drains, the blocked networks, the blocked consumers and the maintenances.
    ListSwitches: GET "/v1/switches", Viewer => 200 SwitchList,
        common = CONFIG_READ, admits_teams = true;

    /// Refuse the clients in these networks on all routes. `message` is the reason.
    AddBlocks: POST "/v1/blocks/add", Operator, BlockRequest => 200 SwitchResult,
        common = CLUSTER_WRITE;

    /// End the blocks of these networks.
    DeleteBlocks: POST "/v1/blocks/delete", Operator, UnblockRequest => 200 SwitchResult,
        common = CLUSTER_WRITE;

    /// Answer the requests for a host or a route with 503. `message` is the reason.
    StartMaintenance: POST "/v1/maintenance/start", Operator, MaintenanceRequest
        => 200 SwitchResult, common = CLUSTER_WRITE, admits_teams = true;

    /// Serve a host or a route again.
    StopMaintenance: POST "/v1/maintenance/stop", Operator, StopMaintenanceRequest
        => 200 SwitchResult, common = CLUSTER_WRITE, admits_teams = true;
}

/// A request that blocks networks. An existing block gets the new duration and reason.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BlockRequest {
    /// Addresses or networks, as `203.0.113.7` or `2001:db8::/48`.
    pub networks: Vec<String>,
    /// How long the blocks last: a duration such as `12h`, or `ever`.
    #[serde(rename = "for")]
    #[schemars(with = "String")]
    pub duration: BlockDuration,
}

/// How long a block lasts, or `None` if it has no end. As a text, that is `ever`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct BlockDuration(pub Option<Duration>);

/// A text is not a [`BlockDuration`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ParseBlockDurationError {
    /// The text is neither a duration nor `ever`.
    #[error("{0}. For a block without an end, write ever")]
    Malformed(#[from] ParseDurationError),
    /// The block would end before it has taken effect.
    #[error("a block must last at least 1s. For a block without an end, write ever")]
    TooShort,
}

impl FromStr for BlockDuration {
    type Err = ParseBlockDurationError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text == "ever" {
            return Ok(Self(None));
        }
        let duration = duration::parse(text)?;
        if duration < Duration::from_secs(1) {
            return Err(ParseBlockDurationError::TooShort);
        }
        Ok(Self(Some(duration)))
    }
}

impl TryFrom<String> for BlockDuration {
    type Error = ParseBlockDurationError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<BlockDuration> for String {
    fn from(duration: BlockDuration) -> Self {
        duration.to_string()
    }
}

impl fmt::Display for BlockDuration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(duration) => f.write_str(&duration::format(duration)),
            None => f.write_str("ever"),
        }
    }
}

/// A request that ends blocks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UnblockRequest {
    /// Addresses or networks, each with a block of its own.
    pub networks: Vec<String>,
}

/// A request that starts a maintenance, or replaces its options. It needs `host` or `route`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MaintenanceRequest {
    /// A host such as `api.example` or `*.example`. For a team, only its own routes on that host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// The name of a route.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub route: Option<Name>,
    /// The addresses or networks whose clients are served as usual, at most 256.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub except: Vec<String>,
    /// The HTML page for browsers, of at most 256 KiB. The default is a built-in page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub page: Option<String>,
    /// The value of `Retry-After`, from 1s to 7d. The default is 1m.
    #[serde(
        default,
        with = "OptionalText",
        skip_serializing_if = "Option::is_none"
    )]
    pub retry_after: Option<Duration>,
}

/// A request that stops a maintenance. It needs `host` or `route`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StopMaintenanceRequest {
    /// The host with which the maintenance was started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// The route with which the maintenance was started. It need not exist any more.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub route: Option<Name>,
}

/// The result of a change of switches. All nodes use the change, except those in `lagging`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SwitchResult {
    /// The switches that the request has named.
    pub items: Vec<NamedSwitch>,
    /// Other switches that still refuse some of the same requests, in sentences.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The running nodes that have not confirmed the change in time.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lagging: Vec<NodeId>,
}

/// A switch that a request has named.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NamedSwitch {
    /// The switch in its stored spelling: `203.0.113.0/24`, `host api.example` or `route orders`.
    pub name: String,
    /// True if the switch was on before the request.
    pub was_on: bool,
}

/// The switches that are on. A team sees only the switches of its objects, and no blocks.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SwitchList {
    /// The drained targets.
    pub drains: Vec<ListedDrain>,
    /// The blocked networks.
    pub blocks: Vec<ListedBlock>,
    /// The blocked consumers. A consumer that a document has disabled is not blocked.
    pub consumers: Vec<Name>,
    /// The hosts and routes in maintenance.
    pub maintenances: Vec<ListedMaintenance>,
}

/// A drained target.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ListedDrain {
    /// The name of the upstream.
    pub upstream: Name,
    /// The address or DNS name with which the target was drained.
    pub target: String,
}

/// A blocked network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ListedBlock {
    /// The address or network.
    pub network: String,
    /// The label of the admin token that has blocked it.
    pub by: String,
    /// The reason, which may be empty.
    pub reason: String,
    /// When the block was last set, in milliseconds since the Unix epoch.
    pub since_ms: u64,
    /// When the block ends, in milliseconds since the Unix epoch. Missing if it has no end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until_ms: Option<u64>,
}

/// A running maintenance. It has `host` or `route`. For a maintenance of the platform, a team sees
/// `except`, `page_bytes`, `by` and `reason` as empty.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ListedMaintenance {
    /// The host or wildcard.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// The name of the route.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub route: Option<Name>,
    /// The team that has started it, and must be named to stop it. Missing for the platform.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub team: Option<Name>,
    /// The networks whose clients are served as usual.
    pub except: Vec<String>,
    /// The size of its page, or 0 for the built-in page.
    pub page_bytes: usize,
    /// The value of `Retry-After`, in seconds.
    pub retry_after_s: u64,
    /// The label of the admin token that has started it.
    pub by: String,
    /// The reason, which may be empty.
    pub reason: String,
    /// When it began, in milliseconds since the Unix epoch.
    pub since_ms: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_lasts_for_a_duration_or_for_ever() {
        for text in ["1s", "12h", "ever"] {
            assert_eq!(text.parse::<BlockDuration>().unwrap().to_string(), text);
        }
        for text in ["", "0s", "999ms", "12", "forever"] {
            let error = text.parse::<BlockDuration>().unwrap_err();
            assert!(error.to_string().ends_with("write ever"), "{text}");
        }
    }
}
