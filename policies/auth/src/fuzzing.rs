//! Functions that only the fuzz targets in `tests/fuzz/` need.

pub use crate::login::fuzzing::Logins;
use crate::token::{Expected, Token, key_set::KeySet};

/// True if this is a valid access token of the issuer for the audience `shop`. `keys` is a key set,
/// or else a shared secret.
#[must_use]
pub fn is_valid_token(keys: &[u8], token: &str, issuer: &str, now_s: u64) -> bool {
    let keys = match KeySet::read(keys) {
        Ok((set, _)) => Some(set),
        Err(_) => KeySet::shared(keys),
    };
    let Ok(token) = Token::read(token) else {
        return false;
    };

    let expected = Expected {
        issuer: issuer.into(),
        audience: vec![Box::<str>::from("shop")].into_boxed_slice(),
        requires_audience: true,
    };
    token
        .verify(keys.as_ref(), |claims| {
            claims.check_access_token(&expected, now_s)
        })
        .is_ok()
}
