//! `gwctl sso`: examples for identity providers, and the columns of the list.

use clap::Args;
use model::Kind;
use serde_json::Value;

use crate::{
    command::object::Spec,
    error::CommandError,
    output::table::{join_items, join_strings},
};

/// An `sso` has no options of its own. It usually comes from a file.
#[derive(Debug, Args)]
pub(crate) struct SsoSpec {}

impl Spec for SsoSpec {
    const KIND: Kind = Kind::Sso;
    const ADD_EXAMPLES: &'static str = "\
Examples:
  gwctl sso add corp -f corp.yaml

`gwctl sso set --help` shows such a file.";
    const SET_EXAMPLES: &'static str = "\
Examples:
  gwctl sso set corp -f corp.yaml
  gwctl sso set corp --set lifetime=4h

A change deletes the tokens of all earlier logins with this provider. An example of corp.yaml:

  issuer: https://idp.corp/realms/staff
  client:
    id: phalanx
  grants:
    - when: \"'platform' in claims.groups\"
      role: admin

For pipelines, write `audience: [NAME]` in place of `client`.";
    const COLUMNS: &'static [&'static str] = &["ISSUER", "CLIENT", "AUDIENCE", "ROLES"];

    fn change(&self, _name: &str, _spec: &mut Value) -> Result<(), CommandError> {
        Ok(())
    }

    fn cells(spec: &Value) -> Vec<String> {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let roles =
            spec["grants"]
                .as_array()
                .into_iter()
                .flatten()
                .map(|grant| match grant["team"].as_str() {
                    Some(team) => format!("{} (team {team})", text(&grant["role"])),
                    None => text(&grant["role"]),
                });
        vec![
            text(&spec["issuer"]),
            text(&spec["client"]["id"]),
            join_strings(&spec["audience"]),
            join_items(roles),
        ]
    }
}
