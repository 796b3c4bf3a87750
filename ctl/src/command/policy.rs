//! `gwctl policy`: options for policies, and the columns of the list.

use std::collections::BTreeMap;

use clap::Args;
use model::Kind;
use serde::Deserialize;
use serde_json::{Value, value::RawValue};

use crate::{
    command::{object::Spec, schema},
    failure::Failure,
    input::field,
    output::diff,
};

/// The options for a policy. `--set FIELD=VALUE` changes the settings of the policy type.
#[derive(Debug, Args)]
pub(crate) struct PolicySpec {
    /// Type of the policy, such as `api-key` or `rate-limit`.
    #[arg(long = "type", value_name = "TYPE")]
    kind: Option<String>,
}

impl Spec for PolicySpec {
    const KIND: Kind = Kind::Policy;
    const ADD: &'static str = "\
Examples:
  gwctl policy add keys --type api-key --set in.header=x-api-key
  gwctl policy add plan --type rate-limit --set by=consumer --set \"limit={requests: 100, per: 1s}\"";
    const SET: &'static str = "\
Examples:
  gwctl policy set plan --set limit.requests=200
  gwctl policy set plan --set limit.requests=6000 --set limit.per=1m";
    const COLUMNS: &'static [&'static str] = &["TYPE", "SETTINGS"];

    fn change(&self, _name: &str, spec: &mut Value) -> Result<(), Failure> {
        field::put_option(spec, &["type"], &self.kind);
        Ok(())
    }

    fn check(spec: &Value) -> Result<(), Failure> {
        match spec["type"].is_null() {
            true => Err(Failure::usage("the policy has no type").hint("use --type TYPE or -f FILE")),
            false => Ok(()),
        }
    }

    fn cells(spec: &Value) -> Vec<String> {
        vec![spec["type"].as_str().unwrap_or_default().to_owned(), diff::summary(spec, "type")]
    }
}

/// The parts of the config's schema that the help needs.
#[derive(Deserialize)]
struct Schema {
    #[serde(rename = "$defs")]
    definitions: BTreeMap<String, Definition>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Definition {
    description: String,
    properties: BTreeMap<String, Box<RawValue>>,
}

/// Lists the standard policy types, each with its description and its fields.
pub(crate) fn list_types() -> Option<String> {
    let Schema { definitions } = serde_json::from_str(schema::CONFIG).ok()?;
    let describe = |Definition { description, mut properties }| {
        let kind: Value = serde_json::from_str(properties.remove("type")?.get()).ok()?;
        let fields: Vec<String> = properties.into_keys().collect();
        let fields = if fields.is_empty() { "none".to_owned() } else { fields.join(", ") };
        Some(format!("\n  {}\n      {description}\n      Fields: {fields}", kind["const"].as_str()?))
    };
    let policies = definitions.into_iter().filter(|(name, _)| name.ends_with("Policy"));
    let types: String = policies.map(|(_, definition)| definition).filter_map(describe).collect();
    Some(format!("Types:{types}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_help_lists_each_type_with_its_fields() {
        let help = list_types().unwrap();
        let schema: Value = serde_json::from_str(schema::CONFIG).unwrap();
        for kind in schema["$defs"]["Policy"]["properties"]["type"]["enum"].as_array().unwrap() {
            assert!(help.contains(&format!("\n  {}\n", kind.as_str().unwrap())), "{kind}");
        }
        assert!(help.contains("Fields: allow, deny, shadow\n"), "{help}");
    }
}
