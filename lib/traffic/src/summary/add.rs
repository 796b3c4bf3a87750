//! Adds a summary to counts, in full or only for some routes or consumers.

use base::clock::Timestamp;

use super::{Parts, Summary, columns::Callers};
use crate::{BillQuery, Counts, stats::Mergeable};

impl Summary {
    /// Returns these parts of the summary as if only the wanted routes had had requests. Samples
    /// have no route, so they are left out.
    ///
    /// The totals are added up again, so `self` needs the parts `routes` and `targets`.
    #[must_use]
    pub fn select_routes(&self, parts: Parts, is_wanted: impl Fn(&str) -> bool) -> Self {
        let mut counts = Counts::default();
        counts.add_rows(self, is_wanted, |_| true);

        for (_, stats) in counts.routes.iter() {
            counts.totals.stats.merge(stats);
        }
        for (_, target) in counts.targets.iter(&counts.keys) {
            counts.totals.response_times.merge(&target.times);
        }
        for (revision, at_s) in self.totals.revisions.iter().zip(&self.totals.installed_s) {
            counts.totals.install(*revision, *at_s);
        }
        counts.summary(Timestamp::range_from_secs(self.from_s..self.to_s), parts)
    }
}

impl Counts {
    /// Adds the statistics of these routes and of their upstreams, and nothing else.
    pub fn add_routes(&mut self, summary: &Summary, is_wanted: impl Fn(&str) -> bool) {
        let Some(routes) = &summary.routes else {
            return;
        };
        let codes = routes.stats.code_ids(&mut self.codes);
        for (name, row) in routes.rows().filter(|(name, _)| is_wanted(name)) {
            let id = self.routes.intern(name);
            row.add_to(self.routes.row(id), &codes);
        }
        let upstreams = &routes.upstreams;
        upstreams.add_to::<2>(&mut self.upstreams, &mut self.keys, |[route, _]| {
            is_wanted(route)
        });
    }

    /// Adds the summary of another time or node.
    pub fn add(&mut self, summary: &Summary) {
        self.add_for_consumers(summary, |_| true);
    }

    /// Like [`Self::add`], but the tables of consumers and of failures get only the rows of these
    /// consumers. That saves most of the work for a query about a few of them.
    pub fn add_for_consumers(&mut self, summary: &Summary, is_wanted: impl Fn(&str) -> bool) {
        let codes = summary.totals.stats.code_ids(&mut self.codes);
        summary.totals.add_to(&mut self.totals, &codes);
        self.add_rows(summary, |_| true, is_wanted);
        if let Some(sampled) = &summary.sampled {
            sampled.add_to(&mut self.sampled);
        }
    }

    /// Adds all rows that belong to these routes, except the callers and failures of other
    /// consumers.
    fn add_rows(
        &mut self,
        summary: &Summary,
        is_wanted: impl Fn(&str) -> bool,
        is_wanted_consumer: impl Fn(&str) -> bool,
    ) {
        self.add_routes(summary, &is_wanted);
        self.bill.add(summary, &BillQuery::ALL, &is_wanted);

        if let Some(callers) = &summary.callers {
            let end_s = summary.gap_from_s.unwrap_or(summary.to_s);
            self.add_callers(callers, end_s, &is_wanted, is_wanted_consumer);
        }

        if let Some(targets) = &summary.targets {
            targets.add_to::<3>(&mut self.targets, &mut self.keys, |[route, _, _]| {
                is_wanted(route)
            });
        }
    }

    /// Adds the callers and failures of the wanted routes and consumers, from a summary whose
    /// counts end at `end_s`.
    pub(super) fn add_callers(
        &mut self,
        callers: &Callers,
        end_s: u64,
        is_wanted: impl Fn(&str) -> bool,
        is_wanted_consumer: impl Fn(&str) -> bool,
    ) {
        let routes: Vec<Option<u32>> = callers
            .routes
            .iter()
            .map(|name| is_wanted(name).then(|| self.routes.intern(name)))
            .collect();
        let consumers: Vec<Option<u32>> = callers
            .consumers
            .iter()
            .map(|name| is_wanted_consumer(name).then(|| self.consumers.intern(name)))
            .collect();
        for (route, consumer, caller) in callers.rows(end_s) {
            if let Some(Some(route)) = routes.get(route)
                && let Some(Some(consumer)) = consumers.get(consumer)
            {
                self.add_caller(*route, *consumer, &caller);
            }
        }
        callers.failures.add_to::<4>(
            &mut self.failures,
            &mut self.keys,
            |[route, _, _, consumer]| is_wanted(route) && is_wanted_consumer(consumer),
        );
    }
}
