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
use policy::cluster::sso::{Proof, SingleSignOn};

use super::Node;
use crate::tokens::sha256_hex;

/// The maximum number of open requests for logins: on a node, and of one client network.
const OPEN_MAX: (usize, usize) = (1_024, 64);
/// The maximum number of codes that go to providers in a minute: of a node, and of one network.
const CODES_MAX: (u32, u32) = (6_000, 120);
/// How many codes of a network go to providers in a minute even if the node is at its limit.
const CODES_RESERVED: u32 = 5;
/// The maximum number of keys that get a reserve. It limits memory, and the events above the total.
const RESERVES_MAX: usize = 10_000;
/// The maximum number of new tokens for one JWT in a minute. It leaves room for retries.
const JWT_USES_MAX: u32 = 5;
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
    tokens: PerMinute<String>,
    /// By the digest of the signed part. It counts only what `tokens` admits, which limits its
    /// size.
    jwts: PerMinute<String>,
}

impl Default for Logins {
    fn default() -> Self {
        Self {
            sso: OnceLock::new(),
            open: Budget::new(OPEN_MAX.0, OPEN_MAX.1),
            codes: PerMinute {
                reserved: CODES_RESERVED,
                ..PerMinute::new(CODES_MAX)
            },
            tokens: PerMinute::new(TOKENS_MAX),
            jwts: PerMinute::new((u32::MAX, JWT_USES_MAX)),
        }
    }
}

impl Logins {
    /// Counts a new token for a verified proof. Returns `false` and counts nothing at a limit. So
    /// replays of one JWT leave room for other JWTs with the same label.
    pub(crate) fn admit_token(&self, label: &str, proof: &Proof, now: Instant) -> bool {
        let admit_label = || self.tokens.admit(label.to_owned(), now);
        let Proof::Jwt { jwt, .. } = proof else {
            return admit_label();
        };
        // Anybody can turn an ECDSA signature into a second valid one.
        let signed = jwt
            .rsplit_once('.')
            .map_or(jwt.as_str(), |(signed, _)| signed);
        self.jwts
            .admit_if(sha256_hex(signed.as_bytes()), now, admit_label)
    }
}

/// Limits events in each minute, in total and for each key.
pub(crate) struct PerMinute<K> {
    max: u32,
    max_per_key: u32,
    /// How many events of each key are admitted even if the total is reached.
    reserved: u32,
    minute: Mutex<Minute<K>>,
}

struct Minute<K> {
    start: Instant,
    total: u32,
    counts: HashMap<K, u32>,
}

impl<K> Minute<K> {
    fn new(start: Instant) -> Self {
        Self {
            start,
            total: 0,
            counts: HashMap::new(),
        }
    }
}

impl<K: Hash + Eq> PerMinute<K> {
    fn new((max, max_per_key): (u32, u32)) -> Self {
        Self {
            max,
            max_per_key,
            reserved: 0,
            minute: Mutex::new(Minute::new(Instant::now())),
        }
    }

    /// Counts an event. Returns `false` and counts nothing if that would exceed a limit.
    pub(crate) fn admit(&self, key: K, now: Instant) -> bool {
        self.admit_if(key, now, || true)
    }

    /// Like [`Self::admit`], but an event within the limits must also pass `next`.
    fn admit_if(&self, key: K, now: Instant, next: impl FnOnce() -> bool) -> bool {
        let mut minute = self.minute.lock();
        if now >= minute.start + MINUTE {
            *minute = Minute::new(now);
        }
        let own = minute.counts.get(&key).copied().unwrap_or(0);
        let has_reserve = own < self.reserved && minute.counts.len() < RESERVES_MAX;
        let has_room = own < self.max_per_key && (minute.total < self.max || has_reserve);
        if !has_room || !next() {
            return false;
        }
        minute.total += 1;
        *minute.counts.entry(key).or_default() += 1;
        true
    }
}

/// Keeps the keys of the config's providers fresh, so that logins cause no fetches of their own.
pub(crate) async fn watch_providers(node: Arc<Node>) {
    let Some(sso) = node.logins.sso.get() else {
        return;
    };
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

    #[test]
    fn at_the_total_a_limited_number_of_keys_get_their_first_events() {
        let limit = PerMinute {
            reserved: 2,
            ..PerMinute::new((3, 9))
        };
        let now = Instant::now();
        let admitted = [0, 0, 0, 0, 1, 1, 1].map(|key| limit.admit(key, now));
        assert_eq!(admitted, [true, true, true, false, true, true, false]);
        assert!((2..RESERVES_MAX).all(|key| limit.admit(key, now)));
        assert!(!limit.admit(RESERVES_MAX, now));
    }

    #[test]
    fn replays_of_a_jwt_leave_room_for_its_label() {
        let logins = Logins::default();
        let now = Instant::now();
        let admit = |jwt: String| logins.admit_token("ci:job", &Proof::Jwt { sso: None, jwt }, now);
        let replays = (0..1_000)
            .filter(|signature| admit(format!("head.claims.{signature}")))
            .count();
        let others = (0..1_000)
            .filter(|claims| admit(format!("head.{claims}.signature")))
            .count();
        assert_eq!((replays, others), (5, 295));
        assert_eq!(logins.jwts.minute.lock().counts.len(), 296);
    }
}
