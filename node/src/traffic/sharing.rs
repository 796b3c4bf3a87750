//! Replicates daily summaries to all nodes, so that the statistics outlive the node that counted
//! them (docs/design/statistics.md#copies-of-days).
//!
//! A node fetches the days that it lacks at intervals, and when a member comes or goes. A member
//! offers its own days, and its copies of former members. A copy with more requests replaces an
//! older one. Each node also copies the next member more often, so that even a large cluster loses
//! at most the last minute of a node. Before a node stops or is removed, it waits at most 3 s for
//! the others to copy its days, and to mark those in which it has lost requests.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
    time::Duration,
};

use anyhow::{Context, anyhow};
use base::clock::Timestamp;
use base64::{Engine, engine::general_purpose::STANDARD};
use futures::future::join_all;
use model::NodeId;
use serde::{Deserialize, Serialize};
use traffic::{Parts, Summary};

use super::{
    Traffic,
    copies::Day,
    store::{DAY_PARTS, DAY_S, summarize_day},
};
use crate::cluster::{
    handle::{ClusterHandle, Membership, others},
    queries::PeerQuery,
};

/// The time between two rounds of copying grows by this much with each other member, so that the
/// work of a node does not grow with the cluster.
const INTERVAL_PER_MEMBER: Duration = Duration::from_secs(30);
/// The shortest time between two rounds, and the backoff after a member did not answer.
const INTERVAL_MIN: Duration = Duration::from_secs(60);
const INTERVAL_MAX: Duration = Duration::from_secs(3_600);
/// The time between two copies of the member with the next id.
const NEXT_MEMBER_INTERVAL: Duration = Duration::from_secs(45);
/// The delay after startup or a membership change. Until the others know of the change, they would
/// reject this node's calls and log them as unauthenticated.
const SETTLE_DELAY: Duration = Duration::from_secs(5);
/// A request reaches the statistics within this time: a worker keeps its batch for up to a second.
const COLLECTION_DELAY: Duration = Duration::from_millis(1_500);
/// How long a member may take for an answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// Time limit for copying the daily summaries of a node that stops or is removed.
pub(super) const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(3);
/// The size of a day that fits into an answer, as Base64 and with the text around it.
const DAY_BYTES_MAX: usize = (cluster_proto::QUERY_BYTES_MAX - 1_024) / 4 * 3;

/// Asks which daily summaries a node stores, for itself and for former members.
#[derive(Serialize, Deserialize)]
pub(super) struct ListDays;

impl PeerQuery for ListDays {
    const NAME: &'static str = "list_days";
    type Answer = Vec<Day>;
}

/// Asks for the numbers of a node's own days whose bills lack requests.
#[derive(Serialize, Deserialize)]
pub(super) struct ListIncompleteDays;

impl PeerQuery for ListIncompleteDays {
    const NAME: &'static str = "list_incomplete_days";
    type Answer = BTreeSet<u64>;
}

/// Asks for the summary of a day.
#[derive(Serialize, Deserialize)]
pub(super) struct FetchDay(pub(super) Day);

impl PeerQuery for FetchDay {
    const NAME: &'static str = "fetch_day";
    /// The summary in Base64, if the node has it.
    type Answer = Option<String>;
}

/// Asks a node to copy the daily summaries of this member now.
#[derive(Serialize, Deserialize)]
pub(super) struct CopyDays(NodeId);

impl PeerQuery for CopyDays {
    const NAME: &'static str = "copy_days";
    type Answer = ();
}

impl Traffic {
    /// Returns the days on which this node, `me`, had requests, including today.
    pub(super) fn own_days(&self, me: NodeId) -> Vec<Day> {
        let today = Timestamp::now().as_secs() / DAY_S;
        let mut days: BTreeMap<u64, u64> = self.store.days().into_iter().collect();
        // Yesterday has no summary until its last hour is closed.
        let yesterday = today.saturating_sub(1);
        days.entry(yesterday)
            .or_insert_with(|| self.requests_on(yesterday));
        days.insert(today, self.requests_on(today));

        days.into_iter()
            .filter(|(_, requests)| *requests > 0)
            .map(|(number, requests)| Day {
                number,
                node: me,
                requests,
            })
            .collect()
    }

    /// Returns the encoded summary of a day: from this node's statistics if the day belongs to
    /// `me`, and otherwise from the copies. `name` is the name of this node.
    pub(super) fn load_day(&self, me: NodeId, name: &str, day: Day) -> Option<Vec<u8>> {
        if day.node != me {
            return self.copies.load(day);
        }
        let mut summary = self.own_day(day.number)?;
        self.save_open_minute(day.number);
        name.clone_into(&mut summary.node_name);
        Some(summary.encode())
    }

    fn requests_on(&self, day_number: u64) -> u64 {
        let start_s = day_number * DAY_S;
        let (counts, _) = self.sum(&(start_s..start_s + DAY_S), Parts::default());
        counts.totals().stats.tally.requests
    }

    pub(super) fn incomplete_days(&self) -> BTreeSet<u64> {
        self.store.incomplete_days(Timestamp::now().as_secs())
    }

    /// False if the copies that other members have fetched at intervals are surely up to date.
    fn needs_hand_over(&self) -> bool {
        let now_s = Timestamp::now().as_secs();
        // Soon after midnight, the copies may lack the end of yesterday.
        let copied_day = now_s.saturating_sub(INTERVAL_MAX.as_secs()) / DAY_S;
        (copied_day..=now_s / DAY_S).any(|number| self.requests_on(number) > 0)
            || !self.incomplete_days().is_empty()
    }

    /// Marks the copies of the days that a member has listed as incomplete.
    pub(super) fn mark_copies(&self, node: NodeId, numbers: &BTreeSet<u64>) -> io::Result<()> {
        let now_s = Timestamp::now().as_secs();
        for number in numbers {
            self.copies.mark_incomplete(node, *number, now_s)?;
        }
        self.update_disk_quota();
        Ok(())
    }

    /// Adds up this node's traffic of a day, up to now. `None` if it has no statistics for that
    /// day.
    fn own_day(&self, day_number: u64) -> Option<Summary> {
        let start_s = day_number.checked_mul(DAY_S)?;
        let end_s = start_s.checked_add(DAY_S)?;
        let (counts, from_s) = self.sum(&(start_s..end_s), DAY_PARTS);

        let to_s = end_s.min(Timestamp::now().as_secs() + 1);
        Some(summarize_day(&counts, from_s?..to_s))
    }

    /// Stores a day that the node `sender` has sent.
    fn store_copy(&self, sender: NodeId, mut day: Day, encoded: &[u8]) -> io::Result<()> {
        let summary = Summary::decode(encoded, Parts::ALL).map_err(io::Error::other)?;
        // Recount, because today's summary may have grown since it was listed.
        day.requests = summary.requests();

        // A copy from before a loss can have the most requests, and still lack the later ones.
        let may_be_outdated = sender != day.node && summary.to_s / DAY_S <= day.number;
        if may_be_outdated && self.copies.is_marked(day.node, day.number) {
            let marked = summary.with_incomplete_bill().encode();
            self.copies.store(day, &marked)?;
        } else {
            self.copies.store(day, encoded)?;
        }
        self.update_disk_quota();
        Ok(())
    }
}

/// Exchanges daily summaries with the other members.
pub(super) struct Sharing<'a> {
    pub(super) traffic: &'a Arc<Traffic>,
    pub(super) cluster: &'a ClusterHandle,
}

impl<'a> Sharing<'a> {
    pub(super) fn new(traffic: &'a Arc<Traffic>, cluster: &'a ClusterHandle) -> Self {
        Self { traffic, cluster }
    }

    /// Returns all members except `excluded`. Empty if this node was removed, since they would
    /// reject it.
    pub(super) fn others(&self, excluded: NodeId) -> Vec<NodeId> {
        let cluster_state = self.cluster.consensus.cluster().borrow().clone();
        let is_member = cluster_state
            .nodes
            .contains_key(&self.cluster.identity.node_id)
            && !self.cluster.consensus.was_removed_itself();
        if is_member {
            others(&cluster_state, excluded)
        } else {
            Vec::new()
        }
    }

    /// Returns the encoded summary of a day that this node stores. Fails if the node is stopping.
    pub(super) async fn load(&self, day: Day) -> anyhow::Result<Option<Vec<u8>>> {
        let me = self.cluster.identity.node_id;
        let cluster_state = self.cluster.consensus.cluster().borrow().clone();
        let name = cluster_state
            .nodes
            .get(&me)
            .map(|node| node.name.clone())
            .unwrap_or_default();
        self.traffic
            .run_blocking(move |traffic| traffic.load_day(me, &name, day))
            .await
    }

    pub(super) async fn ask<Q: PeerQuery>(
        &self,
        id: NodeId,
        query: Q,
    ) -> anyhow::Result<Q::Answer> {
        self.cluster
            .ask_one(id, &query, ANSWER_TIMEOUT)
            .await
            .map_err(|error| anyhow!(error))
    }

    /// Fetches the days that a member has and this node lacks, the newest first.
    async fn copy_from(&self, id: NodeId) -> anyhow::Result<()> {
        let complete_until = Timestamp::now() - COLLECTION_DELAY;
        let mut days = self.ask(id, ListDays).await?;
        // Only accept a member's own summaries and the summaries of former members.
        let third_parties = self.others(id);
        days.retain(|day| {
            day.node != self.cluster.identity.node_id && !third_parties.contains(&day.node)
        });
        days.sort_unstable();

        for day in days.into_iter().rev() {
            if self.traffic.copies.lacks(day, Timestamp::now().as_secs())
                && let Some(text) = self.ask(id, FetchDay(day)).await?
            {
                let encoded = STANDARD.decode(text)?;
                self.traffic
                    .run_blocking(move |traffic| traffic.store_copy(id, day, &encoded))
                    .await??;
            }
        }
        self.traffic
            .copies
            .set_complete_until(id, complete_until.as_secs());
        Ok(())
    }

    /// Copies the days of a member that may never answer again, and marks the incomplete ones.
    async fn take_over_from(&self, id: NodeId) -> anyhow::Result<()> {
        self.copy_from(id).await?;
        // Version 0.4.0 does not know this query.
        let numbers = self.ask(id, ListIncompleteDays).await.unwrap_or_default();
        if !numbers.is_empty() {
            self.traffic
                .run_blocking(move |traffic| traffic.mark_copies(id, &numbers))
                .await??;
        }
        Ok(())
    }

    /// Makes all other members copy a member's daily summaries. Members that fail keep older
    /// copies.
    async fn hand_over(&self, from: NodeId) {
        let receivers = self.others(from);
        join_all(receivers.into_iter().map(|to| self.hand_over_to(from, to))).await;
    }

    /// Makes the member `to` copy the days of the member `from`. A failure is only logged.
    async fn hand_over_to(&self, from: NodeId, to: NodeId) {
        let copying = async {
            if to == self.cluster.identity.node_id {
                self.take_over_from(from).await
            } else {
                self.ask(to, CopyDays(from)).await
            }
        };
        let copied = tokio::time::timeout(HAND_OVER_TIMEOUT, copying)
            .await
            .context("it takes too long");
        if let Err(error) = copied.flatten() {
            tracing::info!(
                %from,
                %to,
                %error,
                "a member has not copied the newest traffic statistics"
            );
        }
    }

    /// Keeps copying the days of all other members.
    async fn follow_all_members(&self) {
        loop {
            tokio::time::sleep(SETTLE_DELAY).await;
            self.run_round().await;
        }
    }

    /// Keeps copying the days of the next member. A round logs it if that member does not answer.
    async fn follow_next_member(&self) {
        let me = self.cluster.identity.node_id;
        loop {
            tokio::time::sleep(NEXT_MEMBER_INTERVAL).await;
            let cluster_state = self.cluster.consensus.cluster().borrow().clone();
            let mut running = self.others(me);
            running.retain(|id| !cluster_state.is_stopped(*id));
            if let Some(id) = next_member(me, &running) {
                let _ = self.copy_from(id).await;
            }
        }
    }

    /// Copies the days of all other members, and waits until it is time for the next round.
    async fn run_round(&self) {
        let me = self.cluster.identity.node_id;
        let mut cluster_state = self.cluster.consensus.cluster();
        // Unlike `self.others`, this list is not empty after a removal, so it can be compared
        // below.
        let members = others(&cluster_state.borrow(), me);
        let count = u32::try_from(members.len()).unwrap_or(u32::MAX);
        let mut delay = (INTERVAL_PER_MEMBER * count).clamp(INTERVAL_MIN, INTERVAL_MAX);
        for id in self.others(me) {
            if let Err(error) = self.copy_from(id).await {
                tracing::debug!(node = %id, %error, "can't copy the statistics of earlier traffic");
                delay = INTERVAL_MIN;
            }
        }

        // The member keeps the sender alive, so only a change or the timeout ends this wait.
        let members_changed =
            cluster_state.wait_for(|cluster_state| others(cluster_state, me) != members);
        let _ = tokio::time::timeout(delay, members_changed).await;
    }
}

/// Returns the member that follows `me` in the ring of ids.
fn next_member(me: NodeId, others: &[NodeId]) -> Option<NodeId> {
    others.iter().copied().min_by_key(|id| (*id < me, *id))
}

/// The handles of the responders.
type Handles = (Arc<Traffic>, Membership);

/// Answers [`ListDays`].
pub(super) async fn list_days(
    (traffic, membership): Handles,
    _: ListDays,
) -> Result<Vec<Day>, String> {
    let cluster = &*membership.require()?;
    let me = cluster.identity.node_id;
    let mut days = traffic
        .run_blocking(move |traffic| traffic.own_days(me))
        .await
        .map_err(|error| error.to_string())?;

    // Skip the copies of current members: they serve their own summaries, which are never older.
    let members = Sharing::new(&traffic, cluster).others(me);
    let mut copies = traffic.copies.days();
    copies.retain(|day| !members.contains(&day.node));
    days.extend(copies);
    Ok(days)
}

/// Answers [`ListIncompleteDays`].
pub(super) async fn list_incomplete_days(
    traffic: Arc<Traffic>,
    _: ListIncompleteDays,
) -> Result<BTreeSet<u64>, String> {
    let listing = traffic.run_blocking(Traffic::incomplete_days);
    listing.await.map_err(|error| error.to_string())
}

/// Answers [`FetchDay`].
pub(super) async fn fetch_day(
    (traffic, membership): Handles,
    FetchDay(day): FetchDay,
) -> Result<Option<String>, String> {
    let cluster = membership.require()?;
    let sharing = Sharing::new(&traffic, &cluster);
    let encoded = sharing.load(day).await.map_err(|error| error.to_string())?;
    let Some(encoded) = encoded else {
        return Ok(None);
    };
    let shrinking = traffic.run_blocking(move |_| shrink(encoded, DAY_BYTES_MAX));
    let encoded = shrinking.await.map_err(|error| error.to_string())?;
    Ok(Some(STANDARD.encode(encoded)))
}

/// Makes a day fit into `bytes_max`, because a failed answer would stop the copying of all older
/// days. It loses its details first, and then its bill, which then says that requests are missing.
fn shrink(encoded: Vec<u8>, bytes_max: usize) -> Vec<u8> {
    if encoded.len() <= bytes_max {
        return encoded;
    }
    let Ok(summary) = Summary::decode(&encoded, Parts::BILL) else {
        return encoded;
    };
    let with_bill = summary.encode();
    if with_bill.len() <= bytes_max {
        return with_bill;
    }
    summary.with_lost_bill().encode()
}

/// Answers [`CopyDays`].
pub(super) async fn copy_days(
    (traffic, membership): Handles,
    CopyDays(from): CopyDays,
) -> Result<(), String> {
    let cluster = membership.require()?;
    Sharing::new(&traffic, &cluster)
        .take_over_from(from)
        .await
        .map_err(|error| error.to_string())
}

/// Makes the other members copy all daily summaries of a member that is about to be removed.
pub(crate) async fn hand_over_before_removal(
    traffic: &Arc<Traffic>,
    cluster: &ClusterHandle,
    leaving: NodeId,
) {
    let cluster_state = cluster.consensus.cluster().borrow().clone();
    if !cluster_state.nodes.contains_key(&leaving) {
        return;
    }
    if !cluster_state.is_stopped(leaving) {
        tokio::time::sleep(COLLECTION_DELAY).await;
    }
    Sharing::new(traffic, cluster).hand_over(leaving).await;
}

/// Lets the other members copy the newest statistics of this node, which may never start again.
pub(crate) async fn hand_over_before_stop(traffic: &Arc<Traffic>, cluster: &ClusterHandle) {
    // The disk may hang.
    let counting = tokio::time::timeout(
        HAND_OVER_TIMEOUT,
        traffic.run_blocking(Traffic::needs_hand_over),
    );
    if matches!(counting.await, Ok(Ok(true))) {
        Sharing::new(traffic, cluster)
            .hand_over(cluster.identity.node_id)
            .await;
    }
}

/// Copies the other members' daily summaries at intervals, and after each membership change.
pub(crate) async fn keep_copies(traffic: Arc<Traffic>, cluster: Arc<ClusterHandle>) {
    let sharing = Sharing::new(&traffic, &cluster);
    // Boxed, because the futures are large.
    let all = Box::pin(sharing.follow_all_members());
    let next = Box::pin(sharing.follow_next_member());
    tokio::join!(all, next);
}

#[cfg(test)]
mod tests {
    use traffic::{Counts, Record};

    use super::*;

    #[test]
    fn each_member_is_the_next_one_of_another() {
        let members = [2, 5, 9].map(NodeId);
        let next = members.map(|me| {
            let others: Vec<NodeId> = members.into_iter().filter(|id| *id != me).collect();
            next_member(me, &others).unwrap()
        });
        assert_eq!(next, [5, 9, 2].map(NodeId));
    }

    #[test]
    fn a_node_whose_only_minute_is_damaged_hands_over_the_mark() {
        let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let [own, peer] = folders.each_ref().map(tempfile::TempDir::path);
        let day = Day {
            number: Timestamp::now().as_secs() / DAY_S - 3,
            node: NodeId(7),
            requests: 1,
        };
        let mut counts = Counts::default();
        counts.count(&Record::default());
        let from_s = day.number * DAY_S + 600;
        let minute = counts.summary(Timestamp::range_from_secs(from_s..from_s + 60), Parts::ALL);
        Traffic::for_tests(own).store.add_minute(&minute);
        let peer = Traffic::for_tests(peer);
        peer.store_copy(day.node, day, &minute.encode()).unwrap();
        assert!(!Traffic::for_tests(own).needs_hand_over());

        let file = journal::fuzzing::path(&own.join("minutes"), 0);
        let bytes = std::fs::read(&file).unwrap();
        std::fs::write(&file, &bytes[..bytes.len() - 1]).unwrap();
        let damaged = Traffic::for_tests(own);
        assert!(damaged.needs_hand_over());

        peer.mark_copies(day.node, &damaged.incomplete_days())
            .unwrap();
        let copy = Summary::decode(&peer.copies.load(day).unwrap(), Parts::ALL).unwrap();
        assert!(copy.has_incomplete_bill() && copy.requests() == 1);
    }

    #[test]
    fn a_mark_stays_unless_the_node_itself_or_a_copy_of_the_whole_day_replaces_it() {
        let day = Day {
            number: Timestamp::now().as_secs() / DAY_S - 3,
            node: NodeId(7),
            requests: 1,
        };
        let from_s = day.number * DAY_S;
        let mut counts = Counts::default();
        counts.count(&Record::default());

        for (sender, length_s, is_marked) in [(8, 600, true), (8, DAY_S, false), (7, 600, false)] {
            let folder = tempfile::tempdir().unwrap();
            let peer = Traffic::for_tests(folder.path());
            peer.mark_copies(day.node, &BTreeSet::from([day.number]))
                .unwrap();

            let encoded = summarize_day(&counts, from_s..from_s + length_s).encode();
            peer.store_copy(NodeId(sender), day, &encoded).unwrap();
            assert_eq!(peer.copies.days(), [day]);
            assert_eq!(peer.copies.is_marked(day.node, day.number), is_marked);
        }
    }

    #[test]
    fn an_oversized_day_is_sent_with_only_its_bill_or_as_a_gap() {
        let mut counts = Counts::default();
        for number in 0..100 {
            let record = Record {
                route: counts.route_id("orders"),
                consumer: counts.consumer_id(&format!("c{number}")),
                ..Record::default()
            };
            counts.count(&record);
        }

        let mut encoded = summarize_day(&counts, 0..DAY_S).encode();
        for is_incomplete in [false, true] {
            let bytes_max = encoded.len() - 1;
            encoded = shrink(encoded, bytes_max);
            assert!(encoded.len() <= bytes_max);
            let sent = Summary::decode(&encoded, Parts::ALL).unwrap();
            assert_eq!(sent.requests(), 100);
            assert_eq!(sent.has_incomplete_bill(), is_incomplete);
        }
    }
}
