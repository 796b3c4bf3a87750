//! Hex, base64 and base64url (RFC 4648).

use bytes::Bytes;
use data_encoding::{BASE64, BASE64_NOPAD, BASE64URL_NOPAD, Encoding, HEXLOWER_PERMISSIVE};

use super::{Function, binary, free_function, text};
use crate::{EvalError, Value, cost::Cost};

pub(super) const FUNCTIONS: [Function; 6] = [
    free_function("base64.decode", 1..=1, |values, cost| {
        decode_base64(&BASE64_NOPAD, "base64", values, cost)
    }),
    free_function("base64.encode", 1..=1, |values, cost| {
        encode(&BASE64, values, cost)
    }),
    free_function("base64url.decode", 1..=1, |values, cost| {
        decode_base64(&BASE64URL_NOPAD, "base64url", values, cost)
    }),
    free_function("base64url.encode", 1..=1, |values, cost| {
        encode(&BASE64URL_NOPAD, values, cost)
    }),
    free_function("hex.decode", 1..=1, |values, cost| {
        decode(&HEXLOWER_PERMISSIVE, "hex", &text(&values[0], cost)?, cost)
    }),
    free_function("hex.encode", 1..=1, |values, cost| {
        encode(&HEXLOWER_PERMISSIVE, values, cost)
    }),
];

fn encode(encoding: &Encoding, values: &[Value], cost: &mut Cost<'_>) -> Result<Value, EvalError> {
    let data = binary(&values[0], cost)?;
    cost.spend_fixed_memory(encoding.encode_len(data.len()))?;
    Ok(encoding.encode(&data).into())
}

/// Decodes a text with or without padding.
fn decode_base64(
    encoding: &Encoding,
    name: &str,
    values: &[Value],
    cost: &mut Cost<'_>,
) -> Result<Value, EvalError> {
    let padded = text(&values[0], cost)?;
    let unpadded = padded
        .strip_suffix("==")
        .or_else(|| padded.strip_suffix('='));
    decode(encoding, name, unpadded.unwrap_or(&padded), cost)
}

fn decode(
    encoding: &Encoding,
    name: &str,
    encoded: &str,
    cost: &mut Cost<'_>,
) -> Result<Value, EvalError> {
    cost.spend_fixed_memory(encoded.len())?;
    match encoding.decode(encoded.as_bytes()) {
        Ok(data) => Ok(Bytes::from(data).into()),
        Err(_) => Err(EvalError::invalid(format!("this string is not {name}"))),
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::evaluate;

    /// The vectors are from RFC 4648, section 10.
    #[test]
    fn published_vectors_match_in_both_directions() {
        for (name, plain, encoded) in [
            ("base64", "", ""),
            ("base64", "f", "Zg=="),
            ("base64", "fo", "Zm8="),
            ("base64", "foobar", "Zm9vYmFy"),
            ("base64url", "f", "Zg"),
            ("hex", "foobar", "666f6f626172"),
        ] {
            assert_eq!(
                evaluate(&format!("{name}.encode('{plain}')")),
                format!("\"{encoded}\"")
            );
            assert_eq!(
                evaluate(&format!("{name}.decode('{encoded}') == b'{plain}'")),
                "true"
            );
        }
    }

    #[test]
    fn decoding_ignores_padding_and_the_case_of_hex_but_not_the_alphabet() {
        assert_eq!(
            evaluate("base64.decode('+/8') == hex.decode('FBff')"),
            "true"
        );
        assert_eq!(
            evaluate("base64url.decode('-_8=') == hex.decode('fbff')"),
            "true"
        );
        for call in [
            "base64.decode('-_8')",
            "base64url.decode('+/8')",
            "hex.decode('f')",
        ] {
            assert!(evaluate(call).contains("this string is not"), "{call}");
        }
    }
}
