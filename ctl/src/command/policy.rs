//! `gwctl policy`: options for policies, and the columns of the list.

use clap::Args;
use model::Kind;
use serde_json::Value;

use crate::{command::object::Spec, error::CommandError, input::field, output::diff};

/// The options for a policy. `--set FIELD=VALUE` changes the settings of the policy type.
#[derive(Debug, Args)]
pub(crate) struct PolicySpec {
    /// Type of the policy, such as `api-key` or `rate-limit`. With --help, shows an example and the
    /// fields of this type.
    #[arg(long = "type", value_name = "TYPE")]
    kind: Option<String>,
}

impl Spec for PolicySpec {
    const KIND: Kind = Kind::Policy;
    const ADD_EXAMPLES: &'static str = "\
Examples:
  gwctl policy add keys --type api-key --set in.header=x-api-key
  gwctl policy add plan --type rate-limit --set by=consumer --set \"limit={requests: 100, per: 1s}\"
  gwctl policy add llm --type quota --set by=consumer --set limit.tokens=500000 --set limit.per=day
  gwctl route set orders --add policies=keys";
    const SET_EXAMPLES: &'static str = "\
Examples:
  gwctl policy set plan --set limit.requests=200
  gwctl policy set plan --set limit.requests=6000 --set limit.per=1m";
    const COLUMNS: &'static [&'static str] = &["TYPE", "SETTINGS"];

    fn change(&self, _name: &str, spec: &mut Value) -> Result<(), CommandError> {
        field::put_option(spec, &["type"], &self.kind);
        Ok(())
    }

    fn check(spec: &Value) -> Result<(), CommandError> {
        if spec["type"].is_null() {
            let hint = "use --type TYPE or -f FILE";
            return Err(CommandError::usage("the policy has no type").hint(hint));
        }
        Ok(())
    }

    fn cells(spec: &Value) -> Vec<String> {
        vec![
            spec["type"].as_str().unwrap_or_default().to_owned(),
            diff::summary(spec, "type"),
        ]
    }
}
