//! Exceptions (rule exclusions), which hide a value from rules.

use crate::{
    built_in::{RULES, Rule},
    target::{Target, Variable},
};

/// Disables some rules for a target, or for the whole request.
#[derive(Debug, Clone)]
pub struct Exception {
    rules: Vec<u32>,
    /// `None` for the whole request.
    target: Option<Target>,
}

impl Exception {
    /// Makes an exception for rules with these ids. The target is written as in ModSecurity:
    /// `ARGS:comment` or `REQUEST_COOKIES:/^pref_/`. Without a target, the rules ignore the request.
    ///
    /// # Errors
    /// A message that names the invalid rule or target.
    pub fn for_rules(ids: &[u32], target: Option<&str>) -> Result<Self, String> {
        if let Some(unknown) = ids.iter().find(|id| RULES.iter().all(|rule| rule.id != **id)) {
            let known = RULES.map(|rule| rule.id.to_string()).join(", ");
            return Err(format!("there is no rule {unknown}, only {known}"));
        }
        Ok(Self { rules: ids.to_vec(), target: target.map(Target::parse).transpose()? })
    }

    /// Makes an exception for rules with a tag, such as `attack-sqli`.
    ///
    /// # Errors
    /// A message that names the invalid tag or target.
    pub fn for_tag(tag: &str, target: Option<&str>) -> Result<Self, String> {
        let rules: Vec<u32> = RULES.iter().filter(|rule| rule.tag == tag).map(|rule| rule.id).collect();
        if rules.is_empty() {
            return Err(format!(
                "no rule has the tag {tag:?}, only {}",
                RULES.map(|rule| rule.tag).join(", ")
            ));
        }
        Ok(Self { rules, target: target.map(Target::parse).transpose()? })
    }

    pub(crate) fn covers(&self, rule: Rule, variable: Variable, name: &[u8]) -> bool {
        self.rules.contains(&rule.id)
            && self.target.as_ref().is_none_or(|target| target.contains(variable, name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_name_the_choices() {
        let error = Exception::for_rules(&[942_100, 1], Some("ARGS")).unwrap_err();
        assert_eq!(error, "there is no rule 1, only 942100, 941100, 200002");
        let error = Exception::for_tag("attack-rce", Some("ARGS")).unwrap_err();
        assert!(error.contains("attack-sqli, attack-xss"), "{error}");
        let error = Exception::for_tag("attack-sqli", Some("ARG:x")).unwrap_err();
        assert!(error.contains("ARGS, ARGS_NAMES"), "{error}");
        assert!(Exception::for_tag("attack-sqli", Some("ARGS:/(/")).unwrap_err().contains("not valid"));
    }
}
