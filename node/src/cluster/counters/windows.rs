//! Keeps the counts of long rate limit windows through restarts (docs/adr/0097). A node that stops
//! saves its own counts in a file. A node that starts reads this file, and asks the other members.

use std::{collections::BTreeMap, path::Path, sync::Arc, time::Instant};

use base::clock;
use base64::{Engine, engine::general_purpose::STANDARD};
use limits::{Record, wire};
use model::{NodeId, usage::NodeProcess};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use super::{Counters, NUMBERS_MAX, View};
use crate::{cluster::questions::Question, os::stored_file::StoredFile};

const FILE: StoredFile = StoredFile("rate-limits");
/// The maximum number of records in an answer. In Base64, they take 7.2 MB.
const RECORDS_MAX: usize = 96_000;

/// Asks a member for its own counts of shared keys, for those that it has heard from this node, and
/// for those of nodes that are silent now.
#[derive(Serialize, Deserialize)]
pub(crate) struct GetWindows(pub(crate) NodeId);

impl Question for GetWindows {
    const NAME: &'static str = "windows";
    /// The records of each process, from [`wire::encode_list`] and in Base64.
    type Answer = Vec<(NodeProcess, String)>;
}

/// Counts that wait for the task that owns the [`Counters`].
pub(super) struct Learned {
    counts: Vec<(NodeProcess, Vec<Record>)>,
    /// Dropped once the limiter has the counts.
    _done: oneshot::Sender<()>,
}

/// Returns the counts that a former process of this node has saved in the data directory `data`.
/// Blocks on file I/O.
pub(crate) fn load(data: &Path) -> Vec<Record> {
    FILE.load(data, |bytes| wire::decode_list(bytes).map_err(|error| anyhow::anyhow!("{error:?}")))
}

fn has_requests(record: &Record) -> bool {
    record.current > 0 || record.previous > 0
}

impl View {
    /// Returns this node's counts. Reads the whole table.
    pub(crate) fn own_windows(&self) -> Vec<Record> {
        let own = self.rates.limiter().long_windows(clock::unix_us()).map(|known| known.own);
        own.filter(has_requests).collect()
    }

    /// Saves this node's counts in the data directory `data`. Blocks on file I/O.
    pub(crate) fn save_windows(&self, data: &Path) {
        let records = self.own_windows();
        if !records.is_empty() || data.join(FILE.0).exists() {
            FILE.save(data, &wire::encode_list(records));
        }
    }

    /// Answers [`GetWindows`] from the node `asking`. Reads the whole table.
    pub(super) fn windows_for(&self, asking: NodeId) -> Vec<(NodeProcess, String)> {
        let shared = self.rates.limiter().long_windows(clock::unix_us());
        let shared: Vec<_> = shared.filter_map(|known| Some((known.own, known.peers?))).collect();
        // Only now: the counts of the asking node move to a new number when its first datagram arrives.
        let starts = self.seen.lock().starts.clone();
        let mut counts = BTreeMap::<NodeProcess, Vec<Record>>::new();
        for (own, peers) in shared {
            let heard = peers.into_iter().filter_map(|(number, record)| {
                let (process, is_there) = starts.get(number)?;
                (process.node == asking || !is_there).then_some((*process, record))
            });
            for (process, record) in
                heard.chain([(self.start(), own)]).filter(|(_, record)| has_requests(record))
            {
                counts.entry(process).or_default().push(record);
            }
        }
        let mut counts: Vec<_> = counts.into_iter().collect();
        counts.sort_by_key(|(process, _)| process.node != asking);
        let mut room = RECORDS_MAX;
        let encoded = counts.into_iter().map(|(process, mut records)| {
            records.truncate(room);
            room -= records.len();
            (process, STANDARD.encode(wire::encode_list(records)))
        });
        encoded.collect()
    }

    /// Merges the answer to [`GetWindows`], without the parts that are malformed.
    pub(crate) async fn learn_answer(&self, answer: Vec<(NodeProcess, String)>) {
        let decoded = answer.into_iter().take(NUMBERS_MAX + 1).filter_map(|(process, text)| {
            Some((process, wire::decode_list(&STANDARD.decode(text).ok()?).ok()?))
        });
        let counts = decoded.collect();
        self.learn(counts).await;
    }

    /// Merges the counts of these processes, and returns once the limiter has them.
    pub(crate) async fn learn(&self, counts: Vec<(NodeProcess, Vec<Record>)>) {
        let (done, is_done) = oneshot::channel();
        self.learned.lock().push(Learned { counts, _done: done });
        self.rates.wake();
        let _ = is_done.await;
    }
}

/// Answers [`GetWindows`].
pub(super) async fn respond(
    view: Arc<View>,
    GetWindows(asking): GetWindows,
) -> Result<Vec<(NodeProcess, String)>, String> {
    view.scan(move |view| view.windows_for(asking)).await
}

impl Counters {
    /// Continues with the counts of a former process of this node.
    pub(crate) fn restore(&mut self, records: &[Record]) {
        let now_us = clock::unix_us();
        records.iter().for_each(|record| self.pushers.counts.restore(record, now_us));
        self.make_due();
    }

    /// Passes the counts from [`View::learn`] to the limiter.
    pub(super) fn take_learned(&mut self, now: Instant) {
        let learned = std::mem::take(&mut *self.view.learned.lock());
        for (process, records) in learned.iter().flat_map(|learned| &learned.counts) {
            if process.node == self.view.me() {
                self.restore(records);
            } else if let Some(number) =
                self.numbers.latest(process.node).or_else(|| self.assign_number(*process, now))
            {
                let (long, now_us) =
                    (records.iter().filter(|record| record.rule.is_some()), clock::unix_us());
                long.for_each(|record| self.pushers.counts.receive(number, record, now_us));
                self.make_due();
            }
        }
    }
}
