//! The media types that a client accepts (RFC 9110, section 12.5.1).

use http::HeaderValue;

/// Returns the weight (`q`) of a media type in thousandths. The most specific range wins. Without
/// `Accept`, each type has the highest weight.
pub fn weight<'h>(
    accept: impl Iterator<Item = &'h HeaderValue>,
    (kind, subtype): (&str, &str),
) -> u16 {
    let ranges = accept
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','));
    let mut nearest = (0, 0);
    let mut is_said = false;
    for range in ranges {
        let mut parts = range.split(';').map(str::trim);
        let Some((of, sub)) = parts.next().and_then(|range| range.split_once('/')) else {
            continue;
        };
        is_said = true;

        let nearness = match (of.eq_ignore_ascii_case(kind), sub) {
            (true, sub) if sub.eq_ignore_ascii_case(subtype) => 3,
            (true, "*") => 2,
            (_, "*") if of == "*" => 1,
            _ => continue,
        };
        if nearness > nearest.0 {
            let parameter =
                parts.find_map(|part| part.strip_prefix("q=").or(part.strip_prefix("Q=")));
            nearest = (nearness, parameter.map_or(1_000, thousandths));
        }
    }
    if is_said { nearest.1 } else { 1_000 }
}

/// An invalid weight counts as the lowest weight above zero.
fn thousandths(weight: &str) -> u16 {
    crate::weight::read(weight.as_bytes()).unwrap_or(1)
}
