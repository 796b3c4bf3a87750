//! `gwctl group`: options for groups, and the columns of the list.

use clap::Args;
use model::Kind;
use serde_json::Value;

use crate::{command::object::Spec, error::CommandError, output::table::join_items};

/// Groups have no options of their own. `--set POLICY:FIELD=VALUE` changes the settings of a policy
/// for a group.
#[derive(Debug, Args)]
pub(crate) struct GroupSpec {}

impl Spec for GroupSpec {
    const KIND: Kind = Kind::Group;
    const ADD_EXAMPLES: &'static str = "\
Examples:
  gwctl group add gold --set per-client:limit.requests=1000 --set per-client:limit.per=1s

A group's `limit` replaces the whole limit of the policy, so set all its fields.";
    const SET_EXAMPLES: &'static str = "\
Examples:
  gwctl group set gold --set per-client:limit.requests=2000
  gwctl group set gold --remove per-client:limit";
    const COLUMNS: &'static [&'static str] = &["CHANGES POLICIES"];

    fn change(&self, _name: &str, _spec: &mut Value) -> Result<(), CommandError> {
        Ok(())
    }

    /// `POLICY:FIELD` is an abbreviation for `policies.POLICY.FIELD`.
    fn expand_path(path: &str) -> String {
        match path.split_once(':') {
            Some((policy, field)) => format!("policies.{policy}.{field}"),
            None => path.to_owned(),
        }
    }

    fn cells(spec: &Value) -> Vec<String> {
        let policies = spec["policies"].as_object().into_iter().flatten();
        vec![join_items(policies.map(|(name, _)| name.clone()))]
    }
}
