//! When this node has crashed. A crash loses the newest counts of traffic and quotas, so the
//! reports for billing ask all members for their crashes. Members also keep each other's crashes,
//! because a node that has crashed is often removed. Backups keep the crashes.
//!
//! The sign of a crash is the admin socket, which only a clean shutdown removes. A crash is a
//! problem that has ended, so `gwctl doctor` still exits with 0.

use std::{collections::BTreeMap, ops::Range, sync::Arc, time::Duration};

use base::clock::Timestamp;
use futures::future::join_all;
use journal::DataDir;
use model::{
    NodeId,
    api::Crash,
    cluster::{Cluster, NODES_MAX},
};
use policy::cluster::ANSWER_TIMEOUT;
use serde::{Deserialize, Serialize};

use super::Node;
use crate::{
    cluster::{
        handle::{ClusterHandle, others},
        queries::PeerQuery,
    },
    os::{data_dir::SOCKET_FILE, stored_file::StoredFile},
    traffic::{LostMember, MINUTE_S},
};

/// The known crashes. The age of the file shows when the node was last running.
const FILE: StoredFile = StoredFile("crashes");
const TOUCH_INTERVAL: Duration = Duration::from_secs(30);
/// The backoff after a member has not confirmed a report of crashes.
const REPORT_BACKOFF: Duration = Duration::from_secs(10);
/// The maximum number of stored crashes. Beyond it, the two closest crashes become one.
const CRASHES_MAX: usize = 32;

/// The crashes of a node, oldest first. Each range is in Unix seconds, from the last sign of life
/// to the next start.
type CrashTimes = Vec<Range<u64>>;

/// The crashes that a node knows of.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KnownCrashes {
    own: CrashTimes,
    /// Beyond [`NODES_MAX`] nodes, the oldest is forgotten.
    others: BTreeMap<NodeId, CrashTimes>,
}

impl KnownCrashes {
    /// Adds the crashes that the node `from` knows of.
    fn merge(&mut self, from: NodeId, known: Self) {
        for (node, crashes) in known.others.into_iter().chain([(from, known.own)]) {
            for crash in crashes {
                self.add_other(node, crash);
            }
        }
    }

    /// Lists the crashes of the other nodes that may have lost counts of this time.
    fn list_others(&self, times_s: &Range<u64>) -> Vec<Crash> {
        let mut found = Vec::new();
        for (node_id, crashes) in &self.others {
            let relevant = crashes.iter().filter(|crash| affects(crash, times_s));
            found.extend(relevant.map(|crash| Crash {
                node_id: *node_id,
                from_s: crash.start,
                to_s: crash.end,
            }));
        }
        found
    }

    /// Adds a crash, and joins it with those that it overlaps. Nodes differ in the times that they
    /// have observed.
    fn add_other(&mut self, node: NodeId, crash: Range<u64>) {
        let crashes = self.others.entry(node).or_default();
        let mut joined = crash.clone();
        let overlaps = |known: &mut Range<u64>| known.start < crash.end && crash.start < known.end;
        for known in crashes.extract_if(.., overlaps) {
            joined = joined.start.min(known.start)..joined.end.max(known.end);
        }
        add(crashes, joined);

        if self.others.len() > NODES_MAX {
            self.others.pop_first();
        }
    }
}

/// Returns the stored crashes, and that of the previous process. Call it before the admin socket is
/// opened. Blocks on file I/O.
pub(crate) fn load(data: &DataDir) -> KnownCrashes {
    let mut crashes: KnownCrashes = FILE.load_json(data);

    // A clean shutdown removes the socket.
    if data.path().join(SOCKET_FILE).exists() {
        let age = FILE.age(data).unwrap_or_default();
        let now_s = Timestamp::now().as_secs();
        add(
            &mut crashes.own,
            now_s.saturating_sub(age.as_secs() + 1)..now_s,
        );
    }
    crashes
}

/// Adds a crash. No crash is ever forgotten: only its time gets less exact.
fn add(crashes: &mut CrashTimes, crash: Range<u64>) {
    crashes.push(crash);
    // The clock may have been set back.
    crashes.sort_by_key(|crash| crash.start);

    let gap_s = |index: &usize| {
        crashes[*index]
            .start
            .saturating_sub(crashes[*index - 1].end)
    };
    if crashes.len() > CRASHES_MAX
        && let Some(index) = (1..crashes.len()).min_by_key(gap_s)
    {
        let later = crashes.remove(index);
        let earlier = &mut crashes[index - 1];
        earlier.end = earlier.end.max(later.end);
    }
}

/// Stores the crashes, and then keeps recording that the node is running.
pub(crate) async fn keep_stored(node: Arc<Node>) {
    let mut known = node.crashes.subscribe();
    let mut written = None;
    loop {
        let crashes = Some(known.borrow_and_update().clone());
        if FILE.update_json(&node.data, crashes, &mut written).await {
            FILE.touch(&node.data).await;
        }
        let _ = tokio::time::timeout(TOUCH_INTERVAL, known.changed()).await;
    }
}

/// Records that a member has left the cluster without its last counts, after this silence.
pub(crate) fn record_lost(node: &Node, id: NodeId, silence: Duration) {
    let now_s = Timestamp::now().as_secs();
    let crash = now_s.saturating_sub(silence.as_secs() + 1)..now_s;
    node.crashes.send_modify(|known| known.add_other(id, crash));
}

/// Learns the crashes of each member whose entry changes, as at its start and its stop. A member
/// that is evicted without a stop has crashed too.
pub(crate) async fn follow_members(node: Arc<Node>, cluster: Arc<ClusterHandle>) {
    let me = cluster.identity.node_id;
    let mut clusters = cluster.consensus.cluster();
    let mut before = Arc::<Cluster>::default();
    loop {
        let cluster_state = clusters.borrow_and_update().clone();
        for &id in &cluster_state.evicted {
            if let Some(member) = before.nodes.get(&id)
                && !before.is_stopped(id)
            {
                record_lost(&node, id, node.settings.remove_after);
                // An evicted node still has its own statistics.
                if id != me {
                    LostMember::new(id, member).record(&node.traffic).await;
                }
            }
        }

        let changed = cluster_state.nodes.iter().filter(|(id, entry)| {
            **id != me && !cluster_state.is_stopped(**id) && before.nodes.get(id) != Some(entry)
        });
        let cluster = &cluster;
        let asking = changed.map(|(id, _)| async move {
            (*id, cluster.ask_one(*id, &GetCrashes, ANSWER_TIMEOUT).await)
        });
        for (id, answer) in join_all(asking).await {
            if let Ok(crashes) = answer {
                node.crashes.send_modify(|known| known.merge(id, crashes));
            }
        }

        before = cluster_state;
        if clusters.changed().await.is_err() {
            return;
        }
    }
}

/// Reports this node's crashes to each running member, because a restart after a crash changes no
/// entry. The other members ask when they start.
pub(crate) async fn report_own(node: Arc<Node>, cluster: Arc<ClusterHandle>) {
    let report = ReportCrashes::new(&node, &cluster);
    if report.known.own.is_empty() {
        return;
    }

    let mut informed = Vec::new();
    loop {
        let mut waiting = others(&cluster.consensus.cluster().borrow(), report.from);
        waiting.retain(|id| !informed.contains(id));
        if waiting.is_empty() {
            return;
        }

        let asking = waiting
            .iter()
            .map(|id| cluster.ask_one(*id, &report, ANSWER_TIMEOUT));
        let answers = join_all(asking).await;
        for (id, answer) in waiting.into_iter().zip(answers) {
            if answer.is_ok() {
                informed.push(id);
            }
        }
        tokio::time::sleep(REPORT_BACKOFF).await;
    }
}

/// Sends a member the crashes that the node `from` knows of.
#[derive(Serialize, Deserialize)]
pub(crate) struct ReportCrashes {
    from: NodeId,
    known: KnownCrashes,
}

impl PeerQuery for ReportCrashes {
    const NAME: &'static str = "report_crashes";
    type Answer = ();
}

impl ReportCrashes {
    pub(crate) fn new(node: &Node, cluster: &ClusterHandle) -> Self {
        Self {
            from: cluster.identity.node_id,
            known: node.crashes.borrow().clone(),
        }
    }
}

pub(super) async fn receive_report(node: Arc<Node>, report: ReportCrashes) -> Result<(), String> {
    node.crashes
        .send_modify(|known| known.merge(report.from, report.known));
    Ok(())
}

/// Asks a member for the crashes that it knows of.
#[derive(Serialize, Deserialize)]
pub(super) struct GetCrashes;

impl PeerQuery for GetCrashes {
    const NAME: &'static str = "crashes";
    type Answer = KnownCrashes;
}

pub(super) async fn respond(node: Arc<Node>, _: GetCrashes) -> Result<KnownCrashes, String> {
    Ok(node.crashes.borrow().clone())
}

/// Returns the crashes that may have lost counts of this range of Unix seconds, as far as the
/// answering members know them.
pub(crate) async fn find(cluster: &ClusterHandle, times_s: Range<u64>) -> Vec<Crash> {
    let mut known = KnownCrashes::default();
    for (id, crashes) in cluster.ask(&GetCrashes).await.answers {
        known.merge(id, crashes);
    }
    known.list_others(&times_s)
}

/// Returns all crashes that this node knows of, for a scheduled backup.
pub(crate) fn list_known(node: &Node, cluster: &ClusterHandle) -> Vec<Crash> {
    let mut known = KnownCrashes::default();
    known.merge(cluster.identity.node_id, node.crashes.borrow().clone());
    known.list_others(&(0..u64::MAX))
}

/// Stores the crashes of a backup in a restored data directory. Blocks on file I/O.
pub(crate) fn restore(data: &DataDir, crashes: &[Crash]) {
    let mut known = KnownCrashes::default();
    for crash in crashes {
        known.add_other(crash.node_id, crash.from_s..crash.to_s);
    }
    save(data, &known);
}

/// Copies the crashes that a stopped member knows of to a restored data directory. Its own
/// crashes count for the new node. Blocks on file I/O.
pub(crate) fn restore_from_member(member: &DataDir, data: &DataDir) {
    save(data, &load(member));
}

fn save(data: &DataDir, known: &KnownCrashes) {
    if let Ok(json) = serde_json::to_vec(known) {
        FILE.save(data, &json);
    }
}

/// True if a crash may have lost counts of this time. It loses at most the minute before it.
fn affects(crash: &Range<u64>, times_s: &Range<u64>) -> bool {
    crash.start.saturating_sub(MINUTE_S) < times_s.end && times_s.start <= crash.end
}

#[cfg(test)]
mod tests {
    use std::{fs::File, time::SystemTime};

    use super::*;

    #[test]
    fn a_crash_is_known_since_the_last_sign_of_life_and_survives_clean_restarts() {
        let dir = tempfile::tempdir().unwrap();
        let data = DataDir::plain(dir.path());
        let socket = dir.path().join(SOCKET_FILE);
        let set_age = |file: File, age_s: u64| {
            let time = SystemTime::now() - Duration::from_secs(age_s);
            file.set_modified(time).unwrap();
        };
        let length_s = |crash: &Range<u64>| crash.end - crash.start;
        assert!(load(&data).own.is_empty());

        File::create(&socket).unwrap();
        assert!(FILE.save(&data, br#"{"own":[],"others":{}}"#));
        set_age(File::open(dir.path().join(FILE.0)).unwrap(), 500);
        let crashes = load(&data);
        assert!((500..9_000).contains(&length_s(&crashes.own[0])));

        assert!(FILE.save(&data, &serde_json::to_vec(&crashes).unwrap()));
        std::fs::remove_file(socket).unwrap();
        assert_eq!(load(&data), crashes);
    }

    #[test]
    fn a_crash_that_several_nodes_report_counts_once_and_the_oldest_node_is_forgotten() {
        let mut known = KnownCrashes::default();
        known.add_other(NodeId(1), 10..20);
        let mut reported = KnownCrashes::default();
        add(&mut reported.own, 12..25);
        add(&mut reported.own, 25..30);
        known.merge(NodeId(1), reported);
        assert_eq!(known.others[&NodeId(1)], [10..25, 25..30]);

        for id in 0..NODES_MAX as u64 {
            known.add_other(NodeId(2 + id), 10..20);
        }
        assert!(known.others.len() == NODES_MAX && !known.others.contains_key(&NodeId(1)));
    }

    #[test]
    fn a_crash_that_overlaps_a_known_one_keeps_its_time() {
        let mut known = KnownCrashes::default();
        known.add_other(NodeId(1), 10..20);
        known.add_other(NodeId(1), 19..5_000);
        assert_eq!(known.list_others(&(4_000..6_000)).len(), 1);
    }

    #[test]
    fn a_restore_keeps_the_crashes_of_its_source() {
        let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let [first, second] = dirs.each_ref().map(|dir| DataDir::plain(dir.path()));
        let crashes = [Crash {
            node_id: NodeId(2),
            from_s: 10,
            to_s: 20,
        }];
        restore(&first, &crashes);
        restore_from_member(&first, &second);
        assert_eq!(load(&second).list_others(&(0..100)), crashes);
    }

    #[test]
    fn a_crash_loop_displaces_no_earlier_crash() {
        let mut crashes = CrashTimes::new();
        add(&mut crashes, 10..20);
        for start_s in (5_000..6_000).step_by(5) {
            add(&mut crashes, start_s..start_s + 2);
        }
        assert_eq!(crashes.len(), CRASHES_MAX);
        assert_eq!(crashes[0], 10..20);
        for start_s in (5_000..6_000).step_by(5) {
            assert!(crashes.iter().any(|crash| crash.contains(&start_s)));
        }
    }

    #[test]
    fn a_crash_affects_its_own_time_and_the_minute_before() {
        for (times_s, expected) in [
            (0..940, false),
            (0..941, true),
            (1_010..1_020, true),
            (1_100..2_000, true),
            (1_101..2_000, false),
        ] {
            assert_eq!(affects(&(1_000..1_100), &times_s), expected, "{times_s:?}");
        }
    }
}
