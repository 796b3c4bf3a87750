//! Finds the keys of an admin's reset.

use std::{collections::BTreeSet, sync::Arc};

use limits::{KeyName, Rule, Timestamp, Usage};
use model::{Visibility, api::KeySelection, usage::QuotaUsage};
use serde::{Deserialize, Serialize};

use super::{KeyFilter, View, quotas::describe};
use crate::cluster::queries::PeerQuery;

/// The maximum number of keys in an answer.
const KEYS_MAX: usize = 10_000;
/// How long the reset of a rate limit matters at most, in seconds. A request counts for one
/// window. The second window is a margin for clocks that differ.
const COUNTED_S_MAX: u64 = 2 * Rule::WINDOW_MAX.as_secs();

/// Asks for the selected keys whose names a node knows. The Raft log has no names of rate limits,
/// and gets the names of quotas some seconds late.
#[derive(Serialize, Deserialize)]
pub(crate) struct FindKeys {
    pub(crate) selection: KeySelection,
    #[serde(rename = "scope", default, skip_serializing_if = "Visibility::is_all")]
    pub(crate) visibility: Visibility,
    /// Only the keys of these consumers. Version 0.4.0 answers for all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) consumers: Option<BTreeSet<String>>,
    /// True selects quotas, and false selects rate limits with long windows or debts.
    pub(crate) of_quotas: bool,
}

impl FindKeys {
    /// True if a key is of the requested type: a quota or a rate limit.
    fn selects_type(&self, usage: &Usage, now: Timestamp) -> bool {
        let rule = usage.rule;
        if self.of_quotas {
            rule.period().is_some_and(|period| period.ends_at() > now)
        } else if self.visibility.is_all() {
            rule.has_long_window() || usage.debt.is_some()
        } else {
            // A team sees no key without its name, so it needs the names of short windows too.
            rule.period().is_none()
        }
    }
}

impl PeerQuery for FindKeys {
    const NAME: &'static str = "find_limit_keys";
    type Answer = Vec<QuotaUsage>;
}

/// Answers [`FindKeys`].
pub(super) async fn respond(view: Arc<View>, query: FindKeys) -> Result<Vec<QuotaUsage>, String> {
    view.scan(move |view| view.find_keys(&query)).await
}

impl View {
    fn find_keys(&self, query: &FindKeys) -> Vec<QuotaUsage> {
        let now = Timestamp::now();
        let mut keys = Vec::new();
        let is_wanted = |rule: Rule| rule.period().is_some() == query.of_quotas;
        let filter = KeyFilter {
            visibility: &query.visibility,
            selection: &query.selection,
            consumers: query.consumers.as_ref(),
        };
        let visit = |usage: Usage, name: Option<&KeyName>| {
            if keys.len() >= KEYS_MAX || !query.selects_type(&usage, now) {
                return;
            }
            if let Some(name) = name
                && filter.matches(name)
            {
                keys.push(describe(usage.key, usage.rule, name));
            }
        };
        match filter.candidates(&self.limiter) {
            Some(candidates) => self.limiter.for_keys(candidates, now, is_wanted, visit),
            None => self.limiter.for_each_key(now, is_wanted, visit),
        }

        // A rate limit has no period, so this sets how long its reset must be remembered.
        if !query.of_quotas {
            let ends_at_s = Timestamp::now().as_secs() + COUNTED_S_MAX;
            for key in &mut keys {
                key.ends_at_s = ends_at_s;
            }
        }
        keys
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, collections::HashMap};

    use limits::{Key, LimitName, Period, PolicyId, Request, Scope, Timeframe};
    use model::Name;

    use super::*;
    use crate::cluster::counters::Counters;

    /// Charges a key of a limit of 10 with this cost.
    fn charge(view: &View, key: u64, policy: &str, timeframe: Timeframe, cost: u32) {
        let request = Request {
            key: Key::new(key).unwrap(),
            rule: Rule::new(10, timeframe, PolicyId::default()).unwrap(),
            cost: 1,
        };
        let now = Timestamp::now();
        let admission = view.limiter.acquire(request, now).admission.unwrap();
        view.limiter.settle(admission.receipt, cost, now);

        let limit = Arc::new(LimitName {
            policy: policy.to_owned(),
            limit: None,
        });
        let by = format!("consumer c{key}").into();
        view.limiter.set_name(request.key, KeyName { limit, by });
    }

    #[test]
    fn a_report_on_some_consumers_reads_only_their_keys() {
        let day = Timeframe::Window {
            length_ms: 86_400_000,
            scope: Scope::Cluster,
        };
        let view = Counters::for_tests(&gateway_proxy::Registry::new()).view();
        for key in 1..=20 {
            charge(&view, key, "api", day, 1);
        }
        // The index does not list this key for these consumers, but another node has selected it.
        let remote_names = HashMap::from([(Key::MIN, view.limiter.name(Key::MIN).unwrap())]);

        let two = BTreeSet::from(["c7".to_owned(), "c8".to_owned()]);
        for (consumer, consumers, expected) in [
            (Some("c7"), None, 2),
            (None, Some(&two), 3),
            (None, None, 20),
        ] {
            let selection = KeySelection {
                consumer: consumer.map(|text| Name::new(text).unwrap()),
                ..KeySelection::default()
            };
            let filter = KeyFilter {
                visibility: &Visibility::ALL,
                selection: &selection,
                consumers,
            };
            let reads = Cell::new(0_usize);
            let count_read = |_: Rule| {
                reads.set(reads.get() + 1);
                true
            };
            let found = view.most_used(100, count_read, filter, &remote_names);
            assert_eq!([found.keys, reads.get()], [expected; 2]);
        }
    }

    #[test]
    fn a_reset_finds_only_the_selected_keys_that_still_count() {
        let window = |length_ms| Timeframe::Window {
            length_ms,
            scope: Scope::Cluster,
        };
        let period = |ends_at_minute| {
            Timeframe::Period(Period {
                number: 1,
                ends_at_minute,
            })
        };
        let view = Counters::for_tests(&gateway_proxy::Registry::new()).view();
        charge(&view, 1, "api", window(86_400_000), 1);
        charge(&view, 2, "web.api", window(86_400_000), 1);
        charge(&view, 3, "api", window(9_999), 1);
        charge(&view, 4, "api", window(9_999), 1_000);
        charge(&view, 5, "api", period(u32::MAX), 1);
        charge(&view, 6, "web.api", period(u32::MAX), 1);
        charge(&view, 7, "api", period(1), 1);

        let name = |text: &str| Name::new(text).unwrap();
        for (of_quotas, team, consumer, expected) in [
            (false, None, None, vec![1, 2, 4]),
            (true, None, None, vec![5, 6]),
            (false, Some("web"), None, vec![2]),
            (true, Some("web"), None, vec![6]),
            (false, None, Some("c1"), vec![1]),
        ] {
            let query = FindKeys {
                selection: KeySelection {
                    consumer: consumer.map(name),
                    ..KeySelection::default()
                },
                visibility: Visibility::new(team.map(name)),
                consumers: None,
                of_quotas,
            };
            let forgotten_at_s = Timestamp::now().as_secs() + 2 * 86_400;
            let mut found = view.find_keys(&query);
            found.sort_by_key(|used| used.key);
            assert_eq!(Vec::from_iter(found.iter().map(|used| used.key)), expected);
            assert!(found.iter().all(|used| used.ends_at_s >= forgotten_at_s));
        }
    }
}
