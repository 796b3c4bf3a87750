//! Adds a summary to counts.

use super::Summary;
use crate::{Counts, stats::Mergeable};

impl Counts {
    /// Adds the statistics of these routes, and nothing else.
    pub fn add_routes(&mut self, summary: &Summary, is_wanted: impl Fn(&str) -> bool) {
        let Some(routes) = &summary.routes else { return };
        let codes = routes.stats.code_ids(&mut self.codes);
        for (name, row) in routes.rows().filter(|(name, _)| is_wanted(name)) {
            let id = self.routes.id(name);
            row.add_to(self.routes.row(id), &codes);
        }
    }

    /// Adds the summary of another time or node.
    pub fn add(&mut self, summary: &Summary) {
        let codes = summary.totals.stats.code_ids(&mut self.codes);
        summary.totals.add_to(&mut self.totals, &codes);
        self.add_routes(summary, |_| true);
        summary.sampled.iter().for_each(|part| part.add_to(&mut self.sampled));
        if let Some(callers) = &summary.callers {
            let routes: Vec<u32> = callers.routes.iter().map(|name| self.routes.id(name)).collect();
            let consumers: Vec<u32> = callers.consumers.iter().map(|name| self.consumers.id(name)).collect();
            for (route, consumer, caller) in callers.rows(summary.to_s) {
                if let (Some(route), Some(consumer)) = (routes.get(route), consumers.get(consumer)) {
                    self.add_caller(*route, *consumer, &caller);
                }
            }
        }
        if let Some(targets) = &summary.targets {
            for (name, target) in targets.rows() {
                let id = self.targets.id(name);
                self.targets.row(id).merge(&target);
            }
        }
    }
}
