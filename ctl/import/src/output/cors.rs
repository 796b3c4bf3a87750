//! Adapts CORS settings that other gateways accept, and `apply` refuses.

use base::regex::{Extent, Regex};
use serde_json::Value;

use super::Output;
use crate::{Effect, SourcePosition, rule::Rule};

impl Output {
    /// Keeps a `cors` policy from allowing credentials for the origin `null`, and reports that.
    pub(crate) fn restrict_null_origin(
        &mut self,
        policy: &mut Value,
        position: &SourcePosition,
        rule: &Rule,
    ) {
        let mut origins = policy["origins"].as_array().cloned().unwrap_or_default();
        let is_allowed = |origin: &str| origins.iter().any(|entry| allows(entry, origin));
        let has_credentials = policy["credentials"].as_bool() == Some(true);
        if !has_credentials || !is_allowed("null") || is_allowed("https://any.invalid") {
            return;
        }

        origins.retain(|entry| !allows(entry, "null"));
        let lost = if origins.is_empty() {
            policy["credentials"] = false.into();
            "credentials"
        } else {
            policy["origins"] = origins.into();
            "the origins that match `null`"
        };
        let text = format!(
            "CORS no longer allows {lost}, because any page can get the origin `null` and act as \
             its visitor"
        );
        self.report(Effect::Breaking, position, &text, rule);
    }
}

/// True if an entry of `origins` is this origin, or a regex that matches it.
fn allows(entry: &Value, origin: &str) -> bool {
    match entry["regex"].as_str() {
        Some(regex) => Regex::new(regex, Extent::Whole).is_ok_and(|regex| regex.is_match(origin)),
        None => entry.as_str() == Some(origin),
    }
}
