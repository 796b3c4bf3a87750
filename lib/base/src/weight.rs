//! Quality values such as `q=0.5` (RFC 9110, section 12.4.2).

/// `q=1` in thousandths. It is also the default weight.
pub(crate) const WEIGHT_MAX: u16 = 1_000;

/// Parses a quality value such as `0.5`. Returns it in thousandths, or `None` if it is invalid.
pub fn read(text: &[u8]) -> Option<u16> {
    let (whole, decimals) = match text {
        [whole @ (b'0' | b'1')] => (whole, &[][..]),
        [whole @ (b'0' | b'1'), b'.', decimals @ ..] if decimals.len() <= 3 => (whole, decimals),
        _ => return None,
    };

    let mut weight = u16::from(whole - b'0');
    for index in 0..3 {
        let digit = decimals.get(index).unwrap_or(&b'0');
        if !digit.is_ascii_digit() {
            return None;
        }
        weight = weight * 10 + u16::from(digit - b'0');
    }
    (weight <= WEIGHT_MAX).then_some(weight)
}

/// An element of a weighted list, such as `gzip;q=0.5`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Element<'l> {
    /// The text before the weight.
    pub name: &'l [u8],
    /// The weight in thousandths.
    pub weight: u16,
}

/// Parses a list such as `Accept-Encoding`. Skips invalid elements.
pub fn elements(list: &[u8]) -> impl Iterator<Item = Element<'_>> {
    list.split(|byte| *byte == b',').filter_map(read_element)
}

fn read_element(element: &[u8]) -> Option<Element<'_>> {
    let mut parts = element.split(|byte| *byte == b';').map(<[u8]>::trim_ascii);
    let name = parts.next().filter(|name| !name.is_empty())?;
    let weight = match parts.next() {
        None => WEIGHT_MAX,
        Some([b'q' | b'Q', b'=', text @ ..]) => read(text)?,
        Some(_) => return None,
    };
    parts.next().is_none().then_some(Element { name, weight })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quality_values_are_between_0_and_1() {
        for (text, weight) in [
            ("0", Some(0)),
            ("1", Some(1_000)),
            ("1.000", Some(1_000)),
            ("0.5", Some(500)),
            ("0.", Some(0)),
            ("0.001", Some(1)),
            ("1.001", None),
            ("0.1234", None),
            ("2", None),
            (".5", None),
            ("-0", None),
            ("0.x", None),
            ("", None),
        ] {
            assert_eq!(read(text.as_bytes()), weight, "{text:?}");
        }
    }
}
