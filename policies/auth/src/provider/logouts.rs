//! Stores the revocations that logouts cause, so that all nodes refuse the sessions.
//!
//! A logout is a revocation, which lasts as long as a copy of the cookies could be used. Logouts
//! are rare, so they fit in the Raft log. A node stores them in batches, and keeps trying without a
//! quorum. Only the logout itself waits for that. A restore deletes the session keys, because the
//! revocations since the backup are lost.

use std::{sync::Arc, time::Duration};

use aws_lc_rs::digest;
use base::hex;
use model::{
    Code, Kind, Name, Op, Outcome, Revision, Revocation, document,
    revocation::{LOGOUTS_MAX, REVOCATION_WAIT},
};
use policy::cluster::Cluster;
use tokio::sync::{mpsc, oneshot};

use super::{Providers, WAIT_MAX};

/// The capacity of the revocation queue. Without a quorum it fills up, and further logouts are
/// lost.
const WAITING_MAX: usize = 10_000;
/// The shortest time between two changes.
const INTERVAL: Duration = Duration::from_millis(100);
/// The backoff after a change has failed.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of revocations in one change.
const BATCH_MAX: usize = 1_000;
/// The author of the revocations in the audit log.
const AUTHOR: &str = "logout";
/// Time limit for committing a change.
const TIMEOUT: Duration = Duration::from_secs(10);

/// A logout that the cluster must store.
#[derive(Debug)]
pub struct Logout {
    /// The revocation of the session.
    pub revocation: Revocation,
    /// Confirms that the revocation is stored. If it is dropped, the client gets an error.
    pub stored: oneshot::Sender<()>,
}

impl Providers {
    /// Returns the queue of logouts, for the task that stores them. Until the first call, a logout
    /// fails after it has deleted the cookies of the browser. Later calls return a closed queue.
    pub fn receive_logouts(&self) -> mpsc::Receiver<Logout> {
        let (sender, receiver) = mpsc::channel(WAITING_MAX);
        self.logouts.get_or_init(|| sender);
        receiver
    }

    /// Asks the cluster to refuse the tokens of a session that has ended. Returns `false` if the
    /// cluster has not confirmed that within [`WAIT_MAX`].
    pub(crate) async fn revoke(&self, revocation: Revocation) -> bool {
        let Some(queue) = self.logouts.get() else {
            return false;
        };
        let (stored, confirmation) = oneshot::channel();
        if queue.try_send(Logout { revocation, stored }).is_err() {
            return false;
        }

        let outcome = tokio::time::timeout(WAIT_MAX, confirmation).await;
        matches!(outcome, Ok(Ok(())))
    }
}

/// Stores the revocations of logouts until the data plane stops.
pub(crate) async fn store_until_shutdown(
    cluster: Arc<dyn Cluster>,
    mut logouts: mpsc::Receiver<Logout>,
) {
    let mut batch = Vec::new();
    while logouts.recv_many(&mut batch, BATCH_MAX).await > 0 {
        // After a panic, the clients of this batch get 503.
        let storing = store(&*cluster, &batch, LOGOUTS_MAX);
        if let Ok(Some(revision)) = panics::catch_future(storing).await {
            cluster.await_installed(revision, REVOCATION_WAIT).await;
            for logout in batch.drain(..) {
                // The client may have left.
                let _ = logout.stored.send(());
            }
        }
        batch.clear();
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Stores these logouts. Tries again while the cluster has no quorum. Returns the revision that has
/// them, or `None` if they can't be stored, or would exceed `revocations_max`.
async fn store(
    cluster: &dyn Cluster,
    logouts: &[Logout],
    revocations_max: usize,
) -> Option<Revision> {
    let ops: Vec<Op> = logouts
        .iter()
        .map(|logout| to_put_op(&logout.revocation))
        .collect::<Option<_>>()?;
    let count = ops.len();

    let mut is_reported = false;
    loop {
        if cluster.config().revocations.len().saturating_add(count) > revocations_max {
            tracing::error!(
                count,
                "logouts have only deleted the cookies of browsers: the cluster has too many \
                 revocations"
            );
            return None;
        }

        match cluster.change(AUTHOR, ops.clone(), TIMEOUT).await {
            Ok(Outcome::Applied(revision) | Outcome::Unchanged(revision)) => {
                tracing::debug!(count, "stored the revocations of logouts");
                return Some(revision);
            }
            Ok(Outcome::Conflict(_)) => {}
            Err(error) if is_transient(error.code) => {
                if !is_reported {
                    tracing::warn!(
                        count,
                        %error,
                        "logouts have only deleted the cookies of browsers until now; the node \
                         tries again"
                    );
                }
                is_reported = true;
            }
            Err(error) => {
                tracing::error!(count, %error, "logouts have only deleted the cookies of browsers");
                return None;
            }
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// True if a change that has failed with this code can succeed later.
fn is_transient(code: Code) -> bool {
    matches!(code, Code::Unavailable | Code::Timeout | Code::Conflict)
}

/// Returns the operation that stores a revocation. Its name depends only on the content, so that a
/// logout that a provider reports twice is stored once.
fn to_put_op(revocation: &Revocation) -> Option<Op> {
    let doc = document::canonical(&serde_json::to_value(revocation).ok()?);
    let digest = digest::digest(&digest::SHA256, &doc);
    let id = hex::encode(digest.as_ref().first_chunk::<8>()?);
    let name = Name::new(&format!("v{id}")).ok()?;
    Some(Op::Put {
        kind: Kind::Revocation,
        name,
        doc,
    })
}

#[cfg(test)]
mod tests {
    use futures::future::BoxFuture;
    use model::{
        Config, NodeId,
        api::{ExplainRequest, Explanation},
        revocation::RevokedTokens,
    };
    use parking_lot::Mutex;
    use policy::cluster::{
        ChangeError, Members, NodeStopping,
        key_rotation::{RotatedKey, RotationError, RotationRequest},
        queries::BoxError,
    };

    use super::*;

    const STORED_IN: Revision = Revision(7);

    /// A cluster with one revocation.
    #[derive(Default)]
    struct TestCluster {
        /// The result of the next change. All later changes succeed.
        next_result: Mutex<Option<Result<Outcome, Code>>>,
        awaited: Mutex<Option<Revision>>,
    }

    impl Cluster for TestCluster {
        fn config(&self) -> Arc<Config> {
            let doc = serde_json::to_string(&logout().0.revocation).unwrap();
            Arc::new(testkit::config(&[(Kind::Revocation, "v1", &doc)]))
        }

        fn explain(&self, _: &ExplainRequest) -> Result<Explanation, NodeStopping> {
            Err(NodeStopping)
        }

        fn members(&self) -> Option<Members> {
            None
        }

        fn name_of(&self, node: NodeId) -> String {
            node.to_string()
        }

        fn send(
            &self,
            _: NodeId,
            _: Vec<u8>,
            _: Duration,
        ) -> BoxFuture<'_, Result<Vec<u8>, BoxError>> {
            Box::pin(std::future::pending())
        }

        fn change<'a>(
            &'a self,
            _: &'a str,
            _: Vec<Op>,
            _: Duration,
        ) -> BoxFuture<'a, Result<Outcome, ChangeError>> {
            let result = self.next_result.lock().take();
            let result = result.unwrap_or(Ok(Outcome::Applied(STORED_IN)));
            Box::pin(std::future::ready(result.map_err(|code| ChangeError {
                code,
                detail: String::new(),
            })))
        }

        fn rotate_key(
            &self,
            _: RotationRequest,
        ) -> BoxFuture<'_, Result<RotatedKey, RotationError>> {
            Box::pin(std::future::pending())
        }

        fn await_installed(&self, revision: Revision, _: Duration) -> BoxFuture<'_, ()> {
            Box::pin(async move {
                *self.awaited.lock() = Some(revision);
            })
        }
    }

    fn logout() -> (Logout, oneshot::Receiver<()>) {
        let revocation = Revocation {
            issuer: "https://idp.example".into(),
            tokens: RevokedTokens::All,
            issued_before_s: 100,
            ends_at_s: 200,
        };
        let (stored, confirmation) = oneshot::channel();
        (Logout { revocation, stored }, confirmation)
    }

    #[tokio::test(start_paused = true)]
    async fn a_logout_is_confirmed_only_after_the_nodes_have_installed_it() {
        for (first_result, is_stored) in [
            (Ok(Outcome::Unchanged(STORED_IN)), true),
            (Ok(Outcome::Conflict(Revision(6))), true),
            (Err(Code::Unavailable), true),
            (Err(Code::Timeout), true),
            (Err(Code::Conflict), true),
            (Err(Code::Invalid), false),
        ] {
            let case = format!("{first_result:?}");
            let cluster = Arc::new(TestCluster::default());
            *cluster.next_result.lock() = Some(first_result);
            let (logout, confirmation) = logout();
            let (sender, logouts) = mpsc::channel(1);
            sender.try_send(logout).unwrap();
            drop(sender);

            store_until_shutdown(cluster.clone(), logouts).await;
            assert_eq!(confirmation.await.is_ok(), is_stored, "{case}");
            let awaited = *cluster.awaited.lock();
            assert_eq!(awaited, is_stored.then_some(STORED_IN), "{case}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_refused_logout_fails_without_waiting_for_the_next_one() {
        let cluster = Arc::new(TestCluster::default());
        *cluster.next_result.lock() = Some(Err(Code::Invalid));
        let (sender, logouts) = mpsc::channel(1);
        tokio::spawn(store_until_shutdown(cluster, logouts));
        for is_stored in [false, true] {
            let (logout, confirmation) = logout();
            sender.try_send(logout).unwrap();
            let result = tokio::time::timeout(WAIT_MAX, confirmation).await.unwrap();
            assert_eq!(result.is_ok(), is_stored);
        }
    }

    #[tokio::test]
    async fn logouts_leave_room_for_the_revocations_of_operators() {
        let cluster = TestCluster::default();
        let logouts = [logout().0, logout().0];
        assert_eq!(store(&cluster, &logouts, 3).await, Some(STORED_IN));
        assert_eq!(store(&cluster, &logouts, 2).await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_logout_fails_if_no_cluster_confirms_it() {
        let (providers, _tasks) = Providers::new();
        assert!(!providers.revoke(logout().0.revocation).await);

        let unread = providers.receive_logouts();
        assert!(!providers.revoke(logout().0.revocation).await);
        drop(unread);
        assert!(!providers.revoke(logout().0.revocation).await);
    }

    #[test]
    fn a_logout_that_is_reported_twice_is_stored_once() {
        let revocation = |subject: &str, ends_at_s| Revocation {
            issuer: "https://idp.example".into(),
            tokens: RevokedTokens::Subject(subject.into()),
            issued_before_s: 100,
            ends_at_s,
        };
        let name = |revocation: Revocation| to_put_op(&revocation).unwrap().name().clone();
        assert_eq!(name(revocation("ann", 200)), name(revocation("ann", 200)));
        // A provider reports a logout to each policy. One with short sessions must not replace the
        // revocation for one with long sessions.
        assert_ne!(name(revocation("ann", 200)), name(revocation("ann", 9_000)));
        assert_ne!(name(revocation("ann", 200)), name(revocation("bob", 200)));
    }
}
