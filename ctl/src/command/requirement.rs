//! `gwctl requirement`: options for requirements, and the columns of the list.

use clap::Args;
use model::Kind;
use serde_json::Value;

use crate::{
    command::object::Spec, error::CommandError, input::field, output::table::join_strings,
};

/// The options for a requirement.
#[derive(Debug, Args)]
pub(crate) struct RequirementSpec {
    /// Replaces all policies; `--add policies=NAME` adds one. Policy that the requests need. Repeat
    /// it for several.
    #[arg(long)]
    policy: Vec<String>,
    /// Replaces all host prefixes; `--add for=HOST_PREFIX` adds one. Requests that need the
    /// policies, as HOST, HOST/PREFIX, or /PREFIX for all hosts. Repeat it for several. By default,
    /// all requests need them.
    #[arg(long = "for", value_name = "HOST_PREFIX")]
    host_prefixes: Vec<String>,
    /// Replaces all exceptions; `--add except=HOST_PREFIX` adds one. Requests that are exempt, as
    /// HOST, HOST/PREFIX or /PREFIX. Repeat it for several.
    #[arg(long, value_name = "HOST_PREFIX")]
    except: Vec<String>,
}

impl Spec for RequirementSpec {
    const KIND: Kind = Kind::Requirement;
    const ADD_EXAMPLES: &'static str = "\
Examples:
  gwctl requirement add baseline --policy shield
  gwctl requirement add internal --policy staff --for '*.corp.example' --for /admin";
    const SET_EXAMPLES: &'static str = "\
Examples:
  gwctl requirement set internal --add policies=shield
  gwctl requirement set internal --add for=shop.example/admin";
    const COLUMNS: &'static [&'static str] = &["POLICIES", "FOR", "EXCEPT"];

    fn change(&self, _name: &str, spec: &mut Value) -> Result<(), CommandError> {
        field::put_option(spec, &["policies"], &self.policy);
        field::put_option(spec, &["for"], &self.host_prefixes);
        field::put_option(spec, &["except"], &self.except);
        Ok(())
    }

    fn cells(spec: &Value) -> Vec<String> {
        let is_for_all = spec["for"].as_array().is_none_or(Vec::is_empty);
        let host_prefixes = if is_for_all {
            "all requests".to_owned()
        } else {
            join_strings(&spec["for"])
        };
        vec![
            join_strings(&spec["policies"]),
            host_prefixes,
            join_strings(&spec["except"]),
        ]
    }
}
