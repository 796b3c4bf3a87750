//! Limits the memory and the search time of the regular expressions in a change.
//!
//! - Time: in `.*=.{400}`, the search must count 400 characters from every `=` in the text. Such
//!   counts in one regex may add up to about 384. `[^=]*=.{400}` counts only from the first `=`.
//! - Memory: each object gets 128 KiB, and the objects of a change share a further 16 MiB.
//!   `\p{L}{20}` needs about 3 MiB, and `\w{20}` 10 KiB.

use std::collections::BTreeMap;

use base::regex::{Extent, RegexCost, RegexError};
use serde_json::Value;

use super::Violations;
use crate::{Kind, PolicyCatalog, Violation, ViolationKind, schema};

/// The memory that each object may use by itself. So a change can have any number of usual objects.
const OBJECT_BYTES: usize = 128 << 10;
/// The further memory that the objects of a change share.
const SHARED_BYTES: usize = 16 << 20;
/// The steps for each byte that a search without a DFA may take. For a header of 32 KiB, that is
/// up to half a second. The router limits the sum of its searches.
const STEPS_MAX: usize = 384;

const OVER_BUDGET: &str = "the regular expressions up to this one need too much memory together: \
    write + instead of a large count, [a-z] instead of a Unicode class, and no count after .*";
const TOO_SLOW: &str = "the regular expression can take too long on a long text: \
    write + instead of a large count, or replace the .* before it with a class that excludes the \
    next character, as in [^=]*=.{400}";

/// The cost of the regular expressions that were checked so far.
#[derive(Debug, Default)]
pub struct RegexBudget {
    shared_bytes: usize,
    /// Many routes can have the same expression.
    costs: BTreeMap<(String, Extent), Result<RegexCost, RegexError>>,
}

impl RegexBudget {
    /// Checks the fields `regex` of an object, and the calls of `matches` in all its texts.
    pub(super) fn check(
        &mut self,
        kind: Kind,
        object: &Value,
        catalog: &dyn PolicyCatalog,
        violations: &mut Violations,
    ) {
        if !matches!(
            kind,
            Kind::Route | Kind::Policy | Kind::Group | Kind::Sink | Kind::Sso
        ) {
            return;
        }
        // Following the schema is slow, and few objects need it.
        let json = object.to_string();
        if !json.contains("regex") && !json.contains("matches") {
            return;
        }

        let mut own_bytes_left = OBJECT_BYTES;
        let root = schema::for_kind(kind).root(object);
        root.walk(&mut String::new(), object, &mut |location, _, value| {
            let Some(text) = value.as_str() else { return };
            let mut check = |regex: &str, extent: Extent| {
                if let Err(violation) = self.admit(location, regex, extent, &mut own_bytes_left) {
                    violations.push(violation);
                }
            };
            if location.ends_with(".regex") {
                check(text, Extent::Whole);
            }
            for regex in catalog.regexes_in_expressions(text) {
                check(&regex, Extent::Part);
            }
        });
    }

    /// Counts one regular expression of a match like an object. Returns the reason to refuse it.
    pub fn check_one(&mut self, regex: &str) -> Option<String> {
        if self.shared_bytes > SHARED_BYTES {
            return Some(OVER_BUDGET.to_owned());
        }
        let mut own_bytes_left = OBJECT_BYTES;
        let admitted = self.admit("", regex, Extent::Whole, &mut own_bytes_left);
        admitted.err().map(|violation| violation.message)
    }

    fn admit(
        &mut self,
        location: &str,
        regex: &str,
        extent: Extent,
        own_bytes_left: &mut usize,
    ) -> Result<(), Violation> {
        // The change is already refused, and measuring takes time.
        if self.shared_bytes > SHARED_BYTES {
            return Ok(());
        }
        let entry = self.costs.entry((regex.to_owned(), extent));
        let cost = match entry.or_insert_with(|| measure(regex, extent)) {
            Ok(cost) => *cost,
            // The check of the field reports this.
            Err(RegexError::Syntax(_)) => return Ok(()),
            Err(error) => return Err(Violation::new(location, error.to_string())),
        };

        self.shared_bytes += cost.bytes.saturating_sub(*own_bytes_left);
        *own_bytes_left = own_bytes_left.saturating_sub(cost.bytes);
        if self.shared_bytes > SHARED_BYTES {
            return Err(Violation::new(location, OVER_BUDGET).with_kind(ViolationKind::RegexBudget));
        }
        // `matches` counts towards the cost limit of its expression.
        if extent == Extent::Whole && cost.steps_per_byte > STEPS_MAX {
            return Err(Violation::new(location, TOO_SLOW));
        }
        Ok(())
    }
}

/// Includes the copy that ignores case, which the router builds for a path with capitals.
fn measure(regex: &str, extent: Extent) -> Result<RegexCost, RegexError> {
    let cost = RegexCost::measure(regex, extent)?;
    if extent == Extent::Part || !regex.contains(|letter: char| letter.is_ascii_uppercase()) {
        return Ok(cost);
    }
    let any_case = RegexCost::measure(&format!("(?i){regex}"), extent)?;
    Ok(RegexCost {
        bytes: cost.bytes.max(any_case.bytes),
        steps_per_byte: cost.steps_per_byte.max(any_case.steps_per_byte),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::policy::NoPolicyTypes;

    /// Returns the errors of a change whose routes each have the regex in all their matches.
    fn errors(regex: &str, routes: usize, matches: usize) -> Vec<String> {
        let route = json!({"match": vec![json!({"headers": {"a": {"regex": regex}}}); matches]});
        let mut budget = RegexBudget::default();
        let mut violations = Violations::default();
        for _ in 0..routes {
            budget.check(Kind::Route, &route, &NoPolicyTypes, &mut violations);
        }
        violations.list.into_iter().map(|one| one.message).collect()
    }

    #[test]
    fn a_change_may_have_many_usual_regexes() {
        assert!(errors(r"\w{20}", 1, 320).is_empty());
        assert!(errors("[^/]{1,255}", 200, 1).is_empty());
    }

    #[test]
    fn large_regexes_share_a_budget_within_and_between_objects() {
        assert!(errors(".{4000}", 1, 1).is_empty());
        assert_eq!(errors(".{4000}", 1, 20), [OVER_BUDGET]);
        assert_eq!(errors(".{4000}", 20, 1), [OVER_BUDGET]);
    }

    #[test]
    fn only_an_exceeded_budget_has_its_own_kind() {
        let kinds = |regex: &str| {
            let route = json!({"match": vec![json!({"headers": {"a": {"regex": regex}}}); 20]});
            let mut violations = Violations::default();
            RegexBudget::default().check(Kind::Route, &route, &NoPolicyTypes, &mut violations);
            Vec::from_iter(violations.list.into_iter().map(|one| one.kind))
        };
        assert_eq!(kinds(".{4000}"), [ViolationKind::RegexBudget]);
        assert_eq!(kinds(r"(\w{1000}){1000}")[0], ViolationKind::Other);
    }

    #[test]
    fn a_slow_or_huge_regex_is_refused() {
        assert_eq!(errors(".*a.{400}c", 1, 1), [TOO_SLOW]);
        assert_eq!(errors("/[a-z]*A[a-z]{400}", 1, 1), [TOO_SLOW]);
        assert!(errors("/.+/.{1,255}", 2, 1).is_empty());
        assert_eq!(
            errors(r"(\w{1000}){1000}", 1, 1),
            [RegexError::TooLarge.to_string()]
        );
    }
}
