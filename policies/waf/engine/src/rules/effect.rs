//! The effects of a rule that matches, on variables and on other rules: `setvar`, `ctl`.

use std::{ops::RangeInclusive, sync::Arc};

use super::{
    names::{Names, TxId},
    problem::Problem,
    rule::Rule,
    target::{Target, parse_targets},
    template::Template,
};

#[derive(Debug, Clone)]
pub(super) enum Effect {
    Variable {
        name: VariableName,
        change: Change,
    },
    /// The rules are not run for this request.
    Remove(RuleFilter),
    /// The rules ignore the targets for this request.
    Exclude(RuleFilter, Arc<[Target]>),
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

#[derive(Debug, Clone)]
pub(super) enum Change {
    Set(Template),
    Add(Template),
    Subtract(Template),
    Unset,
}

/// Selects rules.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum RuleFilter {
    Ids(Vec<RangeInclusive<u32>>),
    Tag(String),
}

impl RuleFilter {
    /// Parses `942100 942200-942299`, with commas or spaces.
    pub(super) fn parse_ids(text: &str) -> Result<Self, Problem> {
        let range = |part: &str| {
            let (first, last) = part.split_once('-').unwrap_or((part, part));
            let range = first
                .parse()
                .ok()
                .zip(last.parse().ok())
                .map(|(first, last)| first..=last);
            range.ok_or_else(|| {
                Problem::new(format!(
                    "{part:?} is no id of a rule, and no range such as 942100-942199"
                ))
            })
        };
        let parts = text.split([' ', ',']).filter(|part| !part.is_empty());
        Ok(Self::Ids(parts.map(range).collect::<Result<_, _>>()?))
    }

    /// Returns the number of ranges and tags with which a rule is compared.
    pub(super) fn size(&self) -> usize {
        1 + if let Self::Ids(ranges) = self {
            ranges.len()
        } else {
            0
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
        let (name, change) = match self {
            Self::Variable { name, change } => (Some(name), Some(change)),
            _ => (None, None),
        };
        let name = name.and_then(|name| {
            if let VariableName::Template(name) = name {
                Some(name)
            } else {
                None
            }
        });
        name.into_iter()
            .chain(change.and_then(|change| match change {
                Change::Set(value) | Change::Add(value) | Change::Subtract(value) => Some(value),
                Change::Unset => None,
            }))
    }

    /// Parses `setvar:'tx.score=+5'`.
    pub(super) fn parse_variable(text: &str, names: &mut Names) -> Result<Self, Problem> {
        let (unset, text) = text
            .strip_prefix('!')
            .map_or((false, text), |rest| (true, rest));
        let (name, value) = text.split_once('=').unwrap_or((text, "1"));
        let is_tx = |(collection, _): &(&str, &str)| collection.eq_ignore_ascii_case("tx");
        let Some((_, name)) = name.split_once(['.', ':']).filter(is_tx) else {
            let reason = "setvar can only set variables of TX, which last for one request";
            return Err(Problem::unsupported(&format!("{reason}, and not {name}")));
        };

        let template = Template::parse(name, names)?;
        let name = match template.constant() {
            Some(name) => VariableName::Fixed(names.id(name)),
            None => VariableName::Template(template),
        };
        let change = match value.as_bytes() {
            _ if unset => Change::Unset,
            [b'+', ..] => Change::Add(Template::parse(value.get(1..).unwrap_or_default(), names)?),
            [b'-', ..] => {
                Change::Subtract(Template::parse(value.get(1..).unwrap_or_default(), names)?)
            }
            _ => Change::Set(Template::parse(value, names)?),
        };
        Ok(Self::Variable { name, change })
    }

    /// Parses `ctl:ruleRemoveById=942100`. Returns `None` for settings that the gateway doesn't
    /// need.
    pub(super) fn parse_control(text: &str, names: &mut Names) -> Result<Option<Self>, Problem> {
        let (name, value) = text.split_once('=').unwrap_or((text, ""));
        let (filter, target) = value.split_once(';').unwrap_or((value, ""));
        let target = if target == "XML" {
            "XML:/*|XML://@*"
        } else {
            target
        };
        let exclude = |filter, names: &mut Names| {
            // Some rule sets write `!ARGS:x`, as in other directives.
            let (mut targets, excluded) = parse_targets(target, names)?;
            targets.extend(excluded);
            Ok(Some(Self::Exclude(filter, targets.into())))
        };
        match name.to_ascii_lowercase().as_str() {
            "ruleremovebyid" => Ok(Some(Self::Remove(RuleFilter::parse_ids(value)?))),
            "ruleremovebytag" => Ok(Some(Self::Remove(RuleFilter::Tag(value.to_owned())))),
            "ruleremovetargetbyid" => exclude(RuleFilter::parse_ids(filter)?, names),
            "ruleremovetargetbytag" => exclude(RuleFilter::Tag(filter.to_owned()), names),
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
            _ => Err(Problem::unsupported(&format!(
                "ctl:{name} is not supported"
            ))),
        }
    }
}
