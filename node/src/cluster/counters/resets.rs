//! The questions with which an admin's reset finds its keys, and waits for all nodes.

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

/// Waits until a node has applied this number of resets to a key.
#[derive(Serialize, Deserialize)]
pub(crate) struct AwaitReset {
    pub(crate) key: u64,
    pub(crate) resets: u32,
}

impl Question for AwaitReset {
    const NAME: &'static str = "await_reset";
    type Answer = ();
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

pub(super) async fn await_reset(view: Arc<View>, question: AwaitReset) -> Result<(), String> {
    let key = NonZeroU64::new(question.key).ok_or("0 is not a key")?;
    let mut seeded = view.seeded.subscribe();
    let is_applied = seeded.wait_for(|()| view.rates.limiter().resets(key) >= question.resets);
    // No timeout of the caller ends the question of the node itself.
    let waited = tokio::time::timeout(policy::cluster::ANSWER_TIMEOUT, is_applied).await;
    waited.map(drop).map_err(|_| "the reset is not applied yet".to_owned())
}
