//! Cluster-wide traffic queries. Each node aggregates its own summaries, and the queried node
//! merges the answers.
//!
//! A query asks for *sums*, the totals of time ranges, and for *steps*, the points of a time
//! series. For a node that does not answer, the local *copies* of its daily summaries stand in.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
    time::Duration,
};

use base::clock::Timestamp;
use base64::{Engine, engine::general_purpose::STANDARD};
use model::{Kind, NodeId, Visibility};
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use traffic::{By, Counts, Parts, Query, Selection, Summary};

use super::{
    DAY_S, MINUTE_S, STEP_S, Traffic,
    range::{SummaryRange, parts_to_read, restrict},
    restores::NO_NODE,
};
use crate::cluster::{
    handle::ClusterHandle,
    queries::{Answers, PeerQuery},
};

/// How far back to search for revision installations.
const INSTALL_LOOKBACK_S: u64 = 60 * DAY_S;
/// The query timeout is 1 s, plus 1 s for each period of this length in the query.
const RANGE_PER_TIMEOUT_SECOND_S: u64 = 100 * DAY_S;
/// The maximum query timeout, in seconds.
const QUERY_TIMEOUT_MAX_S: u64 = 5;
/// A bill gets 1 s more for each this many consumers.
const CONSUMERS_PER_TIMEOUT_SECOND: usize = 10_000;
/// The maximum additional time for a bill, in seconds.
const BILL_TIMEOUT_MAX_S: u64 = 12;
/// The maximum number of sums in a query.
const SUMS_MAX: usize = 8;
/// The maximum number of steps of minutes or hours in a query.
const STEPS_MAX: u64 = 500;
/// The maximum number of routes whose steps are counted.
const ROUTES_MAX: usize = 100;
/// The maximum decompressed size of an answer, as a defence against decompression bombs.
const UNPACKED_BYTES_MAX: usize = 32 << 20;
/// Limits concurrent queries, because this node buffers their answers.
static OPEN_QUERIES: Semaphore = Semaphore::const_new(64);

/// A query for the traffic in some time ranges.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TrafficQuery {
    /// The time ranges to return totals for.
    pub(crate) sums: Vec<SummaryRange>,
    /// The time series to return, if any.
    pub(crate) steps: Option<Steps>,
}

impl PeerQuery for TrafficQuery {
    const NAME: &'static str = "traffic";
    type Answer = TrafficAnswer;
}

pub(super) async fn respond(
    traffic: Arc<Traffic>,
    query: TrafficQuery,
) -> Result<TrafficAnswer, String> {
    query.check()?;
    traffic
        .run_blocking(move |traffic| traffic.answer(&query))
        .await
        .map_err(|error| error.to_string())
}

impl TrafficQuery {
    /// Rejects a member's query if it is much larger than any that the admin API sends.
    fn check(&self) -> Result<(), &'static str> {
        if self.sums.len() > SUMS_MAX || self.steps.as_ref().is_some_and(Steps::is_too_large) {
            return Err("the traffic query is too large");
        }
        Ok(())
    }

    /// Returns all time ranges that the query reads.
    fn times(&self) -> impl Iterator<Item = &Range<u64>> {
        self.sums
            .iter()
            .map(|range| &range.times_s)
            .chain(self.steps.iter().map(|steps| &steps.times_s))
    }

    /// Returns how long a member may take, if the config has this many consumers.
    fn time_limit(&self, consumers: usize) -> Duration {
        let longest_s = self
            .times()
            .map(|times_s| times_s.end.saturating_sub(times_s.start))
            .max()
            .unwrap_or_default();
        let timeout_s = 1 + longest_s / RANGE_PER_TIMEOUT_SECOND_S;
        let bill_s = if self.sums.iter().any(SummaryRange::is_for_bill) {
            1 + (consumers / CONSUMERS_PER_TIMEOUT_SECOND) as u64
        } else {
            0
        };
        Duration::from_secs(timeout_s.min(QUERY_TIMEOUT_MAX_S) + bill_s.min(BILL_TIMEOUT_MAX_S))
    }
}

/// A query for a time series.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Steps {
    pub(crate) times_s: Range<u64>,
    /// The length of a step: 10 s, a minute, an hour or a day.
    pub(crate) length_s: u64,
    /// Counts only these routes. If there are none, there are only totals.
    pub(crate) routes: Vec<String>,
    /// Replaces `routes`: the steps have only totals, of the requests that pass this filter.
    pub(crate) filter: Option<StepFilter>,
    /// Counts only the requests of the visible routes.
    #[serde(rename = "scope", default, skip_serializing_if = "Visibility::is_all")]
    pub(crate) visibility: Visibility,
    /// Summaries that begin before this Unix time don't count.
    #[serde(default)]
    pub(crate) visible_from_s: u64,
}

/// Selects the requests of a time series.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StepFilter {
    pub(crate) route: Option<String>,
    pub(crate) consumer: Option<String>,
    pub(crate) upstream: Option<String>,
}

impl StepFilter {
    /// Returns a query that needs only the parts of summaries for this filter.
    pub(crate) fn query(&self) -> Query {
        let Self {
            route,
            consumer,
            upstream,
        } = self.clone();
        Query {
            route,
            consumer,
            upstream,
            ..Query::new(By::Node)
        }
    }
}

impl Steps {
    fn is_too_large(&self) -> bool {
        if self.routes.len() > ROUTES_MAX {
            return true;
        }

        // The 10 s and daily series need no step limit, because few of their steps are stored.
        let has_step_limit = (MINUTE_S..DAY_S).contains(&self.length_s);
        let range_s = self.times_s.end.saturating_sub(self.times_s.start);
        has_step_limit && range_s / self.length_s > STEPS_MAX
    }

    /// Returns the only consumers whose rows are needed, if the filter has one.
    fn consumers(&self) -> Option<BTreeSet<String>> {
        let consumer = self.filter.as_ref()?.consumer.clone()?;
        Some(BTreeSet::from([consumer]))
    }

    /// Returns the summary of each step with requests. `read` provides summaries with the given
    /// parts.
    fn add_up(&self, read: impl FnOnce(Parts, &mut dyn FnMut(&Summary))) -> Vec<Summary> {
        let parts = Parts {
            routes: !self.routes.is_empty(),
            ..Parts::default()
        };
        let length_s = self.length_s.max(STEP_S);
        let query = self.filter.as_ref().map(StepFilter::query);
        let needed_parts = query.as_ref().map_or(parts, Query::parts);

        let mut steps = BTreeMap::<u64, Counts>::new();
        let stored_parts = parts_to_read(needed_parts, &self.visibility);
        read(stored_parts, &mut |stored: &Summary| {
            if stored.from_s < self.visible_from_s {
                return;
            }
            let summary = &*restrict(stored, needed_parts, &self.visibility);
            // An empty step could tell a team when other owners had requests.
            if !self.visibility.is_all() && summary.requests() == 0 {
                return;
            }

            // Round down to the start of the step.
            let from_s = summary.from_s / length_s * length_s;
            let counts = steps.entry(from_s).or_default();
            match &query {
                Some(query) => query.add_total(summary, counts),
                None if self.routes.is_empty() => counts.add(summary),
                None => counts.add_routes(summary, |name| {
                    self.routes.iter().any(|route| route == name)
                }),
            }
        });

        let summarize_step = |(from_s, counts): (u64, Counts)| {
            let period = Timestamp::range_from_secs(from_s..from_s.saturating_add(length_s));
            counts.summary(period, parts)
        };
        steps.into_iter().map(summarize_step).collect()
    }
}

/// The answer to a [`TrafficQuery`]: encoded summaries in Base64.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct TrafficAnswer {
    /// In the order of [`TrafficQuery::sums`]. `None` if the node has no statistics for a range.
    sums: Vec<Option<String>>,
    steps: Vec<String>,
}

impl Traffic {
    /// Answers a member's query. Blocks on file I/O.
    fn answer(&self, query: &TrafficQuery) -> TrafficAnswer {
        let encode = |summary: Summary| STANDARD.encode(summary.encode());
        let mut answer = TrafficAnswer::default();
        for range in &query.sums {
            answer.sums.push(self.summarize(range).map(encode));
        }
        if let Some(steps) = &query.steps {
            let consumers = steps.consumers();
            let summaries = steps.add_up(|parts, each| {
                let consumers = consumers.as_ref();
                let selection = Selection { parts, consumers };
                self.read(steps.length_s, &steps.times_s, selection, each);
            });
            answer.steps = summaries.into_iter().map(encode).collect();
        }
        answer
    }

    /// Returns this node's totals, or `None` if it has no statistics for the range.
    fn summarize(&self, range: &SummaryRange) -> Option<Summary> {
        let mut counts = Counts::default();
        let mut first_s = None::<u64>;
        self.read(DAY_S, &range.times_s, range.selection(), &mut |stored| {
            counts.bill.is_incomplete |= stored.has_incomplete_bill();
            if stored.from_s < range.visible_from_s {
                return;
            }
            first_s = Some(first_s.unwrap_or(u64::MAX).min(stored.from_s));
            range.add(stored, &mut counts);
        });

        Some(range.summarize(&counts, first_s?))
    }

    /// Decodes the members' answers, and uses the copies for all other nodes. Blocks on file I/O.
    fn complete(&self, query: &TrafficQuery, answers: Answers<TrafficAnswer>) -> Answers<Received> {
        let Answers {
            answers,
            mut silent,
        } = answers;
        let mut by_node = BTreeMap::new();
        for (id, answer) in answers {
            match decode_answer(query, &answer) {
                Some(received) => {
                    by_node.insert(id, received);
                }
                None => silent.push(id),
            }
        }
        silent.sort_unstable();

        let mut absent: BTreeSet<NodeId> = query
            .times()
            .flat_map(|times_s| self.copies.nodes(times_s))
            .collect();
        absent.retain(|id| *id != NO_NODE && !by_node.contains_key(id));

        // The copies share one size limit. Nodes beyond it are only marked as incomplete.
        let mut bytes = 0;
        for id in absent {
            let received = if bytes < UNPACKED_BYTES_MAX {
                self.answer_from_copies(id, query)
            } else {
                Received {
                    is_partial: true,
                    ..Received::default()
                }
            };
            bytes += received.bytes();
            by_node.insert(id, received);
        }

        Answers {
            answers: by_node,
            silent,
        }
    }

    /// Answers a query for another node from the copies of its daily summaries. Blocks on file I/O.
    fn answer_from_copies(&self, node: NodeId, query: &TrafficQuery) -> Received {
        let mut received = Received::default();
        for range in &query.sums {
            let mut counts = Counts::default();
            let mut first_s = None;
            let mut is_partial = false;
            self.copies
                .read(node, &range.times_s, range.stored_parts(), &mut |day| {
                    let is_counted = day.from_s >= range.visible_from_s
                        && (range.has_overlapping_days || is_within(day, &range.times_s));
                    // A day without requests only marks a gap.
                    if is_counted && day.requests() > 0 {
                        first_s.get_or_insert(day.from_s);
                        range.add(day, &mut counts);
                    }
                    if day.has_incomplete_bill() {
                        first_s.get_or_insert(day.from_s);
                        counts.bill.is_incomplete = true;
                    }
                    // Daily summaries have no samples, so a query for those is always incomplete.
                    is_partial |= !is_counted || range.parts.sampled;
                    let is_in_range = |gap_from_s: u64| gap_from_s < range.times_s.end;
                    if day.has_gap && day.gap_from_s.is_none_or(is_in_range) {
                        is_partial = true;
                        received.gap_from_s = received.gap_from_s.or(day.gap_from_s);
                    }
                    if !day.node_name.is_empty() {
                        received.name.clone_from(&day.node_name);
                    }
                });

            // `Received::is_partial` describes only the first sum.
            let is_first_range = received.sums.is_empty();
            received.is_partial |= is_partial && is_first_range;
            let sum = first_s.map(|from_s| range.summarize(&counts, from_s));
            received.sums.push(sum);
        }

        if let Some(steps) = &query.steps
            && steps.length_s >= DAY_S
        {
            received.steps =
                steps.add_up(|parts, each| self.copies.read(node, &steps.times_s, parts, each));
        }
        received
    }
}

/// True if a daily summary lies within `times_s`. Today's summary ends at the current time of
/// another node's clock, so the end has a tolerance of one minute.
fn is_within(day: &Summary, times_s: &Range<u64>) -> bool {
    times_s.start <= day.from_s && day.to_s <= times_s.end.saturating_add(MINUTE_S)
}

/// The summaries of one node.
#[derive(Default)]
pub(crate) struct Received {
    pub(crate) sums: Vec<Option<Summary>>,
    pub(crate) steps: Vec<Summary>,
    /// True if the first sum comes from daily copies and is incomplete, for example because a day
    /// has a gap, or only partly overlaps the range.
    pub(crate) is_partial: bool,
    /// The Unix time from which the node's requests are in no copy, if its days have a gap.
    pub(crate) gap_from_s: Option<u64>,
    /// The name of the node, if the sums come from daily copies. Otherwise empty.
    pub(crate) name: String,
}

impl Received {
    /// Returns the size of all summaries.
    fn bytes(&self) -> usize {
        let summaries = self.sums.iter().flatten().chain(&self.steps);
        summaries.map(Summary::bytes).sum()
    }
}

/// Queries all members, except for those in `silent`. A member with an invalid answer counts as
/// silent. For silent and former members, the local copies of their daily summaries are used.
pub(crate) async fn ask(
    traffic: &Arc<Traffic>,
    cluster: &ClusterHandle,
    query: TrafficQuery,
    silent: &[NodeId],
) -> Answers<Received> {
    let _permit = OPEN_QUERIES.acquire().await;
    let consumers = cluster.consensus.config().borrow().count(Kind::Consumer);
    let time_limit = query.time_limit(consumers);
    let answers = cluster.ask_except(&query, time_limit, silent).await;

    let all_members = answers
        .answers
        .keys()
        .chain(&answers.silent)
        .copied()
        .collect();
    let completed = traffic
        .run_blocking(move |traffic| traffic.complete(&query, answers))
        .await;
    // This fails only if the node is stopping. Then no answer can be used.
    completed.unwrap_or_else(|_| Answers {
        answers: BTreeMap::new(),
        silent: all_members,
    })
}

/// Asks all members for the totals of one range.
pub(crate) async fn ask_for(
    traffic: &Arc<Traffic>,
    cluster: &ClusterHandle,
    range: SummaryRange,
) -> Answers<Received> {
    let query = TrafficQuery {
        sums: vec![range],
        steps: None,
    };
    ask(traffic, cluster, query, &[]).await
}

/// Returns each node's totals for the range at `index` of the query.
pub(crate) fn summaries(
    answers: &BTreeMap<NodeId, Received>,
    index: usize,
) -> impl Iterator<Item = (NodeId, &Summary)> {
    answers
        .iter()
        .filter_map(move |(id, received)| Some((*id, received.sums.get(index)?.as_ref()?)))
}

/// Adds up the [`summaries`] of all nodes.
pub(crate) fn add_up(answers: &BTreeMap<NodeId, Received>, index: usize) -> Counts {
    let mut counts = Counts::default();
    for (_, summary) in summaries(answers, index) {
        counts.add(summary);
    }
    counts
}

/// Decodes the answer to a query. Returns `None` if it is invalid or too large.
fn decode_answer(query: &TrafficQuery, answer: &TrafficAnswer) -> Option<Received> {
    if answer.sums.len() > SUMS_MAX {
        return None;
    }

    let mut bytes_left = UNPACKED_BYTES_MAX;
    let mut decode = |text: &str, bill: bool| {
        let encoded = STANDARD.decode(text).ok()?;
        let summary = Summary::decode(&encoded, Parts { bill, ..Parts::ALL }).ok()?;
        bytes_left = bytes_left.checked_sub(size_of::<Summary>() + summary.bytes())?;
        Some(summary)
    };

    let mut received = Received::default();
    for (index, sum) in answer.sums.iter().enumerate() {
        let is_for_bill = query.sums.get(index).is_some_and(SummaryRange::is_for_bill);
        let summary = match sum {
            Some(text) => Some(decode(text, is_for_bill)?),
            None => None,
        };
        received.sums.push(summary);
    }
    for text in &answer.steps {
        received.steps.push(decode(text, false)?);
    }
    Some(received)
}

/// Returns the earliest known installation time (Unix seconds) by revision for the last 60 days,
/// and the members that did not answer.
pub(crate) async fn installed_at(
    traffic: &Arc<Traffic>,
    cluster: &ClusterHandle,
    now_s: u64,
) -> (BTreeMap<u64, u64>, Vec<NodeId>) {
    let range = SummaryRange::new(
        now_s.saturating_sub(INSTALL_LOOKBACK_S)..now_s + 1,
        Parts::default(),
    );
    let Answers { answers, silent } = ask_for(traffic, cluster, range).await;
    (add_up(&answers, 0).totals().installs.clone(), silent)
}

#[cfg(test)]
mod tests {
    use base::clock::Timestamp;
    use model::{Name, cluster::ClusterMember};
    use traffic::{Bill, BillQuery, NONE, Record, TargetResponse};

    use super::*;
    use crate::traffic::{COPIES_FOLDER, copies::Day, former::record_gap};

    #[test]
    fn copies_answer_for_whole_days_and_say_if_requests_are_missing() {
        let folder = tempfile::tempdir().unwrap();
        let traffic = Traffic::for_tests(folder.path());
        let node = NodeId(7);
        let first = Timestamp::now().as_secs() / DAY_S - 10;
        let mut counts = Counts::default();
        counts.count(&Record::default());
        for number in first..first + 3 {
            let period = Timestamp::range_from_secs(number * DAY_S..(number + 1) * DAY_S);
            let summary = counts.summary(period, Parts::ALL);
            traffic
                .copies
                .store(
                    Day {
                        number,
                        node,
                        requests: 1,
                    },
                    &summary.encode(),
                )
                .unwrap();
        }

        let since = |start_s: u64| {
            SummaryRange::new(
                first * DAY_S + start_s..Timestamp::now().as_secs(),
                Parts::ROUTES,
            )
        };
        let answer = |range: SummaryRange| {
            let received = traffic.answer_from_copies(
                node,
                &TrafficQuery {
                    sums: vec![range],
                    steps: None,
                },
            );
            (
                received.sums[0].as_ref().map(Summary::requests),
                received.is_partial,
            )
        };
        assert_eq!(answer(since(0)), (Some(3), false));
        assert_eq!(answer(since(1)), (Some(2), true));
        assert_eq!(answer(since(1).with_overlapping_days()), (Some(3), false));
        assert_eq!(answer(since(3 * DAY_S)), (None, false));
    }

    #[test]
    fn a_small_answer_cannot_unpack_to_any_size() {
        let mut counts = Counts::default();
        for number in 0..2_000 {
            counts.count_attempt(0, "u", &format!("{number:0500}"), None);
        }
        let megabyte = STANDARD.encode(
            counts
                .summary(Timestamp::range_from_secs(0..60), Parts::ALL)
                .encode(),
        );
        let answer = |steps: usize| TrafficAnswer {
            sums: Vec::new(),
            steps: vec![megabyte.clone(); steps],
        };
        assert!(megabyte.len() < 40_000, "{}", megabyte.len());
        let is_decoded = |steps| decode_answer(&TrafficQuery::default(), &answer(steps)).is_some();
        assert!(is_decoded(2) && !is_decoded(400));
    }

    #[test]
    fn members_cannot_ask_for_any_amount_of_work() {
        let is_allowed = |sums: usize, length_s: u64, end_s: u64| {
            let steps = Some(Steps {
                times_s: 0..end_s,
                length_s,
                routes: Vec::new(),
                filter: None,
                visibility: Visibility::ALL,
                visible_from_s: 0,
            });
            TrafficQuery {
                sums: vec![SummaryRange::new(0..end_s, Parts::ALL); sums],
                steps,
            }
            .check()
            .is_ok()
        };
        assert!(
            is_allowed(4, MINUTE_S, 6 * 3_600)
                && is_allowed(1, DAY_S, u64::MAX)
                && is_allowed(1, 0, 300)
        );
        assert!(!is_allowed(300, DAY_S, DAY_S) && !is_allowed(1, MINUTE_S, 7 * DAY_S));
    }

    /// Returns a summary in which each route has a failed request of the same consumer and target.
    fn summary_of(routes: &[&str], times_s: Range<u64>, parts: Parts) -> Summary {
        let mut counts = Counts::new(&["timeout"]);
        counts.install(7, Timestamp::from_secs(times_s.start));
        for route in routes {
            let record = Record {
                route: counts.route_id(route),
                consumer: counts.consumer_id("staff"),
                upstream: counts.key_id("shared"),
                status: 504,
                code: 1,
                ..Record::default()
            };
            counts.count(&record);
            let response = TargetResponse::new(500, Duration::from_millis(2));
            counts.count_attempt(record.route, "shared", "a:80", Some(response));
            if *route == NONE {
                counts.sampled.paths.add("/unknown", 1);
            }
        }
        counts.summary(Timestamp::range_from_secs(times_s), parts)
    }

    #[test]
    fn the_summary_of_a_team_does_not_depend_on_other_routes() {
        let visibility = Visibility::new(Name::new("pay").ok());
        let routes = ["web.a", "pay.a", "pay", "payroll.a", "pay.b", NONE];
        for parts in [Parts::ALL, Parts::default()] {
            let stored = summary_of(&routes, 0..60, parts_to_read(parts, &visibility));
            let alone = summary_of(&["pay.a", "pay.b"], 0..60, parts);
            assert_eq!(*restrict(&stored, parts, &visibility), alone);
        }
    }

    #[test]
    fn the_chart_of_a_shared_consumer_has_only_the_requests_of_the_team() {
        let steps = Steps {
            times_s: 0..180,
            length_s: MINUTE_S,
            routes: Vec::new(),
            filter: Some(StepFilter {
                route: None,
                consumer: Some("staff".to_owned()),
                upstream: None,
            }),
            visibility: Visibility::new(Name::new("pay").ok()),
            visible_from_s: 60,
        };
        let summaries = steps.add_up(|parts, each| {
            // The prefix had another owner in the first minute.
            each(&summary_of(&["pay.a", "pay.b"], 0..60, parts));
            each(&summary_of(&["pay.a", "web.a"], 60..120, parts));
            each(&summary_of(&["web.a"], 120..180, parts));
        });
        let requests: Vec<u64> = summaries.iter().map(Summary::requests).collect();
        assert_eq!(requests, [1]);
    }

    fn bill_query(times_s: Range<u64>) -> TrafficQuery {
        TrafficQuery {
            sums: vec![SummaryRange::for_bill(times_s, BillQuery::ALL)],
            steps: None,
        }
    }

    #[test]
    fn a_node_of_version_0_4_0_can_answer_the_query_for_a_bill() {
        let folder = tempfile::tempdir().unwrap();
        let traffic = Traffic::for_tests(folder.path());
        let minute = summary_of(&["orders"], 0..60, Parts::ALL);
        traffic.store.add_minute(&minute);

        let query = bill_query(0..60);
        let groups_in_answer_to = |sent: &TrafficQuery| {
            let received = decode_answer(&query, &traffic.answer(sent)).unwrap();
            let mut bill = Bill::default();
            bill.add(received.sums[0].as_ref().unwrap(), &BillQuery::ALL, |_| {
                true
            });
            bill.rows()[0].groups.to_owned()
        };
        let mut sent = serde_json::to_value(&query).unwrap();
        let as_sent = serde_json::from_value(sent.clone()).unwrap();
        assert_eq!(groups_in_answer_to(&as_sent), NONE);

        sent["sums"][0].as_object_mut().unwrap().remove("bill");
        let without_new_fields = serde_json::from_value(sent).unwrap();
        assert_eq!(groups_in_answer_to(&without_new_fields), traffic::UNKNOWN);
    }

    #[test]
    fn a_gap_that_begins_after_a_period_is_no_gap_of_that_period() {
        let folder = tempfile::tempdir().unwrap();
        let traffic = Traffic::for_tests(folder.path());
        let node = NodeId(7);
        let day = Day {
            number: 0,
            node,
            requests: 1,
        };
        let summary = summary_of(&["orders"], 0..DAY_S, Parts::ALL);
        traffic.copies.store(day, &summary.encode()).unwrap();
        let member = ClusterMember::default();
        record_gap(&traffic.copies, node, &member, 0..DAY_S + 5).unwrap();

        let is_partial = |end_s| {
            let received = traffic.answer_from_copies(node, &bill_query(0..end_s));
            received.is_partial
        };
        assert!(!is_partial(DAY_S) && is_partial(2 * DAY_S));
    }

    #[test]
    fn a_damaged_copy_makes_the_bill_incomplete_until_it_is_fetched_again() {
        let folder = tempfile::tempdir().unwrap();
        let traffic = Traffic::for_tests(folder.path());
        let day = Day {
            number: 0,
            node: NodeId(7),
            requests: 1,
        };
        let encoded = summary_of(&["orders"], 0..DAY_S, Parts::ALL).encode();
        traffic.copies.store(day, &encoded).unwrap();
        let file = folder.path().join(COPIES_FOLDER).join("0-7-1");
        std::fs::write(file, "damaged").unwrap();

        let is_incomplete = |traffic: &Traffic| {
            let received = traffic.answer_from_copies(day.node, &bill_query(0..DAY_S));
            received.sums[0].as_ref().unwrap().has_incomplete_bill()
        };
        assert!(is_incomplete(&traffic));
        let restarted = Traffic::for_tests(folder.path());
        assert!(is_incomplete(&restarted));
        restarted.copies.store(day, &encoded).unwrap();
        assert!(!is_incomplete(&restarted));
    }
}
