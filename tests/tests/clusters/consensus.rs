//! Membership and replication: a cluster forms, grows, is upgraded, and survives faults.

mod backup;
mod backup_restore;
mod basics;
mod disks;
mod files;
mod installation;
mod linearizability;
mod lost_quorum;
mod node_failures;
mod panics;
mod partitions;
mod releases;
mod returning_nodes;
mod scaling;
mod upgrade;
