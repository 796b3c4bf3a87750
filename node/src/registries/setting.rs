//! Turns the controller for the Gateway API on and updates it from the setting `gateway_api`, so
//! that the Helm chart needs no command (docs/design/operations.md#gateway-api-controller).
//!
//! Only the config says whether this has been done. So it also works for a cluster that gets the
//! setting later, that has lost all its data, or that was restored from an older backup.
//!
//! An update changes only the fields that the setting names, because operators add `uses` and
//! others. It waits until a majority has the value and no member reports another, so that the
//! config does not flap during a rolling upgrade.

use std::{sync::Arc, time::Duration};

use model::{
    Config, Kind, Name, Op, Outcome, Registry, document,
    event::Action,
    registry::{GatewayApi, RegistryKind},
};
use raft::Edit;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::controller::is_transient;
use crate::{
    cluster::{
        handle::ClusterHandle,
        queries::{Answers, PeerQuery, Responders},
    },
    node::Node,
};

/// The name of the registry that gets the controller.
const REGISTRY: &str = "prod";
/// The author of the change in the history.
const AUTHOR: &str = "settings";
/// The request that the history names for the change.
const REQUEST: &str = "setting gateway_api";
/// How often the leader compares the config with the setting.
const INTERVAL: Duration = Duration::from_secs(1);
/// Time limit for committing the change.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Time limit for the members to report their setting.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// Asks a node whether its setting `gateway_api` has this value.
#[derive(Serialize, Deserialize)]
struct CompareSetting {
    gateway_api: Value,
}

impl PeerQuery for CompareSetting {
    const NAME: &'static str = "gateway_api_setting";
    type Answer = bool;
}

/// Adds the responder for [`CompareSetting`].
pub(crate) fn add_responders(responders: &mut Responders, node: &Arc<Node>) {
    responders.add(node, respond);
}

async fn respond(node: Arc<Node>, query: CompareSetting) -> Result<bool, String> {
    Ok(node.settings.gateway_api == Some(query.gateway_api))
}

/// Adds or updates the controller, while this node is the leader.
pub(crate) async fn keep_controller_on(node: Arc<Node>, cluster: Arc<ClusterHandle>) {
    let Some(gateway_api) = &node.settings.gateway_api else {
        return;
    };
    let cluster = &*cluster;

    let round = move |last_error: Option<String>| async move {
        let error = apply_setting(cluster, gateway_api).await.err()?;
        if last_error.as_ref() != Some(&error) {
            tracing::warn!(%error, "the setting gateway_api is not applied");
        }
        Some(error)
    };
    cluster.while_leader(|| INTERVAL, round).await;
}

/// Commits the controller if it is missing or outdated. Fails only if an operator may have to act.
async fn apply_setting(cluster: &ClusterHandle, gateway_api: &Value) -> Result<(), String> {
    let consensus = &cluster.consensus;
    let config = consensus.config().borrow().clone();
    let Some(op) = plan_change(&config, gateway_api)? else {
        return Ok(());
    };

    if has_controller(&config) {
        let query = CompareSetting {
            gateway_api: gateway_api.clone(),
        };
        let answers = cluster.ask_within(&query, ANSWER_TIMEOUT).await;
        if !is_agreed(&answers) {
            return Err("waiting until all nodes have the same value".to_owned());
        }
    }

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
            tracing::debug!(%error, "the setting gateway_api is applied later");
        }
        Err(error) => return Err(error.to_string()),
    }
    Ok(())
}

/// True if a majority has the leader's setting, and no member reports another. Any two majorities
/// overlap, so a leader with the old setting can't undo the change during a rolling upgrade.
fn is_agreed(members: &Answers<bool>) -> bool {
    let has_majority = members.answers.len() > members.silent.len();
    has_majority && members.answers.values().all(|is_same| *is_same)
}

/// True if any registry has a controller for the nodes' own cluster.
fn has_controller(config: &Config) -> bool {
    let mut registries = config.registries.values();
    registries.any(|entry| own_controller(&entry.spec).is_some())
}

/// Returns the controller of a registry, unless the registry is another cluster.
fn own_controller(registry: &Registry) -> Option<&GatewayApi> {
    if !is_own_cluster(registry) {
        return None;
    }
    registry.gateway_api.as_ref()
}

/// Returns the operation that adds or updates the controller, or `None` if nothing would change.
/// Fields that the setting doesn't name stay.
fn plan_change(config: &Config, gateway_api: &Value) -> Result<Option<Op>, String> {
    let name = Name::new(REGISTRY).expect("is a valid name");
    let entry = config.registries.get(&name);
    let current = entry.and_then(|entry| own_controller(&entry.spec));
    // A second controller for the same GatewayClass would duplicate all routes.
    if current.is_none() && has_controller(config) {
        return Ok(None);
    }

    let mut registry = json!({"type": "kubernetes"});
    if let Some(stored) = config.get(Kind::Registry, &name) {
        if !entry.is_some_and(|entry| is_own_cluster(&entry.spec)) {
            return Err(format!(
                "the registry {REGISTRY} is not the Kubernetes cluster of the nodes: add a \
                 registry with another name, the type kubernetes and gateway_api"
            ));
        }
        registry = serde_json::from_slice(&stored.doc).map_err(|error| error.to_string())?;
    }

    let controller = &mut registry["gateway_api"];
    merge_fields(controller, gateway_api);
    // The two exclude each other. The chart names its Service even without a load balancer.
    if controller.pointer("/addresses/0").is_some()
        && let Some(fields) = controller.as_object_mut()
    {
        fields.remove("service");
    }

    // The documents may differ only in defaults that one of them spells out.
    let wanted: GatewayApi =
        serde_json::from_value(controller.clone()).map_err(|error| error.to_string())?;
    if current == Some(&wanted) {
        return Ok(None);
    }
    Ok(Some(Op::Put {
        kind: Kind::Registry,
        name,
        doc: document::canonical(&registry),
    }))
}

/// Copies the fields of `source` into `target`, also those of nested objects.
fn merge_fields(target: &mut Value, source: &Value) {
    match source {
        Value::Object(fields) if target.is_object() => {
            for (name, value) in fields {
                merge_fields(&mut target[name.as_str()], value);
            }
        }
        _ => target.clone_from(source),
    }
}

/// True for the Kubernetes cluster in which the nodes run.
fn is_own_cluster(registry: &Registry) -> bool {
    registry.kind == RegistryKind::Kubernetes && registry.kubeconfig.is_none()
}

#[cfg(test)]
mod tests {
    use model::NodeId;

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
    fn a_changed_setting_updates_only_the_fields_that_it_names() {
        let controller = json!({"ports": {"proxy-tls": 8443}, "uses": {"policies": ["staff"]}});
        let mut registry = json!({"type": "kubernetes", "gateway_api": controller});
        let config = Config::default().with_ops(&[put(REGISTRY, &registry)]);
        let plan_port = |port: u16| plan_change(&config, &json!({"ports": {"proxy": port}}));
        assert_eq!(plan_port(80), Ok(None), "80 is the default");

        registry["gateway_api"]["ports"]["proxy"] = json!(8080);
        assert_eq!(plan_port(8080), Ok(Some(put(REGISTRY, &registry))));
    }

    #[test]
    fn an_update_needs_a_majority_and_no_member_with_another_setting() {
        for (results, expected) in [
            ([Ok(true), Ok(true), Err("silent")], true),
            ([Ok(true), Ok(true), Ok(false)], false),
            ([Ok(true), Err("silent"), Err("silent")], false),
        ] {
            let answers: Answers<bool> = (1..).map(NodeId).zip(results).collect();
            assert_eq!(is_agreed(&answers), expected, "{results:?}");
        }
    }

    #[test]
    fn an_existing_controller_keeps_its_addresses_and_stays_alone() {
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
