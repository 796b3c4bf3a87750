//! Checks a token.

use std::sync::Arc;

use compact_str::CompactString;
use expression::Value;
use policy::caller::AccessToken;

use super::{Jwt, Keys};
use crate::{
    reasons,
    token::{
        Claims, TOKEN_BYTES_MAX, Token, cache::CheckedToken, is_expired, is_refresh_or_event,
        key_set::KeySet, verify::Problem,
    },
};

impl Keys {
    pub(super) fn current(&self) -> Option<Arc<KeySet>> {
        match self {
            Self::Config(keys) => Some(keys.clone()),
            Self::Provider(provider) => provider.keys(),
        }
    }
}

impl Jwt {
    /// Checks everything about a token that does not depend on the request. The signature is last,
    /// because it takes longest.
    pub(super) fn check(&self, text: &str, now_s: u64) -> Result<Arc<CheckedToken>, Problem> {
        if text.len() > TOKEN_BYTES_MAX {
            return Err(reasons::TOKEN_MALFORMED.into());
        }
        let keys = self.rules.keys.current();
        if let Some(keys) = &keys
            && let Some(checked) = self.providers.tokens.get(self.number, text, keys.version())
        {
            let is_valid = !is_expired(checked.expires_s, now_s);
            return is_valid
                .then_some(checked)
                .ok_or(reasons::TOKEN_EXPIRED.into());
        }

        let check = |claims: &Claims| match is_refresh_or_event(&claims.0) {
            true => Err(reasons::TOKEN_UNSUPPORTED),
            false => claims.check(&self.rules.expected, now_s),
        };
        let token = Token::read(text)?;

        // Require `kid`, which the cluster always sets. Without it, a stream could outlive its key.
        let own_key_id = || {
            token
                .key_id
                .as_deref()
                .map(CompactString::from)
                .ok_or(reasons::TOKEN_KEY_UNKNOWN)
        };
        let rotating_key = self.rules.is_own_issuer.then(own_key_id).transpose()?;
        let (claims, expires_s) = token.verify(keys.as_deref(), check)?;
        let token = AccessToken {
            rotating_key,
            ..AccessToken::new(claims, &self.rules.expected.issuer)
        };
        let checked = Arc::new(CheckedToken {
            key: self.api_key_id(&token.claims),
            identity: self.identity.read_token(token),
            expires_s,
            keys_version: keys.map_or(0, |keys| keys.version()),
            bytes: text.len(),
        });
        self.providers
            .tokens
            .insert(self.number, text, checked.clone());
        Ok(checked)
    }

    /// Returns the API key for which the cluster has issued a token.
    pub(super) fn api_key_id(&self, claims: &Value) -> Option<CompactString> {
        let id = claims.member("key").filter(|_| self.rules.is_own_issuer)?;
        Some(CompactString::new(id.as_text()?))
    }
}
