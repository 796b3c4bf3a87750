//! The character encoding in the XML declaration.

use encoding_rs::{Encoding, UTF_8, UTF_16BE, UTF_16LE};

/// The maximum length of an XML declaration that is searched for an encoding, in bytes.
const DECLARATION_BYTES_MAX: usize = 256;

/// Returns the encoding that the XML declaration names. It counts if the document has no byte order
/// mark, and `Content-Type` names no charset (RFC 7303, section 3).
///
/// Returns `None` if the declaration names no encoding. An unknown encoding is an error.
///
/// # Errors
///
/// If the encoding is unknown.
pub fn declared_encoding(xml: &[u8]) -> Result<Option<&'static Encoding>, super::InvalidXml> {
    let Some(declaration) = xml[..xml.len().min(DECLARATION_BYTES_MAX)].strip_prefix(b"<?xml")
    else {
        return Ok(None);
    };
    let Some(label) = pseudo_attribute(declaration, b"encoding") else {
        return Ok(None);
    };
    match Encoding::for_label(label) {
        // A declaration that reads as ASCII can't be UTF-16. Many .NET programs mislabel UTF-8 so.
        Some(encoding) if encoding == UTF_16LE || encoding == UTF_16BE => Ok(Some(UTF_8)),
        Some(encoding) => Ok(Some(encoding)),
        None => Err(super::InvalidXml::new("its encoding is unknown")),
    }
}

/// Returns the value of a name in an XML declaration.
fn pseudo_attribute<'d>(declaration: &'d [u8], name: &[u8]) -> Option<&'d [u8]> {
    let end = memchr::memmem::find(declaration, b"?>")?;
    let name_end = memchr::memmem::find(&declaration[..end], name)? + name.len();
    let value = declaration[name_end..end]
        .trim_ascii_start()
        .strip_prefix(b"=")?
        .trim_ascii_start();

    let (quote, value) = value.split_first()?;
    let end = value.iter().position(|byte| byte == quote)?;
    matches!(quote, b'"' | b'\'').then(|| &value[..end])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_declaration_names_the_encoding() {
        for (xml, name) in [
            (
                "<?xml version='1.0' encoding='ISO-8859-1'?><a/>",
                Some("windows-1252"),
            ),
            (
                "<?xml version=\"1.0\" encoding = \"Shift_JIS\" ?><a/>",
                Some("Shift_JIS"),
            ),
            ("<?xml version='1.0' encoding='utf-16'?><a/>", Some("UTF-8")),
            ("<?xml version='1.0'?><a encoding='latin1'/>", None),
            ("<a>encoding='latin1'</a>", None),
            ("<?xml encoding=", None),
            ("", None),
        ] {
            let found = declared_encoding(xml.as_bytes()).unwrap();
            assert_eq!(found.map(Encoding::name), name, "{xml}");
        }
        assert!(declared_encoding(b"<?xml version='1.0' encoding='x-unknown'?><a/>").is_err());
    }
}
