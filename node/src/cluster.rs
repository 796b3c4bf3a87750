//! This node as a member of a cluster: joining, gossip, and calls between members. The crate `raft`
//! does the consensus.

pub(crate) mod address;
pub(crate) mod admission;
pub(crate) mod clocks;
pub(crate) mod counters;
pub(crate) mod floating_ips;
pub(crate) mod gossip;
pub(crate) mod handle;
pub(crate) mod health_gossip;
pub(crate) mod join;
pub(crate) mod leases;
pub(crate) mod peer_service;
pub(crate) mod reachability;
pub(crate) mod targets;

pub(crate) use policy::cluster::queries;
