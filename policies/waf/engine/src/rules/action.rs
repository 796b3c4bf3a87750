//! The actions of a rule: `id:942100,phase:2,block,t:none,msg:'SQL injection'`.

use super::{
    effect::Effect,
    error::RuleError,
    names::Names,
    rule::{Decision, Phase},
    template::Template,
    transform::Transform,
};

/// The maximum number of transformations in a list of actions.
const TRANSFORMS_MAX: usize = 32;

/// The parsed actions of a `SecRule`, `SecAction` or `SecDefaultAction`.
#[derive(Debug, Clone, Default)]
pub(super) struct Actions {
    /// 0 if there is no `id` action.
    pub id: u32,
    pub phase: Option<Phase>,
    pub message: Template,
    pub tags: Vec<String>,
    /// `None` if there is neither `log` nor `nolog`.
    pub is_logged: Option<bool>,
    /// `None` for `block`, which follows `SecDefaultAction`.
    pub decision: Option<Decision>,
    pub skip_after: Option<String>,
    /// The number of rules that `skip` jumps over.
    pub skip: Option<usize>,
    pub is_chain: bool,
    pub captures: bool,
    pub is_multi_match: bool,
    /// True if `t:none` removes the transformations of `SecDefaultAction`.
    pub resets_transforms: bool,
    pub transforms: Vec<Transform>,
    pub effects: Vec<Effect>,
    /// The error of the first action that is not supported.
    pub unsupported: Option<RuleError>,
}

impl Actions {
    /// Parses a list of actions. An action that is not supported is recorded in `unsupported`.
    pub(super) fn parse(text: &str, names: &mut Names) -> Result<Self, RuleError> {
        let mut actions = Self::default();
        for (name, value) in split_actions(text)? {
            match actions.add(&name, &value, names) {
                Err(error) if error.is_unsupported => {
                    actions.unsupported.get_or_insert(error);
                }
                result => result?,
            }
        }
        Ok(actions)
    }

    fn add(&mut self, name: &str, value: &str, names: &mut Names) -> Result<(), RuleError> {
        match name.to_ascii_lowercase().as_str() {
            "id" => {
                let id = value.parse().ok().filter(|id| *id > 0);
                self.id = id.ok_or_else(|| {
                    RuleError::new(format!("the id {value:?} must be a number from 1 on"))
                })?;
            }
            "phase" => self.phase = Some(parse_phase(value)?),
            "msg" => self.message = Template::parse(value, names)?,
            "tag" => self.tags.push(value.to_owned()),
            "log" => self.is_logged = Some(true),
            "nolog" => self.is_logged = Some(false),
            "pass" => self.decision = Some(Decision::Pass),
            "deny" | "drop" | "redirect" => self.decision = Some(Decision::Deny),
            "allow" => self.decision = Some(Decision::Allow),
            "block" => self.decision = None,
            "skipafter" => self.skip_after = Some(value.to_owned()),
            "skip" => {
                let count = value.parse().map_err(|_| {
                    RuleError::new(format!("skip needs a number of rules, and not {value:?}"))
                })?;
                self.skip = Some(count);
            }
            "chain" => self.is_chain = true,
            "capture" => self.captures = true,
            "multimatch" => self.is_multi_match = true,
            "t" if value.eq_ignore_ascii_case("none") => {
                self.resets_transforms = true;
                self.transforms.clear();
            }
            "t" if self.transforms.len() == TRANSFORMS_MAX => {
                return Err(RuleError::new(format!(
                    "a rule may have at most {TRANSFORMS_MAX} transformations"
                )));
            }
            "t" => self.transforms.push(Transform::parse(value)?),
            "setvar" => self.effects.push(Effect::parse_variable(value, names)?),
            "ctl" => self.effects.extend(Effect::parse_control(value, names)?),
            // These actions are only metadata, or request logs that the gateway doesn't write.
            "accuracy" | "auditlog" | "logdata" | "maturity" | "noauditlog" | "rev"
            | "severity" | "status" | "ver" => {}
            _ => {
                return Err(RuleError::unsupported(&format!(
                    "the action {name} is not supported"
                )));
            }
        }
        Ok(())
    }
}

fn parse_phase(text: &str) -> Result<Phase, RuleError> {
    Ok(match text {
        "1" => Phase::Head,
        "2" | "request" => Phase::Body,
        "3" => Phase::ResponseHead,
        "4" | "response" => Phase::ResponseBody,
        "5" | "logging" => Phase::End,
        _ => {
            return Err(RuleError::new(format!(
                "the phase {text:?} must be a number from 1 to 5"
            )));
        }
    })
}

/// Returns the name and the value of each action. Splits at commas, except within single quotes.
fn split_actions(text: &str) -> Result<Vec<(String, String)>, RuleError> {
    let mut actions = Vec::new();
    let mut rest = text.trim();
    while !rest.is_empty() {
        let end = rest.find([',', ':']).unwrap_or(rest.len());
        let (name, after) = rest.split_at(end);
        let name = name.trim().to_owned();
        let Some(value) = after.strip_prefix(':') else {
            actions.push((name, String::new()));
            rest = after.trim_start_matches(',').trim_start();
            continue;
        };

        if let Some(quoted) = value.strip_prefix('\'') {
            let Some((value, after)) = split_at_closing_quote(quoted) else {
                return Err(RuleError::new(format!(
                    "the value of the action {name} has no closing quote"
                )));
            };
            actions.push((name, value.replace("\\'", "'")));
            rest = after.trim_start().trim_start_matches(',').trim_start();
        } else {
            let (value, after) = value.split_once(',').unwrap_or((value, ""));
            actions.push((name, value.trim().to_owned()));
            rest = after.trim_start();
        }
    }
    Ok(actions)
}

/// Returns the text before and after the first single quote that is not escaped.
fn split_at_closing_quote(text: &str) -> Option<(&str, &str)> {
    for (offset, _) in text.match_indices('\'') {
        let value = text.get(..offset)?;
        if !value.ends_with('\\') {
            return Some((value, text.get(offset + 1..)?));
        }
    }
    None
}
