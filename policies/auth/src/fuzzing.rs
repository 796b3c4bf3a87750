//! Functions that only the fuzz targets in `tests/fuzz/` need.

pub use crate::login::fuzzing::Logins;
use crate::token::{
    Token,
    key_set::{KeySet, Signature},
};

/// True if the token has a valid signature of a key in this set, and its claims can be read.
#[must_use]
pub fn is_signed_token(keys: &[u8], token: &str) -> bool {
    let Ok((keys, _)) = KeySet::read(keys) else {
        return false;
    };
    let Ok(mut token) = Token::read(token) else {
        return false;
    };
    let signature = keys.verify(
        token.algorithm,
        token.key_id.as_deref(),
        token.message,
        &token.signature,
    );
    signature == Signature::Valid && token.take_claims().is_ok()
}
