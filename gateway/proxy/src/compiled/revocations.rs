//! Tokens that are refused before they expire.

use ahash::RandomState;
use gateway_core::support::Map;
use model::{Name, Revocation};
use policy::caller::{AccessToken, TokenGroup, token_group};

/// The revocations of a config.
#[derive(Clone)]
pub(crate) struct Revocations(Map<TokenGroup, Vec<Entry>>);

#[derive(Clone)]
struct Entry {
    name: Name,
    issued_before_s: u64,
}

impl Revocations {
    /// Creates an empty set of revocations.
    pub(crate) fn new(hasher: RandomState) -> Self {
        Self(Map::with_hasher(hasher))
    }

    /// Adds a revocation.
    pub(crate) fn insert(&mut self, name: &Name, revocation: &Revocation) {
        let entry = Entry {
            name: name.clone(),
            issued_before_s: revocation.issued_before_s,
        };
        self.0
            .entry(token_group(&revocation.issuer, &revocation.tokens))
            .or_default()
            .push(entry);
    }

    /// Removes a revocation.
    pub(crate) fn remove(&mut self, name: &Name, revocation: &Revocation) {
        let group = token_group(&revocation.issuer, &revocation.tokens);
        let Some(entries) = self.0.get_mut(&group) else {
            return;
        };
        entries.retain(|entry| entry.name != *name);
        if entries.is_empty() {
            self.0.remove(&group);
        }
    }

    /// True if any revocation covers this token.
    pub(crate) fn is_revoked(&self, token: &AccessToken) -> bool {
        if self.0.is_empty() {
            return false;
        }
        token
            .groups
            .iter()
            .filter_map(|group| self.0.get(group))
            .flatten()
            .any(|entry| token.issued_at.as_secs() < entry.issued_before_s)
    }
}

#[cfg(test)]
mod tests {
    use expression::Value;
    use model::revocation::RevokedTokens;

    use super::*;

    fn revocation(tokens: RevokedTokens, issued_before_s: u64) -> Revocation {
        Revocation {
            issuer: "https://a".into(),
            tokens,
            issued_before_s,
            ends_at_s: u64::MAX,
        }
    }

    #[test]
    fn a_revocation_refuses_only_earlier_tokens_with_its_claim() {
        let token = |claims: &str| {
            AccessToken::new(Value::from_json(claims.as_bytes().to_vec()).unwrap(), "")
        };
        let old = token(r#"{"iss":"https://a","sub":"7f","sid":"s","jti":"j","azp":"c","iat":99}"#);
        let all = [
            RevokedTokens::All,
            RevokedTokens::Subject("7f".into()),
            RevokedTokens::Session("s".into()),
            RevokedTokens::Token("j".into()),
            RevokedTokens::Client("c".into()),
        ];
        let name = Name::new("v1").unwrap();
        for tokens in all {
            let mut revocations = Revocations::new(RandomState::new());
            assert!(!revocations.is_revoked(&old));
            let revocation = revocation(tokens, 100);
            revocations.insert(&name, &revocation);
            assert!(revocations.is_revoked(&old), "{revocation:?}");

            let later = r#"{"iss":"https://a","sub":"7f","sid":"s","jti":"j","azp":"c","iat":100}"#;
            assert!(!revocations.is_revoked(&token(later)), "{revocation:?}");
            assert!(
                revocations.is_revoked(&token(&later.replace(",\"iat\":100", ""))),
                "{revocation:?}"
            );
            assert!(
                !revocations.is_revoked(&token(&later.replace("//a", "//b"))),
                "{revocation:?}"
            );
            revocations.remove(&name, &revocation);
            assert!(!revocations.is_revoked(&old));
        }
    }

    #[test]
    fn two_revocations_of_one_subject_end_independently() {
        let mut revocations = Revocations::new(RandomState::new());
        let one = Name::new("v1").unwrap();
        let other = Name::new("v2").unwrap();
        let [early, late] = [10, 100].map(|at| revocation(RevokedTokens::Subject("7f".into()), at));
        revocations.insert(&one, &late);
        revocations.insert(&other, &early);
        let claims =
            Value::from_json(br#"{"iss":"https://a","sub":"7f","iat":50}"#.to_vec()).unwrap();
        let token = AccessToken::new(claims, "");
        assert!(revocations.is_revoked(&token));
        revocations.remove(&one, &late);
        assert!(!revocations.is_revoked(&token));
    }
}
