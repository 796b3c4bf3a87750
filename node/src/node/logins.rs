//! What a node needs for single sign-on: the check of proofs, and limits for the work that
//! unauthenticated clients can cause (ADR 0144).

use std::{
    collections::HashMap,
    hash::Hash,
    net::IpAddr,
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};

use base::budget::Budget;
use parking_lot::Mutex;
use policy::cluster::sso::SingleSignOn;

use super::Node;

/// The maximum number of open requests for logins: on a node, and of one client network.
const OPEN_MAX: (usize, usize) = (1_024, 64);
/// The maximum number of codes that go to providers in a minute: of a node, and of one network.
const CODES_MAX: (u32, u32) = (6_000, 120);
/// The maximum number of new tokens in a minute: of a node, and with one label.
const TOKENS_MAX: (u32, u32) = (6_000, 300);
const MINUTE: Duration = Duration::from_secs(60);

/// The state of single sign-on on a node.
pub(crate) struct Logins {
    /// Empty if no policy type of this build talks to identity providers.
    pub(crate) sso: OnceLock<Arc<dyn SingleSignOn>>,
    pub(crate) open: Arc<Budget>,
    /// By client network. The local socket has none.
    pub(crate) codes: PerMinute<Option<IpAddr>>,
    /// By label.
    pub(crate) tokens: PerMinute<String>,
}

impl Default for Logins {
    fn default() -> Self {
        Self {
            sso: OnceLock::new(),
            open: Budget::new(OPEN_MAX.0, OPEN_MAX.1),
            codes: PerMinute::new(CODES_MAX),
            tokens: PerMinute::new(TOKENS_MAX),
        }
    }
}

/// Limits events in each minute, in total and for each key. The total also limits the number of keys.
pub(crate) struct PerMinute<K> {
    max: u32,
    max_per_key: u32,
    minute: Mutex<Minute<K>>,
}

struct Minute<K> {
    start: Instant,
    total: u32,
    counts: HashMap<K, u32>,
}

impl<K> Minute<K> {
    fn new(start: Instant) -> Self {
        Self { start, total: 0, counts: HashMap::new() }
    }
}

impl<K: Hash + Eq> PerMinute<K> {
    fn new((max, max_per_key): (u32, u32)) -> Self {
        Self { max, max_per_key, minute: Mutex::new(Minute::new(Instant::now())) }
    }

    /// Counts an event. Returns `false` and counts nothing if that would exceed a limit.
    pub(crate) fn admit(&self, key: K, now: Instant) -> bool {
        let mut minute = self.minute.lock();
        if now >= minute.start + MINUTE {
            *minute = Minute::new(now);
        }
        if minute.total >= self.max || minute.counts.get(&key).is_some_and(|own| *own >= self.max_per_key) {
            return false;
        }
        minute.total += 1;
        *minute.counts.entry(key).or_default() += 1;
        true
    }
}

/// Keeps the keys of the config's providers fresh, so that logins cause no fetches of their own.
pub(crate) async fn watch_providers(node: Arc<Node>) {
    let Some(sso) = node.logins.sso.get() else { return };
    let mut configs = node.config.clone();
    loop {
        let config = configs.borrow_and_update().clone();
        sso.watch(&config);
        drop(config);
        if configs.changed().await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refused_events_of_one_key_leave_room_for_others() {
        let limit = PerMinute::new((3, 2));
        let now = Instant::now();
        let admitted = ["eve", "eve", "eve", "eve", "ana", "bob"].map(|key| limit.admit(key, now));
        assert_eq!(admitted, [true, true, false, false, true, false]);
        assert!(limit.admit("eve", now + MINUTE));
    }
}
