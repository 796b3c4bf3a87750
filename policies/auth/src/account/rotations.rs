//! Carries the rotations of API keys from requests to the control plane.

use std::{
    collections::BTreeSet,
    sync::{Arc, OnceLock},
    time::Duration,
};

use futures::{StreamExt, stream};
use model::{Name, revocation::REVOCATION_WAIT};
use parking_lot::Mutex;
use policy::cluster::{
    Cluster,
    key_rotation::{RotatedKey, RotationError, RotationRequest},
};
use tokio::{
    sync::{mpsc, oneshot},
    time::Instant,
};

/// The capacity of the queue.
const WAITING_MAX: usize = 256;
/// A rotation that has waited this long is not begun. So all clients soon get 503 without a quorum.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(2);

type RotationResult = Result<RotatedKey, RotationError>;

/// A rotation that the cluster must commit.
#[derive(Debug)]
pub struct Rotation {
    /// The client's request.
    pub request: RotationRequest,
    /// Gets the result. If it is dropped, the client gets 503.
    pub reply: oneshot::Sender<RotationResult>,
    queued_at: Instant,
}

/// The rotations that the clients of a node wait for.
#[derive(Debug, Default)]
pub struct Rotations {
    queue: OnceLock<mpsc::Sender<Rotation>>,
    /// Each consumer may wait for one rotation, so that none can fill the queue.
    waiting: Mutex<BTreeSet<Name>>,
}

/// A consumer's entry in [`Rotations::waiting`].
struct Slot<'r> {
    rotations: &'r Rotations,
    consumer: Name,
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        self.rotations.waiting.lock().remove(&self.consumer);
    }
}

impl Rotations {
    /// Returns the queue, for the task that commits the rotations. Until the first call, they all
    /// fail. Later calls return a closed queue.
    pub fn receive(&self) -> mpsc::Receiver<Rotation> {
        let (sender, receiver) = mpsc::channel(WAITING_MAX);
        self.queue.get_or_init(|| sender);
        receiver
    }

    /// Waits for a rotation. It has no timeout of its own, because a client that gave up would
    /// lose its new key.
    pub(super) async fn rotate(
        self: Arc<Self>,
        consumer: Name,
        request: RotationRequest,
    ) -> RotationResult {
        let is_first = self.waiting.lock().insert(consumer.clone());
        if !is_first {
            return Err(RotationError::Limited(Duration::ZERO));
        }
        let _slot = Slot {
            rotations: &self,
            consumer,
        };

        let (reply, result) = oneshot::channel();
        let rotation = Rotation {
            request,
            reply,
            queued_at: Instant::now(),
        };
        let queue = self.queue.get().ok_or(RotationError::Unavailable)?;
        if queue.try_send(rotation).is_err() {
            return Err(RotationError::Unavailable);
        }
        result.await.unwrap_or(Err(RotationError::Unavailable))
    }
}

/// A committed rotation whose client still waits.
struct Committed {
    rotated: RotatedKey,
    reply: oneshot::Sender<RotationResult>,
}

/// Commits one rotation after the other, until the data plane stops.
pub(super) async fn commit_until_shutdown(
    cluster: Arc<dyn Cluster>,
    mut queue: mpsc::Receiver<Rotation>,
) {
    let cluster = &*cluster;
    stream::poll_fn(|cx| queue.poll_recv(cx))
        .filter_map(|rotation| commit(cluster, rotation))
        .for_each_concurrent(None, |committed| hand_over(cluster, committed))
        .await;
}

/// Commits a rotation, or reports the error to its client.
async fn commit(cluster: &dyn Cluster, rotation: Rotation) -> Option<Committed> {
    let Rotation {
        request,
        reply,
        queued_at,
    } = rotation;
    if reply.is_closed() || queued_at.elapsed() >= QUEUE_TIMEOUT {
        return None;
    }

    let result = panics::catch_future(cluster.rotate_key(request)).await;
    match result.ok()? {
        Ok(rotated) => Some(Committed { rotated, reply }),
        Err(error) => {
            // The client may have left.
            let _ = reply.send(Err(error));
            None
        }
    }
}

/// Gives the client its key after a brief wait for the other nodes, which may get its next request.
async fn hand_over(cluster: &dyn Cluster, Committed { rotated, reply }: Committed) {
    cluster
        .await_installed(rotated.revision, REVOCATION_WAIT)
        .await;
    // The client may have left.
    let _ = reply.send(Ok(rotated));
}
