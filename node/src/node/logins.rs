//! A node's state for single sign-on: the check of proofs, and limits for the work that
//! unauthenticated clients can cause (docs/design/operations.md#login-limits).
//!
//! A login exchanges a *proof*, an authorization code or a JWT, for an admin token. The token's
//! *label* identifies the user.
//!
//! A JWT is identified by the digest of its signed part, because signatures are malleable. A
//! refused replay does not count for its label. A code counts only if it is about to go to a
//! provider.

use std::{
    net::IpAddr,
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};

use base::budget::ResourceBudget;
use policy::cluster::sso::{Proof, SingleSignOn};

use super::Node;
use crate::{
    tokens::sha256_hex,
    window_limiter::{WindowLimiter, WindowLimits},
};

/// The maximum number of open requests for logins on a node.
const OPEN_MAX: usize = 1_024;
/// The maximum number of open requests for logins of one client network.
const OPEN_PER_NETWORK_MAX: usize = 64;
/// The rate limits for redeeming authorization codes at providers, by client network.
const CODE_LIMITS: WindowLimits = WindowLimits {
    total: 6_000,
    reserved: 5,
    ..WindowLimits::per_key(120, MINUTE)
};
/// The limits for new tokens, by label.
const TOKEN_LIMITS: WindowLimits = WindowLimits {
    total: 6_000,
    ..WindowLimits::per_key(300, MINUTE)
};
/// The limit for new tokens from one JWT. It leaves room for retries.
const JWT_LIMITS: WindowLimits = WindowLimits::per_key(5, MINUTE);
const MINUTE: Duration = Duration::from_secs(60);

/// The state of single sign-on on a node.
pub(crate) struct Logins {
    /// Empty if no policy type of this build talks to identity providers.
    pub(crate) sso: OnceLock<Arc<dyn SingleSignOn>>,
    /// Limits the concurrent login requests.
    pub(crate) open: Arc<ResourceBudget>,
    /// By client network. The local socket has none.
    pub(crate) codes: WindowLimiter<Option<IpAddr>>,
    /// By label.
    tokens: WindowLimiter<String>,
    /// By the digest of the signed part. Only logins that `tokens` admits are counted, which limits
    /// the number of keys.
    jwts: WindowLimiter<String>,
}

impl Default for Logins {
    fn default() -> Self {
        Self {
            sso: OnceLock::new(),
            open: ResourceBudget::new(OPEN_MAX, OPEN_PER_NETWORK_MAX),
            codes: WindowLimiter::new(CODE_LIMITS),
            tokens: WindowLimiter::new(TOKEN_LIMITS),
            jwts: WindowLimiter::new(JWT_LIMITS),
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

        // Leave the signature out of the key: anybody can turn an ECDSA signature into a second
        // valid one, and would so evade the limit.
        let signed = jwt
            .rsplit_once('.')
            .map_or(jwt.as_str(), |(signed, _)| signed);
        self.jwts
            .admit_if(sha256_hex(signed.as_bytes()), now, admit_label)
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
        assert_eq!(logins.jwts.key_count(), 296);
    }

    #[test]
    fn new_tokens_are_limited_for_each_label_and_in_total() {
        let logins = Logins::default();
        let now = Instant::now();
        let proof = Proof::Code {
            sso: model::Name::new("corp").unwrap(),
            code: String::new(),
            verifier: String::new(),
            nonce: String::new(),
            redirect_uri: String::new(),
            iss: None,
        };
        let admitted = |label: u32, now: Instant| {
            let label = label.to_string();
            (0..301)
                .filter(|_| logins.admit_token(&label, &proof, now))
                .count()
        };
        for label in 0..20 {
            assert_eq!(admitted(label, now), 300);
        }
        assert_eq!(admitted(20, now), 0);
        assert_eq!(admitted(20, now + Duration::from_secs(60)), 300);
    }

    #[test]
    fn codes_are_limited_for_each_network_and_in_total_with_a_reserve() {
        let logins = Logins::default();
        let now = Instant::now();
        let admitted = |last: u8| {
            let network = Some(IpAddr::from([192, 0, 2, last]));
            (0..121)
                .filter(|_| logins.codes.admit(network, now))
                .count()
        };
        for last in 0..50 {
            assert_eq!(admitted(last), 120);
        }
        assert_eq!(admitted(50), 5);
    }

    #[test]
    fn at_most_1024_logins_are_open() {
        let logins = Logins::default();
        assert!(logins.open.try_acquire(None, 1_024).is_some());
        assert!(logins.open.try_acquire(None, 1_025).is_none());
    }
}
