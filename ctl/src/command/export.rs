//! `gwctl export`: prints the configuration as a document.

use clap::Args;
use model::{
    Kind, Name, Revision,
    api::{ExportConfig, ListObjects},
};
use serde_json::{Value, json};

use crate::{
    client::Client,
    command::{files::own_fields, object::list_with},
    error::{CommandError, NOT_FOUND},
    global::Global,
    output::{self, Format},
};

/// The maximum number of objects in a page that the admin API allows.
const PAGE_SIZE: usize = 10_000;
/// How often all objects are listed before the export gives up.
const ROUNDS_MAX: usize = 10;

/// The options of the command. The format is YAML, unless `-o json` is set.
#[derive(Debug, Args)]
pub(crate) struct Export {
    /// Print the configuration of this earlier revision.
    #[arg(long, value_name = "REVISION")]
    revision: Option<u64>,
    /// Include the objects of all teams and from Kubernetes. Such a document is for `gwnode check`:
    /// `apply` refuses the objects of other owners.
    #[arg(long, conflicts_with = "revision")]
    all_owners: bool,
}

impl Export {
    /// Runs the command.
    pub(crate) async fn run(self, global: &Global) -> Result<(), CommandError> {
        let client = global.client()?;
        let format = if global.output == Format::Table {
            Format::Yaml
        } else {
            global.output
        };
        if self.all_owners {
            let document = Box::pin(export_all_owners(&client)).await?;
            return output::print(format, &document, ToString::to_string);
        }

        let export = ExportConfig {
            revision: self.revision.map(Revision),
            format: None,
        };
        let document = client.call(&export).await?;
        output::print(format, &document, ToString::to_string)?;
        if has_other_owners(&document) {
            output::note(
                "This export leaves out the objects of teams and from Kubernetes. To include \
                 them, add `--all-owners`. For one team's objects, add `--team NAME`.",
            );
        }
        Ok(())
    }
}

/// True if an exported document defines a team or a controller.
fn has_other_owners(document: &Value) -> bool {
    let has_controller = document["registries"].as_object().is_some_and(|all| {
        all.values()
            .any(|registry| registry["gateway_api"].is_object())
    });
    has_controller || document["teams"].is_object()
}

/// Returns a document with the objects of all owners, as they were at one moment.
///
/// Only the lists have the objects of controllers, and each page can be of another revision. So
/// they are read until two rounds agree. Unlike a comparison of revisions, that also succeeds while
/// API keys are being issued.
async fn export_all_owners(client: &Client) -> Result<Value, CommandError> {
    if client.acts_as_team().await? {
        return Err(CommandError::usage("a team can't export all owners")
            .hint("leave out --all-owners, or use a token of the platform without --team"));
    }

    let mut previous = None;
    for _ in 0..ROUNDS_MAX {
        let mut document = json!({"version": 1});
        let mut versions: Vec<(Kind, Name, Revision)> = Vec::new();
        for kind in Kind::ALL.into_iter().filter(|kind| kind.is_in_documents()) {
            let list = ListObjects {
                limit: Some(PAGE_SIZE),
                ..ListObjects::new(kind)
            };
            let objects = match Box::pin(list_with(client, list)).await {
                // 0.4.0 has no sites and no address lists.
                Err(error)
                    if matches!(kind, Kind::Site | Kind::AddressList)
                        && error.exit == NOT_FOUND =>
                {
                    continue;
                }
                listing => listing?.items,
            };
            for object in objects {
                // Below feature level 4, files have no digest, so no document can name them.
                if kind.has_files() && object.spec["digest"].is_null() {
                    continue;
                }
                let name = object.name.clone();
                versions.push((kind, name.clone(), object.changed));
                document[kind.plural()][name.as_str()] = own_fields(object);
            }
        }

        if previous.as_ref() == Some(&versions) {
            return Ok(document);
        }
        previous = Some(versions);
    }
    Err(
        CommandError::conflict("the config keeps changing during the export")
            .hint("try again, or first stop the changes: gwctl cluster freeze upgrade"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_registry_with_a_controller_is_another_owner() {
        let document = |registry: Value| json!({"registries": {"prod": registry}});
        assert!(has_other_owners(&document(json!({"gateway_api": {}}))));
        assert!(!has_other_owners(&document(json!({"type": "consul"}))));
    }
}
