//! Forms, and queries, which have the same syntax.

use super::{guess, media_type};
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

/// Parses only the fields whose encoded name and value `is_field` accepts.
pub(super) async fn read_selected(
    text: &[u8],
    is_field: fn(&[u8], &[u8]) -> bool,
    arguments: &mut Arguments,
) -> Result<(), Unclear> {
    let mut yielding = YieldPoints::default();
    let mut bytes_read = 0;
    for pair in text.split(|byte| *byte == b'&') {
        bytes_read += pair.len() + 1;
        yielding.reach(bytes_read).await;
        if split_once(pair, b'=').is_some_and(|(name, value)| is_field(name, value)) {
            read(pair, arguments).await?;
        }
    }
    Ok(())
}

/// True for a usual name with one line of text. Random bytes rarely form such a field.
pub(super) fn is_text_field(name: &[u8], value: &[u8]) -> bool {
    let value = value.trim_ascii_end();
    let is_name = !name.is_empty() && name.iter().copied().all(guess::is_name_byte);
    is_name && !value.iter().any(u8::is_ascii_control) && std::str::from_utf8(value).is_ok()
}

/// True unless the `=` belongs to an attribute of XML. In `q[<]=`, Rack finds the field `q`.
pub(super) fn is_field_in_xml(name: &[u8], _value: &[u8]) -> bool {
    match split_once(name, b'<') {
        Some((before, _)) => before.contains(&b'[') || before.contains(&b'%'),
        None => true,
    }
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
