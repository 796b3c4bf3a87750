//! Exceptions (rule exclusions), which hide a value from rules.

use super::{
    effect::RuleFilter,
    error::RuleError,
    names::Names,
    rule::Rule,
    target::{List, RuleTarget, Selector, Source},
};
use crate::{
    built_in::{self, RULES, VARIABLES},
    work::WorkMeter,
};

/// The maximum memory of the regular expression in a target.
const REGEX_BYTES_MAX: usize = 1 << 20;

/// Why an exception has no effect on the built-in rules. The message lists the choices.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BuiltInExceptionError {
    /// No built-in rule has this id.
    #[error(
        "there is no rule {0}, only {ids}",
        ids = RULES.map(|rule| rule.id.to_string()).join(", ")
    )]
    UnknownRule(u32),
    /// No built-in rule has this tag.
    #[error("no rule has the tag {0:?}, only {tags}", tags = RULES.map(|rule| rule.tag).join(", "))]
    UnknownTag(String),
    /// No built-in rule inspects this variable.
    #[error("the built-in rules don't inspect {0}: use one of {all}", all = VARIABLES.join(", "))]
    IgnoredTarget(&'static str),
}

/// An exception: rules ignore a target, or the whole request.
#[derive(Debug, Clone)]
pub struct Exception {
    rules: RuleFilter,
    /// `None` for the whole request.
    target: Option<RuleTarget>,
    /// True if the target may name an element of a JSON array as `array_0`.
    has_array_names: bool,
}

impl Exception {
    /// Makes an exception for rules with these ids. The target is written as in ModSecurity:
    /// `ARGS:comment` or `REQUEST_COOKIES:/^pref_/`. Without a target, the rules ignore the
    /// request.
    ///
    /// # Errors
    ///
    /// If the target does not name a request value.
    pub fn for_rules(ids: &[u32], target: Option<&str>) -> Result<Self, RuleError> {
        let ranges = ids.iter().map(|id| *id..=*id).collect();
        Self::new(RuleFilter::Ids(ranges), target)
    }

    /// Makes an exception for rules with a tag, such as `attack-rce`.
    ///
    /// # Errors
    ///
    /// If the target does not name a request value.
    pub fn for_tag(tag: &str, target: Option<&str>) -> Result<Self, RuleError> {
        Self::new(RuleFilter::Tag(tag.to_owned()), target)
    }

    fn new(rules: RuleFilter, target: Option<&str>) -> Result<Self, RuleError> {
        let has_array_names = target.is_some_and(|target| target.contains("array_"));
        Ok(Self {
            rules,
            target: target.map(Self::parse_target).transpose()?,
            has_array_names,
        })
    }

    fn parse_target(target: &str) -> Result<RuleTarget, RuleError> {
        let mut names = Names::default();
        names.regex_bytes_max = REGEX_BYTES_MAX;

        // `ARGS:` selects the values without a name. Stored configs have this form.
        let unnamed = target
            .strip_suffix(':')
            .filter(|variable| !variable.contains(':'));
        let pattern = unnamed.map(|variable| format!("{variable}:/^$/"));
        match RuleTarget::parse(pattern.as_deref().unwrap_or(target), &mut names) {
            Ok(parsed) if !parsed.is_count && matches!(parsed.source, Source::Request(_)) => {
                Ok(parsed)
            }
            // Errors in the regular expression are passed on. The messages for unsupported targets
            // give advice about rule files, so they are replaced.
            Err(error) if !error.is_unsupported => Err(error),
            _ => Err(RuleError::new(format!(
                "{target:?} is no value of a request; write a target such as ARGS:comment or \
                 REQUEST_COOKIES:/^pref_/"
            ))),
        }
    }

    /// Checks an exception for a policy without a rule set.
    ///
    /// # Errors
    ///
    /// Fails if the built-in rules lack the id or tag, or ignore the target.
    pub fn check_built_in(&self) -> Result<(), BuiltInExceptionError> {
        match &self.rules {
            RuleFilter::Ids(ranges) => {
                for id in ranges.iter().cloned().flatten() {
                    if RULES.iter().all(|rule| rule.id != id) {
                        return Err(BuiltInExceptionError::UnknownRule(id));
                    }
                }
            }
            RuleFilter::Tag(tag) => {
                if RULES.iter().all(|rule| rule.tag != tag.as_str()) {
                    return Err(BuiltInExceptionError::UnknownTag(tag.clone()));
                }
            }
        }

        if let Some(target) = &self.target
            && !VARIABLES.contains(&target.variable)
        {
            return Err(BuiltInExceptionError::IgnoredTarget(target.variable));
        }
        Ok(())
    }

    /// True if a built-in rule must ignore this value.
    pub(crate) fn covers(&self, rule: built_in::Rule, list: List, name: &[u8]) -> bool {
        if !self.rules.selects(rule.id, &[rule.tag]) {
            return false;
        }
        match &self.target {
            None => true,
            Some(target) if self.has_array_names => {
                target.excludes(list, name, &mut WorkMeter::unlimited())
            }
            Some(target) => target.lists().contains(&list) && target.selects(name),
        }
    }

    pub(super) fn applies_to(&self, rule: &Rule) -> bool {
        self.rules.is_match(rule)
    }

    /// True if the exception applies to the whole request.
    pub(super) fn is_for_whole_request(&self) -> bool {
        self.target.is_none()
    }

    pub(super) fn excludes(&self, list: List, name: &[u8], work: &mut WorkMeter) -> bool {
        self.target
            .as_ref()
            .is_some_and(|target| target.excludes(list, name, work))
    }

    /// True if this excludes a count, as `REQUEST_HEADERS:host` does `&REQUEST_HEADERS:Host`.
    pub(super) fn excludes_count(&self, counted: &RuleTarget, work: &mut WorkMeter) -> bool {
        let name = if let Selector::Name(name) = &counted.selector {
            name.as_slice()
        } else {
            b""
        };
        counted
            .lists()
            .iter()
            .any(|list| self.excludes(*list, name, work))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::built_in::SQL;

    #[test]
    fn errors_name_the_choices() {
        let error = Exception::for_rules(&[942_100, 1], Some("ARGS"))
            .unwrap()
            .check_built_in()
            .unwrap_err()
            .to_string();
        assert_eq!(error, "there is no rule 1, only 942100, 941100, 200002");

        let for_tag = |tag: &str, target: &str| Exception::for_tag(tag, Some(target));
        let error = for_tag("attack-rce", "ARGS")
            .unwrap()
            .check_built_in()
            .unwrap_err()
            .to_string();
        assert!(error.contains("attack-sqli, attack-xss"), "{error}");

        let error = for_tag("attack-sqli", "REQUEST_URI")
            .unwrap()
            .check_built_in()
            .unwrap_err()
            .to_string();
        assert!(error.contains("ARGS, ARGS_NAMES"), "{error}");
        assert!(
            for_tag("attack-sqli", "ARG:x")
                .unwrap_err()
                .message
                .contains("such as ARGS:comment")
        );
        assert!(
            for_tag("attack-sqli", "ARGS:/(/")
                .unwrap_err()
                .message
                .contains("expression is wrong")
        );
    }

    #[test]
    fn each_variable_of_the_built_in_rules_is_a_target() {
        for variable in VARIABLES {
            assert_eq!(
                Exception::for_tag("attack-sqli", Some(variable))
                    .unwrap()
                    .check_built_in(),
                Ok(())
            );
        }
    }

    #[test]
    fn a_target_with_an_empty_name_selects_only_unnamed_values() {
        let exception = Exception::for_rules(&[SQL.id], Some("ARGS:")).unwrap();
        assert!(exception.covers(SQL, List::BodyArguments, b""));
        assert!(!exception.covers(SQL, List::BodyArguments, b"a"));
    }

    #[test]
    fn built_in_rules_know_both_names_of_array_elements() {
        for target in ["ARGS:json.items.0.name", "ARGS:json.items.array_0.name"] {
            let exception = Exception::for_rules(&[SQL.id], Some(target)).unwrap();
            assert!(
                exception.covers(SQL, List::BodyArguments, b"json.items.0.name"),
                "{target}"
            );
            assert!(
                !exception.covers(SQL, List::BodyArguments, b"json.items.1.name"),
                "{target}"
            );
        }
    }
}
