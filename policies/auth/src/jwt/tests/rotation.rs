//! Tests of requests whose tokens may need newer keys of the provider.

use std::sync::Arc;

use policy::{CompiledPolicy, Reason};
use serde_json::json;

use super::{FAR_S, NOW_S, Signer, claims};
use crate::{
    provider::{Provider, thread_tests::TestThread},
    reasons,
    testing::{decide, with_request},
    token::key_set::KeySet,
};

/// A policy that has just fetched the key `k` of its provider.
struct Rig {
    policy: Arc<CompiledPolicy>,
    provider: Arc<Provider>,
}

impl Rig {
    fn new(signer: &Signer) -> Self {
        let thread = TestThread::new();
        let spec = json!({"type": "jwt", "issuer": "https://idp", "audience": ["shop"]});
        let rig = Self {
            policy: thread.policy(&spec),
            provider: thread.provider("https://idp"),
        };
        rig.publish(signer);
        rig
    }

    /// Ends a fetch that has found the key of this signer.
    fn publish(&self, signer: &Signer) {
        let set = json!({"keys": [signer.jwk("k")]}).to_string();
        self.provider.store(KeySet::read(set.as_bytes()).unwrap().0);
        self.provider.end_fetch(Some(NOW_S));
    }

    /// Returns the decision about a token, and the number of fetches for which the request waited.
    fn send(&self, token: &str, fetch: impl Fn()) -> (Result<(), Reason>, usize) {
        let mut fetches = 0;
        let head = format!("GET /\nauthorization: Bearer {token}");
        let decision = with_request(&head, |exchange| {
            decide(&self.policy, exchange, || {
                fetches += 1;
                assert!(fetches < 10, "the request waits forever");
                fetch();
            })
        });
        (decision, fetches)
    }
}

/// Returns a forged token that names this key.
fn forge(key_id: &str, issued_s: u64) -> String {
    let head = json!({"alg": "ES256", "kid": key_id});
    Signer::new().sign(&head, &claims(json!({"iat": issued_s})))
}

#[test]
fn a_forged_token_is_refused_whatever_the_fetch_finds() {
    let signer = Signer::new();
    let old_s = NOW_S - 30;
    let new_s = NOW_S - 29;
    for (key_id, issued_s, fetched_s, reason, fetches) in [
        ("k", old_s, Some(NOW_S), reasons::TOKEN_SIGNATURE, 0),
        ("k", new_s, Some(NOW_S), reasons::TOKEN_SIGNATURE, 1),
        ("k", new_s, None, reasons::TOKEN_SIGNATURE, 1),
        ("x", old_s, Some(NOW_S), reasons::TOKEN_KEY_UNKNOWN, 1),
        ("x", new_s, Some(NOW_S), reasons::TOKEN_KEY_NEW, 1),
        ("x", old_s, None, Reason::KeysUnavailable, 1),
    ] {
        let rig = Rig::new(&signer);
        let sent = rig.send(&forge(key_id, issued_s), || {
            rig.provider.end_fetch(fetched_s)
        });
        assert_eq!(
            sent,
            (Err(reason), fetches),
            "{key_id} {issued_s} {fetched_s:?}"
        );
    }
}

#[test]
fn a_token_with_wrong_claims_causes_no_fetch() {
    let signer = Signer::new();
    let head = json!({"alg": "ES256", "kid": "x"});
    let token = signer.sign(&head, &claims(json!({"iat": NOW_S, "aud": "other"})));
    let sent = Rig::new(&signer).send(&token, || ());
    assert_eq!(sent, (Err(reasons::TOKEN_AUDIENCE), 0));
}

#[test]
fn a_request_waits_for_at_most_three_fetches() {
    let rig = Rig::new(&Signer::new());
    let sent = rig.send(&forge("x", NOW_S), || {
        rig.provider.end_fetch(Some(NOW_S));
        rig.provider.start_fetch();
    });
    assert_eq!(sent, (Err(Reason::KeysUnavailable), 3));
}

#[test]
fn a_request_gives_up_on_a_fetch_that_does_not_end() {
    let sent = Rig::new(&Signer::new()).send(&forge("x", NOW_S), || ());
    assert_eq!(sent, (Err(Reason::KeysUnavailable), 1));
}

#[test]
fn a_cached_token_ends_with_the_key_that_has_signed_it() {
    let signer = Signer::new();
    let rig = Rig::new(&signer);
    let token = signer.token(json!({"exp": FAR_S}));
    // The second request copies the token to the cache of this thread.
    for _ in 0..2 {
        assert_eq!(rig.send(&token, || ()), (Ok(()), 0));
    }

    rig.publish(&Signer::new());
    assert_eq!(rig.send(&token, || ()), (Err(reasons::TOKEN_SIGNATURE), 0));
}
