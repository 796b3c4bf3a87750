//! Proposes changes to the Raft group, and waits until nodes have installed them if the client
//! requests that.

use std::{sync::Arc, time::Duration};

use base::clock::Timestamp;
use gateway_proxy::Gateway;
use http::{HeaderMap, StatusCode, header};
use model::{
    Code, Kind, Name, NodeId, Op, Outcome, Policy, Revision, Violation,
    api::{CommonParameters, WaitFor, WriteResult},
    cluster::Role,
    event::{self, Action},
    revocation::REVOCATION_WAIT,
};
use raft::{Edit, Error, Expect};

use super::{
    guard::{self, Prepared},
    history, reroutes, warnings,
};
use crate::{
    admin::{
        allowance::{ALLOWANCES, Allowance},
        server::{Caller, Context, Refusal},
    },
    cluster::member::Member,
    node::{
        Node,
        refusals::RefusalReason,
        wait::{self, Goal},
    },
    tasks::rotation,
};

/// Default time limit for a write.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum timeout that a client may request.
const TIMEOUT_MAX: Duration = Duration::from_secs(60);
/// The longest time that a change may wait for its confirmation.
const CONFIRM_WITHIN_MAX: Duration = Duration::from_secs(3_600);
/// The longest idempotency key, in bytes.
const KEY_BYTES_MAX: usize = 128;
/// The request that the history names for a save of served files.
const SERVE_REQUEST: &str = "gwnode serve";

/// The options of a write, from its query and headers.
#[derive(Clone)]
pub(crate) struct WriteOptions {
    wait: WaitFor,
    timeout: Duration,
    idempotency_key: Option<String>,
    action: Action,
    confirm_within: Option<Duration>,
}

impl WriteOptions {
    pub(crate) fn read(call: &Context) -> Result<Self, Refusal> {
        let CommonParameters {
            wait,
            timeout,
            confirm_within,
            ..
        } = call.common;
        let key = call
            .headers
            .get("idempotency-key")
            .map(|value| value.to_str().unwrap_or_default().to_owned());
        if key
            .as_ref()
            .is_some_and(|key| key.is_empty() || key.len() > KEY_BYTES_MAX)
        {
            return Err(Refusal::invalid(
                "Idempotency-Key must be 1 to 128 visible characters",
            ));
        }

        // The caller is part of the key, so that nobody gets the outcome of another caller's write.
        let idempotency_key = key.map(|key| format!("{}/{key}", call.caller.label));
        let mut action = call.action.clone();
        if let Some(message) = &call.common.message {
            event::check_message(message).map_err(Refusal::invalid)?;
            action.message = message.clone();
        }
        if confirm_within
            .is_some_and(|within| !(Duration::from_secs(1)..=CONFIRM_WITHIN_MAX).contains(&within))
        {
            return Err(Refusal::invalid("confirm_within must be from 1s to 1h"));
        }

        let timeout = timeout.unwrap_or(TIMEOUT).min(TIMEOUT_MAX);
        Ok(Self {
            wait: wait.unwrap_or(WaitFor::Nobody),
            timeout,
            idempotency_key,
            action,
            confirm_within,
        })
    }

    /// The request, for the history.
    pub(crate) fn action(&self) -> Option<Action> {
        Some(self.action.clone())
    }

    pub(crate) fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Fails if the client wants to wait for a node that is not a member.
    pub(crate) fn check(&self, member: &Member) -> Result<(), Refusal> {
        match self.wait {
            WaitFor::Node(id) if !member.consensus.cluster().borrow().nodes.contains_key(&id) => {
                Err(Refusal::invalid(format!(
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

/// Reads the conditions of `If-Match` and `If-None-Match` (RFC 9110, section 13.1) for this object.
pub(crate) fn expect(headers: &HeaderMap, kind: Kind, name: &Name) -> Result<Vec<Expect>, Refusal> {
    let of = |changed| {
        Ok(vec![Expect {
            kind,
            name: name.clone(),
            changed,
        }])
    };
    if let Some(value) = headers.get(header::IF_NONE_MATCH) {
        return match value.to_str() {
            Ok("*") => of(None),
            _ => Err(Refusal::invalid("If-None-Match must be *")),
        };
    }
    if_match(headers)?.map_or(Ok(Vec::new()), |revision| of(Some(revision)))
}

/// Parses the revision in `If-Match`.
pub(crate) fn if_match(headers: &HeaderMap) -> Result<Option<Revision>, Refusal> {
    let Some(value) = headers.get(header::IF_MATCH) else {
        return Ok(None);
    };
    let revision = value
        .to_str()
        .ok()
        .and_then(|text| text.trim_matches('"').parse().ok());
    let invalid = || Refusal::invalid("If-Match must be one revision in quotes, as \"17\"");
    Ok(Some(Revision(revision.ok_or_else(invalid)?)))
}

/// Fails if the caller's token is no longer valid, or if this node was removed.
pub(crate) fn check_still_allowed(member: &Member, call: &Context) -> Result<(), Refusal> {
    // This also applies to the local socket. Members reject all calls from a removed node, so a
    // write would fail with a misleading quorum error.
    if member.consensus.was_removed_itself() {
        return Err(Refusal::removed());
    }
    call.caller.check_credential(member)
}

/// Waits until this node has applied everything that was committed before this call. Fails if that
/// includes the deletion of the caller's token.
pub(crate) async fn catch_up(
    member: &Member,
    call: &Context,
    timeout: Duration,
) -> Result<(), Refusal> {
    check_still_allowed(member, call)?;
    member.consensus.read_barrier(timeout).await?;
    check_still_allowed(member, call)
}

/// Makes a change, and waits for the nodes that the client named. The result lists the nodes that
/// have not installed it in time.
pub(crate) async fn change(
    node: &Arc<Node>,
    call: &Context,
    ops: Vec<Op>,
    expect: Vec<Expect>,
    base: Option<Revision>,
) -> Result<WriteResult, Refusal> {
    make(
        node,
        call,
        Edit {
            ops,
            expect,
            base,
            ..Edit::default()
        },
    )
    .await
}

/// Makes a change for a save of the files that `gwnode serve` follows, and waits until it is
/// installed.
pub(crate) async fn write_served(
    node: &Arc<Node>,
    ops: Vec<Op>,
    base: Revision,
) -> Result<WriteResult, Refusal> {
    let call = Context {
        caller: Caller::new("serve", Role::Admin),
        common: CommonParameters {
            wait: Some(WaitFor::All),
            ..CommonParameters::default()
        },
        headers: HeaderMap::new(),
        action: Action::of_cluster(SERVE_REQUEST, String::new()),
    };
    crate::admin::poll_blocking(Box::pin(change(node, &call, ops, Vec::new(), Some(base)))).await
}

/// Like [`change`], but takes an edit and fills in its remaining fields from the request.
pub(crate) async fn make(
    node: &Arc<Node>,
    call: &Context,
    edit: Edit,
) -> Result<WriteResult, Refusal> {
    let (before, ops) = (
        node.member()?.consensus.config().borrow().clone(),
        warnings::routing_ops(&edit.ops),
    );

    // Only the first node may compile a change that this node holds back, also after its revert.
    let may_compile = node
        .with_gateway(Gateway::plan)
        .is_ok_and(|plan| plan.config().held_back.is_none());
    let extra = ALLOWANCES.for_objects(edit.ops.len());
    let mut result = Box::pin(propose(node, call, edit, &extra)).await?;

    // The preparation of a guard has found these requests already.
    if result.changed && !result.guarded && may_compile {
        result.unprotected = Box::pin(reroutes::find_unprotected(
            node,
            before,
            ops,
            result.revision,
        ))
        .await;
    }
    Ok(result)
}

/// Proposes an edit, and waits for its outcome and for the nodes that the client named.
async fn propose(
    node: &Arc<Node>,
    call: &Context,
    edit: Edit,
    extra: &Allowance,
) -> Result<WriteResult, Refusal> {
    let options = WriteOptions::read(call)?;
    let member = &*node.member()?;
    check_still_allowed(member, call)?;
    options.check(member)?;
    check_policy_types(node, member, &edit.ops)?;
    check_served_files(node, member, call, &edit)?;
    if options.confirm_within.is_some() {
        history::check_reversible("confirm_within", &edit.ops)?;
    }

    let Prepared {
        guard,
        checked_warnings,
        unprotected,
    } = Box::pin(guard::prepare(
        node,
        member,
        call,
        &edit.ops,
        extra.extend(options.timeout),
    ))
    .await?;
    let has_guard = guard.is_some();
    let mut warnings = warnings::missing_listeners(&node.settings, &edit.ops);
    let before = member.consensus.config().borrow().clone();
    warnings.extend(warnings::deleted_routes(&before, &edit.ops));
    warnings.extend(warnings::certificates(node, &before, &edit.ops));

    // With a first node, that node has found these warnings.
    let routing_ops = if checked_warnings.is_none() {
        warnings::routing_ops(&edit.ops)
    } else {
        Vec::new()
    };
    warnings.extend(checked_warnings.unwrap_or_default());

    let conditional = call.headers.contains_key(header::IF_MATCH) || !edit.expect.is_empty();
    let what: Vec<String> = edit
        .ops
        .iter()
        .take(8)
        .map(|op| format!("{} {}", op.kind(), op.name()))
        .collect();
    let base = edit.base;
    let needed_keys = rotation::needed_keys(&node.catalog, &edit.ops);
    let revokes_access = |op: &Op| {
        node.config
            .borrow()
            .only_revokes_access(op, &node.catalog, Timestamp::EPOCH)
    };
    let waits_briefly = call.common.wait.is_none() && edit.ops.iter().any(revokes_access);
    let edit = Edit {
        author: call.caller.label.clone(),
        idempotency_key: options.idempotency_key.clone(),
        action: options.action(),
        confirm_within: options.confirm_within,
        guard,
        ..edit
    };
    let author = &call.caller.label;
    let outcome = match member
        .consensus
        .change(edit, extra.extend(options.timeout))
        .await
    {
        Ok(outcome) => outcome,
        Err(error) => {
            tracing::info!(
                target: "audit",
                author,
                token_id = call.caller.token_id,
                ?what,
                %error,
                "refused"
            );
            if error.code() == Code::Denied {
                node.refusals
                    .add(RefusalReason::RoleTooLow, Some(author), call.action.clone());
            }
            return Err(match (&error, base) {
                (Error::Conflict { current, .. }, Some(base)) if conditional => {
                    let since = history::describe_since(member, base, *current).await;
                    Refusal::new(
                        StatusCode::PRECONDITION_FAILED,
                        "conflict",
                        format!("{error}{since}"),
                    )
                }
                (Error::Conflict { .. }, _) if conditional => Refusal::new(
                    StatusCode::PRECONDITION_FAILED,
                    "conflict",
                    error.to_string(),
                ),
                _ => error.into(),
            });
        }
    };
    let (revision, changed) = match outcome {
        Outcome::Applied(revision) => (revision, true),
        Outcome::Unchanged(revision) => (revision, false),
        Outcome::Conflict(current) => {
            let detail = format!(
                "the config has changed in the meantime and is at revision {current}: read it and \
                 try again"
            );
            return Err(Refusal::new(StatusCode::CONFLICT, "conflict", detail));
        }
    };
    tracing::info!(
        target: "audit",
        author,
        token_id = call.caller.token_id,
        ?what,
        %revision,
        changed,
        "changed"
    );

    if waits_briefly {
        // Followers learn of a commit only after the leader. If the leader failed right after its
        // answer, they would accept the caller until the next election has ended (docs/adr/0069).
        wait::briefly(member, Goal::Installed(revision), REVOCATION_WAIT).await;
    }

    let options = WriteOptions {
        timeout: extra.extend(options.timeout),
        ..options
    };

    // A new policy can't serve requests without its first key, which the leader adds in a later
    // revision.
    let mut usable = revision;
    if !needed_keys.is_empty() && !matches!(options.wait, WaitFor::Nobody) {
        match rotation::wait_for_keys(&member.consensus, revision, &needed_keys, options.timeout)
            .await
        {
            Some(with_keys) => usable = with_keys,
            None => warnings.push(
                "a new policy answers 503 until the leader has created its first key".to_owned(),
            ),
        }
    }

    let lagging = wait_for(node, member, &options, Goal::Installed(usable)).await;
    if matches!(options.wait, WaitFor::All) {
        warnings.extend(warnings::stopped_members(
            &member.consensus.cluster().borrow(),
        ));
    }

    let config = member.consensus.config().borrow().clone();
    warnings.extend(warnings::bypasses(node, &config, routing_ops).await);
    let guarded = has_guard && changed;
    Ok(WriteResult {
        revision,
        changed,
        lagging,
        warnings,
        unprotected,
        guarded,
        ..WriteResult::default()
    })
}

/// Fails if the next save of the files of `gwnode serve` would undo the edit. An open change can
/// still be reverted, because it blocks all saves.
fn check_served_files(
    node: &Node,
    member: &Member,
    call: &Context,
    edit: &Edit,
) -> Result<(), Refusal> {
    let has_grown = member.consensus.cluster().borrow().nodes.len() > 1;
    if has_grown || call.action.request == SERVE_REQUEST || edit.reverts_unconfirmed.is_some() {
        return Ok(());
    }

    let config = member.consensus.config().borrow().clone();
    match node.served.lock().find_overwritten(&config, &edit.ops) {
        Some(violation) => Err(Refusal::violations(vec![violation])),
        None => Ok(()),
    }
}

/// Fails if a reachable member lacks the type of a policy. That member could not install the
/// config, and would serve routes without the policy.
fn check_policy_types(node: &Node, member: &Member, ops: &[Op]) -> Result<(), Refusal> {
    let peers = member.gossip.peers();
    let reachable = peers.iter().filter(|peer| peer.health.is_reachable());
    let builds: Vec<_> = reachable
        .filter_map(|peer| Some((peer.node_id, &peer.facts.as_ref()?.policy_types)))
        .collect();
    for op in ops {
        let Op::Put {
            kind: Kind::Policy,
            name,
            doc,
        } = op
        else {
            continue;
        };
        let Ok(Policy { kind, .. }) = serde_json::from_slice(doc) else {
            continue;
        };

        let lacks_type =
            |types: &str| !types.is_empty() && !types.split(' ').any(|known| known == kind);
        if let Some((id, _)) = builds.iter().find(|(_, types)| lacks_type(types))
            && node.catalog.get(&kind).is_some()
        {
            let lacking = member.name_of(*id);
            let message = format!(
                "node {lacking} has no policy type {kind}; first install the same binary on all \
                 nodes"
            );
            return Err(Refusal::violations(vec![Violation {
                path: format!("policies.{name}.type"),
                message,
            }]));
        }
    }
    Ok(())
}

/// Waits until the nodes that the client named have reached the goal. Returns the late nodes.
pub(crate) async fn wait_for(
    node: &Node,
    member: &Member,
    options: &WriteOptions,
    goal: Goal,
) -> Vec<NodeId> {
    match options.wait {
        WaitFor::Nobody => Vec::new(),
        WaitFor::Node(id) => wait::for_members(member, vec![id], 1, goal, options.timeout).await,
        WaitFor::All => wait::for_all(node, member, goal, options.timeout).await,
        WaitFor::Quorum => {
            let voters = member.consensus.status().voters;
            let majority = voters.len() / 2 + 1;
            wait::for_members(member, voters, majority, goal, options.timeout).await
        }
    }
}
