//! Limits the file descriptors that clients can use, so that enough are left for the rest of the
//! node.
//!
//! A new descriptor always gets the lowest free number (POSIX, `open`), so descriptor `n` implies
//! that `n` others are open. Each component closes new descriptors above its threshold, which
//! reserves the rest for other components.

use std::os::fd::RawFd;

use gateway_proxy::Limits;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Descriptors that clients and connections to targets can't use.
const RESERVED: u64 = 200;
/// Descriptors that the admin API can't use either. They are for storage and other nodes.
const RESERVED_FROM_ADMIN: u64 = 100;
/// Descriptors that the peer port can't use either. They are for storage.
const RESERVED_FROM_PEERS: u64 = 50;
/// More descriptors that only other nodes can use: a connection from and to each, and one for
/// uploads.
const RESERVED_FOR_MEMBERS: u64 = 3 * model::cluster::NODES_MAX as u64;
/// Descriptors per client: one for its connection, and one for the connection to a target.
const DESCRIPTORS_PER_CLIENT: u64 = 2;

/// How the descriptors of this process are divided.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Descriptors {
    /// The data plane closes new descriptors from this number on.
    pub(crate) proxy_end: RawFd,
    /// The admin port closes new descriptors from this number on.
    pub(crate) admin_end: RawFd,
    /// The peer port closes connections of unknown clients from this number on.
    pub(crate) peer_end: RawFd,
    /// The maximum number of client connections.
    pub(crate) clients_max: usize,
}

impl Descriptors {
    /// Raises the soft limit of open files to the hard one, and divides the descriptors.
    pub(crate) fn claim() -> Self {
        let limit = getrlimit(Resource::Nofile);
        let soft = limit.current.unwrap_or(u64::MAX);
        let hard = limit.maximum.unwrap_or(u64::MAX);
        if soft >= hard {
            return Self::divide(soft);
        }

        let raised = Rlimit {
            current: Some(hard),
            maximum: Some(hard),
        };
        match setrlimit(Resource::Nofile, raised) {
            Ok(()) => {
                tracing::info!(from = soft, to = hard, "raised the limit of open files");
                Self::divide(hard)
            }
            Err(error) => {
                tracing::warn!(%error, soft, hard, "the limit of open files can't be raised");
                Self::divide(soft)
            }
        }
    }

    fn divide(limit: u64) -> Self {
        // If the limit is very low, half of the descriptors are reserved.
        let threshold = |reserved: u64| limit - reserved.min(limit / 2);

        // Skip this reserve if it would take more than an eighth. Such a low limit is too small for
        // a large cluster anyway.
        let member_reserve = if limit >= 8 * RESERVED_FOR_MEMBERS {
            RESERVED_FOR_MEMBERS
        } else {
            0
        };

        let to_fd = |threshold: u64| RawFd::try_from(threshold).unwrap_or(RawFd::MAX);
        let clients_max =
            usize::try_from(threshold(RESERVED + member_reserve) / DESCRIPTORS_PER_CLIENT)
                .unwrap_or(usize::MAX)
                .max(1);
        Self {
            proxy_end: to_fd(threshold(RESERVED + member_reserve)),
            admin_end: to_fd(threshold(RESERVED_FROM_ADMIN + member_reserve)),
            peer_end: to_fd(threshold(RESERVED_FROM_PEERS)),
            clients_max,
        }
    }

    /// Clamps `connections_max` to the number of available descriptors.
    pub(crate) fn clamp_connections_max(&self, connections_max: usize) -> usize {
        self.clients_max.min(connections_max)
    }

    /// True if the user has set `connections_max` higher than the descriptors allow. The default
    /// is only an upper bound, which many systems don't reach.
    pub(crate) fn are_too_few_for(&self, connections_max: usize) -> bool {
        let is_default = connections_max == Limits::default().connections_max;
        !is_default && self.clients_max < connections_max
    }

    /// Logs the lowered limit if there are too few descriptors for `connections_max`.
    pub(crate) fn log_if_lowered(&self, connections_max: usize) {
        if self.are_too_few_for(connections_max) {
            tracing::warn!(
                connections_max = self.clients_max,
                wanted = connections_max,
                "lowered connections_max: each client needs two file descriptors, and at least \
                 {RESERVED} are reserved for the cluster. Raise the limit of open files (ulimit \
                 -n, or LimitNOFILE of systemd) for more"
            );
        } else if self.clients_max < connections_max {
            tracing::info!(
                connections_max = self.clients_max,
                "lowered connections_max to fit the limit of open files"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_leave_descriptors_to_the_cluster() {
        let divided = Descriptors::divide(1_024);
        assert_eq!(
            divided,
            Descriptors {
                proxy_end: 824,
                admin_end: 924,
                peer_end: 974,
                clients_max: 412
            }
        );
        assert_eq!(
            (
                divided.clamp_connections_max(65_536),
                divided.clamp_connections_max(10)
            ),
            (412, 10)
        );
        assert_eq!(
            Descriptors::divide(100),
            Descriptors {
                proxy_end: 50,
                admin_end: 50,
                peer_end: 50,
                clients_max: 25
            }
        );
        assert_eq!(Descriptors::divide(10_000).proxy_end, 9_032);

        let unlimited = Descriptors::divide(u64::MAX);
        assert_eq!(
            (unlimited.proxy_end, unlimited.clamp_connections_max(65_536)),
            (RawFd::MAX, 65_536)
        );
    }

    #[test]
    fn only_a_limit_that_the_user_has_set_can_be_too_high() {
        let descriptors = Descriptors::divide(20_000);
        assert!(!descriptors.are_too_few_for(Limits::default().connections_max));
        assert!(!descriptors.are_too_few_for(descriptors.clients_max));
        assert!(descriptors.are_too_few_for(descriptors.clients_max + 1));
    }
}
