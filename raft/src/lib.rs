//! Replicates the config and the cluster state with Raft. Uses openraft, with a journal and sled as
//! storage, and gRPC between the nodes.
//!
//! [`Storage`] opens the data on disk and provides the last config at once, before the node uses
//! the network. The formats of openraft and sled are never used between nodes or in the journal.

mod addresses;
mod allowance;
mod authenticate;
mod authorize;
mod backup;
mod boot;
mod budget;
mod consensus;
#[cfg(test)]
mod crash;
mod dial;
mod directory;
mod error;
mod forward;
mod forward_service;
#[doc(hidden)]
pub mod fuzzing;
mod handshakes;
mod high_water;
mod history;
mod incoming;
mod journal;
mod levels;
mod log;
mod membership;
mod network;
mod outcomes;
mod peers;
mod places;
mod plausible;
mod proposer;
mod record;
mod removal;
mod restore;
mod roll_call;
mod runtime;
mod serve;
mod service;
#[cfg(test)]
mod sim;
mod snapshot;
mod state;
mod state_machine;
mod storage;
mod store;
#[cfg(test)]
mod suite;
mod sync;
mod types;
mod unconfirmed;
mod waiting;
mod wire;

pub use authorize::{OnRefusal, PeerId};
pub use backup::Backup;
pub use consensus::{Admission, Consensus, Edit, Expect, Followers, Role, Settings, Status};
pub use dial::{CallError, Channel};
pub use directory::{PeerCertificate, PeerConnection, PublicKeys};
pub use error::Error;
pub use history::{CHANGES_MAX, Difference, EVENTS_MAX, History, Past, Unconfirmed};
pub use peers::{Identity, PeerTls, server_name};
pub use places::{Places, network_of};
pub use restore::{EPOCH_STRIDE, Remains};
pub use roll_call::ClockOffsets;
pub use storage::Storage;
pub use sync::SyncCounts;
pub use types::{Command, Link, PeerNode, Request, Response};
