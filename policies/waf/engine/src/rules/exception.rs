//! Exceptions (rule exclusions), which hide a value from rules.

use super::{
    effect::RuleFilter,
    names::Names,
    problem::Problem,
    rule::Rule,
    target::{List, Selector, Source, Target},
};
use crate::work::WorkMeter;

/// An exception: rules ignore a target, or the whole request.
#[derive(Debug, Clone)]
pub struct Exception {
    rules: RuleFilter,
    /// `None` for the whole request.
    target: Option<Target>,
}

impl Exception {
    /// Makes an exception for rules with these ids. The target is written as in ModSecurity:
    /// `ARGS:comment` or `REQUEST_COOKIES:/^pref_/`. Without a target, the rules ignore the
    /// request.
    ///
    /// # Errors
    ///
    /// If the target does not name a request value.
    pub fn for_rules(ids: &[u32], target: Option<&str>) -> Result<Self, Problem> {
        Self::new(RuleFilter::Ids(ids.iter().map(|id| *id..=*id).collect()), target)
    }

    /// Makes an exception for rules with a tag, such as `attack-rce`.
    ///
    /// # Errors
    ///
    /// If the target does not name a request value.
    pub fn for_tag(tag: &str, target: Option<&str>) -> Result<Self, Problem> {
        Self::new(RuleFilter::Tag(tag.to_owned()), target)
    }

    fn new(rules: RuleFilter, target: Option<&str>) -> Result<Self, Problem> {
        Ok(Self { rules, target: target.map(Self::parse).transpose()? })
    }

    fn parse(target: &str) -> Result<Target, Problem> {
        let parsed = Target::parse(target, &mut Names::default()).ok();
        let is_value = |target: &Target| !target.is_count && matches!(target.source, Source::Request(_));
        parsed.filter(is_value).ok_or_else(|| {
            Problem::new(format!("{target:?} is no value of a request; write a target such as ARGS:comment or REQUEST_COOKIES:/^pref_/"))
        })
    }

    pub(super) fn applies_to(&self, rule: &Rule) -> bool {
        self.rules.is_match(rule)
    }

    /// True if the exception applies to the whole request.
    pub(super) fn is_for_whole_request(&self) -> bool {
        self.target.is_none()
    }

    pub(super) fn excludes(&self, list: List, name: &[u8], work: &mut WorkMeter) -> bool {
        self.target.as_ref().is_some_and(|target| target.excludes(list, name, work))
    }

    /// True if this excludes a count, as `REQUEST_HEADERS:host` does `&REQUEST_HEADERS:Host`.
    pub(super) fn excludes_count(&self, counted: &Target, work: &mut WorkMeter) -> bool {
        let name = if let Selector::Name(name) = &counted.selector { name.as_slice() } else { b"" };
        counted.lists().iter().any(|list| self.excludes(*list, name, work))
    }
}
