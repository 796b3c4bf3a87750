//! Removes parameters from a query, so that no target finds them.

use std::borrow::Cow;

use base::percent;

use super::reading::into_text;

/// The number of query parameters that every target is assumed to read. Node.js and PHP ignore all
/// after the first 1,000, and can be configured for fewer.
pub const PARAMETERS_READ_MIN: usize = 100;

/// Returns the decoded name of a pair such as `a=1`.
pub fn name(pair: &str) -> Cow<'_, str> {
    let encoded = pair.split('=').next().unwrap_or_default();
    into_text(percent::decode_form(encoded))
}

/// Returns the pairs of a query, without those for whose decoded name `is_removed` is true. Some
/// targets also split at `;`, so a `;` that would expose such a name is encoded as `%3B`.
pub fn without(query: &str, is_removed: impl Fn(&str) -> bool) -> Vec<Cow<'_, str>> {
    let mut kept = Vec::new();
    for pair in query.split('&') {
        if pair.is_empty() || is_removed(&name(pair)) {
            continue;
        }
        let hides_name = pair.contains(';') && pair.split(';').any(|part| is_removed(&name(part)));
        if hides_name {
            kept.push(Cow::Owned(pair.replace(';', "%3B")));
        } else {
            kept.push(Cow::Borrowed(pair));
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_semicolon_is_encoded_only_if_it_hides_a_removed_parameter() {
        let left = without("%61=1&&b=1;a=2&c=1;2&a;d", |name| name == "a");
        assert_eq!(left.join("&"), "b=1%3Ba=2&c=1;2&a%3Bd");
    }
}
