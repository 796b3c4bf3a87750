//! One rule, with the links of its chain.

use std::sync::Arc;

use super::{
    effect::Effect,
    error::{RuleError, SourceLocation},
    operator::Operator,
    target::{RuleTarget, Source},
    template::Template,
    transform::{Transform, TransformSet},
};

/// The ModSecurity processing phases, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// The head of the request: `phase:1`.
    Head,
    /// The whole request: `phase:2`.
    Body,
    /// The head of the response: `phase:3`.
    ResponseHead,
    /// The whole response: `phase:4`.
    ResponseBody,
    /// After the response, where rules can't refuse anything: `phase:5`.
    End,
}

impl Phase {
    pub(super) const ALL: [Self; 5] = [
        Self::Head,
        Self::Body,
        Self::ResponseHead,
        Self::ResponseBody,
        Self::End,
    ];
}

/// The disruptive action of a matching rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Decision {
    Pass,
    Deny,
    /// No further rules are run.
    Allow,
}

/// A rule.
#[derive(Debug, Clone)]
pub(super) struct Rule {
    pub location: SourceLocation,
    /// The rule id, or 0 if it has none.
    pub id: u32,
    pub phase: Phase,
    pub message: Template,
    pub tags: Arc<[String]>,
    pub is_logged: bool,
    pub decision: Decision,
    pub skip_after: Option<String>,
    /// The chained conditions, all of which must match. Never empty.
    pub links: Vec<Link>,
}

/// One condition of a rule. The default always matches, as the only link of a `SecAction` does.
#[derive(Debug, Clone, Default)]
pub(super) struct Link {
    pub targets: Vec<RuleTarget>,
    pub excluded: Vec<RuleTarget>,
    pub operator: Operator,
    pub is_negated: bool,
    pub transforms: Vec<Transform>,
    pub transform_set: TransformSet,
    /// Compares the value after each transformation.
    pub is_multi_match: bool,
    pub captures: bool,
    /// Applied for each matching value.
    pub effects: Vec<Effect>,
    /// The first unsupported feature in this link.
    pub unsupported: Option<RuleError>,
}

impl Rule {
    /// True if a link compares `MATCHED_VARS` or `MATCHED_VARS_NAMES`.
    pub(super) fn reads_all_matches(&self) -> bool {
        let mut targets = self.links.iter().flat_map(|link| &link.targets);
        targets.any(|target| matches!(target.source, Source::Matched { all: true, .. }))
    }

    /// True if the rule reads `TX:1` or a later group.
    pub(super) fn reads_groups(&self) -> bool {
        let in_links = self
            .links
            .iter()
            .any(|link| link.compares_groups() || link.copies_groups());
        in_links || self.message.targets().any(RuleTarget::reads_groups)
    }

    /// True if the rule may read groups that an earlier rule has captured.
    pub(super) fn reads_earlier_groups(&self) -> bool {
        let Some(capturing) = self.links.iter().position(|link| link.captures) else {
            return self.reads_groups();
        };
        // A link compares before it captures, and runs its effects afterwards.
        let mut compared_before = self.links.iter().take(capturing + 1);
        let mut applied_before = self.links.iter().take(capturing);
        compared_before.any(Link::compares_groups) || applied_before.any(Link::copies_groups)
    }
}

impl Link {
    /// True if the link matches without looking at a value.
    pub(super) fn is_always(&self) -> bool {
        self.targets.is_empty() && self.unsupported.is_none()
    }

    /// True if the targets or the operator read a capture group.
    fn compares_groups(&self) -> bool {
        let macros = self
            .operator
            .parameter()
            .into_iter()
            .flat_map(Template::targets);
        self.targets
            .iter()
            .chain(macros)
            .any(RuleTarget::reads_groups)
    }

    /// True if an effect reads a capture group.
    fn copies_groups(&self) -> bool {
        self.effects
            .iter()
            .flat_map(Effect::templates)
            .flat_map(Template::targets)
            .any(RuleTarget::reads_groups)
    }
}
