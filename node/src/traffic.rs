//! The traffic statistics of this node: requests and errors by route, consumer and target. The
//! gateway's workers count requests. The counts are aggregated into 10 s summaries (*steps*) in
//! memory, and into minute, hour and day summaries on disk (docs/design/statistics.md#summaries).
//! The node also stores *copies* of the daily summaries of all other nodes.
//!
//! For 5,000 requests a second to 400 routes, by 2,000 pairs of route and consumer, keeping every
//! summary needs about 1.2 GB. The default `traffic_disk` then holds the minutes of 2 days, and not
//! 7.

pub(crate) mod backup;
mod copies;
mod former;
mod load;
mod lost;
mod open_minute;
mod range;
mod report;
mod restores;
mod sharing;
mod steps;
mod store;

use std::{
    net::IpAddr,
    ops::{Range, RangeInclusive},
    path::Path,
    sync::{
        Arc,
        mpsc::{Receiver, RecvTimeoutError},
    },
    time::Duration,
};

use base::clock::Timestamp;
use gateway_proxy::{Installed, Samples};
use journal::DataDir;
use model::Config;
use parking_lot::{Mutex, MutexGuard, RwLock};
use prometheus::IntGauge;
use tokio::sync::{Semaphore, watch};
use traffic::{Batch, Counts, History, Parts, Selection, Summary};

use self::{
    copies::Copies,
    steps::RecentSteps,
    store::{DAY_S, Store},
};
use crate::cluster::{clocks::Clocks, handle::Membership, queries::Responders};

pub(crate) use former::copy_own_days;
pub(crate) use lost::LostMember;
pub(crate) use range::SummaryRange;
pub(crate) use report::{
    Received, StepFilter, Steps, TrafficQuery, add_up, ask, ask_for, installed_at, summaries,
};
pub(crate) use restores::find_restores;
pub(crate) use sharing::{hand_over_before_removal, hand_over_before_stop, keep_copies};
pub(crate) use steps::STEP_S;
pub(crate) use store::{HOUR_S, MINUTE_S};

/// The folder of the statistics in the data directory.
pub(crate) const FOLDER: &str = "traffic";
/// The folder of the other nodes' days in [`FOLDER`].
pub(crate) const COPIES_FOLDER: &str = "copies";
/// The capacity of the batch queue, which takes up to 28 MiB. While it is full, workers aggregate
/// their requests locally.
pub(crate) const WAITING_MAX: usize = 128;
/// The maximum number of revisions that are recorded in one tick. A node that catches up skips many
/// more.
const REVISIONS_MAX: u64 = 64;
/// How often the collector thread checks whether a step has ended.
const TICK: Duration = Duration::from_millis(200);
/// The maximum number of threads that read or add up statistics at the same time.
const READERS_MAX: usize = 4;

/// The traffic of this node.
pub(crate) struct Traffic {
    /// The samples that the workers take.
    pub(crate) samples: Arc<Samples>,
    /// The requests of the current step.
    current: Mutex<CurrentStep>,
    /// Readers hold this lock while they also read `current` and `store`, so that a step that moves
    /// between them is counted exactly once.
    steps: RwLock<RecentSteps>,
    /// The recent responses of each route, with which the doctor and rollouts detect regressions.
    history: Mutex<History>,
    /// The summaries of earlier minutes.
    store: Store,
    copies: Copies,
    /// The folder of the statistics, which are never encrypted.
    folder: DataDir,
    /// The disk space for `store` and `copies` together, besides their bills.
    bytes_max: u64,
    disk_bytes: IntGauge,
    /// Limits the concurrency of [`Self::run_blocking`].
    readers: Arc<Semaphore>,
    clocks: watch::Receiver<Clocks>,
}

struct CurrentStep {
    /// When the step began, in Unix seconds.
    from_s: u64,
    counts: Counts,
}

impl CurrentStep {
    fn new(from_s: u64) -> Self {
        Self {
            from_s,
            counts: Counts::default(),
        }
    }
}

impl Traffic {
    /// Opens the summaries in this directory, which may take `bytes_max` bytes. If the directory
    /// can't be read, only its statistics are lost.
    ///
    /// # Errors
    /// Fails if `registry` already has metrics with these names.
    pub(crate) fn open(
        folder: &Path,
        bytes_max: u64,
        clocks: watch::Receiver<Clocks>,
        registry: &gateway_proxy::Registry,
    ) -> Result<Arc<Self>, prometheus::Error> {
        let disk_bytes = IntGauge::new(
            "phalanx_traffic_disk_bytes",
            "Size of the stored traffic statistics.",
        )?;
        registry.register(Box::new(disk_bytes.clone()))?;

        let traffic = Self {
            samples: Arc::default(),
            current: Mutex::new(CurrentStep::new(Timestamp::now().as_secs())),
            steps: RwLock::default(),
            history: Mutex::default(),
            store: Store::open(folder, bytes_max),
            // The copies take at most half of the disk space.
            copies: Copies::open(folder.join(COPIES_FOLDER), bytes_max / 2),
            folder: DataDir::plain(folder),
            bytes_max,
            disk_bytes,
            readers: Arc::new(Semaphore::new(READERS_MAX)),
            clocks,
        };
        traffic.recover_open_minute();
        traffic.update_disk_quota();
        Ok(Arc::new(traffic))
    }

    /// Runs slow or file-bound work on a blocking thread. Viewers and members can cause any amount
    /// of such work, so its concurrency is limited.
    ///
    /// # Errors
    /// Fails if the node is stopping.
    pub(crate) async fn run_blocking<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> anyhow::Result<T> {
        let traffic = self.clone();
        let permit = self.readers.clone().acquire_owned().await?;
        let working = panics::spawn_blocking(move || {
            let _permit = permit;
            work(&traffic)
        });
        Ok(working.await?)
    }

    /// Limits the local summaries to the disk space that the copies leave, and updates the metric.
    fn update_disk_quota(&self) {
        let left_bytes = self.bytes_max.saturating_sub(self.copies.quota_bytes());
        self.store.set_bytes_max(left_bytes);
        let bytes = self.store.bytes() + self.copies.bytes();
        self.disk_bytes
            .set(i64::try_from(bytes).unwrap_or(i64::MAX));
    }

    /// Aggregates the workers' batches until all workers have exited.
    fn collect(
        &self,
        from_workers: &Receiver<Batch>,
        mut installed: watch::Receiver<Installed>,
        served: &watch::Receiver<Arc<Config>>,
    ) {
        // The first revision was installed before this start.
        let mut revision = installed.borrow().revision;
        let mut closed_hour = None;
        let mut load_read_s = 0;
        let mut pruned_minute = 0;
        drop(panics::catch(|| self.restore_history()));
        loop {
            let received = from_workers.recv_timeout(TICK);
            let has_ended = matches!(received, Err(RecvTimeoutError::Disconnected));

            let now = Timestamp::now();
            if received.is_ok() && now.as_secs() != load_read_s {
                load_read_s = now.as_secs();
                let threads_per_core = load::read().unwrap_or_default();
                self.history().record_load(now, threads_per_core);
            }

            let newest = installed.borrow_and_update().revision;
            // Several revisions can be installed within one tick.
            let first_new = revision.0.max(newest.0.saturating_sub(REVISIONS_MAX)) + 1;
            revision = newest;

            // Catch panics, because the values come from clients. A panic loses some counts.
            // Dropping the caught panic reports it.
            drop(panics::catch(|| {
                self.count(received.ok().as_ref(), first_new..=newest.0, has_ended)
            }));

            if now.as_secs() / MINUTE_S != pruned_minute {
                pruned_minute = now.as_secs() / MINUTE_S;
                let config = served.borrow().clone();
                self.forget_deleted_routes(now, &config);
            }

            // All minutes before the current step are stored.
            let step_from_s = self.current.lock().from_s;
            let is_new_hour = closed_hour != Some(step_from_s / HOUR_S);
            if is_new_hour && self.clocks.borrow().is_reliable() {
                // The step may have begun before the time was corrected.
                let now_s = step_from_s.min(Timestamp::now().as_secs());
                closed_hour = Some(now_s / HOUR_S);
                drop(panics::catch(|| self.close_hours(now_s)));
            }
            if has_ended {
                return;
            }
        }
    }

    fn forget_deleted_routes(&self, now: Timestamp, config: &Config) {
        // The routes of a policy, such as the token endpoint, have the policy's name.
        self.history().forget_deleted_routes(now, |name| {
            config.routes.contains_key(name) || config.policies.contains_key(name)
        });
    }

    /// Adds up the hours and days that have ended, and deletes old statistics. A wrong time would
    /// close an hour too early, and its summary would hide the later minutes.
    fn close_hours(&self, now_s: u64) {
        self.store.close_hours(now_s);
        // Deleting can't be undone, so it needs more trust in the clock.
        if self.clocks.borrow().is_settled {
            self.store.remove_expired(now_s);
            self.copies.remove_expired(now_s);
        }
        self.update_disk_quota();
    }

    /// Counts a batch and the revisions that were installed, and ends the step if it is due.
    /// `is_last` means that all workers have exited.
    fn count(&self, batch: Option<&Batch>, revisions: RangeInclusive<u64>, is_last: bool) {
        let now_s = Timestamp::now().as_secs();
        let mut current = self.current.lock();
        for revision in revisions {
            current
                .counts
                .install(revision, Timestamp::from_secs(now_s));
        }
        if let Some(batch) = batch {
            current.counts.add_batch(batch);
        }
        current.counts.sampled.merge(&self.samples.take_counts());

        let is_due = is_last || now_s / STEP_S != current.from_s / STEP_S;
        drop(current);
        self.history().add(Timestamp::from_secs(now_s), batch);
        if is_due {
            self.end_step(now_s, is_last);
        }
    }

    /// Gives each route the baseline that it had before this process started.
    fn restore_history(&self) {
        let now_s = Timestamp::now().as_secs();
        let parts = Parts {
            consumers: true,
            ..Parts::ROUTES
        };
        // Prefer the last 10 minutes. Longer times only fill in routes that still lack a baseline.
        for (length_s, summary_max_s) in [
            (10 * MINUTE_S, MINUTE_S),
            (HOUR_S, MINUTE_S),
            (DAY_S, HOUR_S),
        ] {
            let mut summaries = Vec::new();
            let times_s = now_s.saturating_sub(length_s)..now_s;
            self.read(summary_max_s, &times_s, parts.into(), &mut |summary| {
                summaries.push(summary.clone())
            });
            self.history()
                .restore(&summaries, Timestamp::from_secs(now_s));
        }
    }

    /// Returns the number of requests in about the last minute.
    pub(crate) fn recent_requests(&self) -> u64 {
        let now_s = Timestamp::now().as_secs();
        let last_minute = now_s.saturating_sub(MINUTE_S)..now_s + 1;
        let (counts, _) = self.sum(&last_minute, Parts::default());
        counts.totals().stats.tally.requests
    }

    /// Returns the IPv4 address or the IPv6 network with the most sampled requests in the current
    /// step. Never waits for the disk.
    pub(crate) fn busiest_address(&self) -> Option<IpAddr> {
        let current = self.current.lock();
        let busiest = current.counts.sampled.addresses.top(1).rows;
        let (name, _) = busiest.first()?;
        // IPv6 clients are counted by network, such as `2001:db8::/64`.
        name.trim_end_matches("/64").parse().ok()
    }

    /// Ends the current step, and stores the minute if that has ended too.
    fn end_step(&self, now_s: u64, is_last: bool) {
        let mut steps = self.steps.write();
        let CurrentStep { from_s, counts } = {
            let mut current = self.current.lock();
            std::mem::replace(&mut *current, CurrentStep::new(now_s))
        };

        // The clock may have been set back.
        let mut to_s = now_s.max(from_s);
        if is_last {
            // No later step covers the current second.
            to_s += 1;
        }
        steps.push(&counts.summary(Timestamp::range_from_secs(from_s..to_s), Parts::ALL));
        drop(counts);

        let ends_minute = is_last || now_s / MINUTE_S != from_s / MINUTE_S;
        if ends_minute && let Some(minute) = steps.close_minute() {
            self.store.add_minute(&minute);
            self.delete_open_minute();
            self.update_disk_quota();
        }
    }

    /// Locks and returns the recent responses of each route.
    pub(crate) fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock()
    }

    /// Adds up the traffic in this range of Unix seconds. Also returns when the statistics begin,
    /// if there are any.
    fn sum(&self, times_s: &Range<u64>, parts: Parts) -> (Counts, Option<u64>) {
        let mut counts = Counts::default();
        let mut first_s = None;
        self.read(DAY_S, times_s, parts.into(), &mut |summary| {
            first_s = Some(first_s.map_or(summary.from_s, |first: u64| first.min(summary.from_s)));
            counts.add(summary);
        });
        (counts, first_s)
    }

    /// Calls `each` with non-overlapping summaries of at most `length_max_s` that cover `times_s`.
    /// The first step or minute is included in full.
    fn read(
        &self,
        length_max_s: u64,
        times_s: &Range<u64>,
        selection: Selection<'_>,
        each: &mut dyn FnMut(&Summary),
    ) {
        let steps = self.steps.read();
        let is_in_memory = steps
            .first_s()
            .is_some_and(|first_s| first_s <= times_s.start);
        let needs_disk = !is_in_memory && length_max_s >= MINUTE_S;
        if needs_disk {
            self.store
                .read(length_max_s, times_s.clone(), selection, each);
        }
        // Steps that are also on the disk must not count twice.
        let with_stored = !needs_disk;
        steps.read(times_s, with_stored, selection, each);

        let current = self.current.lock();
        let to_s = Timestamp::now().as_secs().max(current.from_s);
        if current.from_s < times_s.end && times_s.start <= to_s {
            let present = current
                .counts
                .summary_of(Timestamp::range_from_secs(current.from_s..to_s), selection);
            drop(current);
            each(&present);
        }
    }
}

/// Adds the responders for the queries about traffic.
pub(crate) fn add_responders(
    responders: &mut Responders,
    traffic: &Arc<Traffic>,
    membership: &Membership,
) {
    responders.add(traffic, report::respond);
    responders.add(traffic, lost::respond);
    responders.add(traffic, sharing::list_incomplete_days);
    let handles = (traffic.clone(), membership.clone());
    responders.add(&handles, sharing::list_days);
    responders.add(&handles, sharing::fetch_day);
    responders.add(&handles, sharing::copy_days);
}

/// Starts the thread that collects the counts. It ends after the last worker, and stores the
/// remaining counts.
pub(crate) fn start(
    traffic: Arc<Traffic>,
    from_workers: Receiver<Batch>,
    installed: watch::Receiver<Installed>,
    served: watch::Receiver<Arc<Config>>,
) -> std::io::Result<std::thread::JoinHandle<()>> {
    let thread = std::thread::Builder::new().name("traffic".into());
    thread.spawn(move || traffic.collect(&from_workers, installed, &served))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use traffic::{By, Query, Record, Sum};

    use super::*;

    impl Traffic {
        /// The statistics of a node that has not compared its clock.
        pub(super) fn for_tests(folder: &Path) -> Arc<Self> {
            let (_, clocks) = watch::channel(Clocks::default());
            Self::open(folder, 64 << 20, clocks, &gateway_proxy::Registry::new()).unwrap()
        }
    }

    #[test]
    fn a_clock_that_was_ahead_hides_no_later_minutes() {
        const FIRST_S: u64 = 20_000 * DAY_S;
        let folder = tempfile::tempdir().unwrap();
        let traffic = Traffic::for_tests(folder.path());
        traffic.current.lock().from_s = FIRST_S;
        for now_s in [60, 2 * DAY_S, 120, 180, 240] {
            traffic.current.lock().counts.count(&Record::default());
            traffic.end_step(FIRST_S + now_s, false);
        }
        traffic.close_hours(FIRST_S + DAY_S);
        assert_eq!(
            traffic.store.days(),
            [(20_000, 4)],
            "only one step has the wrong time"
        );
    }

    #[test]
    fn one_of_many_consumers_is_read_alone_from_the_disk_and_from_memory() {
        const FIRST_S: u64 = 20_000 * DAY_S;
        let folder = tempfile::tempdir().unwrap();
        let traffic = Traffic::for_tests(folder.path());
        traffic.current.lock().from_s = FIRST_S;

        // A stored minute, a step that has ended, and the current step.
        for end_s in [Some(60), Some(70), None] {
            let mut counts = Counts::default();
            for number in 0..3_000 {
                let consumer = counts.consumer_id(&format!("c{number}"));
                counts.count(&Record {
                    consumer,
                    ..Record::default()
                });
            }
            traffic.current.lock().counts = counts;
            if let Some(end_s) = end_s {
                traffic.end_step(FIRST_S + end_s, false);
            }
        }

        let query = Query::new(By::Consumer);
        let range = SummaryRange::new(FIRST_S - 60..FIRST_S + 80, query.parts())
            .for_consumers(Some(BTreeSet::from(["c7".to_owned()])));
        let mut rows = Vec::new();
        traffic.read(DAY_S, &range.times_s, range.selection(), &mut |summary| {
            let mut sum = Sum::default();
            sum.add("one", summary);
            rows.push(query.answer(&sum, |_| None).unwrap().rows.len());
        });
        assert_eq!(rows, [1, 1, 1]);
    }

    #[test]
    fn each_step_counts_once_in_memory_and_on_the_disk() {
        const FIRST_S: u64 = 20_000 * DAY_S;
        let folder = tempfile::tempdir().unwrap();
        let open = || Traffic::for_tests(folder.path());
        let traffic = open();
        traffic.current.lock().from_s = FIRST_S;

        // Ten and a half minutes, with one request in each step.
        for step in 1..=63 {
            traffic.current.lock().counts.count(&Record::default());
            traffic.end_step(FIRST_S + step * STEP_S, false);
        }
        traffic.current.lock().counts.count(&Record::default());

        let since = |traffic: &Traffic, start_s: u64| {
            let (counts, from_s) =
                traffic.sum(&(FIRST_S + start_s..FIRST_S + 640), Parts::default());
            (
                counts.totals().stats.tally.requests,
                from_s.unwrap() - FIRST_S,
            )
        };
        assert_eq!(since(&traffic, 0), (64, 0));
        assert_eq!(since(&traffic, 95), (58, 60));
        assert_eq!(since(&traffic, 335), (31, 330));
        assert_eq!(since(&traffic, 620), (2, 620));

        // A node that is killed loses the present minute, and a node that stops loses nothing.
        assert_eq!(since(&open(), 0), (60, 0));
        traffic.end_step(FIRST_S + 635, true);
        assert_eq!(since(&traffic, 0), (64, 0));
        assert_eq!(since(&open(), 0), (64, 0));
    }
}
