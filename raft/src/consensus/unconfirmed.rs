//! Handles the *open change* on the leader: a revision that is applied, but not confirmed yet.
//!
//! A person confirms it, or its *guard* does, which watches the traffic and gives a verdict. This
//! module decides which edits are allowed in the meantime, commits the verdict, and reverts a
//! change that nobody confirms in time.

use std::{cell::LazyCell, ops::Deref, time::Duration};

use model::{
    Code, Config, Consumer, Key, Kind, Name, Op, PolicyCatalog, Revision, block,
    cluster::{ClusterChange, ClusterOutcome},
    document,
    event::Action,
    rollout::{GuardReport, Verdict},
};
use serde_json::Value;

use crate::{
    Error,
    consensus::{Consensus, Edit, Role, forward::ForwardError, proposer::Conditions},
    runtime::now,
    state::{
        history::Unconfirmed,
        types::{Command, Request, Response},
        waiting::PendingConfirmation,
    },
};

/// The author of the decisions of the leader.
const AUTHOR: &str = "cluster";
/// The backoff before another attempt, for example because this node is not the leader yet.
const RETRY_BACKOFF: Duration = Duration::from_millis(250);
/// The backoff after an error that is likely to persist.
const FAILURE_BACKOFF: Duration = Duration::from_secs(10);
/// The time limit for one attempt.
const TIMEOUT: Duration = Duration::from_secs(10);
// The audit log records a decision of the leader as the equivalent request to the admin API.
const CONFIRM_REQUEST: &str = "POST /v1/confirm";
const REVERT_REQUEST: &str = "POST /v1/revert";

/// Checks that an edit is allowed while a change is open. Operators can still revoke access, add
/// consumers, change their groups and issue keys, if the revert of the open change stays valid.
/// `before` returns the config without the open change. That can be slow, so it is only called to
/// check a new consumer, a group that a consumer joins, or a key for a blocked consumer.
pub(crate) fn check_edit(
    waiting: &PendingConfirmation,
    edit: &Edit,
    config: &Config,
    before: impl FnOnce() -> Config,
    catalog: &dyn PolicyCatalog,
) -> Result<(), Error> {
    let Unconfirmed {
        revision,
        author,
        guard,
        ..
    } = &waiting.change;
    let before = LazyCell::new(before);
    let now = now();
    let is_allowed = |op: &Op| {
        let puts_key = matches!(op, Op::Put { kind, .. } if kind.is_about_api_keys());
        let is_urgent = config.only_revokes_access(op, catalog, now)
            || config.is_sign_up(op)
            || config.is_plan_change(op)
            || puts_key;
        is_urgent && survives_revert(op, *revision, config, &before)
    };

    // A revert must not be guarded: it would reach one node first, while the others keep serving
    // the change.
    let is_plain_revert = edit.reverts_unconfirmed == Some(*revision) && edit.guard.is_none();
    if is_plain_revert || (!edit.is_tentative() && edit.ops.iter().all(is_allowed)) {
        return Ok(());
    }

    if edit.sender().team().is_some() {
        return Err(Error::Unconfirmed(
            "a change of the platform waits for its confirmation. Nothing was changed: try again \
             when it has ended"
                .to_owned(),
        ));
    }

    // Round down to whole seconds for the message.
    let time_left = model::duration::format(Duration::from_secs(waiting.time_left().as_secs()));
    let state = match guard {
        Some(_) => "is guarded, and has no verdict yet: see `gwctl rollout status`".to_owned(),
        None => format!("must be confirmed first, and is reverted in {time_left} otherwise"),
    };
    Err(Error::Unconfirmed(format!(
        "revision {revision} by {author} {state}. Nothing was changed. To keep it: gwctl confirm; \
         to undo it now: gwctl revert {revision}"
    )))
}

/// True if the revert of the open change would neither undo this operation, nor fail because
/// of it.
fn survives_revert(
    op: &Op,
    open_revision: Revision,
    config: &Config,
    before: &impl Deref<Target = Config>,
) -> bool {
    let is_untouched = |consumer: &Name| {
        config
            .consumers
            .get(consumer)
            .is_some_and(|consumer| consumer.changed != open_revision)
    };
    // The revert deletes the new groups.
    let is_new =
        |group: &Name| config.groups.contains_key(group) && !before.groups.contains_key(group);
    match op {
        Op::Put {
            kind: Kind::Consumer,
            name,
            doc,
        } => {
            let Ok(consumer) = serde_json::from_slice::<Consumer>(doc) else {
                return false;
            };
            if let Some(old) = config.consumers.get(name) {
                let groups = consumer.groups.iter();
                let mut joined = groups.filter(|group| !old.spec.groups.contains(group));
                return (is_untouched(name) || block::is_block(doc)) && !joined.any(is_new);
            }

            // The revert restores the old names and aliases.
            let owner = before.owner(name.as_str());
            let was_free = |name: &str| before.consumer(owner, name).is_none();
            // The open change may have created or deleted the consumer's team.
            let keeps_owner = owner == config.owner(name.as_str());
            keeps_owner
                && was_free(name.as_str())
                && consumer.aliases.iter().all(|alias| was_free(alias))
                && !consumer.groups.iter().any(is_new)
        }
        Op::Put {
            kind: Kind::Key,
            doc,
            ..
        } => {
            let Ok(Key { consumer, .. }) = serde_json::from_slice::<Key>(doc) else {
                return false;
            };
            // A later block hides that the open change has created the consumer.
            let may_be_deleted =
                block::is_blocked(config, &consumer) && !before.consumers.contains_key(&consumer);
            // The edit may create the consumer too.
            let is_sign_up = !config.consumers.contains_key(&consumer);
            is_sign_up || (is_untouched(&consumer) && !may_be_deleted)
        }
        // An open change contains only objects that have a history.
        _ => !config.keeps_history_of(op),
    }
}

/// Edits the operations of a revert, so that they enable no consumer that is disabled in `config`.
/// Returns true if one would have. This blocks nobody, so a document can enable them again.
fn keep_consumers_disabled(config: &Config, ops: &mut [Op]) -> bool {
    let mut has_edited = false;
    for op in ops {
        if let Op::Put {
            kind: Kind::Consumer,
            name,
            doc,
        } = op
            && config
                .consumers
                .get(name)
                .is_some_and(|consumer| consumer.spec.disabled)
            && let Ok(Value::Object(mut fields)) = serde_json::from_slice(doc)
            && fields.insert("disabled".to_owned(), Value::Bool(true)) != Some(Value::Bool(true))
        {
            *doc = block::mark(&document::canonical(&Value::Object(fields)));
            has_edited = true;
        }
    }
    has_edited
}

impl Consensus {
    /// On the leader: ends the guard of `revision`, by a revert or a confirmation that carries the
    /// report. A revert enables no consumer that the change has disabled.
    ///
    /// # Errors
    /// As for [`Consensus::decide`].
    pub async fn end_guard(
        &self,
        revision: Revision,
        mut report: GuardReport,
    ) -> Result<(), Error> {
        let action = |request, report: GuardReport| Action {
            guard: Some(Box::new(report.clone())),
            ..Action::of_cluster(request, report.message)
        };
        if report.verdict != Verdict::Reverted {
            let confirm = ClusterChange::Confirm { revision };
            return self.decide(confirm, action(CONFIRM_REQUEST, report)).await;
        }

        let past = self.past();
        let mut ops = past.revert(revision)?;
        if keep_consumers_disabled(&past.config, &mut ops) {
            report
                .message
                .push_str(". Its disabled consumers stay disabled");
        }
        self.revert_open(revision, ops, action(REVERT_REQUEST, report))
            .await
    }

    /// On the leader: commits a decision about a rollout. It is never forwarded, because a deposed
    /// leader may have judged during its own isolation.
    ///
    /// # Errors
    /// [`Error::NoQuorum`] if this node can't commit, and a conflict if the rollout has moved on.
    pub async fn decide(&self, change: ClusterChange, action: Action) -> Result<(), Error> {
        let request = Request {
            action: Some(action),
            ..Request::new(AUTHOR, Command::Cluster(change))
        };
        let response = self
            .proposer()
            .request(request, Conditions::default(), TIMEOUT)
            .await
            .map_err(to_error)?;
        match response {
            Response::Cluster(ClusterOutcome::Refused { code, reason }) => {
                Err(Error::Refused { code, reason })
            }
            _ => Ok(()),
        }
    }

    /// On the leader: reverts each change that nobody confirms in time. If `find_obstacle` returns
    /// why the revert would harm clients, the change stays instead. Runs until consensus stops.
    pub async fn end_expired_changes<F: Future<Output = Option<String>>>(
        self,
        find_obstacle: impl Fn() -> F,
    ) {
        self.inner
            .stop
            .run_until_cancelled(Box::pin(watch_deadline(&self, find_obstacle)))
            .await;
    }

    /// On the leader: commits the revert of the open change. It keeps all blocks of consumers.
    async fn revert_open(
        &self,
        revision: Revision,
        mut ops: Vec<Op>,
        action: Action,
    ) -> Result<(), Error> {
        block::keep(&self.past().config, &mut ops);
        let edit = Edit {
            ops,
            author: AUTHOR.to_owned(),
            action: Some(action),
            reverts_unconfirmed: Some(revision),
            ..Edit::default()
        };
        self.proposer()
            .change(edit, Conditions::default(), TIMEOUT)
            .await
            .map(drop)
            .map_err(to_error)
    }
}

/// Converts the error of a local proposal, which is not retried here.
fn to_error(error: ForwardError) -> Error {
    match error {
        ForwardError::Failed(error) => error,
        ForwardError::NotReady => Error::NoQuorum,
        ForwardError::Busy => Error::Busy,
        ForwardError::Lost => Error::TimedOut(TIMEOUT),
    }
}

/// Ends each open change without a guard when its deadline has passed.
async fn watch_deadline<F: Future<Output = Option<String>>>(
    consensus: &Consensus,
    find_obstacle: impl Fn() -> F,
) {
    let mut waiting = consensus.inner.state_machine.waiting();
    loop {
        let unguarded = waiting
            .borrow_and_update()
            .clone()
            .filter(|waiting| waiting.change.guard.is_none());
        let expiry = async {
            match &unguarded {
                Some(waiting) => tokio::time::sleep_until(waiting.until).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            changed = waiting.changed() => match changed {
                Ok(()) => continue,
                Err(_) => return,
            },
            () = expiry => {}
        }

        let Some(PendingConfirmation { change, .. }) = unguarded else {
            continue;
        };
        let backoff = match consensus.status().role {
            Role::Leader => end_expired(consensus, &change, find_obstacle().await).await,
            Role::Voter | Role::Learner => RETRY_BACKOFF,
        };
        tokio::time::sleep(backoff).await;
    }
}

/// Reverts a change that nobody has confirmed, or keeps it because of an `obstacle`. Returns the
/// backoff until the next attempt, if one is necessary.
async fn end_expired(
    consensus: &Consensus,
    change: &Unconfirmed,
    obstacle: Option<String>,
) -> Duration {
    let Unconfirmed {
        revision,
        within_ms,
        ..
    } = change;
    let within = model::duration::format(Duration::from_millis(within_ms.unwrap_or_default()));
    let mut message = format!("nobody has confirmed revision {revision} within {within}");

    let ended = if let Some(obstacle) = obstacle {
        // Confirm it. Left open, it would block the repair, and could be reverted at any later
        // time.
        message = format!("{message}, but it stays: {obstacle}");
        let action = Action::of_cluster(CONFIRM_REQUEST, message.clone());
        let confirm = ClusterChange::Confirm {
            revision: *revision,
        };
        consensus.decide(confirm, action).await.map(|()| "kept")
    } else {
        let action = Action::of_cluster(REVERT_REQUEST, message.clone());
        let reverting = async {
            let ops = consensus.past().revert(*revision)?;
            consensus.revert_open(*revision, ops, action).await
        };
        reverting.await.map(|()| "reverted")
    };
    match ended {
        Ok(verb) => tracing::warn!(%revision, message, "{verb} a change"),
        // Somebody has just confirmed or reverted the change or blocked one of its consumers, or
        // the leader is not ready.
        Err(
            Error::NoQuorum
            | Error::TimedOut(_)
            | Error::Conflict { .. }
            | Error::Refused {
                code: Code::Conflict,
                ..
            },
        ) => {}
        Err(error) => {
            tracing::error!(
                %revision,
                %error,
                "a change that nobody has confirmed can't be reverted. Run `gwctl confirm` and \
                 correct the config"
            );
            return FAILURE_BACKOFF;
        }
    }
    RETRY_BACKOFF
}

#[cfg(test)]
mod tests {
    use model::{Change, policy::NoPolicyTypes};
    use serde_json::json;

    use super::*;

    fn put(kind: Kind, name: &str, spec: &Value) -> Op {
        Op::Put {
            kind,
            name: Name::new(name).unwrap(),
            doc: document::canonical(spec),
        }
    }

    #[test]
    fn the_revert_of_a_guard_restores_all_of_a_consumer_except_its_access() {
        let consumer = |name, spec: Value| put(Kind::Consumer, name, &spec);
        let config = Config::default().with_ops(&[
            consumer("leaked", json!({"aliases": ["new"], "disabled": true})),
            consumer("enabled", json!({})),
            consumer("gone", json!({"aliases": ["other"], "disabled": true})),
        ]);
        let others = [
            consumer("enabled", json!({"disabled": true})),
            consumer("gone", json!({"disabled": true})),
            consumer("deleted", json!({})),
        ];
        let mut ops = others.to_vec();
        assert!(!keep_consumers_disabled(&config, &mut ops));

        ops.push(consumer("leaked", json!({"aliases": ["old"]})));
        assert!(keep_consumers_disabled(&config, &mut ops));
        assert_eq!(ops[..3], others);
        let leaked = Op::Put {
            kind: Kind::Consumer,
            name: Name::new("leaked").unwrap(),
            doc: block::mark(br#"{"aliases":["old"],"disabled":true}"#),
        };
        assert_eq!(ops[3], leaked);
    }

    #[tokio::test]
    async fn an_open_change_allows_each_sign_up_and_plan_change_that_its_revert_can_keep() {
        let empty = |kind, name| put(kind, name, &json!({}));
        let mut before = Config::default();
        let ops = vec![
            empty(Kind::Group, "gold"),
            empty(Kind::Consumer, "repeated"),
            empty(Kind::Consumer, "watched"),
            put(Kind::Consumer, "deleted", &json!({"aliases": ["alias"]})),
        ];
        before.apply(&Change {
            base: before.revision,
            ops,
        });

        let mut config = before.clone();
        let ops = vec![
            put(Kind::Group, "gold", &json!({"aliases": ["changed"]})),
            empty(Kind::Group, "added"),
            put(Kind::Consumer, "watched", &json!({"groups": ["gold"]})),
            Op::Delete {
                kind: Kind::Consumer,
                name: Name::new("deleted").unwrap(),
            },
        ];
        config.apply(&Change {
            base: config.revision,
            ops,
        });

        let waiting = PendingConfirmation::from_now(Unconfirmed {
            revision: config.revision,
            author: "ana".into(),
            at_ms: 0,
            within_ms: Some(60_000),
            guard: None,
        });

        for (name, spec, is_allowed) in [
            (
                "acme",
                json!({"groups": ["gold"], "aliases": ["other"]}),
                true,
            ),
            ("repeated", json!({}), true),
            ("repeated", json!({"groups": ["gold"]}), true),
            ("repeated", json!({"groups": ["added"]}), false),
            ("watched", json!({}), false),
            ("acme", json!({"groups": ["added"]}), false),
            ("acme", json!({"aliases": ["alias"]}), false),
            ("acme", json!({"aliases": ["deleted"]}), false),
            ("deleted", json!({}), false),
            ("alias", json!({}), false),
        ] {
            let edit = Edit {
                ops: vec![put(Kind::Consumer, name, &spec)],
                ..Edit::default()
            };
            let checked = check_edit(&waiting, &edit, &config, || before.clone(), &NoPolicyTypes);
            assert_eq!(checked.is_ok(), is_allowed, "{name}: {spec}");
        }
    }

    #[tokio::test]
    async fn an_open_change_allows_only_edits_that_keep_its_revert_valid() {
        let mut config = Config::default();
        let certificate = |crl: &str| {
            put(
                Kind::Certificate,
                "c",
                &json!({"chain": "", "key": "", "client": {"ca": "", "crl": crl}}),
            )
        };
        for consumer in ["old", "new"] {
            config.apply(&Change {
                base: config.revision,
                ops: vec![put(Kind::Consumer, consumer, &json!({}))],
            });
        }

        let revision = config.revision;
        let within_ms = Some(60_000);
        config.apply(&Change {
            base: revision,
            ops: vec![certificate("old")],
        });

        let change = Unconfirmed {
            revision,
            author: "ana".into(),
            at_ms: 0,
            within_ms,
            guard: None,
        };
        let waiting = PendingConfirmation::from_now(change);
        let empty = |kind| put(kind, "old", &json!({}));
        let delete = |kind| Op::Delete {
            kind,
            name: Name::new("old").unwrap(),
        };
        let disable = |consumer| put(Kind::Consumer, consumer, &json!({"disabled": true}));
        let issue = |consumer: &str| {
            put(
                Kind::Key,
                "k",
                &json!({
                    "consumer": consumer,
                    "digest": "0".repeat(64),
                    "hint": "",
                    "issued_at_s": 0,
                }),
            )
        };
        let check =
            |edit: Edit| check_edit(&waiting, &edit, &config, Config::default, &NoPolicyTypes);
        let is_possible = |ops| {
            check(Edit {
                ops,
                ..Edit::default()
            })
            .is_ok()
        };
        assert!(is_possible(vec![
            delete(Kind::Key),
            empty(Kind::Revocation),
            empty(Kind::RotatingKey)
        ]));
        assert!(is_possible(vec![
            disable("old"),
            disable("new"),
            issue("old"),
            certificate("new")
        ]));

        assert!(is_possible(vec![
            put(Kind::Consumer, "imported", &json!({})),
            issue("imported"),
            empty(Kind::KeyImport)
        ]));

        let disable_by_document = Op::Put {
            kind: Kind::Consumer,
            name: Name::new("new").unwrap(),
            doc: block::mark(br#"{"disabled":true}"#),
        };
        for op in [
            disable_by_document,
            issue("new"),
            certificate(""),
            put(Kind::Consumer, "old", &json!({"aliases": ["admin"]})),
            delete(Kind::Revocation),
            empty(Kind::Route),
            delete(Kind::Secret),
            delete(Kind::Consumer),
        ] {
            assert!(!is_possible(vec![delete(Kind::Key), op]));
        }

        let revert = |revision| Edit {
            ops: vec![empty(Kind::Route)],
            reverts_unconfirmed: Some(Revision(revision)),
            ..Edit::default()
        };
        assert!(check(revert(2)).is_ok());

        let guard = Some(model::rollout::Guard {
            duration_ms: 10_000,
            first_node: None,
            moves: Vec::new(),
        });
        assert!(check(Edit { guard, ..revert(2) }).is_err());

        let refused = check(revert(3)).unwrap_err().to_string();
        assert!(
            refused.contains("revision 2 by ana") && refused.contains("gwctl confirm"),
            "{refused}"
        );
    }

    #[test]
    fn the_revert_of_a_guard_disables_no_consumer_that_is_enabled() {
        let config = Config::default().with_ops(&[put(Kind::Consumer, "a", &json!({}))]);
        let mut ops = [put(Kind::Consumer, "a", &json!({"aliases": ["old"]}))];
        assert!(!keep_consumers_disabled(&config, &mut ops));
    }
}
