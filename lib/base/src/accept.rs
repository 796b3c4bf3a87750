//! The media types that a client accepts (RFC 9110, section 12.5.1).

use http::HeaderValue;

use crate::weight::WEIGHT_MAX;

/// How closely a media range matches a media type, in ascending order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Specificity {
    /// `*/*`
    AnyType,
    /// `text/*`
    AnySubtype,
    /// `text/html`
    Exact,
}

/// Returns the weight (`q`) of a media type in thousandths. The most specific range wins. Without
/// `Accept`, each type has the highest weight.
pub fn weight<'h>(
    accept: impl Iterator<Item = &'h HeaderValue>,
    (kind, subtype): (&str, &str),
) -> u16 {
    let ranges = accept
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','));

    let mut has_ranges = false;
    let mut best_match = None;
    let mut weight = 0;
    for range in ranges {
        let mut parts = range.split(';').map(str::trim);
        let media_range = parts.next().unwrap_or_default();
        let Some((range_kind, range_subtype)) = media_range.split_once('/') else {
            continue;
        };
        has_ranges = true;

        let is_same_kind = range_kind.eq_ignore_ascii_case(kind);
        let specificity = if is_same_kind && range_subtype.eq_ignore_ascii_case(subtype) {
            Specificity::Exact
        } else if is_same_kind && range_subtype == "*" {
            Specificity::AnySubtype
        } else if media_range == "*/*" {
            Specificity::AnyType
        } else {
            continue;
        };
        if Some(specificity) > best_match {
            let parameter =
                parts.find_map(|part| part.strip_prefix("q=").or(part.strip_prefix("Q=")));
            best_match = Some(specificity);
            weight = parameter.map_or(WEIGHT_MAX, parse_weight);
        }
    }

    if has_ranges { weight } else { WEIGHT_MAX }
}

/// Parses a weight into thousandths. An invalid weight counts as the lowest weight above zero.
fn parse_weight(weight: &str) -> u16 {
    crate::weight::read(weight.as_bytes()).unwrap_or(1)
}
