//! Parses `Accept-Encoding` (RFC 9110, section 12.5.3).

use base::weight;
use http::{HeaderMap, header};
use smallvec::SmallVec;

use super::encoding::{ENCODINGS, Encoding};

/// The encodings that a client accepts, in order of its preference.
pub(super) type Accepted = SmallVec<Encoding, { ENCODINGS.len() }>;

/// Returns the offered encodings that the client accepts with at least the weight of `identity`.
/// Encodings with the same weight keep their order in `offered`.
///
/// Without the header, nothing is compressed. Compression would be permitted, but such clients
/// rarely support it.
pub(super) fn accepted_encodings(request: &HeaderMap, offered: &[Encoding]) -> Accepted {
    let mut named = [None; ENCODINGS.len()];
    let mut wildcard = None;
    let mut identity = None;
    for value in request.get_all(header::ACCEPT_ENCODING) {
        for weight::Element { name, weight } in weight::elements(value.as_bytes()) {
            if name == b"*" {
                wildcard = Some(weight);
            } else if name.eq_ignore_ascii_case(b"identity") {
                identity = Some(weight);
            } else if let Some(encoding) = Encoding::from_name(name) {
                named[encoding as usize] = Some(weight);
            }
        }
    }

    let weight = |encoding: Encoding| named[encoding as usize].or(wildcard).unwrap_or(0);
    // A weight of 0 means "not acceptable".
    let weight_min = identity.unwrap_or(0).max(1);
    let mut accepted: Accepted = offered
        .iter()
        .copied()
        .filter(|encoding| weight(*encoding) >= weight_min)
        .collect();

    // A stable sort keeps the order of equal weights.
    accepted.sort_by_key(|encoding| std::cmp::Reverse(weight(*encoding)));
    accepted
}

#[cfg(test)]
mod tests {
    use Encoding::{Br, Gzip, Zstd};
    use http::HeaderValue;
    use proptest::prelude::*;

    use super::*;

    fn accepted(lines: &[&str]) -> Vec<Encoding> {
        let mut headers = HeaderMap::new();
        for line in lines {
            headers
                .try_append(
                    header::ACCEPT_ENCODING,
                    HeaderValue::from_bytes(line.as_bytes()).unwrap(),
                )
                .unwrap();
        }
        accepted_encodings(&headers, &[Zstd, Br, Gzip]).to_vec()
    }

    #[test]
    fn the_preferred_encoding_comes_first() {
        for (lines, expected) in [
            (&["gzip, deflate, br, zstd"][..], &[Zstd, Br, Gzip][..]),
            (&["GZip;Q=0.5 , br ; q=0.8"], &[Br, Gzip]),
            (&["x-gzip"], &[Gzip]),
            (&["gzip;q=0.001"], &[Gzip]),
            (&["*"], &[Zstd, Br, Gzip]),
            (&["*;q=0.1, gzip"], &[Gzip, Zstd, Br]),
            (&["br;q=0, *"], &[Zstd, Gzip]),
            (&["gzip", "br;q=0.9"], &[Gzip, Br]),
            (&["identity;q=0, gzip;q=0.2"], &[Gzip]),
            (&["identity;q=0.5, gzip;q=0.5, br;q=0.4"], &[Gzip]),
        ] {
            assert_eq!(accepted(lines), expected, "{lines:?}");
        }
    }

    #[test]
    fn clients_without_a_supported_encoding_get_no_compression() {
        for lines in [
            &[][..],
            &[""],
            &["identity"],
            &["deflate, compress"],
            &["gzip;q=0"],
            &["gzip;q=0.0, *;q=0.000"],
            &["identity, gzip;q=0.9"],
            &[
                "gzip;q=2",
                "br;q=0.1234",
                "zstd;level=3",
                "gzip;q=1;a=b",
                "br;q=.5",
                "zstd;q",
                "gzip;q=1.001",
            ],
        ] {
            assert!(accepted(lines).is_empty(), "{lines:?}");
        }
    }

    proptest! {
        #[test]
        fn only_encodings_in_the_header_are_used(
            bytes in proptest::collection::vec(32_u8..127, 0..80),
        ) {
            let text = String::from_utf8(bytes).unwrap();
            let named = |encoding: &Encoding| text.to_ascii_lowercase().contains(encoding.name());
            for encoding in accepted(&[&text]) {
                prop_assert!(named(&encoding) || text.contains('*'));
            }
        }

        #[test]
        fn encodings_are_sorted_by_weight(
            weights in proptest::array::uniform3(0_u16..=1_000),
            star in proptest::option::of(0_u16..=1_000),
            named in proptest::array::uniform3(any::<bool>()),
        ) {
            let all = [Zstd, Br, Gzip];
            let written = |weight: u16| format!("{}.{:03}", weight / 1_000, weight % 1_000);
            let mut list: Vec<String> = all
                .iter()
                .zip(weights)
                .zip(named)
                .filter(|(_, named)| *named)
                .map(|((encoding, weight), _)| format!("{};q={}", encoding.name(), written(weight)))
                .collect();
            list.extend(star.map(|weight| format!("*;q={}", written(weight))));
            let weight = |at: usize| {
                if named[at] {
                    weights[at]
                } else {
                    star.unwrap_or(0)
                }
            };
            let mut expected: Vec<usize> = (0..3).filter(|at| weight(*at) > 0).collect();
            expected.sort_by_key(|at| (1_000 - weight(*at), *at));
            let expected: Vec<Encoding> = expected.into_iter().map(|at| all[at]).collect();
            prop_assert_eq!(accepted(&[&list.join(", ")]), expected);
        }
    }
}
