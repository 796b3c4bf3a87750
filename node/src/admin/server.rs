//! The parts of the admin API that all operations share: listeners, access, limits and responses.

pub(super) mod access;
pub(super) mod compression;
mod connections;
#[doc(hidden)]
pub mod credentials;
mod endpoint;
pub(super) mod listen;
pub(super) mod memory;
pub(super) mod outage;
pub(super) mod public_certificate;
pub(super) mod reply;

use std::{net::IpAddr, sync::Arc, time::Duration};

use self::connections::Permit;
pub(super) use self::{
    access::Caller,
    endpoint::{Call, Context, Endpoint},
    reply::{Answer, ApiError, Body, Reply},
};
use crate::{cluster::handle::ClusterHandle, node::Node};

/// The grace period for in-flight requests at shutdown.
pub(crate) const STOP_GRACE: Duration = Duration::from_secs(1);

/// The origin of a request.
#[derive(Clone)]
pub(crate) enum Origin {
    /// The local socket, which only the machine's own administrators can open.
    Socket,
    /// The admin port.
    Network {
        address: IpAddr,
        /// The permit of the connection.
        permit: Arc<Permit>,
    },
}

impl Origin {
    /// Records whether the last request of the connection had a valid token.
    pub(super) fn set_has_token(&self, has_token: bool) {
        if let Self::Network { permit, .. } = self {
            permit.set_has_token(has_token);
        }
    }
}

impl Node {
    /// Returns the cluster handle, or the error for a node that is in no cluster.
    pub(super) fn cluster(&self) -> Result<Arc<ClusterHandle>, ApiError> {
        self.cluster.get().ok_or_else(ApiError::not_in_cluster)
    }
}
