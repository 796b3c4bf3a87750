//! Element and attribute names. JSON allows any string as a member name, but XML does not.

use std::borrow::Cow;

use memchr::memchr;

use super::Xml;

/// True for the first character of a name without a prefix (Namespaces in XML 1.0, section 3).
fn is_name_start_char(character: char) -> bool {
    matches!(character,
        'a'..='z' | 'A'..='Z' | '_'
        | '\u{c0}'..='\u{d6}' | '\u{d8}'..='\u{f6}' | '\u{f8}'..='\u{2ff}'
        | '\u{370}'..='\u{37d}' | '\u{37f}'..='\u{1fff}' | '\u{200c}'..='\u{200d}'
        | '\u{2070}'..='\u{218f}' | '\u{2c00}'..='\u{2fef}' | '\u{3001}'..='\u{d7ff}'
        | '\u{f900}'..='\u{fdcf}' | '\u{fdf0}'..='\u{fffd}' | '\u{10000}'..='\u{effff}')
}

/// True for a later character of a name.
fn is_name_char(character: char) -> bool {
    is_name_start_char(character)
        || matches!(character,
            '0'..='9' | '-' | '.' | '\u{b7}' | '\u{300}'..='\u{36f}' | '\u{203f}'..='\u{2040}')
}

/// True for a name without a prefix that needs no escapes.
pub(super) fn is_valid(name: &str) -> bool {
    name.starts_with(is_name_start_char) && name.chars().all(is_name_char)
}

/// Decodes a leading escape such as `_x0020_`. Returns its character and length.
fn decode_escape(text: &str) -> Option<(char, usize)> {
    let (digits, _) = text.strip_prefix("_x")?.split_once('_')?;
    if !matches!(digits.len(), 4 | 8) || !digits.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return None;
    }

    let code = u32::from_str_radix(digits, 16).ok()?;
    Some((char::from_u32(code)?, "_x_".len() + digits.len()))
}

/// Decodes an XML name to a JSON member name.
pub(super) fn decode(name: &str) -> Cow<'_, str> {
    // Most names have no underscore.
    let Some(first) = memchr(b'_', name.as_bytes()) else {
        return Cow::Borrowed(name);
    };

    let mut decoded = String::with_capacity(name.len());
    decoded.push_str(&name[..first]);
    let mut rest = &name[first..];
    while let Some(character) = rest.chars().next() {
        let (character, length) = decode_escape(rest).unwrap_or((character, character.len_utf8()));
        decoded.push(character);
        rest = &rest[length..];
    }
    Cow::Owned(decoded)
}

/// Appends a member name as an XML name, escaping invalid characters.
fn encode(name: &str, xml: &mut Vec<u8>) {
    if name.is_empty() {
        xml.push(b'_');
        return;
    }

    for (offset, character) in name.char_indices() {
        let is_allowed = if offset == 0 {
            is_name_start_char(character)
        } else {
            is_name_char(character)
        };
        // An underscore that would be read as the start of an escape is escaped itself.
        if is_allowed && (character != '_' || decode_escape(&name[offset..]).is_none()) {
            xml.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
        } else if u32::from(character) > 0xffff {
            xml.extend_from_slice(format!("_x{:08X}_", u32::from(character)).as_bytes());
        } else {
            xml.extend_from_slice(format!("_x{:04X}_", u32::from(character)).as_bytes());
        }
    }
}

impl Xml {
    /// Returns the name of a member for an element or attribute.
    pub(super) fn member_name<'n>(&self, namespace: Option<&str>, local: &'n str) -> Cow<'n, str> {
        let prefix = namespace.map_or("", |namespace| self.prefix(namespace));
        let local = decode(local);
        if prefix.is_empty() {
            local
        } else {
            Cow::Owned(format!("{prefix}:{local}"))
        }
    }

    /// Appends the XML name for a member. Only configured prefixes count as namespace prefixes.
    pub(super) fn write_name(&self, name: &str, xml: &mut Vec<u8>) {
        match name.split_once(':') {
            Some((prefix, local)) if !prefix.is_empty() && self.has_prefix(prefix) => {
                xml.extend_from_slice(prefix.as_bytes());
                xml.push(b':');
                encode(local, xml);
            }
            _ => encode(name, xml),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded(name: &str) -> String {
        let mut xml = Vec::new();
        encode(name, &mut xml);
        String::from_utf8(xml).unwrap()
    }

    #[test]
    fn characters_that_names_can_not_have_are_escaped() {
        for (name, escaped) in [
            ("price", "price"),
            ("größe-1.2", "größe-1.2"),
            ("first name", "first_x0020_name"),
            ("1st", "_x0031_st"),
            ("a:b", "a_x003A_b"),
            ("-", "_x002D_"),
            ("😀\u{0}", "😀_x0000_"),
            ("\u{f0000}", "_x000F0000_"),
            ("_x0020_", "_x005F_x0020_"),
            ("_x_", "_x_"),
            ("a_x", "a_x"),
            ("_x00é0_", "_x00é0_"),
        ] {
            assert_eq!(encoded(name), escaped);
            assert_eq!(decode(escaped), name);
            assert!(is_valid(escaped), "{escaped}");
        }
        assert_eq!(decode("_xD800_"), "_xD800_");
    }
}
