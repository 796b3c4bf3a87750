//! Encodes health check results as the body of a datagram.
//!
//! The first byte is 1, the type of the body. Then follow results of 9 bytes each: the digest of
//! the target, big-endian, and 1 for healthy or 0 for unhealthy. A body without results shows that
//! the sender runs and checks targets.

use gateway_proxy::CheckResult;

/// The maximum number of results in a datagram. With the headers of UDP and the encryption it fits
/// into 1,280 bytes, which every IPv6 link carries without fragmentation (RFC 8200, section 5).
pub(super) const RESULTS_MAX: usize = 120;
const RESULTS_TYPE: u8 = 1;
const RESULT_BYTES: usize = 9;

/// Encodes the first `RESULTS_MAX` of these results.
pub fn encode(results: &[CheckResult]) -> Vec<u8> {
    let results = &results[..results.len().min(RESULTS_MAX)];
    let mut bytes = Vec::with_capacity(1 + results.len() * RESULT_BYTES);
    bytes.push(RESULTS_TYPE);
    for result in results {
        bytes.extend(result.target.to_be_bytes());
        bytes.push(result.is_healthy.into());
    }
    bytes
}

/// Decodes a body. Returns `None` if any part of it is invalid.
pub fn decode(bytes: &[u8]) -> Option<Vec<CheckResult>> {
    let (&RESULTS_TYPE, rest) = bytes.split_first()? else {
        return None;
    };
    let (results, remainder) = rest.as_chunks::<RESULT_BYTES>();
    if !remainder.is_empty() || results.len() > RESULTS_MAX {
        return None;
    }
    results.iter().map(decode_result).collect()
}

fn decode_result(bytes: &[u8; RESULT_BYTES]) -> Option<CheckResult> {
    let [target @ .., status] = *bytes;
    let is_healthy = match status {
        0 => false,
        1 => true,
        _ => return None,
    };
    Some(CheckResult {
        target: u64::from_be_bytes(target),
        is_healthy,
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn decoding_reverses_encoding(
            all in prop::collection::vec(any::<(u64, bool)>(), 0..=RESULTS_MAX),
        ) {
            let results: Vec<CheckResult> = all
                .into_iter()
                .map(|(target, is_healthy)| CheckResult { target, is_healthy })
                .collect();
            prop_assert_eq!(decode(&encode(&results)), Some(results));
        }

        #[test]
        fn any_bytes_are_decoded_or_rejected(
            bytes in prop::collection::vec(any::<u8>(), 0..1_300),
        ) {
            if let Some(results) = decode(&bytes) {
                prop_assert_eq!(encode(&results), bytes);
            }
        }
    }

    #[test]
    fn truncated_overlong_and_foreign_bodies_are_rejected() {
        let one = encode(&[CheckResult {
            target: 7,
            is_healthy: true,
        }]);
        assert_eq!(decode(&one[..9]), None);
        assert_eq!(decode(&[]), None);
        assert_eq!(decode(&[2]), None);
        assert_eq!(decode(&[&one[..9], &[2]].concat()), None);
        assert_eq!(decode(&[&[1][..], &[0; 121 * 9]].concat()), None);
        assert_eq!(
            encode(
                &[CheckResult {
                    target: 7,
                    is_healthy: true
                }; 200]
            )
            .len(),
            1 + RESULTS_MAX * 9
        );
    }
}
