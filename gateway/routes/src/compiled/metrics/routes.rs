//! Metrics of each route. Their number is limited: of 100,000 routes, the first [`ROUTES_MAX`] with
//! traffic get their own metrics, and all others share one set.
//!
//! Each worker has a table of counters, and each route knows its index in the tables. So counting
//! needs no look-up, no lock and no memory that another worker writes.

use std::sync::{
    OnceLock,
    atomic::{AtomicU32, Ordering::Relaxed},
};

use gateway_core::observe::metrics::{
    OTHERS,
    responses::{ResponseCounts, Responses},
};
use model::Name;
use parking_lot::Mutex;

use super::Family;
use crate::compiled::{CompiledConfig, CompiledRoute};

/// The maximum number of routes with their own metrics.
const ROUTES_MAX: u32 = 1_000;
/// The index for all other routes.
const OTHERS_INDEX: u32 = ROUTES_MAX;

/// The index of a route in the tables of counters. It is assigned at the first request.
#[derive(Debug)]
pub struct CounterIndex(AtomicU32);

impl CounterIndex {
    const NONE: u32 = u32::MAX;

    fn get(&self) -> Option<u32> {
        Some(self.0.load(Relaxed)).filter(|index| *index != Self::NONE)
    }
}

impl Default for CounterIndex {
    fn default() -> Self {
        Self(AtomicU32::new(Self::NONE))
    }
}

impl Clone for CounterIndex {
    fn clone(&self) -> Self {
        Self(AtomicU32::new(self.0.load(Relaxed)))
    }
}

/// The tables of counters.
#[derive(Debug)]
pub struct RouteCounts {
    by_worker: Box<[OnceLock<Box<[ResponseCounts]>>]>,
    indexes: Mutex<Indexes>,
}

#[derive(Debug, Default)]
struct Indexes {
    /// The route at each index, and the counter values when the index was assigned. A reused index
    /// is not reset, so this baseline is subtracted from its counters.
    assigned: Vec<(Name, Responses)>,
    /// The last version of the routes at which all indexes were in use. Searching again is useless
    /// until the version changes.
    full_at: Option<u64>,
}

/// True if the compiled config has a route with this name and index.
fn is_current(compiled: &CompiledConfig, name: &Name, index: usize) -> bool {
    let route_index = compiled
        .routes
        .get(name)
        .and_then(|route| route.counter_index.get());
    route_index.is_some_and(|route_index| route_index as usize == index)
}

impl RouteCounts {
    /// Creates the counters for this many worker threads.
    pub fn new(workers: usize) -> Self {
        Self {
            by_worker: (0..workers.max(1)).map(|_| OnceLock::new()).collect(),
            indexes: Mutex::default(),
        }
    }

    /// Returns the counters of this route for this worker.
    pub fn for_worker(
        &self,
        compiled: &CompiledConfig,
        route: &CompiledRoute,
        worker: usize,
    ) -> &ResponseCounts {
        let index = route
            .counter_index
            .get()
            .unwrap_or_else(|| self.assign_index(compiled, route));
        let table = self.by_worker[worker % self.by_worker.len()].get_or_init(|| {
            (0..=ROUTES_MAX)
                .map(|_| ResponseCounts::default())
                .collect()
        });
        &table[index as usize]
    }

    /// Assigns an index to the route, at its first request.
    fn assign_index(&self, compiled: &CompiledConfig, route: &CompiledRoute) -> u32 {
        let mut indexes = self.indexes.lock();
        // Another worker may have assigned the index while this one waited for the lock.
        if let Some(index) = route.counter_index.get() {
            return index;
        }

        let index = indexes.find_free(compiled);
        if index != OTHERS_INDEX {
            let assigned = (route.name.clone(), self.sum(index));
            match indexes.assigned.get_mut(index as usize) {
                Some(old) => *old = assigned,
                None => indexes.assigned.push(assigned),
            }
        }
        route.counter_index.0.store(index, Relaxed);
        index
    }

    fn sum(&self, index: u32) -> Responses {
        let mut sum = Responses::default();
        for table in self.by_worker.iter().filter_map(OnceLock::get) {
            sum.add(&table[index as usize]);
        }
        sum
    }
}

impl Indexes {
    /// Returns an index that no route of the compiled config uses, or [`OTHERS_INDEX`].
    fn find_free(&mut self, compiled: &CompiledConfig) -> u32 {
        let next = u32::try_from(self.assigned.len()).unwrap_or(OTHERS_INDEX);
        if next < ROUTES_MAX {
            return next;
        }
        if self.full_at == Some(compiled.routes_version) {
            return OTHERS_INDEX;
        }

        for (index, (name, _)) in (0_u32..).zip(&self.assigned) {
            if !is_current(compiled, name, index as usize) {
                return index;
            }
        }
        self.full_at = Some(compiled.routes_version);
        OTHERS_INDEX
    }
}

pub(super) fn collect(compiled: &CompiledConfig) -> Vec<Family> {
    let mut requests = Family::counter(
        "phalanx_route_requests_total",
        &["route", "class"],
        "Responses, by route and status class.",
    );
    let mut durations = Family::histogram(
        "phalanx_route_request_duration_seconds",
        &["route"],
        "Histogram of the time from the request head to the response head.",
    );

    let counts = &compiled.route_counts;
    let assigned = counts.indexes.lock().assigned.clone();
    for (index, (name, baseline)) in (0_u32..).zip(&assigned) {
        if is_current(compiled, name, index as usize) {
            let responses = counts.sum(index).since(baseline);
            requests.add_responses(&mut durations, name.as_str(), &responses);
        }
    }

    let others = counts.sum(OTHERS_INDEX);
    if others != Responses::default() {
        requests.add_responses(&mut durations, OTHERS, &others);
    }
    vec![requests, durations]
}

#[cfg(test)]
mod tests {
    use std::{sync::Arc, time::Duration};

    use arc_swap::ArcSwap;
    use gateway_core::observe::metrics::Registry;
    use http::StatusCode;
    use model::{Config, Kind, Revision, config::StoredObject};

    use super::*;

    fn name(number: u32) -> Name {
        Name::new(&format!("r{number}")).unwrap()
    }

    fn put(config: &mut Config, number: u32) {
        let doc = format!(
            r#"{{"match":[{{"path":{{"exact":"/{number}"}}}}],"respond":{{"status":200}}}}"#
        );
        let stored =
            StoredObject::new(Kind::Route, Revision(1), Revision(1), doc.as_bytes().into());
        config.insert(Kind::Route, name(number), stored);
    }

    #[test]
    fn routes_above_the_limit_share_counts_until_others_are_deleted() {
        let mut config = Config::default();
        for number in 0..ROUTES_MAX + 2 {
            put(&mut config, number);
        }

        let compiled = Arc::new(ArcSwap::from_pointee(
            CompiledConfig::empty().install(&config).unwrap(),
        ));
        let request = |number: u32| {
            let compiled = compiled.load();
            let route = &compiled.routes[&name(number)];
            compiled
                .route_counts
                .for_worker(&compiled, route, 1)
                .add(StatusCode::OK, Duration::ZERO);
        };
        for number in 0..ROUTES_MAX + 2 {
            request(number);
        }

        let registry = Registry::new();
        crate::compiled::metrics::register(&registry, &compiled).unwrap();
        let text = || {
            prometheus::TextEncoder::new()
                .encode_to_string(&registry.gather())
                .unwrap()
        };
        let before = text();
        assert!(before.contains("phalanx_route_requests_total{route=\"r999\",class=\"2xx\"} 1\n"));
        assert!(
            before.contains("phalanx_route_requests_total{route=\"(others)\",class=\"2xx\"} 2\n")
        );
        assert!(
            before.contains("phalanx_route_request_duration_seconds_count{route=\"(others)\"} 2\n")
        );
        assert!(!before.contains("r1000"));

        config.remove(Kind::Route, &name(7));
        put(&mut config, 5_000);
        compiled.store(Arc::new(compiled.load().install(&config).unwrap()));
        assert!(!text().contains("route=\"r7\""));
        request(5_000);
        assert!(text().contains("phalanx_route_requests_total{route=\"r5000\",class=\"2xx\"} 1\n"));
    }
}
