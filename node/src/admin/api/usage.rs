//! Reports the usage of quotas.

mod present_limits;

use std::{
    cmp::Ordering,
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};

use ::limits::Timestamp;
use model::{
    Config, Name, NodeId, Usage,
    api::{GetQuotas, KeySelection, NodeCount, QuotaGaps, QuotaReport, QuotaReportItem},
    usage::{QuotaUsage, period_key},
};

use self::present_limits::PresentLimits;
use super::{content, limits};
use crate::{
    admin::server::{Answer, Call, reply},
    cluster::{
        counters::quotas::{GetLiveUsage, LiveKey},
        handle::ClusterHandle,
    },
    node::{Node, crashes},
};

endpoints!(report);

/// Time limit for this node to apply the usage that other nodes have just committed.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(1);
/// The length of the longest period, in seconds.
const PERIOD_S_MAX: u64 = 31 * 86_400;

async fn report(node: Arc<Node>, call: Call<GetQuotas>) -> Answer<QuotaReport> {
    let GetQuotas {
        limit,
        policy,
        consumer,
        consumers,
    } = &call.parameters;
    let rows_max = limit.unwrap_or(limits::DEFAULT_ROWS);
    let selection = KeySelection {
        policy: policy.clone(),
        consumer: consumer.clone(),
        ..KeySelection::default()
    };
    let cluster = &*node.cluster()?;
    let config = cluster.consensus.config().borrow().clone();
    let query = GetLiveUsage {
        selection: selection.clone(),
        policies: limits::policy_ids(&config, &call.caller.visibility, &selection),
    };
    let now_s = Timestamp::now().as_secs();
    let (known, mut crashes) = tokio::join!(
        Box::pin(KnownUsage::collect(cluster, &query)),
        Box::pin(crashes::find(
            cluster,
            now_s.saturating_sub(PERIOD_S_MAX)..u64::MAX
        )),
    );

    let visibility = &call.caller.visibility;
    let from_s = cluster
        .consensus
        .cluster()
        .borrow()
        .visible_from_s(visibility);
    let consumers = consumers.as_deref().or(consumer.as_ref().map(Name::as_str));
    let mut selected = find_usage(&known.usage, consumers);
    // A team gets only the counters of its own policies, because a shared policy also counts the
    // requests of other owners.
    selected.retain(|used| {
        used.is_quota()
            && used.begins_at().as_secs() <= now_s
            && used.ends_at_s > from_s
            && visibility.includes(&used.policy)
            && selection.matches(used.unmarked_policy(), &used.by)
    });
    let mut periods = latest_periods(selected, &known.held, &config, now_s);

    let keys = periods.len();
    if keys == 0 {
        limits::check_names(cluster, visibility, &selection)?;
    }
    let begins = periods.iter().map(|period| period.usage.begins_at());
    let begins_s = begins.min().map(Timestamp::as_secs);

    keep_most_used(&mut periods, rows_max);
    let mut items = Vec::new();
    for period in &periods {
        items.push(to_quota_item(period, &known, &config));
    }
    if !call.caller.role.may_see_values() {
        for item in &mut items {
            content::hide_in_counter(&mut item.by);
        }
    }
    // Without any key, a crash may have lost all of them.
    crashes.retain(|crash| begins_s.is_none_or(|begins_s| crash.to_s >= begins_s));
    let gaps = QuotaGaps {
        crashes,
        ..known.gaps
    };
    reply::json(&QuotaReport { keys, items, gaps })
}

/// The usage in the Raft log, and at all members that answer.
struct KnownUsage {
    committed: Usage,
    /// `committed`, and the counts that are not committed yet.
    usage: Usage,
    /// The reservations and open requests, by key.
    held: HashMap<u64, u64>,
    gaps: QuotaGaps,
}

impl KnownUsage {
    async fn collect(cluster: &ClusterHandle, query: &GetLiveUsage) -> Self {
        let answers = cluster.ask(query).await;
        // An answer lacks what its node has committed. Without a quorum, members are silent anyway.
        if cluster.consensus.status().quorum {
            let _ = cluster.consensus.read_barrier(BARRIER_TIMEOUT).await;
        }
        let committed = cluster.consensus.usage().borrow().clone();

        // A node reports its last counts before it announces its stop.
        let cluster_state = cluster.consensus.cluster().borrow().clone();
        let mut silent = answers.silent;
        silent.retain(|node| !cluster_state.is_stopped(*node));
        let mut known = Self {
            usage: committed.clone(),
            committed,
            held: HashMap::new(),
            gaps: QuotaGaps {
                silent,
                has_unlisted_keys: answers.answers.values().any(|live| !live.is_complete),
                ..QuotaGaps::default()
            },
        };

        let mut keys = Vec::from_iter(answers.answers.into_values().flat_map(|live| live.keys));
        // Another node may know the name that a key lacks.
        keys.sort_by_key(|key| key.usage.policy.is_empty());
        for key in keys {
            known.add(key);
        }
        known
    }

    fn add(&mut self, live: LiveKey) {
        let key = live.usage.key;
        let known = match self.usage.get(key) {
            Some(known) => QuotaUsage::clone(known),
            None if live.usage.policy.is_empty() => {
                self.gaps.has_unnamed_keys = true;
                return;
            }
            None => live.usage.clone(),
        };
        if live.usage.resets < known.resets {
            return;
        }

        let report = QuotaUsage {
            resets: live.usage.resets,
            counts: live.counts.into_iter().collect(),
            ..known.clone()
        };
        self.usage.insert(known.merged(&report).unwrap_or(known));
        *self.held.entry(key).or_default() += live.held;
    }
}

/// Returns the usage of the consumers in a list with commas, or without a list all usage.
fn find_usage<'u>(usage: &'u Usage, consumers: Option<&str>) -> Vec<&'u QuotaUsage> {
    let Some(consumers) = consumers else {
        return usage.iter().map(Arc::as_ref).collect();
    };
    let names = BTreeSet::from_iter(consumers.split(','));
    let found = names.into_iter().flat_map(|name| usage.of_consumer(name));
    found.collect()
}

/// The latest period of a counter. It has only what the order needs, because most of 100,000
/// counters get no item in the report.
struct LatestPeriod<'u> {
    usage: &'u QuotaUsage,
    /// The period before it.
    previous: Option<&'u QuotaUsage>,
    is_over: bool,
    /// The number of requests or tokens that the quota allows.
    allowed: u64,
    /// The used fraction of `allowed`.
    fraction: f64,
}

/// Returns the latest period of each counter.
fn latest_periods<'u>(
    mut usage: Vec<&'u QuotaUsage>,
    held: &HashMap<u64, u64>,
    config: &Config,
    now_s: u64,
) -> Vec<LatestPeriod<'u>> {
    let counter = |used: &QuotaUsage| period_key(used.key, used.period);
    usage.sort_by_cached_key(|used| (counter(used), used.period));

    let present = PresentLimits::new(config);
    let mut latest = Vec::new();
    for periods in usage.chunk_by(|left, right| counter(left) == counter(right)) {
        let Some((&last, earlier)) = periods.split_last() else {
            continue;
        };
        let is_over = last.ends_at_s <= now_s;
        let present_limit = if is_over { None } else { present.find(last) };
        let allowed = present_limit.unwrap_or(last.limit);
        latest.push(LatestPeriod {
            usage: last,
            previous: earlier
                .iter()
                .copied()
                .find(|used| used.is_followed_by(last)),
            is_over,
            allowed,
            fraction: total_with_held(last, held) as f64 / allowed.max(1) as f64,
        });
    }
    latest
}

/// Returns the counted usage of a key, together with its reservations and open requests.
fn total_with_held(used: &QuotaUsage, held: &HashMap<u64, u64>) -> u64 {
    let held = held.get(&used.key).copied().unwrap_or_default();
    used.total().saturating_add(held)
}

/// Keeps the first `count` periods by [`most_used_first`], and sorts only those.
fn keep_most_used(periods: &mut Vec<LatestPeriod<'_>>, count: usize) {
    if count < periods.len() {
        periods.select_nth_unstable_by(count, most_used_first);
        periods.truncate(count);
    }
    periods.sort_by(most_used_first);
}

/// Orders current periods before ended ones, and then by the used fraction of the quota.
fn most_used_first(left: &LatestPeriod<'_>, right: &LatestPeriod<'_>) -> Ordering {
    left.is_over
        .cmp(&right.is_over)
        .then(right.fraction.total_cmp(&left.fraction))
        .then_with(|| left.usage.key.cmp(&right.usage.key))
}

fn to_quota_item(
    period: &LatestPeriod<'_>,
    known: &KnownUsage,
    config: &Config,
) -> QuotaReportItem {
    let used = period.usage;
    let mut nodes = BTreeMap::<NodeId, u64>::new();
    for (process, count) in &used.counts {
        *nodes.entry(process.node).or_default() += count.used;
    }

    let committed = known.committed.get(used.key);
    QuotaReportItem {
        key: format!("{:016x}", used.key),
        policy: used.policy.clone(),
        limit: used.limit_name.clone(),
        // The leader erases stored credentials only after the whole cluster is upgraded.
        by: model::credential::hide_credentials(&used.by),
        requests: period.allowed,
        counts_tokens: config.counts_tokens(used.unmarked_policy()),
        used: total_with_held(used, &known.held),
        replicated: committed.map_or(0, |committed| committed.total()),
        ends_at_s: used.ends_at_s,
        over: period.is_over,
        previous: period.previous.map(QuotaUsage::total),
        nodes: nodes
            .into_iter()
            .map(|(node_id, admitted)| NodeCount { node_id, admitted })
            .collect(),
    }
}

#[cfg(test)]
mod tests {
    use model::usage::{Count, NodeProcess};

    use super::*;

    const DAY_S: u64 = 86_400;

    /// Returns the usage of the consumer `cN` on a day, with a limit of 100.
    fn used(consumer: u64, day: u32, used: u64) -> QuotaUsage {
        let process = NodeProcess {
            node: NodeId(1),
            at_ms: 1,
        };
        QuotaUsage {
            key: period_key(consumer, day * 24),
            period: day * 24,
            ends_at_s: u64::from(day + 1) * DAY_S,
            by: format!("consumer c{consumer}"),
            limit: 100,
            counts: [(process, Count { refunds: 0, used })].into(),
            ..QuotaUsage::default()
        }
    }

    fn usage() -> Usage {
        let mut usage = Usage::default();
        for consumer in 1..=50 {
            usage.insert(used(consumer, 1, 100));
            usage.insert(used(consumer, 2, consumer));
        }
        usage.insert(used(51, 1, 100));
        usage
    }

    #[test]
    fn a_report_on_some_consumers_reads_only_their_usage() {
        let usage = usage();
        for (consumers, count) in [(Some("c5"), 2), (Some("c5,c51,c5,x"), 3), (None, 101)] {
            assert_eq!(find_usage(&usage, consumers).len(), count, "{consumers:?}");
        }
    }

    #[test]
    fn only_the_fullest_current_periods_are_kept() {
        let usage = usage();
        let held = HashMap::from([(used(7, 2, 0).key, 60)]);
        let all = find_usage(&usage, None);
        let mut periods = latest_periods(all, &held, &Config::default(), 2 * DAY_S);
        assert_eq!(periods.len(), 51);

        keep_most_used(&mut periods, 3);
        let names = Vec::from_iter(periods.iter().map(|period| period.usage.by.as_str()));
        assert_eq!(names, ["consumer c7", "consumer c50", "consumer c49"]);
        assert_eq!(periods[0].previous.map(QuotaUsage::total), Some(100));
    }
}
