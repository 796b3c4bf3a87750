//! The responses of each route on one node.
//!
//! Responses are counted in *slices* of [`SLICE_S`] seconds. The current slice is *open*. When it
//! ends, it is appended to the route's *series*, and to the running measurements of the route.
//! Times with the suffix `_s` are seconds since the Unix epoch.

use std::{
    cmp::Reverse, collections::BTreeMap, net::IpAddr, ops::Range, sync::Arc, time::Duration,
};

use ahash::HashMap;
use base::clock::{self, Timestamp};

use super::{
    Failure, Measurement, Responses, SLICE_S, Symptom,
    proxies::UnlistedProxies,
    regression::{is_suspect, is_suspect_from},
    regulars::{Regulars, route_set},
    responses::{CONSUMERS_MAX, Key, slice_start_s, whole_seconds},
    stored,
};
use crate::{
    Batch, Counts, Fault, Histogram, NONE, Record, Summary, Variant, histogram,
    names::{NONE_ID, NameList},
};

/// The maximum number of routes. A route with one client takes 2 KiB.
const ROUTES_MAX: usize = 10_000;
/// A route without requests is forgotten after this many seconds.
const IDLE_MAX_S: u64 = 7 * 86_400;
/// A deleted route is forgotten this many seconds after its last request. Until then, a revert gets
/// its baseline back.
const DELETED_IDLE_MAX_S: u64 = 900;
/// The interval in seconds at which older responses lose half of their weight.
const HALF_LIFE_S: u64 = 300;
/// The number of addresses of each outcome that a slice keeps.
const SLICE_ADDRESSES_MAX: usize = 2;
/// The number of successes from which a route's usual latency is known.
const LATENCY_SAMPLES_MIN: u64 = 20;
/// The maximum lead that the busiest address keeps when the usual latency is updated.
const LEAD_MAX: u32 = 100;
/// How often the usual latency is updated, in seconds.
const LEARNING_INTERVAL_S: u64 = 120;
/// A success is only slow if it takes at least this much longer than the usual p95.
const SLOW_MARGIN_US: f64 = 50_000.0;
/// From this number of running threads for each core, a machine is busy. Its requests then take
/// twice as long, and queues can delay them without bound.
const BUSY_THREADS_PER_CORE: f64 = 2.0;
/// The time in which the queues of a busy machine drain, in seconds.
const DRAIN_S: u64 = 5;
/// The number of recent slices by which suspect routes are ranked.
const RANKING_SLICES: usize = 20;
/// The number of recent slices that become the baseline when a route's traffic is accepted.
const ACCEPTED_SLICES: usize = 4;
/// For how many seconds slices are dropped after a change was undone: the open slice and the next.
const UNDO_SETTLING_S: u64 = 2 * SLICE_S;
/// A route can be a suspect for this many seconds after the start of its last slice with a symptom.
const SUSPECT_FOR_S: u64 = 3 * SLICE_S;
/// An incident counts as ended this many seconds after the end of its excluded time.
const INCIDENT_SETTLING_S: u64 = 3 * SLICE_S;

/// The owner of measurements. A route can have one measurement for each.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Watcher {
    /// The guard of a change.
    Guard,
    /// The route's canary.
    Canary,
}

/// The recent and the usual responses of each route. A quiet route keeps its last minutes with
/// requests.
#[derive(Debug, Default)]
pub struct History {
    routes: HashMap<Arc<str>, RouteHistory>,
    /// The measurements of each [`Watcher`], by route.
    measurements: [HashMap<String, Measurement>; 2],
    /// The start of the unfinished slice, in seconds since the Unix epoch.
    open_s: u64,
    regulars: Regulars,
    /// While a guard measures: the state before its change.
    before_change: Option<BeforeChange>,
    /// The newest revision that a request has had.
    revision: u64,
    /// The time until which the machine counts as busy, in seconds since the Unix epoch.
    busy_until_s: u64,
}

#[derive(Debug)]
struct BeforeChange {
    /// A client that the change locks out must stay a regular.
    regulars: Regulars,
    /// Requests of this revision may still end after the change.
    revision: u64,
}

#[derive(Debug, Default)]
struct RouteHistory {
    series: Responses,
    /// The responses that are not yet in `series`.
    open: HashMap<Key, u32>,
    /// The start of the last slice with requests.
    last_s: u64,
    /// The start of the last slice with a symptom.
    last_bad_s: u64,
    /// The time of an incident, which must not become the baseline.
    excluded_s: Range<u64>,
    /// Slices that begin before this time still have responses of a change that was undone.
    undone_s: u64,
    latency: UsualLatency,
    proxies: UnlistedProxies,
}

/// Learns from which duration a success is slow.
#[derive(Debug, Default)]
struct UsualLatency {
    /// The first histogram bucket that is slow.
    slow_from: Option<usize>,
    /// The durations since `learned_at_s`.
    durations: Histogram,
    /// The part of `durations` that is not from the busiest address.
    minority_durations: Histogram,
    /// The busiest address, by Boyer and Moore's majority vote.
    busiest: Option<IpAddr>,
    /// The lead of that address in the vote.
    lead: u32,
    /// When `slow_from` was last updated.
    learned_at_s: u64,
    /// True if the route forwards requests. Then cache hits say nothing about its targets.
    has_upstream: bool,
}

impl History {
    /// Takes these stored statistics as the baseline of the routes that have none. As for running
    /// nodes, only the time with requests counts for a route's rate.
    pub fn restore(&mut self, summaries: &[Summary], now: Timestamp) {
        let mut baselines = BTreeMap::<String, Responses>::new();
        let mut total = Counts::default();
        for summary in summaries {
            let mut counts = Counts::default();
            counts.add(summary);
            total.add(summary);
            let seconds = summary.to_s.saturating_sub(summary.from_s);
            for (name, responses) in stored::responses(&counts, seconds, None) {
                baselines
                    .entry(name.to_owned())
                    .or_default()
                    .extend(responses);
            }
        }

        for (name, series) in baselines.into_iter().take(ROUTES_MAX) {
            let durations = total.route(&name).map(|stats| &stats.durations);
            let latency = UsualLatency {
                slow_from: durations
                    .filter(|durations| durations.count() >= LATENCY_SAMPLES_MIN)
                    .and_then(slow_bucket),
                ..UsualLatency::default()
            };
            self.routes.entry(name.into()).or_insert(RouteHistory {
                series,
                last_s: now.as_secs(),
                latency,
                ..RouteHistory::default()
            });
        }
    }

    /// Records how many threads of the machine want to run for each of its cores. Call this every
    /// second.
    pub fn record_load(&mut self, now: Timestamp, threads_per_core: f64) {
        if threads_per_core >= BUSY_THREADS_PER_CORE {
            self.busy_until_s = now.as_secs() + DRAIN_S;
        }
    }

    /// Adds the requests that have ended at about `now`. Call this also without any, so that
    /// slices end.
    pub fn add(&mut self, now: Timestamp, batch: Option<&Batch>) {
        let now_s = now.as_secs();
        if now_s / SLICE_S != self.open_s / SLICE_S {
            self.flush();
            self.open_s = slice_start_s(now);
            self.evict_idle_routes(now_s);
        }

        let Some(batch) = batch else { return };
        let is_busy = now_s <= self.busy_until_s;
        for record in batch.requests() {
            if record.is_switched_off {
                continue;
            }
            let Some(name) = batch.names.routes.get(record.route) else {
                continue;
            };
            let is_full = self.routes.len() >= ROUTES_MAX;
            let route = match self.routes.get_mut(name) {
                Some(route) => route,
                None if is_full => continue,
                None => self.routes.entry(name.clone()).or_default(),
            };

            let mut key = route.classify(self.open_s, record, batch, is_busy);
            if let Some(address) = record.address {
                let regulars = self
                    .before_change
                    .as_ref()
                    .map_or(&self.regulars, |before| &before.regulars);
                key.is_regular = regulars.routes_of(address) != 0;
                self.regulars.count(address, name, key.symptom);
                let client = record.reported_client;
                route.proxies.add(address, client, key.symptom, now);
            }
            self.revision = self.revision.max(record.revision);
            *route.open.entry(key).or_default() += 1;
        }
    }

    fn evict_idle_routes(&mut self, now_s: u64) {
        // A full table forgets idle routes much sooner, to make room for new ones.
        let idle_max_s = if self.routes.len() < ROUTES_MAX {
            IDLE_MAX_S
        } else {
            HALF_LIFE_S
        };
        self.routes
            .retain(|_, route| route.last_s + idle_max_s >= now_s);
    }

    /// Forgets the routes that no longer exist, and that have had no request for some time.
    pub fn forget_deleted_routes(&mut self, now: Timestamp, exists: impl Fn(&str) -> bool) {
        self.routes.retain(|name, route| {
            // `last_s` does not include the open slice.
            let is_recent =
                !route.open.is_empty() || route.last_s + DELETED_IDLE_MAX_S >= now.as_secs();
            is_recent || &**name == NONE || exists(name)
        });
    }

    /// Appends the responses of the open slice to each route's series and measurements.
    pub fn flush(&mut self) {
        let guarded_routes = self.measurements[Watcher::Guard as usize].len();
        for (name, route) in &mut self.routes {
            if route.open.is_empty() {
                continue;
            }

            let mut slice = Responses {
                rows: std::mem::take(&mut route.open).into_iter().collect(),
                seconds: 0,
            };
            if let Some(before) = &self.before_change
                && let Some(measurement) =
                    self.measurements[Watcher::Guard as usize].get_mut(&**name)
            {
                measurement.add_visits(&slice, before.revision, guarded_routes);
            }
            slice.keep_busiest(SLICE_ADDRESSES_MAX, CONSUMERS_MAX);

            // The upper bound matters only if the clock was set back.
            let has_undone_responses =
                self.open_s < route.undone_s && route.undone_s <= self.open_s + UNDO_SETTLING_S;
            if !has_undone_responses {
                route.push(self.open_s, &slice);
            }
            for measurements in &mut self.measurements {
                if let Some(measurement) = measurements.get_mut(&**name) {
                    measurement.push(self.open_s, &slice);
                }
            }
        }
    }

    /// Returns the routes with requests since `from`. [`NONE`] stands for requests without a
    /// route.
    pub fn routes(&self, from: Timestamp) -> impl Iterator<Item = &str> {
        self.routes
            .iter()
            .filter(move |(_, route)| route.last_s >= from.as_secs())
            .map(|(name, _)| &**name)
    }

    /// Returns the routes that may just have become worse, by the traffic of this node alone. Those
    /// with most errors come first, and then the busiest.
    pub fn suspects(&self, now: Timestamp) -> impl Iterator<Item = &str> {
        let mut suspects = Vec::new();
        for (name, route) in &self.routes {
            let has_recent_symptom = route.last_bad_s + SUSPECT_FOR_S > now.as_secs();
            if has_recent_symptom && (&**name == NONE || is_suspect(&route.series)) {
                let recent = route.series.last(RANKING_SLICES).sum();
                let rank = Reverse((recent.bad(Symptom::Errors), recent.requests()));
                suspects.push((rank, &**name));
            }
        }
        suspects.sort_unstable();
        suspects.into_iter().map(|(_, name)| name)
    }

    /// True if a route may be worse since a change, by the traffic of this node alone.
    pub fn is_suspect_since(&self, route: &str, changed_at: Timestamp) -> bool {
        let start_s = slice_start_s(changed_at);
        self.routes.get(route).is_some_and(|route| {
            route.last_bad_s >= start_s && is_suspect_from(&route.series, start_s)
        })
    }

    /// Returns the responses of a route, with only the consumers that a comparison may name.
    #[must_use]
    pub fn series(&self, route: &str) -> Option<Responses> {
        let mut series = self.routes.get(route)?.series.clone();
        series.keep_consumers(&series.notable_consumers());
        Some(series)
    }

    /// Returns an untrusted peer of a route that has acted like a proxy in the last minutes.
    #[must_use]
    pub fn unlisted_proxy(&self, route: &str, now: Timestamp) -> Option<IpAddr> {
        self.routes.get(route)?.proxies.find(now)
    }

    /// Keeps the slices of an incident out of the route's baseline. Replaces the earlier time.
    pub fn exclude(&mut self, route: &str, times: Range<Timestamp>) {
        if let Some(route) = self.routes.get_mut(route) {
            route.excluded_s = whole_seconds(&times);
        }
    }

    /// Makes the present traffic of a route its baseline.
    pub fn accept(&mut self, route: &str) {
        self.flush();
        if let Some(route) = self.routes.get_mut(route) {
            let mut series = route.series.last(ACCEPTED_SLICES);
            // All these slices become older responses, with which later slices are compared.
            series.age(u64::MAX, &[]);
            *route = RouteHistory {
                series,
                last_s: route.last_s,
                ..RouteHistory::default()
            };
        }
    }

    /// Begins a measurement for each of these routes, in place of an earlier measurement.
    pub fn begin_measurements<'r>(
        &mut self,
        watcher: Watcher,
        routes: impl Iterator<Item = &'r str>,
    ) {
        self.flush();
        if watcher == Watcher::Guard {
            self.before_change = Some(BeforeChange {
                regulars: self.regulars.clone(),
                revision: self.revision,
            });
        }

        for name in routes {
            let mut before = Responses::default();
            if let Some(RouteHistory {
                series, excluded_s, ..
            }) = self.routes.get(name)
            {
                before.clone_from(series);
                // Leave out an incident that has ended. In the baseline, it would hide the harm of
                // the change.
                if excluded_s.end + INCIDENT_SETTLING_S < self.open_s {
                    before.remove(excluded_s);
                }
            }

            let measurement = Measurement {
                before,
                from_s: self.open_s + SLICE_S,
                ..Measurement::default()
            };
            self.measurements[watcher as usize].insert(name.to_owned(), measurement);
        }
    }

    /// Ends the measurements of these routes. If their change is undone, its responses are
    /// forgotten, because in the baseline they would hide the harm of the next attempt.
    pub fn end_measurements<'r>(
        &mut self,
        watcher: Watcher,
        routes: impl Iterator<Item = &'r str>,
        is_undone: bool,
    ) {
        self.flush();
        if watcher == Watcher::Guard
            && let Some(before) = self.before_change.take()
            && is_undone
        {
            self.regulars = before.regulars;
        }

        for name in routes {
            let measurement = self.measurements[watcher as usize].remove(name);
            if is_undone
                && let Some(measurement) = measurement
                && let Some(route) = self.routes.get_mut(name)
            {
                // The change began during the slice before the first whole one.
                let changed_s = measurement.from_s - SLICE_S;
                route.series.remove(&(changed_s..u64::MAX));
                route.undone_s = self.open_s + UNDO_SETTLING_S;
            }
        }
    }

    /// Returns the sum of the measurements of these routes, with only the consumers that a
    /// comparison may name.
    pub fn measurement<'r>(
        &self,
        watcher: Watcher,
        routes: impl Iterator<Item = &'r str>,
    ) -> Measurement {
        let measurements = &self.measurements[watcher as usize];
        let mut parts = Vec::new();
        let mut measured = 0;
        for (name, measurement) in routes.filter_map(|name| measurements.get_key_value(name)) {
            parts.push(measurement);
            measured |= route_set(name);
        }
        let mut sum = Measurement::default();
        sum.merge_all(&parts);

        // A regular of other routes may never have had access to these.
        if let Some(before) = &self.before_change {
            sum.visits
                .narrow_regulars(|address| before.regulars.routes_of(address) & measured != 0);
        }

        let mut consumers = sum.after.notable_consumers();
        consumers.extend(sum.before.notable_consumers());
        sum.before.keep_consumers(&consumers);
        sum.after.keep_consumers(&consumers);
        sum
    }
}

impl RouteHistory {
    /// Returns the key of a response in the slice that begins at `at_s`, and learns its latency.
    fn classify(&mut self, at_s: u64, record: &Record, batch: &Batch, is_busy: bool) -> Key {
        let symptom = match record.status {
            _ if record.is_error() => Some(Symptom::Errors),
            _ if record.is_client_error() => Some(Symptom::ClientErrors),
            status if record.is_preflight || is_redirect(status.into()) => Some(Symptom::Redirects),
            _ => {
                self.latency.count(record);
                self.latency
                    .is_slow(record.duration)
                    .then_some(Symptom::Slow)
            }
        };

        let resolve_name = |names: &NameList, id| match id {
            NONE_ID => None,
            id => names.get(id).cloned(),
        };
        let failure = symptom.map(|symptom| Failure {
            // A status below 300 does not explain the symptom.
            status: Some(record.status).filter(|status| *status >= 300),
            reason: resolve_name(&batch.names.codes, record.code_id()),
            policy: resolve_name(&batch.names.keys, record.policy),
            upstream: resolve_name(&batch.names.keys, record.upstream),
            is_unreachable: record.fault == Some(Fault::Unreachable),
            is_machine_busy: symptom == Symptom::Slow && is_busy,
        });
        let address = record.address;
        let consumer = resolve_name(&batch.names.consumers, record.consumer);
        let Record { side, revision, .. } = *record;
        Key {
            at_s,
            address,
            consumer,
            is_regular: false,
            side,
            symptom,
            failure: failure.map(Arc::new),
            revision,
        }
    }

    /// Appends the finished slice that begins at `at_s`, and ages the older slices.
    fn push(&mut self, at_s: u64, slice: &Responses) {
        let is_new_half_life = at_s / HALF_LIFE_S != self.last_s / HALF_LIFE_S;
        // The baseline does not fade during an incident, or shortly after it.
        if is_new_half_life && at_s > self.excluded_s.end + HALF_LIFE_S {
            self.series.fade();
        }

        self.series.push(at_s, slice);
        if let Some(end_s) = self.series.find_aged() {
            // Drop the slices of an incident before they age into the baseline.
            let incident_s = self.excluded_s.start..self.excluded_s.end.min(end_s);
            self.series.remove(&incident_s);
            self.series.age(end_s, &[]);
        }

        self.last_s = at_s;
        if slice.failures().next().is_some() {
            self.last_bad_s = at_s;
        }
        self.latency.learn(at_s, self.excluded_s.end);
    }
}

/// True for a 3xx status, except 304: the client already has the response, so that is a success.
pub(super) fn is_redirect(status: u32) -> bool {
    (300..400).contains(&status) && status != 304
}

/// Returns the first histogram bucket that is [slow](Symptom::Slow), compared with these durations.
pub(super) fn slow_bucket(usual: &Histogram) -> Option<usize> {
    let p95_us = usual.percentile(95)?;
    let slow_us = (2.0 * p95_us).max(p95_us + SLOW_MARGIN_US);
    (0..histogram::BUCKETS).find(|bucket| histogram::bucket_midpoint(*bucket) > slow_us)
}

impl UsualLatency {
    /// Counts the duration of a success. A slow canary must not raise its own limit.
    fn count(&mut self, record: &Record) {
        let is_forwarded = record.upstream != NONE_ID;
        self.has_upstream |= is_forwarded;
        let has_bypassed_upstream = self.has_upstream && !is_forwarded;
        if has_bypassed_upstream || record.side == Variant::Canary {
            return;
        }

        let bucket = histogram::bucket(clock::micros(record.duration));
        self.durations.add(bucket, 1);
        if self.busiest == record.address || self.lead == 0 {
            self.busiest = record.address;
            self.lead = self.lead.saturating_add(1);
        } else {
            self.minority_durations.add(bucket, 1);
            self.lead -= 1;
        }
    }

    fn is_slow(&self, duration: Duration) -> bool {
        self.slow_from
            .is_some_and(|slow_from| histogram::bucket(clock::micros(duration)) >= slow_from)
    }

    /// Updates the threshold for slow requests, if that is due. The threshold rises by at most one
    /// bucket (9 %) at a time, so that a creeping latency is still detected. It stays unchanged if
    /// an incident, which lasted until `incident_s`, overlaps the measured time.
    fn learn(&mut self, at_s: u64, incident_s: u64) {
        let is_due = self.slow_from.is_none() || at_s >= self.learned_at_s + LEARNING_INTERVAL_S;
        if !is_due || self.durations.count() < LATENCY_SAMPLES_MIN {
            return;
        }

        // One client must not lower the limit with many fast requests.
        let durations = std::mem::take(&mut self.durations);
        let minority_durations = std::mem::take(&mut self.minority_durations);
        let measured = slow_bucket(&durations).max(slow_bucket(&minority_durations));

        self.lead = self.lead.min(LEAD_MAX);
        self.slow_from = match self.slow_from {
            Some(old) if incident_s > self.learned_at_s => Some(old),
            Some(old) => measured.map(|new| new.min(old + 1)),
            None => measured,
        };
        self.learned_at_s = at_s;
    }
}

#[cfg(test)]
impl History {
    /// Adds many equal responses to the unfinished slice, for simulations.
    pub(super) fn add_row(&mut self, route: &str, key: Key, count: u32) {
        let open = &mut self.routes.entry(route.into()).or_default().open;
        *open
            .entry(Key {
                at_s: self.open_s,
                ..key
            })
            .or_default() += count;
    }
}
