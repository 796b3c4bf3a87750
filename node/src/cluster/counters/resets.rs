//! Finds the keys of an admin's reset, and waits until the limiter has applied it.

use std::{num::NonZeroU64, sync::Arc};

use base::clock;
use limits::Rule;
use model::{api::KeySelection, usage::QuotaUsage};
use serde::{Deserialize, Serialize};

use super::{View, view::named_usage};
use crate::cluster::questions::Question;

/// The maximum number of keys in an answer.
const KEYS_MAX: usize = 10_000;
/// How long a request counts for a rate limit at most, in seconds: for two windows.
const COUNTED_S_MAX: u64 = 2 * Rule::WINDOW_MS_MAX as u64 / 1_000;

/// Asks for the selected keys whose names a node knows. The Raft log has no names of rate limits,
/// and gets the names of quotas some seconds late.
#[derive(Serialize, Deserialize)]
pub(crate) struct FindKeys {
    pub(crate) selection: KeySelection,
    /// False for rate limits with long windows.
    pub(crate) of_quotas: bool,
}

impl Question for FindKeys {
    const NAME: &'static str = "find_limit_keys";
    type Answer = Vec<QuotaUsage>;
}

pub(super) async fn find_keys(view: Arc<View>, question: FindKeys) -> Result<Vec<QuotaUsage>, String> {
    let find = move |view: &View| {
        let names = view.names(&question.selection);
        if question.of_quotas {
            let quotas = names.values().filter(|name| name.quota.is_some());
            return quotas.map(named_usage).take(KEYS_MAX).collect::<Vec<_>>();
        }
        let ends_at_s = clock::unix_s() + COUNTED_S_MAX;
        let counted = view.rates.limiter().long_windows(clock::unix_us());
        let named = counted.filter_map(|known| names.get(&known.own.key));
        named.map(|name| QuotaUsage { ends_at_s, ..named_usage(name) }).take(KEYS_MAX).collect::<Vec<_>>()
    };
    view.scan(find).await
}

impl View {
    /// Waits until the limiter has applied this number of resets to a key.
    pub(crate) async fn until_reset(&self, key: NonZeroU64, resets: u32) {
        // The sender is a field, so this can't fail.
        let _ = self.seeded.subscribe().wait_for(|()| self.rates.limiter().resets(key) >= resets).await;
    }
}
