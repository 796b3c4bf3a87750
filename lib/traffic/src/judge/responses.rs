//! A table of responses by their time, their client and their outcome.
//!
//! Time is divided into *slices* of [`SLICE`]. The *recent* slices keep their own rows. All
//! *older* responses are added up under the time [`OLDER_S`].
//!
//! Attackers can invent any number of addresses. So a table names only the clients with the most
//! responses of each outcome, and adds up the other clients.

use std::{
    cmp::Reverse, collections::BTreeMap, fmt, hash::Hash, net::IpAddr, ops::Range, sync::Arc,
    time::Duration,
};

use ahash::{HashMap, HashSet};
use base::clock::Timestamp;
use serde::{Deserialize, Serialize};

use super::{
    Outcomes, Symptom,
    compare::UNKNOWN_ADDRESS,
    proportion::{Proportion, noise_factor},
};
use crate::{OTHERS, Variant};

/// The length of a slice. Slices begin at multiples of it.
pub const SLICE: Duration = Duration::from_secs(3);
pub(super) const SLICE_S: u64 = SLICE.as_secs();
/// The number of slices with requests that keep their time: the longest window, and the unfinished
/// slice.
const RECENT_SLICES: usize = 28;
/// Slices are added to the older responses in batches of this many.
const AGING_BATCH_SLICES: usize = 4;
/// The time of the rows with the older responses. It sorts before all slices.
pub(super) const OLDER_S: u64 = 0;
/// A range from this time on has all slices, but not the older responses.
pub(super) const FIRST_SLICE_S: u64 = OLDER_S + 1;
/// A longer time without requests is a pause, and counts only as this many seconds in a rate.
const GAP_MAX_S: u64 = 60;
/// The number of consumers of each outcome that a node remembers for a route.
pub(super) const CONSUMERS_MAX: usize = 1_000;
/// The number of addresses, and of consumers, of each outcome that a comparison examines.
pub(super) const CLIENTS_MAX: usize = 3;
/// The number of addresses of each outcome that the older responses of a route keep.
const OLDER_ADDRESSES_MAX: usize = 8;
/// The number of revisions of each outcome that a slice keeps apart.
const REVISIONS_MAX: usize = 3;
/// The revision of a row that adds up several revisions.
pub(super) const NO_REVISION: u64 = 0;
/// The number of newest slices whose busiest consumers are notable in addition to the busiest
/// consumers of longer periods.
const NEWEST_SLICES: usize = 4;
/// A route is failing if errors exceed this share.
const FAILING_SHARE: f64 = 0.5;

/// Divides the newest slices with requests into periods of equal length. Each period must show a
/// harm.
#[derive(Debug, Clone, Copy)]
pub(super) struct Window {
    pub(super) periods: usize,
    pub(super) slices_per_period: usize,
}

/// The sender of requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Client {
    /// An IPv4 address, or an IPv6 /64 network.
    Address(IpAddr),
    /// A consumer.
    Consumer(Arc<str>),
}

impl fmt::Display for Client {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address(address) => write!(out, "address {address}"),
            Self::Consumer(name) => write!(out, "consumer {name}"),
        }
    }
}

/// Where a response with a symptom comes from.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Failure {
    /// The status. `None` for slow requests, preflights, incomplete responses and errors of gRPC.
    pub status: Option<u16>,
    /// The reason, if the gateway itself has refused or failed the request.
    pub reason: Option<Arc<str>>,
    /// The policy that has refused, failed or delayed the request.
    pub policy: Option<Arc<str>>,
    /// The upstream to which the request was sent.
    pub upstream: Option<Arc<str>>,
    /// True if a server could not be reached. No client can cause that.
    pub is_unreachable: bool,
    /// True for a response that was slow while the node's machine was busy.
    pub is_machine_busy: bool,
}

impl Failure {
    /// True if the client has closed its connection before the response.
    #[must_use]
    pub fn is_abandoned(&self) -> bool {
        self.reason.as_deref() == Some("client_gone")
    }

    /// True if a rate limit or a quota has refused the request.
    #[must_use]
    pub fn is_rate_limited(&self) -> bool {
        self.policy.is_some() && self.status == Some(429)
    }

    /// Returns the name of the rate limit or quota that has refused the request, with any status.
    #[must_use]
    pub fn rate_limit(&self) -> Option<&str> {
        let is_limited = self.reason.as_deref() == Some("rate_limited");
        self.policy.as_deref().filter(|_| is_limited)
    }

    /// True if a policy has answered with a 4xx.
    pub(super) fn is_refusal_by_policy(&self) -> bool {
        self.policy.is_some() && matches!(self.status, Some(400..500))
    }

    /// Returns a failure from the stored statistics. A refusal has [`OTHERS`] as its reason and its
    /// policy.
    pub(super) fn stored(is_refusal: bool) -> Self {
        let unknown = is_refusal.then(|| Arc::from(OTHERS));
        Self {
            reason: unknown.clone(),
            policy: unknown,
            ..Self::default()
        }
    }
}

/// All that the responses of a row have in common.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Key {
    /// The start of the slice in seconds since the Unix epoch, or [`OLDER_S`].
    pub(super) at_s: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) address: Option<IpAddr>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) consumer: Option<Arc<str>>,
    /// True if the address is a [regular](super::regulars).
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_regular: bool,
    pub(super) side: Variant,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) symptom: Option<Symptom>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) failure: Option<Arc<Failure>>,
    /// See [`Record::revision`](crate::Record::revision). Older responses have 0.
    pub(super) revision: u64,
}

impl Key {
    pub(super) fn is_from(&self, client: &Client) -> bool {
        match client {
            Client::Address(address) => self.address == Some(*address),
            Client::Consumer(name) => self.consumer.as_ref() == Some(name),
        }
    }
}

/// The responses of some routes on some nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Responses {
    /// The number of responses with each key, in the order of their time.
    pub(super) rows: Vec<(Key, u32)>,
    /// The time in which the responses were counted, in seconds.
    pub seconds: u64,
}

/// Returns the seconds from the start of the first of these slices to the end of the last, without
/// pauses.
fn span_s(times_s: &[u64]) -> u64 {
    if times_s.is_empty() {
        return 0;
    }

    let gaps_s: u64 = times_s
        .windows(2)
        .map(|pair| pair[1].abs_diff(pair[0]).min(GAP_MAX_S))
        .sum();
    gaps_s + SLICE_S
}

/// Returns the start of the slice that contains `time`, in seconds since the Unix epoch.
pub(super) fn slice_start_s(time: Timestamp) -> u64 {
    time.as_secs() / SLICE_S * SLICE_S
}

/// Converts times to seconds since the Unix epoch, as the rows store them.
pub(super) fn whole_seconds(times: &Range<Timestamp>) -> Range<u64> {
    times.start.as_secs()..times.end.as_secs()
}

impl Responses {
    /// Adds the responses of another node or route in about the same time. Their rates add up.
    pub fn merge(&mut self, other: &Self) {
        self.merge_all([other]);
    }

    /// Like [`Self::merge`] for each of `others`, but without sorting all rows each time.
    pub fn merge_all<'a>(&mut self, others: impl IntoIterator<Item = &'a Self>) {
        let mut existing = self.sum().requests();
        let mut compacted_rows = self.rows.len();
        for other in others {
            // Bound the memory that rows with equal keys take.
            if self.rows.len() > 2 * compacted_rows {
                self.compact();
                compacted_rows = self.rows.len();
            }

            let added = other.sum().requests();
            // Choose the length so that the merged rate is the sum of both rates.
            let rate = self.rate(existing) + other.rate(added);
            #[expect(
                clippy::cast_possible_truncation,
                reason = "it lies between the two lengths"
            )]
            let seconds = ((existing as f64 + added as f64) / rate).round() as u64;
            self.seconds = seconds;
            self.rows.extend_from_slice(&other.rows);
            existing += added;
        }
        self.compact();
    }

    /// Adds the responses of another time. Their lengths add up.
    pub(super) fn extend(&mut self, other: Self) {
        self.seconds += other.seconds;
        self.rows.extend(other.rows);
        self.keep_busiest(OLDER_ADDRESSES_MAX, CONSUMERS_MAX);
    }

    /// Converts a number of these responses to responses per second.
    #[must_use]
    pub fn rate(&self, count: u64) -> f64 {
        count as f64 / self.seconds.max(1) as f64
    }

    /// Adds up the rows.
    #[must_use]
    pub fn sum(&self) -> Outcomes {
        let mut sum = Outcomes::default();
        for (key, count) in &self.rows {
            sum.add(key.symptom, *count);
        }
        sum
    }

    /// Returns the slices that begin in this time. The older responses begin at the epoch.
    #[must_use]
    pub fn during(&self, times: Range<Timestamp>) -> Self {
        self.during_s(&whole_seconds(&times))
    }

    /// Returns the slices that begin at this time or later.
    #[must_use]
    pub fn since(&self, start: Timestamp) -> Self {
        self.during_s(&(start.as_secs()..u64::MAX))
    }

    /// Like [`Self::during`], for seconds since the Unix epoch.
    pub(super) fn during_s(&self, times_s: &Range<u64>) -> Self {
        let mut part = self.select(|key| times_s.contains(&key.at_s));
        part.seconds = if times_s.start == OLDER_S {
            // The older responses have no times, so subtract the later slices from the total.
            let all_s = self.times_s();
            let end = all_s.partition_point(|at_s| *at_s < times_s.end);
            self.seconds.saturating_sub(span_s(&all_s[end..]))
        } else {
            span_s(&part.times_s())
        };
        part
    }

    /// Returns the responses with this symptom.
    #[must_use]
    pub fn with_symptom(&self, symptom: Symptom) -> Self {
        self.select(|key| key.symptom == Some(symptom))
    }

    /// Returns the responses of one side of a canary.
    #[must_use]
    pub fn of_side(&self, side: Variant) -> Self {
        self.select(|key| key.side == side)
    }

    /// Returns the responses to [regulars](super::regulars).
    pub(super) fn of_regulars(&self) -> Self {
        self.select(|key| key.is_regular)
    }

    /// Returns the proportion of the responses that may have this failure, at any upstream: moved
    /// requests take their usual failures with them.
    pub(super) fn proportion_of(&self, symptom: Symptom, failure: &Failure) -> Proportion {
        let stored = Failure::stored(failure.reason.is_some());
        let is_like = |own: &Failure| {
            let moved = Failure {
                upstream: failure.upstream.clone(),
                ..own.clone()
            };
            moved == *failure || *own == stored
        };
        let failing = self.select(|key| {
            let own = key.failure.as_deref();
            key.symptom == Some(symptom) && own.is_none_or(is_like)
        });
        Proportion {
            bad: failing.sum().requests(),
            all: self.sum().requests(),
        }
    }

    /// Returns the responses to all other clients.
    #[must_use]
    pub fn without(&self, client: &Client) -> Self {
        self.select(|key| !key.is_from(client))
    }

    /// Returns the responses without the failures for which `is_removed` is true.
    #[must_use]
    pub fn without_failures(&self, is_removed: impl Fn(&Failure) -> bool) -> Self {
        self.select(|key| !key.failure.as_deref().is_some_and(&is_removed))
    }

    /// True if a request has succeeded, or a target has redirected it, as after a login.
    #[must_use]
    pub fn serves_any(&self) -> bool {
        self.rows.iter().any(|(key, _)| match key.symptom {
            None | Some(Symptom::Slow) => true,
            Some(Symptom::Redirects) => {
                let failure = key.failure.as_deref();
                failure.is_some_and(|failure| failure.upstream.is_some())
            }
            Some(Symptom::Errors | Symptom::ClientErrors) => false,
        })
    }

    /// True if a client was served, or may have been: the stored statistics have no addresses.
    #[must_use]
    pub fn may_have_served(&self, client: &Client) -> bool {
        self.select(|key| key.is_from(client) || key.address == Some(UNKNOWN_ADDRESS))
            .serves_any()
    }

    /// Returns the address that has had a wanted failure, with that failure. Returns `None` if no
    /// address or several have.
    #[must_use]
    pub fn find_only_victim(
        &self,
        is_wanted: impl Fn(&Failure) -> bool,
    ) -> Option<(Client, &Failure)> {
        let mut victims = self
            .rows
            .iter()
            .filter_map(|(key, _)| key.address.zip(key.failure.as_deref()))
            .filter(|(_, failure)| is_wanted(failure));
        let (address, failure) = victims.next()?;
        let is_only = victims.all(|(other, _)| other == address);
        is_only.then_some((Client::Address(address), failure))
    }

    /// True if most requests get an error. One address can't cause that, unless it is the only one.
    #[must_use]
    pub fn is_failing(&self) -> bool {
        if self.sum().proportion(Symptom::Errors).share() <= FAILING_SHARE {
            return false;
        }
        let Some(client) = self.worst_address(Symptom::Errors) else {
            return true;
        };
        let others = self.without(&client).sum().proportion(Symptom::Errors);
        others.all == 0 || others.share() > FAILING_SHARE
    }

    /// Returns the address that has the most responses with this symptom.
    pub(super) fn worst_address(&self, symptom: Symptom) -> Option<Client> {
        let addresses = self.with_symptom(symptom).busiest(1, |key| key.address);
        addresses.first().copied().map(Client::Address)
    }

    /// Returns the failure of each row that has one, with the number of its responses.
    pub fn failures(&self) -> impl Iterator<Item = (&Failure, u32)> {
        self.rows
            .iter()
            .filter_map(|(key, count)| Some((key.failure.as_deref()?, *count)))
    }

    /// Returns the start of the oldest recent slice with requests.
    #[must_use]
    pub fn first_slice_at(&self) -> Option<Timestamp> {
        self.times_s().first().copied().map(Timestamp::from_secs)
    }

    /// Returns the start of each recent slice with requests.
    pub(super) fn times_s(&self) -> Vec<u64> {
        let mut times_s: Vec<u64> = self
            .rows
            .iter()
            .map(|(key, _)| key.at_s)
            .filter(|at_s| *at_s != OLDER_S)
            .collect();
        times_s.dedup();
        times_s
    }

    /// Returns the start of the last `slices` slices with requests, or of all if there are fewer.
    pub(super) fn start_of_last(&self, slices: usize) -> u64 {
        let times_s = self.times_s();
        times_s
            .get(times_s.len().saturating_sub(slices))
            .copied()
            .unwrap_or(FIRST_SLICE_S)
    }

    /// Returns the last slices with requests.
    #[must_use]
    pub fn last(&self, slices: usize) -> Self {
        self.during_s(&(self.start_of_last(slices)..u64::MAX))
    }

    /// Returns the times of the window's periods, or `None` if too few slices have requests.
    pub(super) fn last_periods(&self, window: Window) -> Option<Vec<Range<u64>>> {
        let length = window.slices_per_period;
        let times_s = self.times_s();
        let first = times_s.len().checked_sub(length * window.periods)?;
        // Rows are selected by the start of their slice, so a range ends just after the last start.
        let periods = times_s[first..]
            .chunks(length)
            .map(|period| period[0]..period[length - 1] + 1);
        Some(periods.collect())
    }

    /// Returns the sum of each recent slice, by its start.
    pub(super) fn slices(&self) -> Vec<(u64, Outcomes)> {
        let mut slices = BTreeMap::<u64, Outcomes>::new();
        for (key, count) in self.rows.iter().filter(|(key, _)| key.at_s != OLDER_S) {
            slices.entry(key.at_s).or_default().add(key.symptom, *count);
        }
        slices.into_iter().collect()
    }

    /// Returns the [`noise_factor`] of a symptom in these and the `other` responses. One address
    /// can't raise it, unless it is nearly the only one.
    pub(super) fn noise_with(&self, other: &Self, symptom: Symptom) -> f64 {
        /// Less noise hardly matters.
        const NOISE_MIN: f64 = 1.25;
        const REQUESTS_MIN: u64 = 100;

        let mut noise = self.noise_of_all(other, symptom);
        if noise < NOISE_MIN {
            return noise;
        }
        for address in other
            .busiest(1, |key| key.address)
            .into_iter()
            .chain(self.busiest(1, |key| key.address))
        {
            let [own, others] = [self, other].map(|side| side.without(&Client::Address(address)));
            if own.sum().requests() + others.sum().requests() >= REQUESTS_MIN {
                noise = noise.min(own.noise_of_all(&others, symptom));
            }
        }
        noise
    }

    fn noise_of_all(&self, other: &Self, symptom: Symptom) -> f64 {
        let runs = [self, other].map(|side| side.slices());
        // Retries with a long backoff only show in sums of several slices.
        let [short, long] = [1, 3].map(|length| {
            noise_factor(&runs.each_ref().map(|slices| {
                let periods = slices.chunks_exact(length);
                periods
                    .map(|period| {
                        period
                            .iter()
                            .map(|(_, sum)| *sum)
                            .sum::<Outcomes>()
                            .proportion(symptom)
                    })
                    .collect()
            }))
        });
        short.max(long)
    }

    /// Counts the responses as plain successes that are only slow because a machine was busy.
    pub(super) fn excuse_busy_machines(&mut self) {
        for (key, _) in &mut self.rows {
            if key
                .failure
                .take_if(|failure| failure.is_machine_busy)
                .is_some()
            {
                key.symptom = None;
            }
        }
    }

    /// Returns the wanted rows. They count for the same time as the whole table.
    pub(super) fn select(&self, is_wanted: impl Fn(&Key) -> bool) -> Self {
        Self {
            rows: self
                .rows
                .iter()
                .filter(|(key, _)| is_wanted(key))
                .cloned()
                .collect(),
            seconds: self.seconds,
        }
    }

    /// Returns the values of a field that are among the `top` most frequent of any outcome, sorted.
    pub(super) fn busiest<T: Hash + Ord + Clone>(
        &self,
        top: usize,
        field: impl Fn(&Key) -> Option<T>,
    ) -> Vec<T> {
        let mut sums = HashMap::<T, Outcomes>::default();
        for (key, count) in &self.rows {
            if let Some(value) = field(key) {
                sums.entry(value).or_default().add(key.symptom, *count);
            }
        }

        let mut busiest = Vec::new();
        // There is one outcome for each symptom, and one for responses without a symptom.
        for outcome in 0..=Symptom::ALL.len() {
            let counts = sums
                .iter()
                .map(|(value, sum)| (Reverse(sum.0[outcome]), value));
            let mut ranked: Vec<_> = counts.filter(|(Reverse(count), _)| *count > 0).collect();
            ranked.sort_unstable();
            busiest.extend(ranked.into_iter().take(top).map(|(_, value)| value.clone()));
        }

        busiest.sort_unstable();
        busiest.dedup();
        busiest
    }

    /// Adds up all clients, except the busiest addresses and consumers. Likewise for revisions.
    pub(super) fn keep_busiest(&mut self, addresses_max: usize, consumers_max: usize) {
        // Rankings are expensive, so each is skipped if all values fit.
        if self.count_runs(|key| key.address) > addresses_max {
            let addresses = self.busiest(addresses_max, |key| key.address);
            for (key, _) in &mut self.rows {
                key.address
                    .take_if(|address| addresses.binary_search(address).is_err());
            }
        }

        if self.count_runs(|key| key.revision) > REVISIONS_MAX {
            let revisions = self.busiest(REVISIONS_MAX, |key| Some(key.revision));
            for (key, _) in &mut self.rows {
                if !revisions.contains(&key.revision) {
                    key.revision = NO_REVISION;
                }
            }
        }

        if self.rows.len() > consumers_max {
            let consumers = self.busiest(consumers_max, |key| key.consumer.clone());
            self.keep_consumers(&consumers.into_iter().collect());
        } else {
            self.compact();
        }
    }

    /// Counts the runs of adjacent rows with the same value. There are no more distinct values.
    fn count_runs<T: Eq>(&self, field: impl Fn(&Key) -> T) -> usize {
        self.rows
            .chunk_by(|(left, _), (right, _)| field(left) == field(right))
            .count()
    }

    /// Adds up all consumers except these.
    pub(super) fn keep_consumers(&mut self, kept: &HashSet<Arc<str>>) {
        for (key, _) in &mut self.rows {
            key.consumer.take_if(|name| !kept.contains(name));
        }
        self.compact();
    }

    /// Returns the consumers that a comparison with these responses may name.
    pub(super) fn notable_consumers(&self) -> HashSet<Arc<str>> {
        let mut consumers = HashSet::default();
        for part in [&self.last(NEWEST_SLICES), &self.last(RECENT_SLICES), self] {
            consumers.extend(part.most_refused());
            consumers.extend(part.busiest(CLIENTS_MAX, |key| key.consumer.clone()));
        }
        consumers
    }

    /// Returns the consumers that policies refuse most often. A ranking by all client errors could
    /// miss them, because busy consumers may get more 4xx from targets.
    pub(super) fn most_refused(&self) -> Vec<Arc<str>> {
        self.busiest(CLIENTS_MAX, |key| {
            let failure = key.failure.as_ref()?;
            if key.symptom == Some(Symptom::ClientErrors) && failure.policy.is_some() {
                key.consumer.clone()
            } else {
                None
            }
        })
    }

    /// Appends the responses of the slice that begins at `at_s`. If the clock was set back, later
    /// slices are removed.
    pub(super) fn push(&mut self, at_s: u64, slice: &Self) {
        let kept_rows = self.rows.partition_point(|(key, _)| key.at_s <= at_s);
        self.rows.truncate(kept_rows);

        // The older responses have no time from which a gap could be measured.
        let last_s = self
            .rows
            .last()
            .map(|(key, _)| key.at_s)
            .filter(|last_s| *last_s != OLDER_S);
        self.seconds += last_s.map_or(SLICE_S, |last_s| (at_s - last_s).min(GAP_MAX_S));
        self.rows.reserve_exact(slice.rows.len());
        self.rows.extend_from_slice(&slice.rows);
    }

    /// Removes the recent slices that begin in this time.
    pub(super) fn remove(&mut self, times_s: &Range<u64>) {
        let times_s = times_s.start.max(FIRST_SLICE_S)..times_s.end;
        self.seconds = self.seconds.saturating_sub(self.during_s(&times_s).seconds);
        self.rows.retain(|(key, _)| !times_s.contains(&key.at_s));
    }

    /// Returns the end for [`Self::age`], once a batch of slices is no longer recent.
    pub(super) fn find_aged(&self) -> Option<u64> {
        let older_rows = self.rows.partition_point(|(key, _)| key.at_s == OLDER_S);
        let slices =
            self.rows[older_rows..].chunk_by(|(left, _), (right, _)| left.at_s == right.at_s);
        let has_full_batch = slices.count() >= RECENT_SLICES + AGING_BATCH_SLICES;
        has_full_batch.then(|| self.start_of_last(RECENT_SLICES))
    }

    /// Adds the slices before `end_s` to the older responses, except the slices that begin at
    /// `kept_s`.
    pub(super) fn age(&mut self, end_s: u64, kept_s: &[u64]) {
        let aged = self.rows.extract_if(.., |(key, _)| {
            key.at_s < end_s && !kept_s.contains(&key.at_s)
        });
        let mut older = Self {
            rows: aged.collect(),
            seconds: 0,
        };
        for (key, _) in &mut older.rows {
            key.at_s = OLDER_S;
            key.revision = NO_REVISION;
        }
        older.keep_busiest(OLDER_ADDRESSES_MAX, CONSUMERS_MAX);
        // The older responses go to the front, which keeps the rows sorted by time.
        self.rows.splice(..0, older.rows);
    }

    /// Halves the weight of the older responses, unless they are few.
    pub(super) fn fade(&mut self) {
        const REQUESTS_MIN: u64 = 200;
        let older = self.during_s(&(OLDER_S..FIRST_SLICE_S));
        if older.sum().requests() < REQUESTS_MIN {
            return;
        }

        // Their time is halved too, so that their rate stays the same.
        self.seconds -= older.seconds / 2;
        for (key, count) in &mut self.rows {
            if key.at_s == OLDER_S {
                *count /= 2;
            }
        }
        self.rows.retain(|(_, count)| *count > 0);
    }

    /// Sorts the rows, and joins those with the same key.
    fn compact(&mut self) {
        self.rows.sort_by(|(left, _), (right, _)| left.cmp(right));
        self.rows.dedup_by(|(key, count), (kept, sum)| {
            let is_same = key == kept;
            if is_same {
                *sum = sum.saturating_add(*count);
            }
            is_same
        });
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    fn table() -> impl Strategy<Value = Responses> {
        let row = (0..20_u64, 0..3_u64, 1..1_000_u32).prop_map(|(at_s, revision, count)| {
            let key = Key {
                at_s,
                revision,
                ..Key::default()
            };
            (key, count)
        });
        (vec(row, 0..8), 0..100_u64).prop_map(|(rows, seconds)| Responses { rows, seconds })
    }

    proptest! {
        #[test]
        fn merged_tables_have_the_sums_of_the_counts_and_rates(tables in vec(table(), 0..30)) {
            let mut counts = BTreeMap::<Key, u32>::new();
            let mut requests = 0.0;
            let mut seconds = 0.0_f64;
            for table in &tables {
                let mut added = 0.0;
                for (key, count) in &table.rows {
                    *counts.entry(key.clone()).or_default() += count;
                    added += f64::from(*count);
                }
                let rate = requests / seconds.max(1.0) + added / table.seconds.max(1) as f64;
                requests += added;
                seconds = if rate > 0.0 { (requests / rate).round() } else { 0.0 };
            }

            let mut merged = Responses::default();
            merged.merge_all(&tables);
            prop_assert_eq!(merged.rows, Vec::from_iter(counts));
            prop_assert_eq!(merged.seconds as f64, seconds);
        }

        #[test]
        fn skipped_rankings_change_nothing(
            rows in vec((0..4_u8, 0..4_u8, 1..6_u64, any::<bool>(), 1..9_u32), 0..8),
            kept in 1..4_usize,
        ) {
            let mut responses = Responses::default();
            for (address, consumer, revision, is_error, count) in rows {
                let key = Key {
                    address: Some(IpAddr::from([192, 0, 2, address])),
                    consumer: Some(Arc::from(consumer.to_string())),
                    symptom: is_error.then_some(Symptom::Errors),
                    revision,
                    ..Key::default()
                };
                responses.rows.push((key, count));
            }

            let addresses = responses.busiest(kept, |key| key.address);
            let consumers = responses.busiest(kept, |key| key.consumer.clone());
            let revisions = responses.busiest(REVISIONS_MAX, |key| Some(key.revision));
            let mut expected = responses.clone();
            for (key, _) in &mut expected.rows {
                key.address.take_if(|address| !addresses.contains(address));
                key.consumer.take_if(|name| !consumers.contains(name));
                if !revisions.contains(&key.revision) {
                    key.revision = NO_REVISION;
                }
            }
            expected.compact();

            responses.keep_busiest(kept, kept);
            prop_assert_eq!(responses, expected);
        }
    }
}
