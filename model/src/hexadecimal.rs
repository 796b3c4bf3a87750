//! Serializes bytes as hexadecimal digits, with `#[serde(with = "crate::hexadecimal")]`.

use base::hex;
use serde::{Deserialize, Deserializer, Serializer, de::Error};

pub(crate) fn serialize<const N: usize, S: Serializer>(
    bytes: &[u8; N],
    to: S,
) -> Result<S::Ok, S::Error> {
    to.serialize_str(&hex::encode(bytes))
}

pub(crate) fn deserialize<'de, const N: usize, D: Deserializer<'de>>(
    from: D,
) -> Result<[u8; N], D::Error> {
    let text = String::deserialize(from)?;
    hex::decode_array(&text).ok_or_else(|| {
        D::Error::custom(format_args!(
            "must have {} lower-case hexadecimal digits",
            2 * N
        ))
    })
}
