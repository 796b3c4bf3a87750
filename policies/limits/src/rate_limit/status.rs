//! Reads the usage of a quota for its caller.

use model::Name;
use policy::{Exchange, remaining_chain::QuotaStatus};

use super::RateLimit;
use crate::partition::{Partition, Property};

impl RateLimit {
    /// See [`policy::Policy::quotas`]. Clients don't see a policy with `shadow`.
    pub(super) fn quotas(&self, exchange: &Exchange<'_>, route: &Name) -> Vec<QuotaStatus> {
        if self.is_shadow || !self.counts_only_caller(exchange) {
            return Vec::new();
        }
        let group = self.group.as_ref();
        let Ok(partition) =
            Partition::on_route(&self.counts_name, group, &self.by, exchange, route)
        else {
            return Vec::new();
        };

        let now = crate::decision_time(exchange);
        let mut quotas = Vec::new();
        for limit in &self.limits {
            let request = limit.request(&partition, 0, now);
            let Some(period) = request.rule.period() else {
                continue;
            };
            quotas.push(QuotaStatus {
                name: limit.label.clone(),
                route: self.by.contains(&Property::Route).then(|| route.clone()),
                unit: limit.unit(),
                used: exchange.rates.limiter().used(request, now),
                limit: limit.quota(),
                ends_at: period.ends_at(),
            });
        }
        quotas
    }

    /// True if the caller alone selects the counter, and no other consumer shares it.
    fn counts_only_caller(&self, exchange: &Exchange<'_>) -> bool {
        let Some(caller) = &exchange.caller else {
            return false;
        };

        let mut is_own = false;
        for property in &self.by {
            match property {
                Property::Consumer if caller.consumer.is_some() => is_own = true,
                Property::Key if caller.key.is_some() => is_own = true,
                Property::Group | Property::Route => {}
                _ => return false,
            }
        }
        is_own
    }
}
