//! Verifies the claims and the signature of a token.

use expression::Value;
use jsonwebtoken::Algorithm;
use policy::Reason;

use super::{
    Claims, Token,
    key_set::{KeySet, Signature, is_symmetric},
};

/// Why a token is not accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Problem {
    Refused(Reason),
    /// The key of the token is not known. The keys had this version; `None`: there were none.
    UnknownKey(Option<u64>),
    /// The key that the token names has not signed it. The keys had this version. Some providers
    /// rotate a key and keep its id.
    WrongSignature(u64),
}

impl From<Reason> for Problem {
    fn from(reason: Reason) -> Self {
        Self::Refused(reason)
    }
}

impl Token<'_> {
    /// Checks the claims with this function, and then the signature, which takes longer. Returns the
    /// claims, and the value of the function. `keys` are `None` if the keys of the provider are not known.
    pub(crate) fn verify<T>(
        mut self,
        keys: Option<&KeySet>,
        check: impl FnOnce(&Claims) -> Result<T, Reason>,
    ) -> Result<(Value, T), Problem> {
        if !may_verify(keys, self.algorithm) {
            return Err(Reason::TokenUnsupported.into());
        }
        let claims = self.claims()?;
        let checked = check(&claims)?;
        let keys = keys.ok_or(Problem::UnknownKey(None))?;
        match keys.verify(self.algorithm, self.key_id.as_deref(), self.message, &self.signature) {
            Signature::Valid => Ok((claims.0, checked)),
            Signature::Invalid => Err(Problem::WrongSignature(keys.version())),
            Signature::UnknownKey => Err(Problem::UnknownKey(Some(keys.version()))),
        }
    }
}

/// False for HMAC if the keys are public, since everybody could sign with them, and for all other
/// algorithms if the provider shares a secret with the gateway.
pub(crate) fn may_verify(keys: Option<&KeySet>, algorithm: Algorithm) -> bool {
    is_symmetric(algorithm) == keys.is_some_and(KeySet::is_shared)
}
