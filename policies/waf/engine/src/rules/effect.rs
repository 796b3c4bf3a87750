//! The effects of a rule that matches, on variables and on other rules: `setvar`, `ctl`.

use std::{ops::RangeInclusive, sync::Arc};

use super::{
    error::RuleError,
    names::{Names, TxId},
    rule::Rule,
    target::{RuleTarget, parse_targets},
    template::Template,
};

/// A parsed `setvar` or `ctl` action.
#[derive(Debug, Clone)]
pub(super) enum Effect {
    Variable {
        name: VariableName,
        change: Change,
    },
    /// The rules are not run for this request.
    Remove(RuleFilter),
    /// The rules ignore the targets for this request.
    Exclude(RuleFilter, Arc<[RuleTarget]>),
    /// Detection only: the request is not blocked.
    OnlyDetect,
    /// No further rules are run.
    Stop,
}

#[derive(Debug, Clone)]
pub(super) enum VariableName {
    Fixed(TxId),
    Template(Template),
}

/// The operation of a `setvar`: `=5`, `=+5`, `=-5`, or a leading `!`.
#[derive(Debug, Clone)]
pub(super) enum Change {
    Set(Template),
    Add(Template),
    Subtract(Template),
    Unset,
}

impl VariableName {
    fn template(&self) -> Option<&Template> {
        match self {
            Self::Template(name) => Some(name),
            Self::Fixed(_) => None,
        }
    }
}

impl Change {
    /// Parses the text after `=`.
    fn parse(value: &str, names: &mut Names) -> Result<Self, RuleError> {
        if let Some(amount) = value.strip_prefix('+') {
            Template::parse(amount, names).map(Self::Add)
        } else if let Some(amount) = value.strip_prefix('-') {
            Template::parse(amount, names).map(Self::Subtract)
        } else {
            Template::parse(value, names).map(Self::Set)
        }
    }

    fn template(&self) -> Option<&Template> {
        match self {
            Self::Set(value) | Self::Add(value) | Self::Subtract(value) => Some(value),
            Self::Unset => None,
        }
    }
}

/// Selects rules.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum RuleFilter {
    Ids(Vec<RangeInclusive<u32>>),
    Tag(String),
}

impl RuleFilter {
    /// Parses `942100 942200-942299`, with commas or spaces.
    pub(super) fn parse_ids(text: &str) -> Result<Self, RuleError> {
        let mut ranges = Vec::new();
        for part in text.split([' ', ',']).filter(|part| !part.is_empty()) {
            let Some(range) = Self::parse_range(part) else {
                return Err(RuleError::new(format!(
                    "{part:?} is no id of a rule, and no range such as 942100-942199"
                )));
            };
            ranges.push(range);
        }
        Ok(Self::Ids(ranges))
    }

    fn parse_range(text: &str) -> Option<RangeInclusive<u32>> {
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        Some(first.parse().ok()?..=last.parse().ok()?)
    }

    /// Returns the number of ranges and tags with which a rule is compared.
    pub(super) fn size(&self) -> usize {
        match self {
            Self::Ids(ranges) => 1 + ranges.len(),
            Self::Tag(_) => 1,
        }
    }

    pub(super) fn is_match(&self, rule: &Rule) -> bool {
        self.selects(rule.id, &rule.tags[..])
    }

    /// True if the filter selects a rule with this id and these tags.
    pub(super) fn selects(&self, id: u32, tags: &[impl AsRef<str>]) -> bool {
        match self {
            Self::Ids(ranges) => ranges.iter().any(|range| range.contains(&id)),
            Self::Tag(wanted) => tags.iter().any(|tag| tag.as_ref() == wanted.as_str()),
        }
    }
}

impl Effect {
    /// Returns the templates in this effect.
    pub(super) fn templates(&self) -> impl Iterator<Item = &Template> {
        let templates = match self {
            Self::Variable { name, change } => [name.template(), change.template()],
            _ => [None, None],
        };
        templates.into_iter().flatten()
    }

    /// Parses `setvar:'tx.score=+5'`.
    pub(super) fn parse_variable(text: &str, names: &mut Names) -> Result<Self, RuleError> {
        let is_unset = text.starts_with('!');
        let text = text.strip_prefix('!').unwrap_or(text);
        // A variable without a value is set to 1, as in ModSecurity.
        let (name, value) = text.split_once('=').unwrap_or((text, "1"));
        let is_tx = |(collection, _): &(&str, &str)| collection.eq_ignore_ascii_case("tx");
        let Some((_, name)) = name.split_once(['.', ':']).filter(is_tx) else {
            let reason = "setvar can only set variables of TX, which last for one request";
            return Err(RuleError::unsupported(&format!("{reason}, and not {name}")));
        };

        let template = Template::parse(name, names)?;
        let name = match template.constant() {
            Some(name) => VariableName::Fixed(names.intern(name)),
            None => VariableName::Template(template),
        };
        let change = if is_unset {
            Change::Unset
        } else {
            Change::parse(value, names)?
        };
        Ok(Self::Variable { name, change })
    }

    /// Parses the target of `ctl:ruleRemoveTargetById` or `ctl:ruleRemoveTargetByTag`.
    fn parse_exclusion(
        filter: RuleFilter,
        target: &str,
        names: &mut Names,
    ) -> Result<Self, RuleError> {
        // `XML` stands for both the texts and the attributes of a document.
        let target = if target == "XML" {
            "XML:/*|XML://@*"
        } else {
            target
        };
        // Some rule sets write `!ARGS:x`, as in other directives.
        let list = parse_targets(target, names)?;
        let targets = list.targets.into_iter().chain(list.excluded).collect();
        Ok(Self::Exclude(filter, targets))
    }

    /// Parses `ctl:ruleRemoveById=942100`. Returns `None` for settings that the gateway doesn't
    /// need.
    pub(super) fn parse_control(text: &str, names: &mut Names) -> Result<Option<Self>, RuleError> {
        let (name, value) = text.split_once('=').unwrap_or((text, ""));
        // An exclusion has the form `942100;ARGS:comment`.
        let (filter, target) = value.split_once(';').unwrap_or((value, ""));
        match name.to_ascii_lowercase().as_str() {
            "ruleremovebyid" => Ok(Some(Self::Remove(RuleFilter::parse_ids(value)?))),
            "ruleremovebytag" => Ok(Some(Self::Remove(RuleFilter::Tag(value.to_owned())))),
            "ruleremovetargetbyid" => {
                Self::parse_exclusion(RuleFilter::parse_ids(filter)?, target, names).map(Some)
            }
            "ruleremovetargetbytag" => {
                Self::parse_exclusion(RuleFilter::Tag(filter.to_owned()), target, names).map(Some)
            }
            "ruleengine" if value.eq_ignore_ascii_case("off") => Ok(Some(Self::Stop)),
            "ruleengine" if value.eq_ignore_ascii_case("detectiononly") => {
                Ok(Some(Self::OnlyDetect))
            }
            // The gateway recognises these bodies by their content.
            "requestbodyprocessor" if matches!(value, "JSON" | "URLENCODED" | "XML") => Ok(None),
            // The gateway writes no audit log, and inspects each body that it can parse.
            "ruleengine"
            | "auditengine"
            | "auditlogparts"
            | "forcerequestbodyvariable"
            | "requestbodyaccess"
            | "responsebodyaccess" => Ok(None),
            _ => Err(RuleError::unsupported(&format!(
                "ctl:{name} is not supported"
            ))),
        }
    }
}
