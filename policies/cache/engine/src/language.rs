//! Language negotiation (RFC 9110, sections 8.5 and 12.5.4).

use base::weight;
use http::{HeaderMap, header};

use crate::single::single;

/// The weight of a language without `q`, in thousandths.
const WEIGHT_DEFAULT: u16 = 1000;

/// Returns the response's language if the response can be reused for every request that prefers
/// this language. `request` is the original request.
#[must_use]
pub fn of_response(request: &HeaderMap, response: &HeaderMap) -> Option<Box<str>> {
    // A malformed `Accept-Language` could be reflected in the page, so don't share it.
    parse_accept_language(request)?;
    let line = single(response.get_all(header::CONTENT_LANGUAGE))?;
    let language = line.to_str().ok()?.trim();
    is_language(language).then(|| language.to_ascii_lowercase().into())
}

/// Returns the language that a client prefers to all others, in lower case.
pub(crate) fn preferred(request: &HeaderMap) -> Option<String> {
    let languages = parse_accept_language(request)?;
    let highest = languages.iter().map(|(_, weight)| *weight).max()?;
    let (language, _) = single(languages.iter().filter(|(_, weight)| *weight == highest))?;
    (*language != "*" && highest > 0).then(|| language.to_ascii_lowercase())
}

/// Returns the languages in `Accept-Language` with their weights in thousandths. Returns `None` if
/// it contains anything else.
fn parse_accept_language(request: &HeaderMap) -> Option<Vec<(&str, u16)>> {
    let mut languages = Vec::new();
    for line in request.get_all(header::ACCEPT_LANGUAGE) {
        for member in line.to_str().ok()?.split(',') {
            let (language, weight) = match member.split_once(';') {
                Some((language, parameter)) => {
                    let quality = parameter.trim().strip_prefix("q=")?;
                    (language.trim(), weight::read(quality.as_bytes())?)
                }
                None => (member.trim(), WEIGHT_DEFAULT),
            };
            if !is_language(language) {
                return None;
            }
            languages.push((language, weight));
        }
    }
    Some(languages)
}

/// True for a language tag or `*` (RFC 4647, section 2.1).
fn is_language(text: &str) -> bool {
    let is_subtag = |part: &str| {
        matches!(part.len(), 1..=8) && part.bytes().all(|byte| byte.is_ascii_alphanumeric())
    };
    text == "*" || text.split('-').all(is_subtag)
}
