//! Distinguished names in the string format of RFC 4514: `CN=api,O=Acme`. Each name has one
//! canonical string, so names can be compared as strings.
//!
//! A name is a sequence of relative distinguished names (RDNs), separated by `,`. An RDN usually
//! has one attribute, but can have several, joined by `+`.
//!
//! Section numbers in this file refer to RFC 4514.

use std::{fmt::Write, str::Chars};

use x509_parser::{
    asn1_rs::ToDer,
    x509::{AttributeTypeAndValue, X509Name},
};

/// Attribute types with a short name, as pairs of that name and the OID (RFC 4514, section 3; RFC
/// 4519; RFC 2985 for `emailAddress`).
const TYPES: [(&str, &str); 15] = [
    ("CN", "2.5.4.3"),
    ("SN", "2.5.4.4"),
    ("serialNumber", "2.5.4.5"),
    ("C", "2.5.4.6"),
    ("L", "2.5.4.7"),
    ("ST", "2.5.4.8"),
    ("STREET", "2.5.4.9"),
    ("O", "2.5.4.10"),
    ("OU", "2.5.4.11"),
    ("title", "2.5.4.12"),
    ("GN", "2.5.4.42"),
    ("organizationIdentifier", "2.5.4.97"),
    ("UID", "0.9.2342.19200300.100.1.1"),
    ("DC", "0.9.2342.19200300.100.1.25"),
    ("emailAddress", "1.2.840.113549.1.9.1"),
];

/// The characters that end a value: `,` before another RDN, and `+` within an RDN.
const SEPARATORS: [char; 2] = [',', '+'];

/// Formats a certificate's subject or issuer.
pub(super) fn to_text(name: &X509Name<'_>) -> String {
    let mut rdns: Vec<String> = name
        .iter_rdn()
        .map(|rdn| join_rdn(rdn.iter().map(format_attribute).collect()))
        .collect();
    // The string begins with the last RDN of the name (section 2.1).
    rdns.reverse();
    rdns.join(",")
}

/// Converts a user-written name to its canonical string. Spaces around separators, the style of
/// escapes and the case of attribute types are ignored. Returns `None` for an invalid name.
pub fn canonical(text: &str) -> Option<String> {
    let mut rest = text;
    let mut rdns = Vec::new();
    let mut attributes = Vec::new();
    loop {
        let (attribute, tail) = read_attribute(rest)?;
        attributes.push(attribute);
        let ends_rdn = !tail.starts_with('+');
        if ends_rdn {
            rdns.push(join_rdn(std::mem::take(&mut attributes)));
        }
        match tail.strip_prefix(SEPARATORS) {
            Some(next) => rest = next,
            None => return Some(rdns.join(",")),
        }
    }
}

/// Joins the attributes of one RDN. They are sorted, because their order has no meaning.
fn join_rdn(mut attributes: Vec<String>) -> String {
    attributes.sort_unstable();
    attributes.join("+")
}

fn format_attribute(attribute: &AttributeTypeAndValue<'_>) -> String {
    let oid = attribute.attr_type().to_id_string();
    let short_name = TYPES
        .iter()
        .find(|(_, type_oid)| *type_oid == oid)
        .map(|(name, _)| *name);
    if let Some(name) = short_name
        && let Ok(value) = attribute.as_str()
    {
        return format!("{name}={}", escape(value));
    }

    // Any other attribute is written as `#` and its DER encoding in hexadecimal (section 2.4).
    let name = short_name.unwrap_or(&oid);
    let der = attribute.attr_value().to_der_vec().unwrap_or_default();
    format!("{name}=#{}", base::hex::encode(&der))
}

/// Escapes a value as required by section 2.4. Control characters become hexadecimal pairs.
fn escape(value: &str) -> String {
    let mut text = String::with_capacity(value.len());
    for (offset, character) in value.char_indices() {
        let is_last = offset + character.len_utf8() == value.len();
        match character {
            '"' | '+' | ',' | ';' | '<' | '>' | '\\' => text.extend(['\\', character]),
            '#' if offset == 0 => text.push_str("\\#"),
            ' ' if offset == 0 || is_last => text.push_str("\\ "),
            _ if character.is_control() => push_hex_escapes(&mut text, character),
            _ => text.push(character),
        }
    }
    text
}

/// Returns the text in ASCII for a header. Other characters become hexadecimal pairs (section 2.4).
pub(super) fn to_ascii(text: &str) -> String {
    let mut ascii = String::with_capacity(text.len());
    for character in text.chars() {
        if character.is_ascii() {
            ascii.push(character);
        } else {
            push_hex_escapes(&mut ascii, character);
        }
    }
    ascii
}

/// Appends the UTF-8 bytes of a character as escapes: `\C3\A9` for `é`.
fn push_hex_escapes(text: &mut String, character: char) {
    for byte in character.encode_utf8(&mut [0; 4]).bytes() {
        // Writing to a String never fails.
        let _ = write!(text, "\\{byte:02X}");
    }
}

/// Reads `TYPE=VALUE`. Returns the normalised attribute, and the text from the next separator on.
fn read_attribute(text: &str) -> Option<(String, &str)> {
    let (name, rest) = text.split_once('=')?;
    let name = name.trim_matches(' ');
    let rest = rest.trim_start_matches(' ');
    let short_name = TYPES
        .iter()
        .find(|(short, oid)| short.eq_ignore_ascii_case(name) || *oid == name)
        .map(|(short, _)| *short);

    if let Some(rest) = rest.strip_prefix('#') {
        let name = match short_name {
            Some(short_name) => short_name,
            None if is_oid(name) => name,
            None => return None,
        };
        let (digits, tail) = read_hex_value(rest)?;
        return Some((format!("{name}=#{digits}"), tail));
    }

    // Only a type with a short name has its value as text, as in `format_attribute`.
    let name = short_name?;
    let (value, tail) = read_value(rest)?;
    Some((format!("{name}={}", escape(&value)), tail))
}

fn is_oid(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_digit() || byte == b'.';
    name.contains('.') && name.bytes().all(is_allowed)
}

/// Reads hexadecimal pairs. Returns them in lower case, and the text from the next separator on.
fn read_hex_value(text: &str) -> Option<(String, &str)> {
    let end = text.find(SEPARATORS).unwrap_or(text.len());
    let (value, tail) = text.split_at(end);
    let digits = value.trim_end_matches(' ');
    let is_valid = !digits.is_empty()
        && digits.len().is_multiple_of(2)
        && digits.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_valid.then(|| (digits.to_ascii_lowercase(), tail))
}

/// Reads a value. Returns it without its escapes, and the text from the next separator on.
fn read_value(text: &str) -> Option<(String, &str)> {
    // Bytes instead of a string, because one escape may be only a part of a character.
    let mut value = Vec::new();
    // Spaces at the end belong to the value only if they are escaped.
    let mut end_of_value = 0;
    let mut characters = text.chars();
    while !characters.as_str().starts_with(SEPARATORS)
        && let Some(character) = characters.next()
    {
        match character {
            '"' | ';' | '<' | '>' | '\0' => return None,
            '\\' => value.push(read_escape(&mut characters)?),
            _ => value.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes()),
        }
        if character != ' ' {
            end_of_value = value.len();
        }
    }

    value.truncate(end_of_value);
    Some((String::from_utf8(value).ok()?, characters.as_str()))
}

/// Reads the hexadecimal pair or the special character after a backslash.
fn read_escape(characters: &mut Chars<'_>) -> Option<u8> {
    let first = characters.next()?;
    match first {
        '"' | '+' | ',' | ';' | '<' | '>' | '\\' | ' ' | '#' | '=' => u8::try_from(first).ok(),
        _ => {
            let high = first.to_digit(16)?;
            let low = characters.next()?.to_digit(16)?;
            u8::try_from((high << 4) | low).ok()
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use rcgen::{CertificateParams, DistinguishedName, DnType, DnValue, KeyPair};
    use x509_parser::prelude::{FromDer, X509Certificate};

    use super::*;

    /// Returns the text of a certificate's subject. `parts` begins with the first part of the name.
    fn subject(parts: &[(DnType, DnValue)]) -> String {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        for (kind, value) in parts {
            params.distinguished_name.push(kind.clone(), value.clone());
        }
        let made = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
        let (_, certificate) = X509Certificate::from_der(made.der()).unwrap();
        to_text(certificate.subject())
    }

    fn named(common_name: &str) -> String {
        subject(&[(DnType::CommonName, common_name.into())])
    }

    #[test]
    fn names_are_formatted_as_in_rfc_4514() {
        let parts = [
            (DnType::OrganizationName, "Acme, Inc.".into()),
            (DnType::CommonName, " #1 <a>+b=\"c\"\\ ".into()),
        ];
        assert_eq!(
            subject(&parts),
            r#"CN=\ #1 \<a\>\+b=\"c\"\\\ ,O=Acme\, Inc."#
        );
        assert_eq!(named("#a\r\n\u{e9}"), "CN=\\#a\\0D\\0A\u{e9}");
        assert_eq!(to_ascii(&named("\u{e9}")), "CN=\\C3\\A9");
        assert_eq!(named("api, O=Acme"), r"CN=api\, O=Acme");
        let other = DnType::CustomDnType(vec![2, 5, 4, 65]);
        assert_eq!(subject(&[(other, "a".into())]), "2.5.4.65=#0c0161");
    }

    #[test]
    fn different_spellings_of_a_name_are_normalised() {
        for (text, same) in [
            ("CN=api, O=Acme", Some("CN=api,O=Acme")),
            (" cn = api ,2.5.4.10=Acme ", Some("CN=api,O=Acme")),
            (r"CN=\61pi\,\20O=Acme", Some(r"CN=api\, O=Acme")),
            (r"CN=Caf\C3\A9", Some("CN=Caf\u{e9}")),
            (r"CN=a\ , O=b", Some(r"CN=a\ ,O=b")),
            ("OU=b+CN=a,O=c", Some("CN=a+OU=b,O=c")),
            ("2.5.4.65=#0C0161 , O=c", Some("2.5.4.65=#0c0161,O=c")),
            // The format of OpenSSL.
            (
                r"emailAddress=a@b,CN=\C3\A9,street=x,GN=g,C=DE",
                Some("emailAddress=a@b,CN=\u{e9},STREET=x,GN=g,C=DE"),
            ),
            ("CN=", Some("CN=")),
            ("", None),
            ("api", None),
            ("CN=api,", None),
            ("CN=Acme, Inc.", None),
            ("CN=\"api, O=Acme\"", None),
            (r"CN=a\", None),
            (r"CN=a\x", None),
            (r"CN=\FF", None),
            ("X=a", None),
            ("2.5.4.65=a", None),
            ("CN=#0", None),
        ] {
            assert_eq!(canonical(text).as_deref(), same, "{text}");
        }
    }

    proptest! {
        #[test]
        fn every_value_has_exactly_one_text(value in "[ -~\u{e9}\0\n]{0,8}") {
            let text = format!("CN={}", escape(&value));
            prop_assert_eq!(canonical(&text), Some(text.clone()));
            prop_assert_eq!(canonical(&to_ascii(&text)), Some(text));
            let escaped = escape(&value);
            let (read, rest) = read_value(&escaped).unwrap();
            prop_assert_eq!((read, rest), (value, ""));
        }

        #[test]
        fn no_text_panics(text in "([a-zA-Z0-9.,+=# \\\\\"]|\\PC){0,24}") {
            if let Some(name) = canonical(&text) {
                prop_assert_eq!(canonical(&name), Some(name.clone()));
            }
        }
    }
}
