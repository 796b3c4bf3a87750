//! Suggestions for mistyped words and names.

use crate::{Config, Kind, Name, Visibility};

/// The maximum number of names that a mistyped name is compared with.
const NAMES_MAX: usize = 10_000;
/// The maximum length of a typo in bytes. It limits the cost of the comparison.
const WORD_BYTES_MAX: usize = 80;
/// Words with a common prefix of this many characters may differ more in the rest.
const LONG_PREFIX_CHARS: usize = 4;

/// Returns the known word that is most similar to a misspelled word.
pub fn most_similar<'k>(word: &str, known: impl IntoIterator<Item = &'k str>) -> Option<&'k str> {
    if word.is_empty() || word.len() > WORD_BYTES_MAX {
        return None;
    }

    let word = normalize(word);
    let similar = known.into_iter().filter_map(|candidate| {
        let distance = typo_distance(&word, &normalize(candidate))?;
        Some((distance, candidate))
    });
    similar.min().map(|(_, candidate)| candidate)
}

fn normalize(word: &str) -> String {
    word.to_lowercase().replace('-', "_")
}

/// Returns the edit distance, or `None` if the words differ too much for a typo.
fn typo_distance(word: &str, candidate: &str) -> Option<usize> {
    let common_prefix = word
        .chars()
        .zip(candidate.chars())
        .take_while(|(a, b)| a == b)
        .count();
    let distance_max = if common_prefix >= LONG_PREFIX_CHARS {
        candidate.len() / 2
    } else {
        // One edit for each three characters.
        (word.chars().count() / 3).clamp(1, 3)
    };

    let distance = strsim::osa_distance(word, candidate);
    (distance <= distance_max).then_some(distance)
}

/// Returns the error message for an unknown name, with the most similar known name. `kind` is a
/// noun such as `route`.
pub fn unknown_name<'k>(
    kind: &str,
    name: &str,
    known: impl IntoIterator<Item = &'k str>,
) -> String {
    match most_similar(name, known) {
        Some(similar) => format!("there is no {kind} {name}: did you mean {similar}?"),
        None => format!("there is no {kind} {name}"),
    }
}

/// Returns the error message for an object that `config` does not have, or that is hidden. It
/// suggests the most similar visible name.
pub fn unknown_object(config: &Config, visibility: &Visibility, kind: Kind, name: &Name) -> String {
    let candidates = if visibility.is_all() && config.count(kind) > NAMES_MAX {
        // Among very many names, the comparison starts at those with the same first two characters.
        config.names_after(kind, name.as_str().get(..2).unwrap_or_default())
    } else {
        config.visible_names(visibility, kind)
    };
    let known: Vec<Name> = candidates.take(NAMES_MAX).collect();
    unknown_name(
        &kind.to_string(),
        name.as_str(),
        known.iter().map(Name::as_str),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_known_part_of_a_word_is_suggested() {
        let message = |word| crate::document::unknown_word(word, &["api-key", "ip"]);
        assert!(message("ip-allowlist").ends_with("did you mean ip?"));
        assert!(message("my-api-key-check").ends_with("did you mean api-key?"));
        assert!(message("script").contains("write one of"));
    }

    #[test]
    fn the_probable_word_is_suggested() {
        let known = [
            "hosts",
            "match",
            "policies",
            "request",
            "respond",
            "timeout",
            "upstream",
            "upstreams",
        ];
        for (word, meant) in [
            ("host", Some("hosts")),
            ("timeot", Some("timeout")),
            ("policy", Some("policies")),
            ("Upstream", Some("upstream")),
            ("response_headers", None),
            ("colour", None),
            ("", None),
        ] {
            assert_eq!(most_similar(word, known), meant, "{word}");
        }
    }
}
