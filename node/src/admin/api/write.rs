//! Proposes changes to the Raft group, and waits until nodes have installed them if the client
//! requests that.
//!
//! A write goes through [`submit`]: local checks, the preparation of its [`guard`], the commit on
//! the leader, the wait for other nodes, and the warnings for the response. [`commit`] hands the
//! edit to the crate `raft`. docs/inside/life-of-a-change.md describes the whole path.

use std::{ops::RangeInclusive, sync::Arc, time::Duration};

use base::clock::Timestamp;
use gateway_proxy::Gateway;
use http::{HeaderMap, StatusCode, header};
use model::{
    Code, Kind, Name, NodeId, Op, Outcome, Policy, Revision, Violation,
    api::{CommonParameters, GuardChoice, WaitFor, WriteResult},
    cluster::Role,
    document::Document,
    event::{self, Action},
    gate::Intent,
    revocation::REVOCATION_WAIT,
};
use raft::{Edit, Error, Expect};

use super::{effects, guard, history, warnings};
use crate::{
    admin::{
        allowance::{ALLOWANCES, Allowance},
        server::{ApiError, Caller, Context},
    },
    cluster::{gossip::PeerInfo, handle::ClusterHandle},
    node::{
        Node,
        refusals::RefusalReason,
        wait::{self, Goal},
    },
    tasks::rotation,
};

/// Default time limit for a write.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum timeout that a client may request.
const TIMEOUT_MAX: Duration = Duration::from_secs(60);
/// How long a change may wait for its confirmation.
const CONFIRM_WITHIN_RANGE: RangeInclusive<Duration> =
    Duration::from_secs(1)..=Duration::from_secs(3_600);
/// The maximum number of objects that the log names for one change.
const LOGGED_OBJECTS_MAX: usize = 8;
/// The longest idempotency key, in bytes.
const IDEMPOTENCY_KEY_BYTES_MAX: usize = 128;
/// The maximum length of the names of `--unprotect` in the message of a change, in bytes.
const NOTED_NAMES_BYTES_MAX: usize = 512;
/// How the history names a change that `gwnode serve` makes when its config files are saved.
const SERVE_REQUEST: &str = "gwnode serve";

/// The options of a write, from its query and headers.
#[derive(Clone)]
pub(crate) struct WriteOptions {
    wait: WaitFor,
    timeout: Duration,
    idempotency_key: Option<String>,
    /// The description of the request for the history.
    action: Action,
    /// The change is reverted unless it is confirmed within this time.
    confirm_within: Option<Duration>,
}

impl WriteOptions {
    pub(crate) fn read(call: &Context) -> Result<Self, ApiError> {
        let CommonParameters {
            wait,
            timeout,
            confirm_within,
            ..
        } = call.common;
        let idempotency_key = read_idempotency_key(call)?;

        let mut action = call.action.clone();
        if let Some(message) = &call.common.message {
            event::check_message(message).map_err(ApiError::invalid)?;
            action.message = message.clone();
        }
        if confirm_within.is_some_and(|within| !CONFIRM_WITHIN_RANGE.contains(&within)) {
            return Err(ApiError::invalid("confirm_within must be from 1s to 1h"));
        }

        let timeout = timeout.unwrap_or(DEFAULT_TIMEOUT).min(TIMEOUT_MAX);
        Ok(Self {
            wait: wait.unwrap_or(WaitFor::Nobody),
            timeout,
            idempotency_key,
            action,
            confirm_within,
        })
    }

    /// Returns the request for the history. Always `Some`, in the form that proposals take.
    pub(crate) fn action(&self) -> Option<Action> {
        Some(self.action.clone())
    }

    pub(crate) fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Fails if the client wants to wait for a node that is not a member.
    pub(crate) fn check(&self, cluster: &ClusterHandle) -> Result<(), ApiError> {
        match self.wait {
            WaitFor::Node(id) if !cluster.consensus.cluster().borrow().nodes.contains_key(&id) => {
                Err(ApiError::invalid(format!(
                    "wait is {id}, and no member has that id; nothing was changed"
                )))
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn idempotency_key(&self) -> Option<String> {
        self.idempotency_key.clone()
    }
}

/// Reads `Idempotency-Key`. The caller becomes part of the key, so that nobody gets the outcome of
/// another caller's write.
fn read_idempotency_key(call: &Context) -> Result<Option<String>, ApiError> {
    let Some(value) = call.headers.get("idempotency-key") else {
        return Ok(None);
    };
    let key = value.to_str().unwrap_or_default();
    if key.is_empty() || key.len() > IDEMPOTENCY_KEY_BYTES_MAX {
        return Err(ApiError::invalid(
            "Idempotency-Key must be 1 to 128 visible characters",
        ));
    }

    // The tokens of several teams can have the same label. No label or key has a line break.
    let label = &call.caller.label;
    Ok(Some(match call.caller.visibility.team() {
        Some(team) => format!("{team}\n{label}/{key}"),
        None => format!("{label}/{key}"),
    }))
}

/// True if a prune needs `--unprotect all-objects`, because its document may be cut off: the
/// document has no objects, or it has no HTTP routes and `ops` delete all routes of a kind.
pub(crate) fn prunes_all(document: &Document, ops: &[Op]) -> bool {
    let lacks = |kind: Kind| document.objects.keys().all(|(own, _)| *own != kind);
    let deletes = |kind: Kind| {
        let mut deletions = ops.iter().filter(|op| matches!(op, Op::Delete { .. }));
        deletions.any(|op| op.kind() == kind)
    };
    let loses_tcp_routes = lacks(Kind::TcpRoute) && deletes(Kind::TcpRoute);
    document.objects.is_empty()
        || (lacks(Kind::Route) && (deletes(Kind::Route) || loses_tcp_routes))
}

/// Reads what the request confirms.
pub(super) fn read_intent(call: &Context, prunes_all: bool) -> Intent {
    let names = call
        .common
        .unprotect
        .as_deref()
        .unwrap_or_default()
        .split(',');
    Intent {
        unprotect: names
            .map(str::trim)
            .filter(|name| !name.is_empty())
            .map(str::to_owned)
            .collect(),
        has_team_token: call.caller.has_team_token,
        prunes_all,
    }
}

/// Puts the confirmed names before the message of a change, as in `[--unprotect admin] why`. The
/// note is only for auditors: the gate never reads a message.
fn note_confirmation(intent: &Intent, message: &str) -> String {
    if intent.unprotect.is_empty() {
        return message.to_owned();
    }

    // The names come from the client, and the result must pass `event::check_message`.
    let names: Vec<&str> = intent.unprotect.iter().map(String::as_str).collect();
    let names = names.join(",").replace(char::is_control, "?");
    let names = shorten(&names, NOTED_NAMES_BYTES_MAX);
    let noted = format!("[--unprotect {names}] {message}");
    shorten(noted.trim_end(), event::MESSAGE_BYTES_MAX)
}

/// Cuts a text to at most `bytes_max` bytes, and marks a cut with an ellipsis.
fn shorten(text: &str, bytes_max: usize) -> String {
    if text.len() <= bytes_max {
        return text.to_owned();
    }
    let end = text.floor_char_boundary(bytes_max - '…'.len_utf8());
    format!("{}…", &text[..end])
}

/// Reads the conditions of `If-Match` and `If-None-Match` (RFC 9110, section 13.1) for this object.
pub(crate) fn read_preconditions(
    headers: &HeaderMap,
    kind: Kind,
    name: &Name,
) -> Result<Vec<Expect>, ApiError> {
    let changed = if let Some(value) = headers.get(header::IF_NONE_MATCH) {
        if value != "*" {
            return Err(ApiError::invalid("If-None-Match must be *"));
        }
        // The object must not exist.
        None
    } else if let Some(revision) = if_match(headers)? {
        Some(revision)
    } else {
        return Ok(Vec::new());
    };
    Ok(vec![Expect {
        kind,
        name: name.clone(),
        changed,
    }])
}

/// Returns the error for a request whose `If-Match` or `If-None-Match` does not fit.
pub(super) fn precondition_failed(detail: String) -> ApiError {
    ApiError::new(StatusCode::PRECONDITION_FAILED, "conflict", detail)
}

/// Parses the revision in `If-Match`.
pub(crate) fn if_match(headers: &HeaderMap) -> Result<Option<Revision>, ApiError> {
    let Some(value) = headers.get(header::IF_MATCH) else {
        return Ok(None);
    };
    let revision = value
        .to_str()
        .ok()
        .and_then(|text| text.trim_matches('"').parse().ok())
        .ok_or_else(|| ApiError::invalid("If-Match must be one revision in quotes, as \"17\""))?;
    Ok(Some(Revision(revision)))
}

/// Fails if the caller's token is no longer valid, or if this node was removed.
pub(crate) fn check_still_allowed(cluster: &ClusterHandle, call: &Context) -> Result<(), ApiError> {
    // This also applies to the local socket. Members reject all calls from a removed node, so a
    // write would fail with a misleading quorum error.
    if cluster.consensus.was_removed_itself() {
        return Err(ApiError::removed());
    }
    call.caller.check_credential(cluster)
}

/// Waits until this node has applied everything that was committed before this call. Fails if that
/// includes the deletion of the caller's token.
pub(crate) async fn catch_up(
    cluster: &ClusterHandle,
    call: &Context,
    timeout: Duration,
) -> Result<(), ApiError> {
    check_still_allowed(cluster, call)?;
    cluster.consensus.read_barrier(timeout).await?;
    check_still_allowed(cluster, call)
}

/// Makes a change for a save of the files that `gwnode serve` follows, and waits until it is
/// installed.
pub(crate) async fn write_served(
    node: &Arc<Node>,
    ops: Vec<Op>,
    base: Revision,
    prunes_all: bool,
    unprotect: Option<String>,
) -> Result<WriteResult, ApiError> {
    let edit = Edit {
        ops,
        base: Some(base),
        intent: Intent {
            prunes_all,
            ..Intent::default()
        },
        ..Edit::default()
    };
    write_as(node, "serve", SERVE_REQUEST, edit, unprotect).await
}

/// Makes the first revision of the config, and waits until it is installed.
pub(crate) async fn write_initial(node: &Arc<Node>, ops: Vec<Op>) -> Result<WriteResult, ApiError> {
    let edit = Edit {
        ops,
        base: Some(Revision::default()),
        ..Edit::default()
    };
    write_as(node, "init", "initial_config", edit, None).await
}

/// Makes a change for the node itself. The history shows `author` and `request`.
async fn write_as(
    node: &Arc<Node>,
    author: &str,
    request: &str,
    edit: Edit,
    unprotect: Option<String>,
) -> Result<WriteResult, ApiError> {
    let call = Context {
        caller: Caller::new(author, Role::Admin),
        common: CommonParameters {
            wait: Some(WaitFor::All),
            unprotect,
            ..CommonParameters::default()
        },
        headers: HeaderMap::new(),
        action: Action::of_cluster(request, String::new()),
        config_at_arrival: node.config.borrow().clone(),
    };
    let changing = Box::pin(submit(node, &call, edit));
    crate::admin::poll_blocking(crate::admin::Lane::Compiling, changing).await
}

/// Makes a change, and waits for the nodes that the client named. The result lists the nodes that
/// have not installed it in time.
///
/// `expect` has the preconditions for single objects, and `base` is the precondition for the whole
/// config: see [`Edit::base`].
pub(crate) async fn change(
    node: &Arc<Node>,
    call: &Context,
    ops: Vec<Op>,
    expect: Vec<Expect>,
    base: Option<Revision>,
) -> Result<WriteResult, ApiError> {
    let edit = Edit {
        ops,
        expect,
        base,
        ..Edit::default()
    };
    submit(node, call, edit).await
}

/// Like [`change`], but takes an edit and fills in its remaining fields from the request.
pub(crate) async fn submit(
    node: &Arc<Node>,
    call: &Context,
    edit: Edit,
) -> Result<WriteResult, ApiError> {
    let before = node.cluster()?.consensus.config().borrow().clone();
    let routing_ops = warnings::routing_ops(&edit.ops);
    let undone = edit.undoes.clone();

    // While a guarded change is served by one other node first, only that node may compile it.
    // Decide before the write, because the write may be the revert of that change.
    let may_compile = node
        .with_gateway(Gateway::compiled_config)
        .is_ok_and(|compiled| compiled.config().held_back.is_none());
    // A large change gets extra time, which is added to the timeout of each step.
    let allowance = ALLOWANCES.for_objects(edit.ops.len());
    let mut result = Box::pin(commit_and_wait(node, call, edit, &allowance)).await?;

    // For a guarded write, this is already done.
    if !result.guarded && may_compile {
        let finding = effects::find_applied(
            node,
            &call.caller.visibility,
            before,
            routing_ops,
            undone,
            result.revision,
        );
        let effects = Box::pin(finding).await.unwrap_or_default();
        result.unprotected = effects.unprotected;
        result.warnings.extend(effects.warnings);
    }
    Ok(result)
}

/// Checks an edit locally, has the leader commit it, and waits for the nodes that the client named.
async fn commit_and_wait(
    node: &Arc<Node>,
    call: &Context,
    edit: Edit,
    allowance: &Allowance,
) -> Result<WriteResult, ApiError> {
    let mut options = WriteOptions::read(call)?;
    let cluster = &*node.cluster()?;
    check_edit(node, cluster, call, &options, &edit)?;

    let timeout = allowance.extend(options.timeout);
    let prepared = Box::pin(guard::prepare(node, cluster, call, &edit.ops, timeout)).await?;
    let has_guard = prepared.guard.is_some();

    // The commit consumes the operations, so everything that depends on them is derived first.
    let mut warnings = find_early_warnings(node, cluster, &edit.ops);
    let needed_keys = rotation::needed_keys(&node.catalog, &edit.ops);
    let must_await_revocation = call.common.wait.is_none() && revokes_access(node, &edit.ops);
    let is_quick_revocation = node.config.borrow().is_quick_revocation(&edit.ops);
    let goal = |revision| {
        if is_quick_revocation {
            Goal::Revoked(revision)
        } else {
            Goal::Installed(revision)
        }
    };

    let intent = read_intent(call, edit.intent.prunes_all);
    options.action.message = note_confirmation(&intent, &options.action.message);
    let edit = Edit {
        unrevoked: call.config_at_arrival.revocable_objects(&edit.ops),
        author: call.caller.label.clone(),
        idempotency_key: options.idempotency_key(),
        action: options.action(),
        confirm_within: options.confirm_within,
        guard: prepared.guard,
        intent,
        ..edit
    };
    let timeout = allowance.extend(options.timeout);
    let Committed { revision, changed } = commit(node, cluster, call, edit, timeout).await?;

    if must_await_revocation {
        // Followers learn of a commit only after the leader. If the leader failed right after its
        // answer, they would accept the revoked credential until the next election has ended
        // (docs/design/authentication.md#revocations).
        let late = wait::briefly(cluster, goal(revision), REVOCATION_WAIT).await;
        let cluster_state = cluster.consensus.cluster();
        warnings.extend(warnings::missed_revocation(&cluster_state.borrow(), &late));
    }
    options.timeout = allowance.extend(options.timeout);

    // A new policy can't serve requests without its first key, which the leader adds in a later
    // revision.
    let mut usable_revision = revision;
    if !needed_keys.is_empty() && options.wait != WaitFor::Nobody {
        let waiting =
            rotation::wait_for_keys(&cluster.consensus, revision, &needed_keys, options.timeout);
        match waiting.await {
            Some(with_keys) => usable_revision = with_keys,
            None => warnings.push(
                "a new policy answers 503 until the leader has created its first key".to_owned(),
            ),
        }
    }
    let lagging = wait_for(node, cluster, &options, goal(usable_revision)).await;

    if options.wait == WaitFor::All {
        let cluster_state = cluster.consensus.cluster();
        warnings.extend(warnings::stopped_members(&cluster_state.borrow()));
    }
    if changed {
        warnings.extend(prepared.warnings);
    }

    Ok(WriteResult {
        revision,
        changed,
        lagging,
        warnings,
        unprotected: prepared.unprotected,
        guarded: has_guard && changed,
        ..WriteResult::default()
    })
}

/// The outcome of an edit that the cluster has accepted.
struct Committed {
    revision: Revision,
    /// False if the edit had no effect, and so has created no revision.
    changed: bool,
}

/// Sends an edit to the leader, waits for the outcome, and logs it.
async fn commit(
    node: &Node,
    cluster: &ClusterHandle,
    call: &Context,
    edit: Edit,
    timeout: Duration,
) -> Result<Committed, ApiError> {
    let author = &call.caller.label;
    let token_id = &call.caller.token_id;
    let what = name_objects(&edit.ops);
    let is_conditional = call.headers.contains_key(header::IF_MATCH) || !edit.expect.is_empty();
    let base = edit.base;
    let unprotect = call.common.unprotect.as_deref();

    let (revision, changed) = match cluster.consensus.change(edit, timeout).await {
        Ok(Outcome::Applied(revision)) => (revision, true),
        Ok(Outcome::Unchanged(revision)) => (revision, false),
        Ok(Outcome::Conflict(current)) => {
            let detail = format!(
                "the config has changed in the meantime and is at revision {current}: read it and \
                 try again"
            );
            return Err(ApiError::new(StatusCode::CONFLICT, "conflict", detail));
        }
        Err(error) => {
            tracing::info!(target: "audit", author, token_id, ?what, %error, "refused");
            if error.code() == Code::Denied {
                node.refusals
                    .add(RefusalReason::RoleTooLow, Some(author), call.action.clone());
            }
            if is_conditional {
                return Err(refuse_conditional(cluster, call, error, base).await);
            }
            return Err(error.into());
        }
    };

    tracing::info!(target: "audit", author, token_id, ?what, unprotect, %revision, changed, "changed");
    Ok(Committed { revision, changed })
}

/// Converts the error of a request with preconditions. A conflict means that they don't hold.
async fn refuse_conditional(
    cluster: &ClusterHandle,
    call: &Context,
    error: Error,
    base: Option<Revision>,
) -> ApiError {
    let Error::Conflict { current, .. } = error else {
        return error.into();
    };
    let later_changes = match base {
        Some(base) => history::describe_since(cluster, call, base, current).await,
        None => String::new(),
    };
    precondition_failed(format!("{error}{later_changes}"))
}

/// Returns the first objects of a change for the log, such as `route orders`.
fn name_objects(ops: &[Op]) -> Vec<String> {
    ops.iter()
        .take(LOGGED_OBJECTS_MAX)
        .map(|op| format!("{} {}", op.kind(), op.name()))
        .collect()
}

/// Returns the warnings that can be found before the change is made.
fn find_early_warnings(node: &Node, cluster: &ClusterHandle, ops: &[Op]) -> Vec<String> {
    let mut warnings = warnings::missing_listeners(&node.settings, ops);
    let before = cluster.consensus.config().borrow().clone();
    warnings.extend(warnings::inherited_host_prefixes(&before, ops));
    warnings.extend(warnings::certificates(node, &before, ops));
    warnings
}

/// True if any of the operations does nothing but revoke access.
fn revokes_access(node: &Node, ops: &[Op]) -> bool {
    ops.iter().any(|op| {
        let config = node.config.borrow();
        let deletes_team = op.kind() == Kind::Team && matches!(op, Op::Delete { .. });
        // At the epoch no revocation has expired, so deleting one never counts.
        deletes_team || config.only_revokes_access(op, &node.catalog, Timestamp::EPOCH)
    })
}

/// Runs the checks that depend on this node or on the request. The leader checks the content.
fn check_edit(
    node: &Node,
    cluster: &ClusterHandle,
    call: &Context,
    options: &WriteOptions,
    edit: &Edit,
) -> Result<(), ApiError> {
    check_still_allowed(cluster, call)?;
    options.check(cluster)?;
    check_team(cluster, call, edit)?;
    check_policy_types(node, cluster, &edit.ops)?;
    check_served_files(node, cluster, call, edit)?;
    if options.confirm_within.is_some() {
        let config = node.config.borrow().clone();
        history::check_reversible("confirm_within", &config, &edit.ops)?;
        guard::check_takes_effect("confirm_within", &config, &edit.ops)?;
    }
    Ok(())
}

/// Fails if a team opens a change, or writes an object of another owner. The leader checks this
/// too, but until then this node would already look at these objects.
fn check_team(cluster: &ClusterHandle, call: &Context, edit: &Edit) -> Result<(), ApiError> {
    let Some(team) = call.caller.visibility.team() else {
        return Ok(());
    };
    let has_guard = matches!(call.common.guard, Some(GuardChoice::For(_)));
    if has_guard || call.common.confirm_within.is_some() {
        return Err(ApiError::denied(format!(
            "team {team} can't use --guard or --confirm-within, because an open change blocks \
             all other teams. To release with care, give the route a canary"
        )));
    }

    let config = cluster.consensus.config().borrow().clone();
    ApiError::unless_empty(model::check::ownership(
        &config,
        &edit.ops,
        call.caller.visibility.owner(),
    ))
}

/// Fails if the next save of the files of `gwnode serve` would undo the edit. An unconfirmed change
/// can still be reverted, because it blocks all saves.
fn check_served_files(
    node: &Node,
    cluster: &ClusterHandle,
    call: &Context,
    edit: &Edit,
) -> Result<(), ApiError> {
    let has_other_members = cluster.consensus.cluster().borrow().nodes.len() > 1;
    let is_from_files = call.action.request == SERVE_REQUEST;
    if has_other_members || is_from_files || edit.reverts_unconfirmed.is_some() {
        return Ok(());
    }

    let config = cluster.consensus.config().borrow().clone();
    let served = node.served.lock();
    match served.find_overwritten(&config, &edit.ops) {
        Some(violation) => Err(ApiError::violations(vec![violation])),
        None => Ok(()),
    }
}

/// Fails if a reachable member lacks the type of a policy. That member could not install the
/// config, and would serve routes without the policy.
fn check_policy_types(node: &Node, cluster: &ClusterHandle, ops: &[Op]) -> Result<(), ApiError> {
    let peers = cluster.gossip.peers();
    for op in ops {
        let Op::Put {
            kind: Kind::Policy,
            name,
            doc,
        } = op
        else {
            continue;
        };
        // The leader reports invalid documents.
        let Ok(Policy { kind, .. }) = serde_json::from_slice(doc) else {
            continue;
        };

        // A type that this node lacks too is reported as unknown by the regular validation.
        if let Some(peer) = peers.iter().find(|peer| lacks_policy_type(peer, &kind))
            && node.catalog.get(&kind).is_some()
        {
            let peer_name = cluster.name_of(peer.node_id);
            let message = format!(
                "node {peer_name} has no policy type {kind}; first install the same binary on all \
                 nodes"
            );
            return Err(ApiError::violations(vec![Violation::new(
                format!("policies.{name}.type"),
                message,
            )]));
        }
    }
    Ok(())
}

/// True if the member is reachable, and has announced its policy types without this one.
fn lacks_policy_type(peer: &PeerInfo, kind: &str) -> bool {
    let Some(metadata) = &peer.metadata else {
        return false;
    };
    let types = &metadata.policy_types;
    peer.health.is_reachable() && !types.is_empty() && !types.split(' ').any(|name| name == kind)
}

/// Waits until the nodes that the client named have reached the goal. Returns the late nodes.
pub(crate) async fn wait_for(
    node: &Node,
    cluster: &ClusterHandle,
    options: &WriteOptions,
    goal: Goal,
) -> Vec<NodeId> {
    match options.wait {
        WaitFor::Nobody => Vec::new(),
        WaitFor::Node(id) => wait::for_members(cluster, vec![id], 1, goal, options.timeout).await,
        WaitFor::All => wait::for_all(node, cluster, goal, options.timeout).await,
        WaitFor::Quorum => {
            let voters = cluster.consensus.status().voters;
            let majority = voters.len() / 2 + 1;
            wait::for_members(cluster, voters, majority, goal, options.timeout).await
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_note_of_a_confirmation_is_a_valid_message() {
        let note = |names: &[&str], message: &str| {
            let intent = Intent {
                unprotect: names.iter().map(ToString::to_string).collect(),
                ..Intent::default()
            };
            note_confirmation(&intent, message)
        };
        assert_eq!(note(&[], "why"), "why");
        assert_eq!(note(&["a"], ""), "[--unprotect a]");
        assert_eq!(note(&["b", "a"], "why"), "[--unprotect a,b] why");

        let long = "ü".repeat(event::MESSAGE_BYTES_MAX / 2);
        let noted = note(&["a\nb", &long], &long);
        assert!(noted.starts_with("[--unprotect a?b,ü"), "{noted}");
        assert_eq!(event::check_message(&noted), Ok(()));
    }
}
