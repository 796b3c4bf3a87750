//! Hashes, HMACs (RFC 2104), and comparison in constant time.

use aws_lc_rs::{constant_time::verify_slices_are_equal, digest, hmac};
use bytes::Bytes;

use super::{Function, binary, free_function};
use crate::{EvalError, Value, cost::Cost};

pub(super) const FUNCTIONS: [Function; 7] = [
    free_function("hmac.sha1", 2..=2, |values, cost| {
        sign(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, values, cost)
    }),
    free_function("hmac.sha256", 2..=2, |values, cost| {
        sign(hmac::HMAC_SHA256, values, cost)
    }),
    free_function("hmac.sha512", 2..=2, |values, cost| {
        sign(hmac::HMAC_SHA512, values, cost)
    }),
    free_function("secureEquals", 2..=2, secure_equals),
    free_function("sha1", 1..=1, |values, cost| {
        hash(&digest::SHA1_FOR_LEGACY_USE_ONLY, values, cost)
    }),
    free_function("sha256", 1..=1, |values, cost| {
        hash(&digest::SHA256, values, cost)
    }),
    free_function("sha512", 1..=1, |values, cost| {
        hash(&digest::SHA512, values, cost)
    }),
];

/// The cost of starting and finishing a hash.
const TICKS_PER_HASH: u64 = 16;
/// The speed of hashing. CPUs with SHA instructions are faster, and other CPUs are slower.
const BYTES_PER_TICK: u64 = 16;
/// The fixed cost of an HMAC with its key setup, as a number of hashes.
const HASHES_PER_HMAC: u64 = 4;

fn charge(hashes: u64, bytes: usize, cost: &mut Cost<'_>) -> Result<(), EvalError> {
    cost.spend(hashes * TICKS_PER_HASH + bytes as u64 / BYTES_PER_TICK)
}

fn hash(
    algorithm: &'static digest::Algorithm,
    values: &[Value],
    cost: &mut Cost<'_>,
) -> Result<Value, EvalError> {
    let data = binary(&values[0], cost)?;
    charge(1, data.len(), cost)?;
    Ok(Bytes::copy_from_slice(digest::digest(algorithm, &data).as_ref()).into())
}

fn sign(
    algorithm: hmac::Algorithm,
    values: &[Value],
    cost: &mut Cost<'_>,
) -> Result<Value, EvalError> {
    let key = binary(&values[0], cost)?;
    let data = binary(&values[1], cost)?;
    charge(HASHES_PER_HMAC, key.len() + data.len(), cost)?;

    let tag = hmac::sign(&hmac::Key::new(algorithm, &key), &data);
    Ok(Bytes::copy_from_slice(tag.as_ref()).into())
}

/// Compares digests, because a direct comparison would end early if the lengths differ.
fn secure_equals(values: &[Value], cost: &mut Cost<'_>) -> Result<Value, EvalError> {
    let a = binary(&values[0], cost)?;
    let b = binary(&values[1], cost)?;
    charge(2, a.len() + b.len(), cost)?;

    let a = digest::digest(&digest::SHA256, &a);
    let b = digest::digest(&digest::SHA256, &b);
    let is_equal = verify_slices_are_equal(a.as_ref(), b.as_ref()).is_ok();
    Ok(is_equal.into())
}

#[cfg(test)]
mod tests {
    use crate::testing::evaluate;

    /// The vectors are from FIPS 180, RFC 2202 and RFC 4231 (test case 2).
    #[test]
    fn published_vectors_match() {
        for (call, expected) in [
            ("sha1('abc')", "a9993e364706816aba3e25717850c26c9cd0d89d"),
            (
                "sha256('abc')",
                "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad",
            ),
            (
                "sha512('abc')",
                "ddaf35a193617abacc417349ae20413112e6fa4e89a97ea20a9eeee64b55d39a2192992a274fc1a836ba3c23a3feebbd454d4423643ce80e2a9ac94fa54ca49f",
            ),
            (
                "hmac.sha1('Jefe', b'what do ya want for nothing?')",
                "effcdf6ae5eb2fa2d27416d5f184df9c259a7c79",
            ),
            (
                "hmac.sha256('Jefe', b'what do ya want for nothing?')",
                "5bdcc146bf60754e6a042426089575c75a003f089d2739839dec58b964ec3843",
            ),
            (
                "hmac.sha512('Jefe', b'what do ya want for nothing?')",
                "164b7a7bfcf819e2e395fbe73b56e0a387bd64222e831fd610270cd7ea2505549758bf75c05a994a6d034f65f8f0e6fdcaeab1a34d4a6b4b636e070a38bce737",
            ),
        ] {
            assert_eq!(
                evaluate(&format!("hex.encode({call})")),
                format!("\"{expected}\""),
                "{call}"
            );
        }
    }

    #[test]
    fn only_equal_texts_and_bytes_are_equal() {
        assert_eq!(
            evaluate("[secureEquals('é', bytes('é')), secureEquals('', '')]"),
            "[true,true]"
        );
        assert_eq!(
            evaluate("[secureEquals('a', 'ab'), secureEquals('a', 'A')]"),
            "[false,false]"
        );
        assert!(
            evaluate("secureEquals(null, null)").ends_with("expected a string or bytes, not null")
        );
    }
}
