//! `gwctl registry`: options for registries, and the columns of the list.

use clap::Args;
use model::{Kind, registry::GatewayApi};
use serde_json::Value;

use crate::{
    command::object::Spec, error::CommandError, input::field, output::table::join_strings,
};

/// The most common options for a registry. Other fields can be set with `--set` or a file.
#[derive(Debug, Args)]
pub(crate) struct RegistrySpec {
    /// Type of the registry.
    #[arg(long = "type", value_parser = ["kubernetes", "consul"])]
    kind: Option<String>,
    /// For Kubernetes: secret with a kubeconfig. By default, the cluster in which the nodes run.
    #[arg(long, value_name = "SECRET")]
    kubeconfig: Option<String>,
    /// Replaces all namespaces; `--add namespaces=NAME` adds one. For Kubernetes: watch only this
    /// namespace. Repeat it for several.
    #[arg(long, value_name = "NAME")]
    namespace: Vec<String>,
}

impl Spec for RegistrySpec {
    const KIND: Kind = Kind::Registry;
    const ADD_EXAMPLES: &'static str = "\
Examples:
  gwctl registry add prod --type kubernetes --set gateway_api.service=gateway/phalanx
  gwctl registry add east --type kubernetes --kubeconfig east --namespace shop
  gwctl registry add dc1 --type consul --set address=http://127.0.0.1:8500 --set token=consul";
    const SET_EXAMPLES: &'static str = "\
Examples:
  gwctl registry set east --add namespaces=billing
  gwctl registry set prod --add gateway_api.uses.policies=staff";
    const COLUMNS: &'static [&'static str] = &["TYPE", "SERVER", "NAMESPACES", "CONTROLLER"];

    fn change(&self, _name: &str, spec: &mut Value) -> Result<(), CommandError> {
        field::put_option(spec, &["type"], &self.kind);
        field::put_option(spec, &["kubeconfig"], &self.kubeconfig);
        field::put_option(spec, &["namespaces"], &self.namespace);
        Ok(())
    }

    fn check(spec: &Value) -> Result<(), CommandError> {
        if spec["type"].is_null() {
            let hint = "use --type TYPE or -f FILE";
            return Err(CommandError::usage("the registry has no type").hint(hint));
        }
        Ok(())
    }

    fn cells(spec: &Value) -> Vec<String> {
        let server = match (spec["address"].as_str(), spec["kubeconfig"].as_str()) {
            (Some(address), _) => address.to_owned(),
            (None, Some(secret)) => format!("secret {secret}"),
            (None, None) => "in-cluster".to_owned(),
        };
        let gateway_api = serde_json::from_value::<GatewayApi>(spec["gateway_api"].clone());
        vec![
            spec["type"].as_str().unwrap_or_default().to_owned(),
            server,
            join_strings(&spec["namespaces"]),
            gateway_api
                .map(|settings| settings.controller)
                .unwrap_or_default(),
        ]
    }
}
