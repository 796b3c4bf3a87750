//! Verifies the claims and the signature of a token.

use expression::Value;
use jsonwebtoken::Algorithm;
use policy::Reason;

use super::{
    Claims, Token,
    key_set::{KeySet, Signature, is_symmetric},
};
use crate::reasons;

/// Why a token is not accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Problem {
    Refused(Reason),
    /// The token's key is unknown. Holds the key set version, or `None` if there was no key set.
    UnknownKey(Option<u64>),
    /// The signature does not match the token's key. Holds the key set version, because some
    /// providers rotate a key without changing its id.
    WrongSignature(u64),
}

impl Problem {
    /// Returns the reason to refuse the token if no newer keys are fetched.
    pub(crate) fn reason(self) -> Reason {
        match self {
            Self::Refused(reason) => reason,
            Self::UnknownKey(_) => reasons::TOKEN_KEY_UNKNOWN,
            Self::WrongSignature(_) => reasons::TOKEN_SIGNATURE,
        }
    }
}

impl From<Reason> for Problem {
    fn from(reason: Reason) -> Self {
        Self::Refused(reason)
    }
}

impl Token<'_> {
    /// Checks the claims with the given function, and then the more expensive signature. Returns
    /// the claims and the function's result. `keys` is `None` if the provider's keys are not known
    /// yet.
    pub(crate) fn verify<T>(
        mut self,
        keys: Option<&KeySet>,
        check: impl FnOnce(&Claims) -> Result<T, Reason>,
    ) -> Result<(Value, T), Problem> {
        if !may_verify(keys, self.algorithm) {
            return Err(reasons::TOKEN_UNSUPPORTED.into());
        }
        let claims = self.take_claims()?;
        let checked = check(&claims)?;

        let keys = keys.ok_or(Problem::UnknownKey(None))?;
        let key_id = self.key_id.as_deref();
        match keys.verify(self.algorithm, key_id, self.message, &self.signature) {
            Signature::Valid => Ok((claims.0, checked)),
            Signature::Invalid => Err(Problem::WrongSignature(keys.version())),
            Signature::UnknownKey => Err(Problem::UnknownKey(Some(keys.version()))),
        }
    }
}

/// Prevents algorithm confusion: HMAC needs a shared secret, and all other algorithms public keys.
pub(crate) fn may_verify(keys: Option<&KeySet>, algorithm: Algorithm) -> bool {
    is_symmetric(algorithm) == keys.is_some_and(KeySet::is_shared)
}
