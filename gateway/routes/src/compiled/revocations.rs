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
                !revocations.is_revoked(&token(&later.replace("//a", "//b").replace("100", "99"))),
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

    #[test]
    fn a_revocation_compares_only_its_own_claim() {
        use RevokedTokens::{Client, Session, Subject, Token};

        for (claims, refused_by) in [
            (r#"{"jti":"7"}"#, Some(Token("7".into()))),
            (r#"{"uti":"7"}"#, Some(Token("7".into()))),
            (r#"{"sid":"7"}"#, Some(Session("7".into()))),
            (r#"{"sub":"7"}"#, Some(Subject("7".into()))),
            (r#"{"sub":7}"#, Some(Subject("7".into()))),
            (r#"{"client_id":"7","azp":"8"}"#, Some(Client("7".into()))),
            (r#"{"azp":"7"}"#, Some(Client("7".into()))),
            (r#"{"appid":"7"}"#, Some(Client("7".into()))),
            (r#"{"jti":"8","sid":"8","sub":"8","azp":"8"}"#, None),
            (r#"{"iss":"https://b","sub":"7"}"#, None),
        ] {
            // Claims without `iss` belong to the issuer of the policy.
            let token = AccessToken::new(Value::from_json(claims).unwrap(), "https://a");
            for tokens in [
                Token("7".into()),
                Session("7".into()),
                Subject("7".into()),
                Client("7".into()),
            ] {
                let want = refused_by.as_ref() == Some(&tokens);
                let revocation = revocation(tokens, 100);
                let mut revocations = Revocations::new(RandomState::new());
                revocations.insert(&Name::new("v1").unwrap(), &revocation);
                assert_eq!(
                    revocations.is_revoked(&token),
                    want,
                    "{claims} {revocation:?}"
                );
            }
        }
    }

    #[test]
    fn a_revocation_stays_when_another_one_of_its_subject_is_removed() {
        let token = AccessToken::new(
            Value::from_json(r#"{"sub":"7f","iat":50}"#).unwrap(),
            "https://a",
        );
        let [early, late] = [10, 100].map(|at| revocation(RevokedTokens::Subject("7f".into()), at));
        let name = Name::new("early").unwrap();
        let mut revocations = Revocations::new(RandomState::new());
        revocations.insert(&name, &early);
        revocations.insert(&Name::new("late").unwrap(), &late);
        assert!(revocations.is_revoked(&token));

        revocations.remove(&name, &early);
        assert!(revocations.is_revoked(&token));
    }
}
