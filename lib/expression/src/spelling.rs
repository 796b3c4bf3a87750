//! Variant spellings: the member, parameter and element names that a target could confuse.

/// The rules by which targets compare names.
///
/// All rules ignore case, as Go's `encoding/json` and ASP.NET do. They also ignore `_` and `-`
/// within a name, because Protocol Buffers read `isAdmin` as `is_admin`. A name ends at a null
/// byte.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Spelling {
    /// Members of JSON objects.
    Json,
    /// Parameters of queries and fields of forms, decoded. PHP, Rack and Express read `a[]` and
    /// `a[0]` as `a`, and the last two also `[a]`. PHP reads `.`, `[` and a space as `_`.
    Parameter,
    /// Elements of XML, and attributes as `@name`. Many readers ignore namespaces, and treat
    /// attributes like elements.
    Xml,
}

impl Spelling {
    /// True if some targets treat the client's name `sent` as `name`. Takes time linear in the
    /// length of both.
    pub fn matches(self, sent: &str, name: &str) -> bool {
        let mut rest = self.without_prefix(sent);
        // Leading separators are significant. Only separators after the first letter are skipped.
        let mut is_after_first_letter = false;
        for wanted in self.without_prefix(name).chars() {
            if is_after_first_letter {
                if self.is_separator(wanted) {
                    continue;
                }
                rest = rest.trim_start_matches(|character| self.is_separator(character));
            }

            let Some(after) = rest.strip_prefix(|first| self.is_equivalent(first, wanted)) else {
                // Whatever was skipped, a name always matches itself.
                return sent == name;
            };
            rest = after;
            is_after_first_letter |= !self.is_separator(wanted);
        }

        // All of `name` has matched. The rest of `sent` must be something that targets ignore.
        match rest.chars().next() {
            // Some parsers drop a lone surrogate, which is U+FFFD here.
            None | Some('\0' | char::REPLACEMENT_CHARACTER) => true,
            Some('[' | ']') if self == Self::Parameter => true,
            // A name that ends with separators, such as `a_`, still matches in another case.
            Some(_) => sent.chars().map(fold).eq(name.chars().map(fold)),
        }
    }

    fn is_separator(self, character: char) -> bool {
        match character {
            '_' | '-' => true,
            '.' | ' ' | '[' | ']' => self == Self::Parameter,
            _ => false,
        }
    }

    /// True for the same letter in any case, and for any two separators.
    fn is_equivalent(self, a: char, b: char) -> bool {
        fold(a) == fold(b) || (self.is_separator(a) && self.is_separator(b))
    }

    /// Returns a name without the prefix that some targets ignore.
    fn without_prefix(self, name: &str) -> &str {
        match self {
            Self::Json => name,
            Self::Parameter => name.trim_start_matches([' ', '\t', '[', ']', '?']),
            Self::Xml => name
                .rsplit(':')
                .next()
                .unwrap_or(name)
                .trim_start_matches('@'),
        }
    }
}

/// Returns the letters of a name in one case. For some parsers, a name ends at a null byte or at a
/// lone surrogate, which is U+FFFD here.
pub(crate) fn folded(name: &str) -> impl Iterator<Item = char> {
    name.chars()
        .take_while(|letter| !matches!(*letter, '\0' | char::REPLACEMENT_CHARACTER))
        .map(fold)
}

/// Case-folds a letter, so that `k`, `K` and the Kelvin sign are equal.
fn fold(character: char) -> char {
    if character.is_ascii() {
        return character.to_ascii_lowercase();
    }

    // An uppercase form with several letters, such as `SS` for `ß`, is not used.
    let mut uppercase = character.to_uppercase();
    let upper = match (uppercase.next(), uppercase.next()) {
        (Some(upper), None) => upper,
        _ => character,
    };
    upper.to_lowercase().next().unwrap_or(character)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(spelling: Spelling, name: &str, same: &[&str], different: &[&str]) {
        for sent in same.iter().chain([&name]) {
            assert!(spelling.matches(sent, name), "{sent:?} is {name:?}");
        }
        for sent in different {
            assert!(!spelling.matches(sent, name), "{sent:?} is not {name:?}");
        }
    }

    #[test]
    fn members_differ_in_more_than_case_and_inner_separators() {
        let same = [
            "Is_Admin",
            "isAdmin",
            "is-admin",
            "i\u{17f}_adm\u{131}n",
            "is_admin\0x",
        ];
        check(
            Spelling::Json,
            "is_admin",
            &same,
            &["", "is_admins", "_is_admin", "is.admin", "is_admin[]"],
        );
        check(Spelling::Json, "kind", &["\u{212a}IND"], &["kin"]);
        check(Spelling::Json, "größe", &["GRÖßE"], &["gröse"]);
        check(Spelling::Json, "_id", &["_ID"], &["id"]);
        check(Spelling::Json, "id", &[], &["_id", "id_"]);
        check(Spelling::Json, "id_", &["ID_"], &["ids"]);
    }

    #[test]
    fn parameters_can_have_brackets_and_the_spellings_of_php() {
        let same = [
            "A_B", "a_b[]", "a_b[0]", "[a_b]", "a.b", " a b", "a[b", "?a_b",
        ];
        check(
            Spelling::Parameter,
            "a_b",
            &same,
            &["a", "a_bc", "a_b.c", "c[a_b]"],
        );
        check(
            Spelling::Parameter,
            "page[size]",
            &["page.size", "page[size][]"],
            &["page[number]", "page"],
        );
        check(Spelling::Parameter, "_method", &[".method"], &["method"]);
    }

    #[test]
    fn xml_names_are_compared_by_their_local_parts() {
        check(
            Spelling::Xml,
            "n:owner",
            &["owner", "m:Owner", "@owner", "@n:owner"],
            &["n:owners"],
        );
    }
}
