//! Switches: drains, blocked networks and maintenances (docs/reference/switches.md).
//!
//! A switch is replicated, but is no object of the config and creates no revision. So no document,
//! revert or rollback ends it, and neither a freeze nor an open change holds it up. Every config
//! that a node serves has the newest switches, even if it leaves out a later change.
//!
//! A blocked consumer follows the same rules, but is [stored in its consumer](crate::block).

mod blocks;
mod maintenance;
mod network;

use std::time::Duration;

use base::clock::Timestamp;
use serde::{Deserialize, Serialize};

pub use self::{
    blocks::{BLOCKS_MAX, Block, Blocks},
    maintenance::{
        EXCEPTIONS_MAX, MAINTENANCES_MAX, Maintenance, MaintenanceScope, MaintenanceSubject,
        MaintenanceTerms, Maintenances, PAGE_BYTES_MAX, PAGES_BYTES_MAX, RETRY_AFTER_DEFAULT,
    },
    network::Network,
};
use crate::{Drains, Name, Visibility};

/// The maximum length of the reason for a switch, in bytes.
pub const REASON_BYTES_MAX: usize = 300;

/// All switches of a cluster. A clone is cheap, and so is its comparison with the original.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Switches {
    /// The targets that get no new requests.
    pub drains: Drains,
    /// The networks whose clients are refused. Each is stored as its own record.
    #[serde(skip)]
    pub blocks: Blocks,
    /// The hosts and routes that answer with 503. Each is stored as its own records.
    #[serde(skip)]
    pub maintenances: Maintenances,
}

/// The author of a switch, and the reason.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cause {
    /// The label of the admin token that was used.
    pub by: String,
    /// The reason, or the empty text.
    pub reason: String,
}

/// A change of blocks or maintenances. Drains are older, and have their own
/// [`ClusterChange`](crate::cluster::ClusterChange)s.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SwitchChange {
    /// Block networks, or replace their blocks.
    Block {
        /// The networks.
        networks: Vec<Network>,
        /// How long the blocks last from the time of the log entry, or `None` for no end.
        duration: Option<Duration>,
        /// The author and the reason.
        cause: Cause,
    },
    /// End the blocks of exactly these networks.
    Unblock {
        /// The networks.
        networks: Vec<Network>,
    },
    /// Delete the blocks that have expired at the time of the log entry.
    DeleteExpiredBlocks,
    /// Start a maintenance, or replace its terms.
    StartMaintenance {
        /// The requests that it covers.
        scope: MaintenanceScope,
        /// Its exceptions and its response.
        terms: MaintenanceTerms,
        /// The author and the reason.
        cause: Cause,
    },
    /// Stop a maintenance, if it exists.
    StopMaintenance {
        /// The requests that it covers.
        scope: MaintenanceScope,
    },
}

impl SwitchChange {
    /// True if a team with this visibility may make the change.
    pub fn is_open_to(&self, visibility: &Visibility) -> bool {
        match self {
            Self::StartMaintenance { scope, .. } | Self::StopMaintenance { scope } => {
                scope.team.as_ref() == visibility.team()
                    && match &scope.subject {
                        MaintenanceSubject::Route(route) => visibility.includes(route.as_str()),
                        MaintenanceSubject::Host(_) => true,
                    }
            }
            Self::Block { .. } | Self::Unblock { .. } | Self::DeleteExpiredBlocks => false,
        }
    }

    /// Returns the team that must exist for this change.
    pub fn needed_team(&self) -> Option<&Name> {
        match self {
            Self::StartMaintenance { scope, .. } => scope.team.as_ref(),
            _ => None,
        }
    }
}

/// A change would exceed a limit of the switches.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SwitchLimit {
    /// See [`BLOCKS_MAX`].
    #[error(
        "at most 10,000 networks can be blocked: delete some blocks, or put the networks into an \
         address list (`gwctl address-list set`), and deny that in an `ip` policy"
    )]
    Blocks,
    /// See [`MAINTENANCES_MAX`].
    #[error(
        "at most {MAINTENANCES_MAX} hosts and routes can be in maintenance: stop some, or name a \
         wildcard such as *.example"
    )]
    Maintenances,
    /// See [`PAGES_BYTES_MAX`].
    #[error(
        "all maintenance pages together may have at most 4 MiB: use smaller pages, or stop some \
         maintenances"
    )]
    Pages,
}

impl Switches {
    /// Applies a committed change. `at` is the time of its log entry.
    ///
    /// # Errors
    /// Fails, and changes nothing, if the change would exceed a limit.
    pub fn apply(&mut self, change: &SwitchChange, at: Timestamp) -> Result<(), SwitchLimit> {
        match change {
            SwitchChange::Block {
                networks,
                duration,
                cause,
            } => {
                let block = Block {
                    cause: cause.clone(),
                    since: at,
                    until: duration.map_or(Timestamp::NEVER, |duration| at + duration),
                };
                self.blocks.add(networks, block)?;
            }
            SwitchChange::Unblock { networks } => self.blocks.remove(networks),
            SwitchChange::DeleteExpiredBlocks => self.blocks.remove_expired(at),
            SwitchChange::StartMaintenance {
                scope,
                terms,
                cause,
            } => {
                let running = self.maintenances.get(scope);
                let maintenance = Maintenance {
                    scope: scope.clone(),
                    terms: terms.clone(),
                    cause: cause.clone(),
                    since: running.map_or(at, |running| running.since),
                };
                self.maintenances.start(maintenance)?;
            }
            SwitchChange::StopMaintenance { scope } => self.maintenances.remove(scope),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
