//! Replicates the config and the cluster state with Raft. Uses openraft, with a journal and sled as
//! storage, and gRPC between the nodes.
//!
//! [`Storage`] opens the data on disk and provides the last config at once, before the node uses
//! the network. The formats of openraft and sled are never used between nodes or in the journal.
//!
//! Each module uses only the modules below it:
//!
//! | module | topic |
//! |---|---|
//! | `consensus` | the Raft group: proposals, membership, and the gRPC services |
//! | `peer` | connections between members, their authentication, and large transfers |
//! | `storage` | the log, snapshots and the applied state on disk |
//! | `state` | the replicated state in memory, and the formats of records and messages |
//! | `error`, `runtime` | errors; the clock and blocking threads |

mod consensus;
mod error;
#[doc(hidden)]
pub mod fuzzing;
mod peer;
mod runtime;
mod state;
mod storage;
#[cfg(test)]
mod tests;

pub use consensus::{
    Admission, Consensus, DiskUsage, Edit, Expect, Fault, Followers, MembersTooOld, Outdated,
    PendingChange, Ping, Role, Settings, Status,
};
pub use error::Error;
pub use peer::{
    authorize::{OnRefusal, PeerId},
    dial::{CallError, Channel},
    directory::{PeerCertificate, PeerConnection, PublicKeys},
    peers::{Identity, PeerTls, server_name},
    transfer::while_progressing,
};
pub use state::{
    EPOCH_STRIDE,
    history::{BaseCondition, CHANGES_MAX, EVENTS_MAX, History, Past, Unconfirmed},
    types::{Command, Link, PeerNode, Request, Response},
};
pub use storage::{
    Storage, backup::Backup, backup_files::BackupChunk, restore::RestoreSource, sync::SyncCounts,
};
