//! Verifies tokens, and caches the valid ones.

use std::sync::Arc;

use compact_str::CompactString;
use expression::Value;
use policy::caller::AccessToken;

use super::{Jwt, Keys};
use crate::{
    reasons,
    token::{
        TOKEN_BYTES_MAX, Token, cache::CheckedToken, is_expired, key_set::KeySet, verify::Problem,
    },
};

impl Keys {
    /// Returns the key set, or `None` if it could not be fetched yet.
    pub(super) fn current(&self) -> Option<Arc<KeySet>> {
        match self {
            Self::Config(keys) => Some(keys.clone()),
            Self::Provider(provider) => provider.keys(),
        }
    }

    /// Returns the version of the current key set. All workers would contend on a clone of the set.
    fn version(&self) -> Option<u64> {
        match self {
            Self::Config(keys) => Some(keys.version()),
            Self::Provider(provider) => provider.keys_version(),
        }
    }
}

impl Jwt {
    /// Checks everything about a token that does not depend on the request.
    ///
    /// # Errors
    /// If the token is not valid, or the current keys can't verify it.
    pub(super) fn check(&self, text: &str, now_s: u64) -> Result<Arc<CheckedToken>, Problem> {
        if text.len() > TOKEN_BYTES_MAX {
            return Err(reasons::TOKEN_MALFORMED.into());
        }

        let cache = &self.providers.tokens;
        if let Some(version) = self.rules.keys.version()
            && let Some(cached) = cache.get(self.cache_id, text, version)
        {
            if is_expired(cached.expires_s, now_s) {
                return Err(reasons::TOKEN_EXPIRED.into());
            }
            return Ok(cached);
        }

        let keys = self.rules.keys.current();
        let checked = Arc::new(self.verify(text, keys.as_deref(), now_s)?);
        cache.insert(self.cache_id, text, checked.clone());
        Ok(checked)
    }

    /// Verifies a token that is not cached. The signature is last, because it takes longest.
    fn verify(
        &self,
        text: &str,
        keys: Option<&KeySet>,
        now_s: u64,
    ) -> Result<CheckedToken, Problem> {
        let token = Token::read(text)?;

        // Require `kid`, which the cluster always sets. Without it, a long-lived stream could not
        // be ended when its signing key is deleted.
        let rotating_key = if self.rules.is_own_issuer {
            let key_id = token.key_id.as_deref().ok_or(reasons::TOKEN_KEY_UNKNOWN)?;
            Some(CompactString::from(key_id))
        } else {
            None
        };

        let expected = &self.rules.expected;
        let (claims, expires_s) =
            token.verify(keys, |claims| claims.check_access_token(expected, now_s))?;

        let access_token = AccessToken {
            rotating_key,
            ..AccessToken::new(claims, &expected.issuer)
        };
        Ok(CheckedToken {
            key: self.api_key_id(&access_token.claims),
            identity: self.identity.read_token(access_token),
            expires_s,
            keys_version: keys.map_or(0, KeySet::version),
            bytes: text.len(),
        })
    }

    /// Returns the API key for which the cluster has issued a token.
    pub(super) fn api_key_id(&self, claims: &Value) -> Option<CompactString> {
        if !self.rules.is_own_issuer {
            return None;
        }
        let id = claims.member("key")?;
        Some(CompactString::new(id.as_text()?))
    }
}
