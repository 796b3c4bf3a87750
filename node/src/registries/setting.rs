//! Turns the controller for the Gateway API on for the setting `gateway_api`, so that the Helm
//! chart needs no command (docs/adr/0149).
//!
//! Only the config says whether this has been done. So it also works for a cluster that gets the
//! setting later, that has lost all its data, or that was restored from an older backup.

use std::{sync::Arc, time::Duration};

use model::{
    Config, Kind, Name, Op, Outcome, Registry, document, event::Action, registry::RegistryKind,
};
use raft::{Consensus, Edit};
use serde_json::{Value, json};

use super::controller::is_transient;
use crate::{cluster::member::Member, node::Node};

/// The name of the registry that gets the controller.
const REGISTRY: &str = "prod";
/// The author of the change in the history.
const AUTHOR: &str = "settings";
/// The request that the history names for the change.
const REQUEST: &str = "setting gateway_api";
/// How often the leader checks that the config has a controller.
const INTERVAL: Duration = Duration::from_secs(1);
/// Time limit for committing the change.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Adds the controller whenever the config has none, while this node is the leader.
pub(crate) async fn keep_controller_on(node: Arc<Node>, member: Arc<Member>) {
    let Some(gateway_api) = &node.settings.gateway_api else {
        return;
    };
    let consensus = &member.consensus;

    let round = move |last_error: Option<String>| async move {
        let error = add_controller(consensus, gateway_api).await.err()?;
        if last_error.as_ref() != Some(&error) {
            tracing::warn!(%error, "the setting gateway_api can't turn the controller on");
        }
        Some(error)
    };
    member.while_leader(|| INTERVAL, round).await;
}

/// Commits the controller if the config has none. Fails only if an operator must act.
async fn add_controller(consensus: &Consensus, gateway_api: &Value) -> Result<(), String> {
    let config = consensus.config().borrow().clone();
    let Some(op) = plan_change(&config, gateway_api)? else {
        return Ok(());
    };

    let edit = Edit {
        ops: vec![op],
        // A new leader may not have applied the newest config yet.
        base: Some(config.revision),
        author: AUTHOR.to_owned(),
        action: Some(Action::of_cluster(REQUEST, String::new())),
        ..Edit::default()
    };
    match Box::pin(consensus.change(edit, TIMEOUT)).await {
        Ok(Outcome::Applied(revision)) => {
            tracing::info!(target: "audit", author = AUTHOR, %revision, "changed");
        }
        // The next round looks at the newer config.
        Ok(Outcome::Unchanged(_) | Outcome::Conflict(_)) => {}
        Err(error) if is_transient(error.code()) => {
            tracing::debug!(%error, "the controller is turned on later");
        }
        Err(error) => return Err(error.to_string()),
    }
    Ok(())
}

/// Returns the operation that adds the controller, or `None` if the config has one. The other
/// fields of an existing registry stay.
fn plan_change(config: &Config, gateway_api: &Value) -> Result<Option<Op>, String> {
    // A second controller for the same GatewayClass would duplicate all routes.
    for entry in config.registries.values() {
        if is_own_cluster(&entry.spec) && entry.spec.gateway_api.is_some() {
            return Ok(None);
        }
    }

    let name = Name::new(REGISTRY).expect("is a valid name");
    let mut registry = json!({"type": "kubernetes"});
    if let Some(stored) = config.get(Kind::Registry, &name) {
        let entry = config.registries.get(&name);
        if !entry.is_some_and(|entry| is_own_cluster(&entry.spec)) {
            return Err(format!(
                "the registry {REGISTRY} is not the Kubernetes cluster of the nodes: add a \
                 registry with another name, the type kubernetes and gateway_api"
            ));
        }
        registry = serde_json::from_slice(&stored.doc).map_err(|error| error.to_string())?;
    }

    registry["gateway_api"] = gateway_api.clone();
    Ok(Some(Op::Put {
        kind: Kind::Registry,
        name,
        doc: document::canonical(&registry),
    }))
}

/// True for the Kubernetes cluster in which the nodes run.
fn is_own_cluster(registry: &Registry) -> bool {
    registry.kind == RegistryKind::Kubernetes && registry.kubeconfig.is_none()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(name: &str, registry: &Value) -> Op {
        Op::Put {
            kind: Kind::Registry,
            name: Name::new(name).unwrap(),
            doc: document::canonical(registry),
        }
    }

    fn plan_with(name: &str, registry: &Value) -> Result<Option<Op>, String> {
        let config = Config::default().with_ops(&[put(name, registry)]);
        plan_change(&config, &json!({"service": "a/b"}))
    }

    #[test]
    fn an_existing_registry_gets_the_controller_and_keeps_its_fields() {
        let mut registry = json!({"type": "kubernetes", "namespaces": ["a"]});
        let planned = plan_with(REGISTRY, &registry);
        registry["gateway_api"] = json!({"service": "a/b"});
        assert_eq!(planned, Ok(Some(put(REGISTRY, &registry))));
    }

    #[test]
    fn an_existing_controller_stays_unchanged_and_alone() {
        let registry = json!({"type": "kubernetes", "gateway_api": {"addresses": ["10.0.0.1"]}});
        for name in [REGISTRY, "own"] {
            assert_eq!(plan_with(name, &registry), Ok(None), "{name}");
        }
    }

    #[test]
    fn the_registry_of_another_cluster_is_left_alone() {
        let remote = json!({"type": "kubernetes", "kubeconfig": "east", "gateway_api": {}});
        assert!(plan_with(REGISTRY, &remote).is_err());

        let own = json!({"type": "kubernetes", "gateway_api": {"service": "a/b"}});
        assert_eq!(plan_with("east", &remote), Ok(Some(put(REGISTRY, &own))));
    }
}
