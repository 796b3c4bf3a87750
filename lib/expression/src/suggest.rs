//! Finds the name that the author of an expression probably meant.

/// The number of characters of a name that are compared.
const COMPARED_LENGTH_MAX: usize = 64;

/// Returns the candidate that differs in the fewest characters, if it is similar enough.
pub(crate) fn nearest<'c>(
    name: &str,
    candidates: impl IntoIterator<Item = &'c str>,
) -> Option<&'c str> {
    let wanted = normalize(name);
    // Allow one typo for every three characters.
    let distance_max = (wanted.chars().count() / 3).clamp(1, 3);

    candidates
        .into_iter()
        .map(|candidate| {
            let distance = strsim::levenshtein(&wanted, &normalize(candidate));
            (distance, candidate)
        })
        .filter(|(distance, candidate)| *distance <= distance_max && *distance < candidate.len())
        .min_by_key(|(distance, _)| *distance)
        .map(|(_, candidate)| candidate)
}

fn normalize(name: &str) -> String {
    name.to_lowercase()
        .chars()
        .take(COMPARED_LENGTH_MAX)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nearest_name_is_found() {
        assert_eq!(nearest("usr", ["body", "user"]), Some("user"));
        assert_eq!(nearest("Headers", ["headers", "header"]), Some("headers"));
        assert_eq!(nearest("tolower", ["lowerAscii", "trim"]), None);
        assert_eq!(nearest("x", ["y"]), None);
    }
}
