//! Finds the keys of an admin's reset.

use std::sync::Arc;

use limits::{Rule, Timestamp, Usage};
use model::{Visibility, api::KeySelection, usage::QuotaUsage};
use serde::{Deserialize, Serialize};

use super::{View, quotas::describe};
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
    /// Nodes of 0.3.0 ignore the visibility, so the sender must also apply it.
    #[serde(rename = "scope", default, skip_serializing_if = "Visibility::is_all")]
    pub(crate) visibility: Visibility,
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
        self.limiter.for_each_key(now, |usage, name| {
            if keys.len() >= KEYS_MAX || !query.selects_type(&usage, now) {
                return;
            }
            if let Some(name) = name
                && query.visibility.includes(&name.limit.policy)
                && query.selection.matches(&name.limit.policy, &name.by)
            {
                keys.push(describe(usage.key, usage.rule, name));
            }
        });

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
