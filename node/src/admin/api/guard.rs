//! Prepares the guard of a write.
//!
//! A guard watches the traffic for a while after a change, and reverts the change if it does harm.
//! With "one node first", only one node, the *first node*, serves the change during that time.
//! A *move* is a shift of requests from one route to another that the change causes.

use std::{ops::Range, sync::Arc, time::Duration};

use base::clock::Timestamp;
use base64::{Engine, engine::general_purpose::STANDARD};
use cluster_proto::{codec, command};
use model::{
    Change, Config, Kind, NodeId, Op, PolicyCatalog, Violation,
    api::{GuardChoice, Unprotected},
    cluster::Cluster,
    duration,
    rollout::{DefaultGuard, Guard, check_guard_duration},
    usage::NodeProcess,
};
use serde::{Deserialize, Serialize};
use verdict::Moves;

use super::{effects, history};
use crate::{
    admin::server::{ApiError, Context},
    cluster::{
        admission,
        handle::ClusterHandle,
        queries::{BoxError, PeerQuery, Responders},
    },
    node::Node,
};

/// Time limit for the nodes to report their load.
const LOAD_TIMEOUT: Duration = Duration::from_secs(1);
/// Time limit for the first node to fetch the newest config.
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of moves in a guard, which must fit into one record.
const MOVES_MAX: usize = 50;

/// Registers the handlers for the queries that other nodes send while they prepare a guard.
pub(crate) fn add_responders(responders: &mut Responders, node: &Arc<Node>) {
    responders.add(node, get_load);
    responders.add(node, check_change);
}

/// Which node serves a change first.
#[derive(Debug, PartialEq)]
enum FirstNode {
    Busiest,
    Named(NodeId),
}

/// The guard that a write asks for, or gets by default.
struct GuardSettings {
    duration: Duration,
    first: Option<FirstNode>,
}

/// The guard of a write, and the results of the checks that ran while it was prepared.
#[derive(Default)]
pub(super) struct PreparedGuard {
    pub(super) guard: Option<Guard>,
    /// The warnings of the data plane. Only determined if there is a guard.
    pub(super) warnings: Vec<String>,
    /// The requests that lose a protection. Only determined if there is a guard.
    pub(super) unprotected: Vec<Unprotected>,
}

/// Returns the guard for these operations, from the request or the cluster's default.
///
/// If the guard has a first node, that node checks the operations. If it is the leader, it
/// transfers the leadership beforehand.
pub(super) async fn prepare(
    node: &Node,
    cluster: &ClusterHandle,
    call: &Context,
    ops: &[Op],
    timeout: Duration,
) -> Result<PreparedGuard, ApiError> {
    let cluster_state = cluster.consensus.cluster().borrow().clone();
    let config = node.config.borrow().clone();
    let settings = choose_settings(&node.catalog, call, &cluster_state, &config, ops)?;
    let Some(GuardSettings { duration, first }) = settings else {
        return Ok(PreparedGuard::default());
    };
    let has_history = ops.iter().any(|op| config.keeps_history_of(op));
    if !has_history {
        return Ok(PreparedGuard::default());
    }

    let duration_ms = base::clock::millis(duration);
    let Some(first) = first else {
        // The leader reports violations, because its config is the newest.
        let (Preview { moves, unprotected }, warnings) =
            preview(node, ops.to_vec()).await.unwrap_or_default();
        return Ok(PreparedGuard {
            guard: Some(Guard {
                duration_ms,
                first_node: None,
                moves,
            }),
            warnings,
            unprotected,
        });
    };

    let first = resolve_first_node(cluster, first).await?;
    let status = cluster.consensus.status();
    // A write that will be refused must not disturb an open change or the steps of canaries.
    let can_succeed = || {
        let change = Change {
            base: config.revision,
            ops: ops.to_vec(),
        };
        cluster.consensus.unconfirmed().is_none()
            && cluster_state.freeze.is_none()
            && admission::check_model(&node.catalog, &config, &change).is_ok()
    };
    // The change could crash the first node, so another node must lead and be able to revert it.
    if status.leader == Some(first) && status.voters.len() > 1 && can_succeed() {
        cluster.consensus.transfer(None, timeout).await?;
    }

    let CheckResult {
        process,
        preview,
        warnings,
    } = ask_to_check(cluster, first, ops, timeout).await?;
    let Preview { moves, unprotected } = preview.map_err(ApiError::violations)?;
    Ok(PreparedGuard {
        guard: Some(Guard {
            duration_ms,
            first_node: Some(process),
            moves,
        }),
        warnings,
        unprotected,
    })
}

/// Returns the duration and the first node of the guard, or `None` if the write has none.
fn choose_settings(
    catalog: &dyn PolicyCatalog,
    call: &Context,
    cluster: &Cluster,
    config: &Config,
    ops: &[Op],
) -> Result<Option<GuardSettings>, ApiError> {
    let guard = match call.common.guard {
        Some(GuardChoice::Off) => None,
        Some(GuardChoice::For(duration)) => {
            check_guard_duration(duration).map_err(ApiError::invalid)?;
            history::check_reversible("a guard", config, ops)?;
            check_takes_effect("a guard", config, ops)?;
            Some(DefaultGuard {
                duration,
                one_node_first: false,
            })
        }
        // A frozen config only takes changes that revoke access.
        None if cluster.freeze.is_some() => None,
        // An open change would block all other teams.
        None if call.caller.visibility.team().is_some() => None,
        None => match cluster.default_guard {
            Some(default) if gets_default_guard(catalog, config, ops) => Some(default),
            _ => None,
        },
    };
    let first = choose_first_node(call.common.one_node_first.as_deref(), guard, cluster)?;
    let Some(DefaultGuard { duration, .. }) = guard else {
        return Ok(None);
    };

    if let Some(within) = call.common.confirm_within
        && within <= duration
    {
        return Err(ApiError::invalid(format!(
            "confirm_within must be longer than the guard, which lasts {}. For no guard: --guard \
             off",
            duration::format(duration)
        )));
    }
    Ok(Some(GuardSettings { duration, first }))
}

/// Checks that a change takes effect while it is open, so that `option` can test it.
///
/// # Errors
/// Fails if the operations change a `gateway_api`, because controllers wait during an open change.
pub(super) fn check_takes_effect(
    option: &str,
    config: &Config,
    ops: &[Op],
) -> Result<(), ApiError> {
    for op in ops.iter().filter(|op| op.kind() == Kind::Registry) {
        let (_, name) = op.target();
        let controller = |config: &Config| config.registries.get(name)?.spec.gateway_api.clone();
        if controller(config) != controller(&config.with_ops(std::slice::from_ref(op))) {
            return Err(ApiError::invalid(format!(
                "{option} can't test a change of registries.{name}.gateway_api, because the \
                 controller changes its routes only afterwards. Make that change by itself, \
                 without this option"
            )));
        }
    }
    Ok(())
}

/// Returns the node that serves a change first. `requested` is the parameter `one_node_first`:
/// `false`, a node's name or id, or `true` or no value for the busiest node.
fn choose_first_node(
    requested: Option<&str>,
    guard: Option<DefaultGuard>,
    cluster: &Cluster,
) -> Result<Option<FirstNode>, ApiError> {
    let is_alone = cluster.serving().count() < 2;
    let is_on_by_default = guard.is_some_and(|guard| guard.one_node_first);
    match requested {
        None if is_on_by_default && !is_alone => Ok(Some(FirstNode::Busiest)),
        None | Some("false") => Ok(None),
        Some(_) if guard.is_none() => Err(ApiError::invalid(
            "one node first needs a guard, such as --guard 5m",
        )),
        Some(_) if is_alone => Err(ApiError::invalid(
            "one node first needs a cluster with more than one node",
        )),
        Some("" | "true") => Ok(Some(FirstNode::Busiest)),
        Some(name) => Ok(Some(FirstNode::Named(find_member(cluster, name)?))),
    }
}

/// True if the cluster's default guard applies: the operations can be reverted, and do more than
/// revoke access, add consumers or change the plan of one consumer.
fn gets_default_guard(catalog: &dyn PolicyCatalog, config: &Config, ops: &[Op]) -> bool {
    // A document that moves many consumers could lock them all out.
    if matches!(ops, [op] if config.is_plan_change(op)) {
        return false;
    }

    // At the epoch no revocation has expired, so deleting one is never exempt.
    let is_exempt = |op: &Op| {
        config.is_sign_up(op) || config.only_revokes_access(op, catalog, Timestamp::EPOCH)
    };
    ops.iter().all(|op| history::is_reversible(config, op)) && !ops.iter().all(is_exempt)
}

/// Finds a member by its name as `gwctl` prints it, or by its id.
fn find_member(cluster: &Cluster, name: &str) -> Result<NodeId, ApiError> {
    let ids = || cluster.nodes.keys().copied();
    let member = ids()
        .find(|id| cluster.name_of(*id) == name)
        .or_else(|| ids().find(|id| id.to_string() == name));
    member.ok_or_else(|| {
        let names: Vec<String> = ids().map(|id| cluster.name_of(id)).collect();
        ApiError::invalid(format!(
            "there is no node {name}: the members are {}",
            names.join(", ")
        ))
    })
}

/// Asks a ready node for its number of requests in the last minute.
#[derive(Serialize, Deserialize)]
struct GetLoad;

impl PeerQuery for GetLoad {
    const NAME: &'static str = "load";
    type Answer = u64;
}

async fn get_load(node: Arc<Node>, _: GetLoad) -> Result<u64, String> {
    node.ready()?;
    node.traffic
        .run_blocking(crate::traffic::Traffic::recent_requests)
        .await
        .map_err(|error| error.to_string())
}

/// Returns the id of the first node. Only a node that is ready reports its load, and is eligible.
async fn resolve_first_node(cluster: &ClusterHandle, first: FirstNode) -> Result<NodeId, ApiError> {
    let loads = cluster.ask_within(&GetLoad, LOAD_TIMEOUT).await.answers;
    let leader = cluster.consensus.status().leader;
    let me = cluster.identity.node_id;
    match first {
        FirstNode::Named(id) if loads.contains_key(&id) => Ok(id),
        FirstNode::Named(id) => Err(ApiError::invalid(format!(
            "node {} can't go first, because it is not ready or does not answer. Nothing was \
             changed",
            cluster.name_of(id)
        ))),
        FirstNode::Busiest => {
            // Among equally busy nodes, prefer a follower, and then another node than this one.
            let busiest = loads
                .into_iter()
                .max_by_key(|(id, requests)| (*requests, Some(*id) != leader, *id != me));
            busiest
                .map(|(id, _)| id)
                .ok_or_else(|| raft::Error::NoQuorum.into())
        }
    }
}

/// Asks the first node to check a change. Contains the operations as in a log entry, in Base64.
#[derive(Serialize, Deserialize)]
struct CheckChange(String);

impl CheckChange {
    fn new(ops: &[Op]) -> Self {
        let change = command::Change {
            // Ignored: the receiver checks the operations against its newest config.
            base: 0,
            ops: ops.iter().map(Into::into).collect(),
        };
        Self(STANDARD.encode(codec::encode(&change)))
    }

    fn into_ops(self) -> Result<Vec<Op>, BoxError> {
        let change: command::Change = codec::decode(&STANDARD.decode(self.0)?)?;
        Ok(Change::try_from(change)?.ops)
    }
}

/// The answer of the first node to [`CheckChange`].
#[derive(Serialize, Deserialize)]
struct CheckResult {
    process: NodeProcess,
    preview: Result<Preview, Vec<Violation>>,
    warnings: Vec<String>,
}

/// What a valid change does to requests.
#[derive(Default, Serialize, Deserialize)]
struct Preview {
    /// The sets of routes among which the change moves recent requests.
    moves: Vec<Vec<String>>,
    unprotected: Vec<Unprotected>,
}

impl PeerQuery for CheckChange {
    const NAME: &'static str = "check_change";
    type Answer = CheckResult;
}

/// Sends [`CheckChange`] to the first node.
async fn ask_to_check(
    cluster: &ClusterHandle,
    first: NodeId,
    ops: &[Op],
    timeout: Duration,
) -> Result<CheckResult, ApiError> {
    let answer = cluster
        .ask_one(first, &CheckChange::new(ops), timeout)
        .await;
    // Reported as invalid so that clients don't retry, which could crash the next node.
    answer.map_err(|error| {
        ApiError::invalid(format!(
            "node {} did not finish the check of this change, so nothing was changed. If the node \
             has crashed, don't repeat the change: see its log. The cause: {error}",
            cluster.name_of(first)
        ))
    })
}

/// Answers [`CheckChange`] on the first node, after catching up with the leader.
async fn check_change(node: Arc<Node>, query: CheckChange) -> Result<CheckResult, String> {
    let cluster = node.cluster.require()?;
    cluster
        .consensus
        .read_barrier(FETCH_TIMEOUT)
        .await
        .map_err(|error| error.to_string())?;

    let process = cluster.process();
    let ops = query.into_ops().map_err(|error| error.to_string())?;
    let (preview, warnings) = match preview(&node, ops).await {
        Ok((preview, warnings)) => (Ok(preview), warnings),
        Err(violations) => (Err(violations), Vec::new()),
    };
    Ok(CheckResult {
        process,
        preview,
        warnings,
    })
}

/// Checks operations on this node. Returns their effect on requests, and their warnings.
async fn preview(node: &Node, ops: Vec<Op>) -> Result<(Preview, Vec<String>), Vec<Violation>> {
    let config = node.config.borrow().clone();
    let catalog = node.catalog.clone();
    let base = config.clone();
    let change = Change {
        base: config.revision,
        ops: ops.clone(),
    };
    let checking = panics::spawn_blocking(move || admission::violations(&catalog, &base, &change));
    let violations = checking.await.unwrap_or_else(|_| {
        vec![Violation::new(
            "",
            "a bug has ended the check of this change. Please report it",
        )]
    });
    if !violations.is_empty() {
        return Err(violations);
    }

    // Only the platform can guard a change.
    let mut effects = effects::find(
        node,
        &model::Visibility::ALL,
        &config,
        &ops,
        Range::default(),
    )
    .await
    .unwrap_or_default();
    effects.reroutes.truncate(MOVES_MAX);
    let preview = Preview {
        moves: Moves::new(&effects.reroutes).sets(),
        unprotected: effects.unprotected,
    };
    Ok((preview, effects.warnings))
}

#[cfg(test)]
mod tests {
    use model::Name;

    use super::*;

    #[test]
    fn a_change_of_a_controller_cannot_be_tested() {
        let put = |doc: &str| Op::Put {
            kind: Kind::Registry,
            name: Name::min(),
            doc: doc.as_bytes().into(),
        };
        let stored = put(r#"{"type":"kubernetes","gateway_api":{}}"#);
        let config = Config::default().with_ops(&[stored]);
        for (doc, is_accepted) in [
            (
                r#"{"type":"kubernetes","gateway_api":{},"namespaces":["a"]}"#,
                true,
            ),
            (
                r#"{"type":"kubernetes","gateway_api":{"controller":"a/b"}}"#,
                false,
            ),
            (r#"{"type":"kubernetes"}"#, false),
        ] {
            let result = check_takes_effect("a guard", &config, &[put(doc)]);
            assert_eq!(result.is_ok(), is_accepted, "{doc}");
        }
    }

    #[test]
    fn the_default_guards_a_change_of_plans_only_for_several_consumers() {
        let join = |group: &str| {
            ["acme", "shop"].map(|name| Op::Put {
                kind: Kind::Consumer,
                name: Name::new(name).unwrap(),
                doc: format!(r#"{{"groups":["{group}"]}}"#).as_bytes().into(),
            })
        };
        let catalog = policies_standard::standard();
        let config = Config::default().with_ops(&join("free"));
        let ops = join("paid");
        assert!(!gets_default_guard(&catalog, &config, &ops[..1]));
        assert!(gets_default_guard(&catalog, &config, &ops));
    }

    #[test]
    fn the_default_guards_no_change_that_only_takes_access_away_or_has_no_history() {
        let put = |kind, doc: &str| Op::Put {
            kind,
            name: Name::min(),
            doc: doc.as_bytes().into(),
        };
        let delete = |kind| Op::Delete {
            kind,
            name: Name::min(),
        };
        let mut config = Config::default();
        let ops = vec![
            put(Kind::Consumer, r#"{"groups":["ops"]}"#),
            put(Kind::Policy, r#"{"type":"ip","deny":["::1"]}"#),
        ];
        config.apply(&Change {
            base: config.revision,
            ops,
        });

        let disable = || put(Kind::Consumer, r#"{"disabled":true}"#);
        for (ops, is_guarded) in [
            (vec![disable(), delete(Kind::Key)], false),
            (vec![delete(Kind::Consumer)], false),
            (vec![put(Kind::Consumer, r#"{"aliases":["a"]}"#)], true),
            (
                vec![put(Kind::Policy, r#"{"type":"ip","deny":["::1","::2"]}"#)],
                false,
            ),
            (vec![put(Kind::Secret, "{}")], false),
            (
                vec![put(Kind::Consumer, r#"{"disabled":true,"groups":["a"]}"#)],
                true,
            ),
            (vec![disable(), delete(Kind::Route)], true),
        ] {
            assert_eq!(
                gets_default_guard(&policies_standard::standard(), &config, &ops),
                is_guarded,
                "{ops:?}"
            );
        }
    }
}
