//! Chooses the format of a page by the `Accept` header (RFC 9110, section 12.5.1).

use base::accept;
use http::HeaderValue;

use super::page::Format;

/// Returns the media types of a format.
fn types(format: Format) -> &'static [(&'static str, &'static str)] {
    match format {
        Format::Json => &[("application", "json"), ("application", "problem+json")],
        Format::Text => &[("text", "plain")],
        Format::Html => &[("text", "html")],
    }
}

/// Returns the available format that the client prefers, or `None` if it accepts none.
pub(super) fn choose(
    accepted: &[HeaderValue],
    is_available: impl Fn(Format) -> bool,
) -> Option<Format> {
    let mut best = None;
    let mut best_weight = 0;
    for format in Format::ALL {
        if !is_available(format) {
            continue;
        }
        let weight = types(format)
            .iter()
            .map(|media_type| accept::weight(accepted.iter(), *media_type))
            .max()
            .unwrap_or(0);
        // On a tie, the earlier format wins. A weight of 0 means "not acceptable".
        if weight > best_weight {
            best = Some(format);
            best_weight = weight;
        }
    }
    best
}

#[cfg(test)]
mod tests {
    use Format::{Html, Json, Text};

    use super::*;

    #[test]
    fn the_accept_header_selects_the_format() {
        let chosen = |accept: &[&'static str], have: &[Format]| {
            let accept: Vec<HeaderValue> = accept
                .iter()
                .map(|value| HeaderValue::from_static(value))
                .collect();
            choose(&accept, |format| have.contains(&format))
        };
        let all = &[Json, Text, Html][..];
        let browser = "text/html,application/xhtml+xml,application/xml;q=0.9,image/avif,*/*;q=0.8";
        for (accept, have, format) in [
            (&[browser][..], all, Some(Html)),
            (&[browser], &[Json, Text], Some(Json)),
            (&["*/*"], all, Some(Json)),
            (&[], all, Some(Json)),
            (&["nonsense"], all, Some(Json)),
            (&["*/*"], &[Html], Some(Html)),
            (&["text/*"], all, Some(Text)),
            (&["text/*, text/plain;q=0.1"], all, Some(Html)),
            (
                &["application/json;q=0.5", "TEXT/Plain;Q=0.6"],
                all,
                Some(Text),
            ),
            (&["application/problem+json"], all, Some(Json)),
            (&["image/png"], all, None),
            (&["text/html;q=0, */*;q=0.1"], &[Html], None),
            (
                &["text/html;level=1;q=0.4, application/json;q=0.3"],
                all,
                Some(Html),
            ),
        ] {
            assert_eq!(chosen(accept, have), format, "{accept:?} {have:?}");
        }
    }
}
