//! Writes a backup if the newest one in `backup_dir` is older than `backup_every`, and the state
//! has changed. The names of the files have their times, so a restart skips no backup.

use std::{path::Path, pin::pin, sync::Arc, time::Duration};

use anyhow::Context;
use base::clock;
use gateway_proxy::Registry;
use jiff::Timestamp;
use model::{Config, Kind, api::Crash, cluster::Cluster};
use parking_lot::Mutex;
use prometheus::IntGauge;

use super::{Content, folder::Folder};
use crate::{
    cluster::handle::ClusterHandle,
    settings::Settings,
    traffic::{self, Traffic},
};

/// The maximum time between two looks at the directory, also after a failure.
const INTERVAL_MAX: Duration = Duration::from_secs(60);
/// Without changes, a backup is due after this time, for the traffic statistics and the quotas.
const UNCHANGED_INTERVAL: Duration = Duration::from_secs(86_400);
/// How often a node without the state of a cluster checks whether it has it now.
const MEMBER_INTERVAL: Duration = Duration::from_secs(1);
/// How long a node waits for a leader before it backs up the state with which it has started.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
/// After this time, listing or deleting files counts as a failure.
const SCAN_TIMEOUT: Duration = Duration::from_secs(10);
/// After this time, writing and checking a file counts as a failure.
const WRITE_TIMEOUT: Duration = Duration::from_secs(300);

/// The results of the scheduled backups, for the doctor and the metrics.
pub(crate) struct BackupStatus {
    last_success: IntGauge,
    failure: Mutex<Option<String>>,
}

impl BackupStatus {
    /// Registers the metric.
    ///
    /// # Errors
    /// Fails if the registry already has a metric with this name.
    pub(crate) fn new(registry: &Registry) -> Result<Self, prometheus::Error> {
        let last_success = IntGauge::new(
            "phalanx_backup_last_success_timestamp_seconds",
            "Unix time of this node's newest backup in `backup_dir`, or 0 if it knows none.",
        )?;
        registry.register(Box::new(last_success.clone()))?;
        Ok(Self {
            last_success,
            failure: Mutex::default(),
        })
    }

    /// Returns the reason if the last attempt has failed, or the current one hangs.
    pub(crate) fn failure(&self) -> Option<String> {
        self.failure.lock().clone()
    }

    fn set_failure(&self, failure: Option<String>) {
        if let Some(reason) = &failure {
            tracing::warn!(%reason, "can't write a backup to backup_dir");
        }
        *self.failure.lock() = failure;
    }

    /// Runs `work` on a blocking thread. After `timeout`, reports a failure but keeps waiting, so
    /// that a mount that hangs holds only one thread. A shutdown abandons that thread.
    async fn run_blocking<T: Send + 'static>(
        &self,
        timeout: Duration,
        work: impl FnOnce() -> anyhow::Result<T> + Send + 'static,
    ) -> anyhow::Result<T> {
        let mut working = pin!(panics::spawn_blocking(work));
        if let Ok(done) = tokio::time::timeout(timeout, &mut working).await {
            return done?;
        }
        self.set_failure(Some(format!(
            "the directory has been blocked for over {} s",
            timeout.as_secs()
        )));
        working.await?
    }
}

/// The time of a backup, and the state in it. The revision is not enough: admin tokens and the
/// cluster's keys change without one.
#[derive(PartialEq)]
struct Written {
    at_s: i64,
    config: Arc<Config>,
    cluster: Arc<Cluster>,
}

impl Written {
    /// True if this state needs a backup at the Unix time `now`. `at_s` is the time of the newest
    /// file, or 0 if there is none.
    fn is_due(&self, last_backup: Option<&Self>, every: Duration, now: Duration) -> bool {
        // An empty config is never backed up. After a disaster, a new cluster may form by itself,
        // and its backup must not become the newest file.
        let is_empty = Kind::ALL
            .into_iter()
            .all(|kind| self.config.count(kind) == 0);
        let interval = if last_backup == Some(self) {
            every.max(UNCHANGED_INTERVAL)
        } else {
            every
        };
        !is_empty && (self.at_s == 0 || time_left(self.at_s, interval, now).is_zero())
    }
}

/// The handles that the task needs.
pub(crate) struct Scheduler<'a> {
    pub(crate) settings: &'a Settings,
    pub(crate) status: &'a BackupStatus,
    pub(crate) cluster: &'a ClusterHandle,
    pub(crate) traffic: &'a Arc<Traffic>,
    /// Returns the crashes that this node knows of.
    pub(crate) list_crashes: &'a (dyn Fn() -> Vec<Crash> + Sync),
}

impl Scheduler<'_> {
    /// Writes backups until it is cancelled. Returns at once without `backup_dir`.
    pub(crate) async fn run(&self) {
        let Some(path) = &self.settings.backup_dir else {
            return;
        };
        self.catch_up().await;

        let mut last_backup = None;
        loop {
            let delay = match self.back_up_if_due(path, &mut last_backup).await {
                Ok(delay) => {
                    self.status.set_failure(None);
                    delay
                }
                Err(error) => {
                    self.status.set_failure(Some(format!("{error:#}")));
                    self.settings.backup_every
                }
            };
            tokio::time::sleep(delay.min(INTERVAL_MAX)).await;
        }
    }

    /// Waits until the node has the state, and the changes that it has missed. Otherwise its first
    /// backup would lack them for a whole `backup_every`. A removed node learns of its removal
    /// here.
    async fn catch_up(&self) {
        while !self.may_back_up() {
            tokio::time::sleep(MEMBER_INTERVAL).await;
        }
        // Backups need no quorum.
        let _ = Box::pin(self.cluster.consensus.read_barrier(CATCH_UP_TIMEOUT)).await;
    }

    /// Returns the time until the next backup may be due. `last_backup` is the last backup of this
    /// process.
    async fn back_up_if_due(
        &self,
        path: &Path,
        last_backup: &mut Option<Written>,
    ) -> anyhow::Result<Duration> {
        let every = self.settings.backup_every;
        let keep = self.settings.backup_keep;
        let now = Timestamp::from_second(i64::try_from(clock::Timestamp::now().as_secs())?)?;
        let Some(folder) = self.folder(path) else {
            return Ok(MEMBER_INTERVAL);
        };

        let scanned = folder.clone();
        let backups = self
            .status
            .run_blocking(SCAN_TIMEOUT, move || scanned.scan(now))
            .await?;
        let mut newest_s = backups.last().map_or(0, |(time, _)| time.as_second());
        self.status.last_success.set(newest_s);

        let current = Written {
            at_s: newest_s,
            config: self.cluster.consensus.config().borrow().clone(),
            cluster: self.cluster.consensus.cluster().borrow().clone(),
        };
        let is_due = current.is_due(last_backup.as_ref(), every, clock::unix_time());

        if is_due {
            let Some(mut content) = self.collect().await? else {
                return Ok(MEMBER_INTERVAL);
            };
            let folder = folder.clone();
            let keys = self.settings.backup_encrypt_to.clone();
            let revision = content.state.revision;
            let write = move || {
                let shared = folder.share_files(&mut content.state, &keys, now);
                shared.context("write the files of the config")?;
                folder.write(|part, at| content.read_at(part, at), &keys, now)
            };
            let name = self.status.run_blocking(WRITE_TIMEOUT, write).await?;
            tracing::info!(file = %name, %revision, "wrote a backup");
            newest_s = now.as_second();
            *last_backup = Some(Written {
                at_s: newest_s,
                ..current
            });
            self.status.last_success.set(newest_s);
        }

        // The last attempt may have failed after it had written its file.
        if is_due || self.status.failure().is_some() {
            self.status
                .run_blocking(SCAN_TIMEOUT, move || folder.prune(now, keep))
                .await?;
        }

        let remaining = time_left(newest_s, every, clock::unix_time());
        // After skipping an empty or unchanged state, wait a whole interval instead of spinning.
        let was_skipped = remaining.is_zero() && !is_due;
        Ok(if was_skipped { every } else { remaining })
    }

    /// Returns `None` if the node must write no backups.
    fn folder(&self, path: &Path) -> Option<Folder> {
        if !self.may_back_up() {
            return None;
        }
        let cluster_state = self.cluster.consensus.cluster().borrow().clone();
        let me = self.cluster.identity.node_id;
        Folder::new(path, &cluster_state, me, &self.settings.name)
    }

    /// False if the node has not received the state of a cluster yet, or was removed.
    fn may_back_up(&self) -> bool {
        let has_state = self.cluster.consensus.cluster().borrow().founding.is_some();
        has_state && !self.cluster.consensus.was_removed_itself()
    }

    /// Collects the same content as `gwctl cluster backup --stale`. Returns `None` if the node was
    /// removed in the meantime.
    async fn collect(&self) -> anyhow::Result<Option<Content>> {
        // The export may wait for silent members, so the state is fresher if it comes second.
        // Its two waits must leave time for the rest of the backup.
        let data = &self.settings.data;
        let wait_max = self.settings.backup_every / 4;
        let crashes = (self.list_crashes)();
        let exporting =
            traffic::backup::export(self.traffic, self.cluster, data, crashes, wait_max);
        // Boxed, because the future is large.
        let exported = Box::pin(exporting).await;
        let traffic = exported.context("collect the traffic statistics")?;
        if !self.may_back_up() {
            return Ok(None);
        }

        let state = self
            .cluster
            .consensus
            .backup()
            .await
            .context("copy the state")?;
        Ok(Some(Content { traffic, state }))
    }
}

/// Returns the time from `now` until `every` after the Unix time `newest_s`.
fn time_left(newest_s: i64, every: Duration, now: Duration) -> Duration {
    Duration::from_secs(u64::try_from(newest_s).unwrap_or(0))
        .saturating_add(every)
        .saturating_sub(now)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_is_due_one_interval_after_the_newest() {
        let left =
            |now_s| time_left(100, Duration::from_secs(60), Duration::from_secs(now_s)).as_secs();
        assert_eq!([100, 159, 160, 999].map(left), [60, 1, 0, 0]);
    }

    #[tokio::test]
    async fn work_that_hangs_is_reported_and_still_awaited() {
        let status = BackupStatus::new(&Registry::new()).unwrap();
        let (release, released) = std::sync::mpsc::channel::<u8>();
        let hanging = status.run_blocking(Duration::ZERO, move || Ok(released.recv()?));
        let releasing = async {
            while status.failure().is_none() {
                tokio::task::yield_now().await;
            }
            release.send(7).unwrap();
        };
        let (result, ()) = tokio::join!(hanging, releasing);
        assert_eq!(result.unwrap(), 7);
    }

    #[test]
    fn an_unchanged_state_is_backed_up_daily_and_an_empty_one_never() {
        let state = |at_s| Written {
            at_s,
            config: Arc::new(Config::default().with_ops(&[model::Op::Put {
                kind: Kind::Consumer,
                name: model::Name::new("acme").unwrap(),
                doc: "{}".as_bytes().into(),
            }])),
            cluster: Arc::default(),
        };
        let empty = |at_s| Written {
            config: Arc::default(),
            ..state(at_s)
        };
        let other_cluster = Written {
            cluster: Arc::new(Cluster {
                evicted: vec![model::NodeId(2)],
                ..Cluster::default()
            }),
            ..state(100)
        };

        let current = state(100);
        for (last_backup, every_s, due_s) in [
            (None, 60, 160),
            (Some(empty(100)), 60, 160),
            (Some(other_cluster), 60, 160),
            // The file of the last backup is gone.
            (Some(state(130)), 60, 160),
            (Some(state(100)), 60, 86_500),
            (Some(state(100)), 100_000, 100_100),
        ] {
            let every = Duration::from_secs(every_s);
            let is_due =
                |now_s| current.is_due(last_backup.as_ref(), every, Duration::from_secs(now_s));
            assert!(!is_due(due_s - 1) && is_due(due_s), "{due_s}");
        }
        assert!(state(0).is_due(None, Duration::MAX, Duration::ZERO));
        assert!(!empty(0).is_due(None, Duration::ZERO, Duration::MAX));
    }
}
