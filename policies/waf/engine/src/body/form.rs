//! Forms, and queries, which have the same syntax.

use super::media_type;
use crate::{arguments::Arguments, escapes::decode_form, unclear::Unclear, yielding::YieldPoints};

/// Parses the arguments of a form or query.
///
/// Where frameworks differ, each interpretation becomes an argument: some also split at `;`, and
/// some treat a field without `=` as a value, not a name.
pub(crate) async fn read(text: &[u8], arguments: &mut Arguments) -> Result<(), Unclear> {
    let mut yielding = YieldPoints::default();
    let mut bytes_read = 0;
    for pair in text.split(|byte| *byte == b'&') {
        // `a=1;b=2` is read as one pair, and then as `a=1` and `b=2`.
        let has_semicolon = pair.contains(&b';');
        let parts = has_semicolon.then(|| pair.split(|byte| *byte == b';'));
        let readings = std::iter::once(pair).chain(parts.into_iter().flatten());
        for reading in readings {
            bytes_read += reading.len() + 1;
            yielding.reach(bytes_read).await;
            if !reading.is_empty() {
                read_pair(reading, arguments).await?;
            }
        }
    }
    Ok(())
}

async fn read_pair(pair: &[u8], arguments: &mut Arguments) -> Result<(), Unclear> {
    if let Some((name, value)) = split_once(pair, b'=') {
        let name = decode_form(name).await;
        let value = decode_form(value).await;
        return arguments.add(&name, &value).await;
    }

    let text = decode_form(pair).await;
    // Alphanumeric text is harmless, as a name or as a value.
    if !text.iter().all(u8::is_ascii_alphanumeric) {
        arguments.add(b"", &text).await?;
    }
    arguments.add(&text, b"").await
}

/// Fails if the `_charset_` field, in which browsers declare a form's charset, has a value that is
/// not allowed.
pub(super) fn check_charset(arguments: &Arguments) -> Result<(), Unclear> {
    for (name, value) in arguments.fields().iter() {
        if name == b"_charset_" && !value.is_empty() {
            media_type::check_charset(value)?;
        }
    }
    Ok(())
}

/// Splits at the first `separator`.
pub(crate) fn split_once(text: &[u8], separator: u8) -> Option<(&[u8], &[u8])> {
    let offset = memchr::memchr(separator, text)?;
    Some((text.get(..offset)?, text.get(offset + 1..)?))
}
