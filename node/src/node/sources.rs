//! Keeps the addresses of targets while the DNS is down (docs/adr/0115). A node stores its DNS
//! answers in a file, and asks the other members for names without an address.

use std::{
    collections::BTreeSet,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use base::backoff::Backoff;
use gateway::{DnsQuery, Resolution, SourceAnswers, Sources};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::Node;
use crate::{
    cluster::{member::Member, questions::Question},
    os::stored_file::StoredFile,
};

const FILE: StoredFile = StoredFile("dns-answers");
/// The delay after a change. It combines writes, and lets the DNS answer before members are asked.
const DELAY: Duration = Duration::from_millis(200);
/// How often a failed write is repeated, and unused names are removed from the file.
const WRITE_INTERVAL: Duration = Duration::from_secs(30);
/// The backoff between questions to the members while a name has no address.
const BACKOFF: Backoff = Backoff { base: Duration::from_millis(250), max: Duration::from_secs(10) };
/// How long the stored answers for unused names stay after a start. After a crash, the first
/// config can lack the newest upstreams.
const UNUSED_KEPT: Duration = Duration::from_secs(60);
/// How long a new member delays readiness while it waits for addresses.
const READY_TIMEOUT: Duration = Duration::from_secs(10);

/// The DNS names of this node's targets.
pub(crate) struct StoredSources {
    table: Arc<Sources>,
    /// The answers of the previous process.
    stored: SourceAnswers,
    started: Instant,
    /// True once the members were asked for missing addresses.
    has_asked: AtomicBool,
    /// True once the node no longer waits for its first addresses.
    is_ready: AtomicBool,
}

impl StoredSources {
    pub(crate) fn new(table: Arc<Sources>, stored: SourceAnswers) -> Self {
        Self { table, stored, started: Instant::now(), has_asked: false.into(), is_ready: false.into() }
    }

    /// True if each name has an address, or if neither the DNS nor the members have one. `waited` is
    /// the time since the node became a member. The result never changes back to `false`.
    pub(super) fn check_ready(&self, waited: Duration) -> bool {
        let is_settled = |(_, resolution): &(DnsQuery, Resolution)| match resolution {
            Resolution::Pending => false,
            Resolution::Failed => self.has_asked.load(Relaxed),
            Resolution::Resolved(_) => true,
        };
        if self.is_ready.load(Relaxed) || waited >= READY_TIMEOUT {
            return true;
        }
        let is_ready = self.table.resolutions().iter().all(is_settled);
        self.is_ready.fetch_or(is_ready, Relaxed);
        is_ready
    }

    /// Returns the names that have addresses.
    fn answers(&self) -> SourceAnswers {
        let resolved =
            self.table.resolutions().into_iter().filter_map(|(query, resolution)| match resolution {
                Resolution::Resolved(addresses) => Some((query, addresses)),
                Resolution::Pending | Resolution::Failed => None,
            });
        resolved.collect()
    }

    /// Returns the names without an address.
    fn missing(&self) -> Vec<DnsQuery> {
        let results = self.table.resolutions().into_iter();
        results
            .filter(|(_, result)| !matches!(result, Resolution::Resolved(_)))
            .map(|(query, _)| query)
            .collect()
    }

    /// Returns the answers that belong into the file.
    fn answers_to_store(&self) -> SourceAnswers {
        let mut answers = self.answers();
        if self.started.elapsed() < UNUSED_KEPT {
            // The sort is stable, so the current answer for a name stays.
            answers.extend(self.stored.iter().cloned());
            answers.sort_by(|(one, _), (other, _)| one.cmp(other));
            answers.dedup_by(|(one, _), (other, _)| one == other);
        }
        answers
    }
}

/// Returns the answers in the data directory `data`. Blocks on file I/O.
pub(crate) fn load(data: &Path) -> SourceAnswers {
    FILE.load_json(data)
}

/// Stores the answers whenever they change.
pub(crate) async fn keep_stored(node: Arc<Node>) {
    let (mut changes, mut written) = (node.sources.table.changes(), node.sources.stored.clone());
    loop {
        FILE.update_json(&node.settings.data, node.sources.answers_to_store(), &mut written).await;
        sleep(DELAY).await;
        let _ = tokio::time::timeout(WRITE_INTERVAL, changes.changed()).await;
    }
}

/// Asks a member for its addresses of these names.
#[derive(Serialize, Deserialize)]
pub(super) struct GetSourceAnswers(BTreeSet<DnsQuery>);

impl Question for GetSourceAnswers {
    const NAME: &'static str = "source_answers";
    type Answer = SourceAnswers;
}

pub(super) async fn get_answers(
    node: Arc<Node>,
    question: GetSourceAnswers,
) -> Result<SourceAnswers, String> {
    let mut answers = node.sources.answers();
    answers.retain(|(query, _)| question.0.contains(query));
    Ok(answers)
}

/// Gets addresses for the names that have none, after each change of the config and at intervals.
pub(crate) async fn fill_missing(node: Arc<Node>, member: Arc<Member>) {
    let (mut installed, mut attempt) = (node.installed.clone(), 0_u32);
    loop {
        if node.sources.started.elapsed() < UNUSED_KEPT {
            node.sources.table.adopt(&node.sources.stored);
        }
        sleep(DELAY).await;
        let missing = node.sources.missing();
        if !missing.is_empty() {
            ask_members(&node, &member, missing).await;
        }
        tokio::select! {
            Ok(()) = installed.changed() => attempt = 0,
            () = sleep(BACKOFF.jittered_delay(attempt)) => attempt = attempt.saturating_add(1),
        }
    }
}

async fn ask_members(node: &Node, member: &Member, missing: Vec<DnsQuery>) {
    let received = member.ask(&GetSourceAnswers(missing.into_iter().collect())).await;
    received.answers.values().for_each(|answers| node.sources.table.adopt(answers));
    // This node answers too.
    node.sources.has_asked.fetch_or(received.silent.is_empty() || received.answers.len() > 1, Relaxed);
}
