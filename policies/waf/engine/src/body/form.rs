//! Forms, and queries, which have the same syntax.

use super::{guess, media_type};
use crate::{arguments::Arguments, escapes::decode_form, unclear::Unclear, yielding::YieldPoints};

/// The number of consecutive text bytes that tell a field from random bytes.
pub(super) const TEXT_RUN_BYTES: usize = 10;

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

/// Parses only the fields whose encoded `name=value` pair `is_field` accepts.
pub(super) async fn read_selected(
    text: &[u8],
    separators: &[u8],
    is_field: fn(&[u8]) -> bool,
    arguments: &mut Arguments,
) -> Result<(), Unclear> {
    let mut yielding = YieldPoints::default();
    let mut bytes_read = 0;
    for pair in text.split(|byte| separators.contains(byte)) {
        bytes_read += pair.len() + 1;
        yielding.reach(bytes_read).await;
        if is_field(pair) {
            read(pair, arguments).await?;
        }
    }
    Ok(())
}

/// True for a usual name with one line of text. Random bytes rarely form such a field.
pub(super) fn is_text_field(pair: &[u8]) -> bool {
    let Some((name, value)) = split_once(pair, b'=') else {
        return false;
    };
    let value = value.trim_ascii_end();
    let is_name = !name.is_empty() && name.iter().copied().all(guess::is_name_byte);
    is_name && !value.iter().any(u8::is_ascii_control) && std::str::from_utf8(value).is_ok()
}

/// True for a field with a usual name and some text, whatever other bytes surround the text.
pub(super) fn is_field_with_text(pair: &[u8]) -> bool {
    let has_name = pair.split(|byte| *byte == b';').any(starts_with_name);
    let mut runs = pair.split(|byte| !byte.is_ascii_graphic() && !byte.is_ascii_whitespace());
    has_name && (is_text_field(pair) || runs.any(|run| run.len() >= TEXT_RUN_BYTES))
}

/// True if a field has a usual name. PHP skips leading spaces, and ends a name at `[` or NUL.
fn starts_with_name(field: &[u8]) -> bool {
    let Some((name, _)) = split_once(field.trim_ascii_start(), b'=') else {
        return false;
    };
    let mut stem = name
        .iter()
        .copied()
        .skip(1)
        .take_while(|byte| !matches!(byte, b'[' | 0));
    name.first().copied().is_some_and(guess::is_name_byte) && stem.all(guess::is_name_byte)
}

/// True unless the `=` belongs to an attribute of XML. In `q[<]=`, Rack finds the field `q`.
pub(super) fn is_field_in_xml(pair: &[u8]) -> bool {
    let Some((name, _)) = split_once(pair, b'=') else {
        return false;
    };
    match split_once(name, b'<') {
        Some((before, _)) => before.contains(&b'[') || before.contains(&b'%'),
        None => true,
    }
}

async fn read_pair(pair: &[u8], arguments: &mut Arguments) -> Result<(), Unclear> {
    if let Some((name, value)) = split_once(pair, b'=') {
        let name = decode_form(name).await;
        let value = decode_form(value).await;
        return arguments.add_field(&name, &value).await;
    }

    let text = decode_form(pair).await;
    // Alphanumeric text is harmless, as a name or as a value.
    if !text.iter().all(u8::is_ascii_alphanumeric) {
        arguments.add(b"", &text).await?;
    }
    arguments.add_field(&text, b"").await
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn binary_bytes_do_not_hide_the_text_of_a_field() {
        for pair in [
            &b"q=1"[..],
            b"q=<script>\x01",
            b"q=%\xff' or\n1=1 --\xff",
            b"\xff;q=<script>",
            b" q[\xff]=<script>a",
            b"q\0\xff=<script>a",
        ] {
            assert!(is_field_with_text(pair), "{pair:?}");
        }
    }

    #[test]
    fn a_field_in_a_file_needs_a_name_and_text() {
        for pair in [&b"q=\xff'#\x01"[..], b"\xff=<script>a", b"<script>alert"] {
            assert!(!is_field_with_text(pair), "{pair:?}");
        }
    }
}
