//! Finds out whether the holder of a certificate is a member.

use std::{sync::Arc, time::Duration};

use futures::future::BoxFuture;
use tokio::{sync::Mutex, time::Instant};

use crate::peer::directory::{Directory, PeerCertificate, PeerStatus};

/// The minimum time between two probes for unknown callers. Anyone can claim to be a new member.
const PROBE_INTERVAL: Duration = Duration::from_millis(250);

/// Authenticates the callers of the peer port. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Authenticator {
    pub(crate) cluster_id: Arc<str>,
    pub(crate) directory: Directory,
    /// Asks the other members for the list of members, and updates `directory`.
    pub(crate) probe: Arc<dyn Fn() -> BoxFuture<'static, ()> + Send + Sync>,
    /// When the last probe for an unknown caller finished. Locked while such a probe runs.
    pub(crate) probed_at: Arc<Mutex<Option<Instant>>>,
}

impl Authenticator {
    /// Returns the status of the certificate's holder. Probes the other members if the holder is
    /// unknown, because a node that was down for a while may not know the current leader.
    pub(crate) async fn authenticate(&self, certificate: &PeerCertificate) -> PeerStatus {
        let status = self.directory.status(certificate);
        if status != PeerStatus::Unknown {
            return status;
        }

        let mut probed_at = self.probed_at.clone().lock_owned().await;
        // Another call may have probed the members in the meantime.
        let status = self.directory.status(certificate);
        if status != PeerStatus::Unknown
            || probed_at.is_some_and(|at| at.elapsed() < PROBE_INTERVAL)
        {
            return status;
        }

        // The probe runs in its own task. Otherwise a caller could cancel each probe and start the
        // next one at once.
        let probe = (self.probe)();
        let probing = tokio::spawn(async move {
            probe.await;
            *probed_at = Some(Instant::now());
        });
        // The task only fails if the node stops.
        let _ = probing.await;
        self.directory.status(certificate)
    }
}
