//! `gwctl team`: options for teams, and the columns of the list.

use clap::Args;
use model::{Kind, api::ListObjects};
use serde_json::Value;

use crate::{
    client::Client,
    command::object::Spec,
    error::CommandError,
    input::field,
    output::{self, table::join_strings},
};

/// Notes that `command` has left out the objects of teams, if the cluster has teams and the caller
/// acts as the platform. Errors are ignored, because the command itself has succeeded.
pub(crate) async fn note_omitted_teams(client: &Client, command: &str) {
    let list = ListObjects {
        limit: Some(1),
        ..ListObjects::new(Kind::Team)
    };
    let Ok(teams) = Box::pin(client.call(&list)).await else {
        return;
    };
    if teams.items.is_empty() || client.acts_as_team().await.unwrap_or(true) {
        return;
    }

    output::note(&format!(
        "This {command} leaves out the objects of teams. For a team's objects, add `--team NAME`."
    ));
}

/// The options for a team.
#[derive(Debug, Args)]
pub(crate) struct TeamSpec {
    /// Replaces all host prefixes; `--add owns=HOST_PREFIX` adds one. Requests of the team, as HOST
    /// or HOST/PREFIX. Repeat it for several.
    #[arg(long, value_name = "HOST_PREFIX")]
    owns: Vec<String>,
    /// Replaces all targets; `--add targets=TARGET` adds one. Network or DNS name for the team's
    /// upstreams, such as `10.2.0.0/16` or `*.pay.corp`. Repeat it for several.
    #[arg(long)]
    target: Vec<String>,
    /// Replaces all namespaces; `--add namespaces=NAMESPACE` adds one. Kubernetes namespace of the
    /// team, as REGISTRY/NAMESPACE. Repeat it for several.
    #[arg(long)]
    namespace: Vec<String>,
    /// Replaces all policies; `--add uses.policies=NAME` adds one. Policy of the platform that the
    /// team may use. Repeat it for several.
    #[arg(long)]
    policy: Vec<String>,
    /// Replaces all upstreams; `--add uses.upstreams=NAME` adds one. Upstream of the platform that
    /// the team may use. Repeat it for several.
    #[arg(long)]
    upstream: Vec<String>,
    /// Replaces all groups; `--add uses.groups=NAME` adds one. Group of the platform that the
    /// team's policies may name. Repeat it for several.
    #[arg(long)]
    group: Vec<String>,
}

impl Spec for TeamSpec {
    const KIND: Kind = Kind::Team;
    const ADD_EXAMPLES: &'static str = "\
Examples:
  gwctl team add pay --owns api.example/pay --target 10.2.0.0/16
  gwctl token create --role operator --team pay --label pay-ci";
    const SET_EXAMPLES: &'static str = "\
Examples:
  gwctl team set pay --add owns=pay.example
  gwctl team set pay --add uses.policies=staff";
    const COLUMNS: &'static [&'static str] = &["OWNS", "TARGETS", "NAMESPACES"];

    fn change(&self, _name: &str, spec: &mut Value) -> Result<(), CommandError> {
        field::put_option(spec, &["owns"], &self.owns);
        field::put_option(spec, &["targets"], &self.target);
        field::put_option(spec, &["namespaces"], &self.namespace);
        field::put_option(spec, &["uses", "policies"], &self.policy);
        field::put_option(spec, &["uses", "upstreams"], &self.upstream);
        field::put_option(spec, &["uses", "groups"], &self.group);
        Ok(())
    }

    fn cells(spec: &Value) -> Vec<String> {
        vec![
            join_strings(&spec["owns"]),
            join_strings(&spec["targets"]),
            join_strings(&spec["namespaces"]),
        ]
    }
}
