//! Adds a summary to counts.

use super::Summary;
use crate::Counts;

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
        routes
            .upstreams
            .add_to(&mut self.upstreams, &mut self.keys, is_wanted);
    }

    /// Adds the summary of another time or node.
    pub fn add(&mut self, summary: &Summary) {
        let codes = summary.totals.stats.code_ids(&mut self.codes);
        summary.totals.add_to(&mut self.totals, &codes);
        self.add_routes(summary, |_| true);
        if let Some(sampled) = &summary.sampled {
            sampled.add_to(&mut self.sampled);
        }

        if let Some(callers) = &summary.callers {
            let routes = self.routes.names.intern_all(callers.routes.iter());
            let consumers = self.consumers.intern_all(callers.consumers.iter());
            for (route, consumer, caller) in callers.rows(summary.to_s) {
                if let Some(route) = routes.get(route)
                    && let Some(consumer) = consumers.get(consumer)
                {
                    self.add_caller(*route, *consumer, &caller);
                }
            }
            callers
                .failures
                .add_to(&mut self.failures, &mut self.keys, |_| true);
        }

        if let Some(targets) = &summary.targets {
            targets.add_to(&mut self.targets, &mut self.keys, |_| true);
        }
    }
}
