//! Changes that require confirmation. The leader reverts them if the deadline passes.

use std::time::Duration;

use model::{Kind, Op, event::Action};
use tokio_util::sync::CancellationToken;

use crate::{
    Error,
    consensus::{Consensus, Edit, Role, forward::ForwardError, proposer::Conditions},
    state::{history::Unconfirmed, waiting::PendingConfirmation},
};

/// The author of a revert.
const AUTHOR: &str = "cluster";
/// The backoff before another attempt, for example because this node is not the leader yet.
const RETRY_BACKOFF: Duration = Duration::from_millis(250);
/// The backoff after an error that is likely to persist.
const FAILURE_BACKOFF: Duration = Duration::from_secs(10);
/// The time limit for one attempt.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Checks that an edit is allowed while a change awaits confirmation. Operators can still revoke
/// keys, tokens and sessions. Any other edit could make the automatic revert invalid.
pub(crate) fn check_edit(waiting: &PendingConfirmation, edit: &Edit) -> Result<(), Error> {
    let Unconfirmed { revision, author, .. } = &waiting.change;
    let is_revocation = |op: &Op| match op {
        Op::Delete { kind, .. } => matches!(kind, Kind::Key | Kind::Revocation | Kind::RotatingKey),
        Op::Put { kind, .. } => matches!(kind, Kind::Revocation | Kind::RotatingKey),
        Op::SetCreated { .. } => false,
    };
    if edit.reverts_unconfirmed == Some(*revision)
        || edit.confirm_within.is_none() && edit.ops.iter().all(is_revocation)
    {
        return Ok(());
    }
    let left = model::duration::format(Duration::from_secs(waiting.left().as_secs()));
    Err(Error::Unconfirmed(format!(
        "revision {revision} by {author} must be confirmed first, and is reverted in {left} otherwise. Nothing was \
             changed. To keep it: gwctl confirm; to undo it now: gwctl revert {revision}"
    )))
}

/// On the leader, reverts a change whose deadline has passed, until `stop` is cancelled.
pub(crate) async fn revert_expired(consensus: Consensus, stop: CancellationToken) {
    let mut waiting = consensus.inner.state_machine.waiting();
    loop {
        let now = waiting.borrow_and_update().clone();
        let expiry = async {
            match &now {
                Some(waiting) => tokio::time::sleep_until(waiting.until).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            changed = waiting.changed() => match changed {
                Ok(()) => continue,
                Err(_) => return,
            },
            () = expiry => {}
        }
        let Some(PendingConfirmation { change, .. }) = now else { continue };
        let backoff = match consensus.status().role {
            Role::Leader => revert(&consensus, &change).await,
            Role::Voter | Role::Learner => RETRY_BACKOFF,
        };
        tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(backoff) => {}
        }
    }
}

/// Reverts a change that nobody has confirmed. Returns the backoff until the next attempt, if one
/// is necessary.
async fn revert(consensus: &Consensus, change: &Unconfirmed) -> Duration {
    let Unconfirmed { revision, within_ms, .. } = change;
    let within = model::duration::format(Duration::from_millis(*within_ms));
    let message = format!("nobody has confirmed revision {revision} within {within}");
    let edit = match consensus.past().revert(*revision) {
        Ok(ops) => Edit {
            ops,
            author: AUTHOR.to_owned(),
            action: Some(Action::of_cluster("POST /v1/revert", message.clone())),
            reverts_unconfirmed: Some(*revision),
            ..Edit::default()
        },
        Err(error) => return report(change, &error),
    };
    match consensus.proposer().change(edit, Conditions::default(), TIMEOUT).await {
        Ok(_) => {
            tracing::warn!(%revision, message, "reverted a change");
            RETRY_BACKOFF
        }
        Err(ForwardError::Failed(error)) => report(change, &error),
        Err(ForwardError::NotReady | ForwardError::Lost) => RETRY_BACKOFF,
    }
}

fn report(change: &Unconfirmed, error: &Error) -> Duration {
    // Somebody has just confirmed the change.
    if matches!(error, Error::Conflict { .. }) {
        return RETRY_BACKOFF;
    }
    let revision = change.revision;
    tracing::error!(
        %revision, %error,
        "a change that nobody has confirmed can't be reverted. Run `gwctl confirm` and correct the config"
    );
    FAILURE_BACKOFF
}

#[cfg(test)]
mod tests {
    use model::Name;

    use super::*;

    #[tokio::test]
    async fn only_revocations_are_possible_before_the_confirmation() {
        let change =
            Unconfirmed { revision: model::Revision(7), author: "ana".into(), at_ms: 0, within_ms: 60_000 };
        let waiting = PendingConfirmation::from_now(change);
        let name = || Name::new("a").unwrap();
        let put = |kind| Op::Put { kind, name: name(), doc: b"{}".as_slice().into() };
        let delete = |kind| Op::Delete { kind, name: name() };
        let is_possible = |ops| check_edit(&waiting, &Edit { ops, ..Edit::default() }).is_ok();
        assert!(is_possible(vec![delete(Kind::Key), put(Kind::Revocation), put(Kind::RotatingKey)]));
        for op in [put(Kind::Key), put(Kind::Route), delete(Kind::Secret), delete(Kind::Upstream)] {
            assert!(!is_possible(vec![delete(Kind::Key), op]));
        }
        let revert = |revision| Edit {
            ops: vec![put(Kind::Route)],
            reverts_unconfirmed: Some(model::Revision(revision)),
            ..Edit::default()
        };
        assert!(check_edit(&waiting, &revert(7)).is_ok());
        let refused = check_edit(&waiting, &revert(8)).unwrap_err().to_string();
        assert!(refused.contains("revision 7 by ana") && refused.contains("gwctl confirm"), "{refused}");
    }
}
