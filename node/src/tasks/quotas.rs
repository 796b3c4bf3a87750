//! Commits quota usage to the Raft log, so that it survives the nodes that counted it.
//!
//! Every few seconds each node reports its new counts. One log entry
//! holds up to a thousand keys, however many requests there were. If all nodes fail at once, the
//! counts of these few seconds are lost. If at least one node survives, it knows the last counts of
//! the others from gossip and reports them.
//!
//! Why not an entry for each request, or differences: entries would make the log grow with the
//! traffic. Differences must be applied exactly once, despite lost responses and new leaders.
//!
//! Keys are hashed with a secret from the pepper. The first `rotate-secrets` pins the old pepper as
//! `Cluster::rate_pepper`, which verifies no credential, so counts survive rotations.

pub(crate) mod backlog;
mod erasure;
pub(crate) mod removal;
pub(crate) mod room;

use std::{sync::Arc, time::Duration};

use base::clock::Timestamp;
use limits::PolicyId;
use model::{
    Config, Usage,
    cluster::ClusterChange,
    usage::{KEYS_MAX, QuotaUsage},
};
use raft::Consensus;
use tokio::{
    sync::watch,
    time::{Instant, MissedTickBehavior, interval_at},
};

use self::{
    erasure::Erasure,
    room::{INVENTED_KEYS_MAX, Room},
};
use crate::cluster::{clocks::Clocks, counters::View, handle::ClusterHandle, queries::BoxError};

/// The time between two reports. It leaves time to commit a count within 5 s.
const INTERVAL: Duration = Duration::from_millis(4_900);
/// How long a log entry may take to be committed.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The same time limit for a stopping node.
const LAST_TIMEOUT: Duration = Duration::from_secs(2);
/// How often a stopping node reports new keys whose room other nodes have taken.
const LAST_ATTEMPTS_MAX: usize = 5;
/// The maximum number of keys in a report.
const ITEMS_MAX: usize = 1_000;
/// The maximum number of keys that one log entry deletes.
const DELETIONS_MAX: usize = 10_000;

/// Reports at intervals, and deletes the usage of old periods.
pub(crate) async fn report_periodically(
    cluster: Arc<ClusterHandle>,
    clocks: watch::Receiver<Clocks>,
) {
    // The interval includes the time that a round takes.
    let mut ticks = interval_at(Instant::now() + INTERVAL, INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut erasure = Erasure::default();
    loop {
        ticks.tick().await;
        let round = Box::pin(run_round(&cluster, &clocks, &mut erasure));
        panics::contain(panics::Operation::Background, round).await;
    }
}

async fn run_round(
    cluster: &ClusterHandle,
    clocks: &watch::Receiver<Clocks>,
    erasure: &mut Erasure,
) {
    let clocks = clocks.borrow().clone();
    if cluster.leading_term().is_some() {
        let committed = cluster.consensus.usage().borrow().clone();
        let keys = expired(&committed, &clocks, Timestamp::now());
        if let Err(error) = delete(&cluster.consensus, &keys, TIMEOUT).await {
            tracing::debug!(%error, "the usage of old periods is deleted later");
        }
        if let Err(error) = erasure.run(cluster).await {
            tracing::debug!(%error, "credentials in the usage of quotas are erased later");
        }
    }

    if let Err(error) = report(cluster, &clocks, TIMEOUT).await {
        // The next round reports these counts again. Until then the nodes know them from gossip.
        tracing::debug!(%error, "quota usage is not saved yet; the node tries again");
    }
}

/// Passes each change of the committed usage to the limiter at once.
pub(crate) async fn follow(mut usage: watch::Receiver<Usage>, view: Arc<View>) {
    usage.mark_changed();
    while usage.changed().await.is_ok() {
        let committed = usage.borrow_and_update().clone();
        view.set_usage(committed);
    }
}

/// Returns the keys to delete. A clock that has not settled may be far ahead, so it deletes none.
fn expired(usage: &Usage, clocks: &Clocks, now: Timestamp) -> Vec<u64> {
    if !clocks.is_settled {
        return Vec::new();
    }
    let expired = usage.iter().filter(|used| used.expires_at() < now);
    expired.map(|used| used.key).collect()
}

async fn delete(consensus: &Consensus, keys: &[u64], timeout: Duration) -> Result<(), raft::Error> {
    for keys in keys.chunks(DELETIONS_MAX) {
        let keys = keys.to_vec();
        let change = ClusterChange::DeleteUsage { keys };
        consensus
            .cluster_change(change, "expiry", None, timeout)
            .await?;
    }
    Ok(())
}

/// Pushes the last counts to the peers, and stores the usage of quotas.
async fn hand_over(cluster: &ClusterHandle, clocks: &Clocks) -> Result<(), BoxError> {
    cluster.limits.limiter.flush();
    let reporting = Box::pin(report_last(cluster, clocks));
    let (reported, ()) = tokio::join!(reporting, cluster.limits.until_pushed());
    reported
}

/// Like [`report`], for a node that has no next round. Nodes that report at once may take the same
/// room in a full store, which then ignores the new keys of the later report.
async fn report_last(cluster: &ClusterHandle, clocks: &Clocks) -> Result<(), BoxError> {
    for _ in 0..LAST_ATTEMPTS_MAX {
        let keys = report(cluster, clocks, LAST_TIMEOUT).await?;
        if keys.is_empty() {
            return Ok(());
        }

        cluster.consensus.read_barrier(LAST_TIMEOUT).await?;
        let committed = cluster.consensus.usage().borrow().clone();
        if keys.iter().all(|key| committed.get(*key).is_some()) {
            return Ok(());
        }
    }
    Err("the store of quotas is full".into())
}

/// Hands over the last counts of a stopping node, which may never start again. Returns `false` if
/// the store lacks some.
pub(crate) async fn hand_over_before_stop(cluster: &ClusterHandle, clocks: &Clocks) -> bool {
    let handed_over = hand_over(cluster, clocks).await;
    if let Err(error) = &handed_over {
        tracing::warn!(
            %error,
            "the last usage of quotas is only in this node's data directory: start the node \
             again before you remove it"
        );
    }
    handed_over.is_ok()
}

/// Reports all counts that are not in the Raft log yet. `timeout` is for each log entry. Returns
/// the keys that the store may have ignored for lack of room.
async fn report(
    cluster: &ClusterHandle,
    clocks: &Clocks,
    timeout: Duration,
) -> Result<Vec<u64>, BoxError> {
    let consensus = &cluster.consensus;
    let committed = consensus.usage().borrow().clone();
    let configs = consensus.config();
    let now = clocks.is_reliable().then(Timestamp::now);

    let view = cluster.limits.clone();
    let stored = committed.clone();
    let preparing = view.scan(move |view| {
        // The scan may have waited. An older config could lack the policy or the team of a key.
        let config = configs.borrow().clone();
        prepare(view, &stored, &config, KEYS_MAX, now)
    });
    let (deletions, reports) = preparing.await?;

    delete(consensus, &deletions, timeout).await?;
    for items in reports.chunks(ITEMS_MAX) {
        consensus.report_usage(items.to_vec(), timeout).await?;
    }
    Ok(keys_needing_room(&committed, &reports))
}

/// Returns the new keys of these reports, unless the store is far from full.
fn keys_needing_room(committed: &Usage, reports: &[QuotaUsage]) -> Vec<u64> {
    if committed.key_count() + reports.len() <= INVENTED_KEYS_MAX {
        return Vec::new();
    }
    let keys = reports.iter().map(|report| report.key);
    keys.filter(|key| committed.get(*key).is_none()).collect()
}

/// Returns the stored keys that must make room, and the usage to report.
fn prepare(
    view: &View,
    committed: &Usage,
    config: &Config,
    capacity: usize,
    now: Option<Timestamp>,
) -> (Vec<u64>, Vec<QuotaUsage>) {
    let mut unstored = view.unstored();
    unstored.retain(|key| !key.usage.counts.is_empty());
    let may_be_full = committed.key_count() + unstored.len() > INVENTED_KEYS_MAX;

    let mut room = None;
    unstored.retain(|key| match (committed.get(key.key.get()), &key.name) {
        (Some(_), _) => true,
        // A key can only enter the store with its name.
        (None, None) => false,
        (None, Some(_)) if !may_be_full => true,
        (None, Some(name)) => room
            .get_or_insert_with(|| Room::new(committed, config, capacity, now))
            .take(&name.limit.policy, &name.by),
    });
    let reports = unstored.into_iter().map(|key| {
        let id = key.rule.policy();
        let mut report = view.to_report(key);
        report.reported_at = Some(config.revision);
        // The creation of a team marks only the keys that are stored by then.
        if is_of_former_owner(config, &report.policy, id) {
            report.mark_as_former();
        }
        report
    });
    // The name is missing if the key has just left the store.
    let reports = reports.filter(|report| !report.policy.is_empty()).collect();
    (room.map(Room::into_deletions).unwrap_or_default(), reports)
}

/// True if a key with this policy id was counted before the team of `policy` was created.
fn is_of_former_owner(config: &Config, policy: &str, id: PolicyId) -> bool {
    if config.team_start_s(policy).is_none() {
        return false;
    }
    let current = PolicyId::from_name(&config.counts_name(policy));
    id != current && id != current.in_shadow()
}

#[cfg(test)]
mod tests {
    use limits::{Key, KeyName, LimitName, Period, Request, Rule, Timeframe};
    use model::{Kind, Name, Op};

    use super::*;
    use crate::cluster::counters::Counters;

    pub(super) fn config() -> Config {
        Config::default().with_ops(&[Op::Put {
            kind: Kind::Policy,
            name: Name::new("paid").unwrap(),
            doc: br#"{"type":"quota"}"#.as_slice().into(),
        }])
    }

    /// Holds one request of a quota. The key gets a name if `policy` is set.
    pub(super) fn hold(view: &View, key: u64, policy: Option<&str>) -> limits::Receipt {
        let period = Period {
            number: 1,
            ends_at_minute: u32::MAX,
        };
        let request = Request {
            key: Key::new(key).unwrap(),
            rule: Rule::new(999, Timeframe::Period(period), PolicyId::default()).unwrap(),
            cost: 1,
        };
        let decision = view.limiter.hold_alone(request, Timestamp::now());
        if let Some(policy) = policy {
            let limit = Arc::new(LimitName {
                policy: policy.to_owned(),
                limit: None,
            });
            let by = "consumer acme".into();
            view.limiter.set_name(request.key, KeyName { limit, by });
        }
        decision.admission.unwrap().receipt
    }

    /// Returns a key that was reset, so that any new key may replace it.
    fn obsolete(key: u64) -> QuotaUsage {
        QuotaUsage {
            key,
            period: 1,
            policy: "paid".to_owned(),
            ..QuotaUsage::default()
        }
    }

    fn sorted_keys(reports: &[QuotaUsage]) -> Vec<u64> {
        let mut keys: Vec<u64> = reports.iter().map(|report| report.key).collect();
        keys.sort_unstable();
        keys
    }

    #[test]
    fn a_key_is_reported_only_with_a_final_cost_and_a_known_name() {
        let view = Counters::for_tests(&gateway_proxy::Registry::new()).view();
        let mut committed = Usage::default();
        committed.insert(obsolete(2));
        view.set_usage(committed.clone());
        // This key has just left the store.
        committed.insert(obsolete(3));

        for (key, policy) in [(1, Some("paid")), (2, None), (3, None), (4, None)] {
            view.limiter.confirm(hold(&view, key, policy));
        }
        hold(&view, 5, Some("paid"));
        let (deletions, reports) = prepare(&view, &committed, &config(), KEYS_MAX, None);
        assert!(deletions.is_empty());
        assert_eq!(sorted_keys(&reports), [1, 2]);
    }

    #[test]
    fn a_key_from_before_the_creation_of_its_team_is_stored_as_former_usage() {
        let view = Counters::for_tests(&gateway_proxy::Registry::new()).view();
        view.limiter.confirm(hold(&view, 1, Some("pay.q")));
        let reported_policy = |config: &Config| {
            let (_, reports) = prepare(&view, &Usage::default(), config, KEYS_MAX, None);
            reports[0].policy.clone()
        };

        let team = Name::new("pay").unwrap();
        let mut config = config().with_ops(&[Op::Put {
            kind: Kind::Team,
            name: team.clone(),
            doc: b"{}".as_slice().into(),
        }]);
        assert_eq!(reported_policy(&config), "pay.q");
        config.team_starts_s = Arc::new([(team, 7)].into());
        assert_eq!(reported_policy(&config), "(former) pay.q");

        let current = PolicyId::from_name(&config.counts_name("pay.q"));
        for id in [current, current.in_shadow()] {
            assert!(!is_of_former_owner(&config, "pay.q", id));
        }
    }

    #[test]
    fn only_new_keys_need_room_in_a_full_store() {
        let view = Counters::for_tests(&gateway_proxy::Registry::new()).view();
        let mut committed = Usage::default();
        for key in 3..INVENTED_KEYS_MAX as u64 + 1 {
            committed.insert(obsolete(key));
        }
        for (key, policy) in [(1, "paid"), (2, "deleted"), (3, "paid")] {
            view.limiter.confirm(hold(&view, key, Some(policy)));
        }

        let capacity = committed.key_count();
        let (deletions, reports) = prepare(&view, &committed, &config(), capacity, None);
        assert_eq!(deletions.len(), 1);
        assert_eq!(sorted_keys(&reports), [1, 3]);
    }

    #[test]
    fn a_key_whose_room_another_node_has_taken_enters_with_the_next_attempt() {
        let mut committed = Usage::default();
        for key in 3..INVENTED_KEYS_MAX as u64 + 3 {
            committed.insert(obsolete(key));
        }
        let capacity = committed.key_count();
        let views = [1, 2].map(|key| {
            let view = Counters::for_tests(&gateway_proxy::Registry::new()).view();
            view.limiter.confirm(hold(&view, key, Some("paid")));
            view
        });

        for (needing_room, stored) in [(vec![1, 2], [1, 0]), (vec![2], [1, 1])] {
            let before = committed.clone();
            let mut keys = Vec::new();
            for view in &views {
                let (deletions, reports) = prepare(view, &before, &config(), capacity, None);
                for key in deletions {
                    committed.remove(key);
                }
                committed.apply(&reports, capacity);
                keys.extend(keys_needing_room(&before, &reports));
                assert!(keys_needing_room(&Usage::default(), &reports).is_empty());
            }
            assert_eq!(keys, needing_room);
            let totals = [1, 2].map(|key| committed.get(key).map_or(0, |used| used.total()));
            assert_eq!(totals, stored);
        }
    }

    #[test]
    fn the_usage_of_a_day_is_deleted_after_a_week_of_a_settled_clock() {
        let mut usage = Usage::default();
        for day in [12_u32, 13, 20] {
            usage.insert(QuotaUsage {
                key: day.into(),
                period: day * 24,
                ends_at_s: u64::from(day + 1) * 86_400,
                ..QuotaUsage::default()
            });
        }
        let now = Timestamp::from_secs(20 * 86_400 + 3_600);
        let mut clocks = Clocks {
            is_confirmed: true,
            ..Clocks::default()
        };
        assert!(expired(&usage, &clocks, now).is_empty());
        clocks.is_settled = true;
        assert_eq!(expired(&usage, &clocks, now), [12]);
    }
}
