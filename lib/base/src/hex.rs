//! Hexadecimal encoding.

use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};

/// Returns two lower-case digits for each byte.
pub fn encode(bytes: &[u8]) -> String {
    HEXLOWER.encode(bytes)
}

/// Decodes pairs of digits in upper or lower case. Returns `None` for any other input.
pub fn decode(text: &str) -> Option<Vec<u8>> {
    HEXLOWER_PERMISSIVE.decode(text.as_bytes()).ok()
}

/// Decodes exactly `N` bytes. Accepts only lower case, so each value has one spelling.
pub fn decode_array<const N: usize>(text: &str) -> Option<[u8; N]> {
    if text.len() != 2 * N {
        return None;
    }
    let mut bytes = [0; N];
    HEXLOWER.decode_mut(text.as_bytes(), &mut bytes).ok()?;
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decoding_reverses_encoding() {
        let bytes = [0, 9, 10, 171, 255];
        assert_eq!(encode(&bytes), "00090aabff");
        assert_eq!(decode_array("00090aabff"), Some(bytes));
        assert_eq!(decode("00090AABff"), Some(bytes.to_vec()));

        for bad in [
            "",
            "00090aabf",
            "00090aabff0",
            "00090AABFF",
            "+0090aabff",
            "00090aabfg",
            "00090aabé",
        ] {
            assert_eq!(decode_array::<5>(bad), None, "{bad}");
        }
        assert_eq!(
            (decode("abc"), decode("zz"), decode("é")),
            (None, None, None)
        );
    }
}
