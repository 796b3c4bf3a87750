//! Rotates an API key for its holder, as the policy `account` asks for it.
//!
//! The node plans the rotation on the newest config, and the leader commits it only if the keys are
//! unchanged and the consumer is still enabled. Like an operator's write of a key, it passes an
//! open guard but no freeze, and leaves no old version in the history.
//!
//! The limits count the rotations in the audit log, so all nodes share them, and they survive a
//! restart. Each further node can exceed them by one.

use std::time::Duration;

use base::clock::Timestamp;
use model::{
    Config, Kind, Name, Op, Outcome, Revision,
    cluster::Secret,
    event::{Action, Event},
    key::{Succession, SuccessionError},
};
use policy::cluster::key_rotation::{RotatedKey, RotationError, RotationRequest};
use raft::{Edit, Expect};

use super::Node;
use crate::tokens;

/// The author in the audit log.
const AUTHOR: &str = "self-service";
/// Time limit for confirming the quorum.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(2);
/// Time limit for committing a rotation, and again for installing it.
const TIMEOUT: Duration = Duration::from_secs(10);

const CONSUMER_LIMIT: Limit = Limit {
    rotations: 10,
    window: Duration::from_hours(24),
};
/// A team can create any number of consumers, and must not use up the limit of the cluster.
const TEAM_LIMIT: Limit = Limit {
    rotations: 100,
    window: Duration::from_hours(1),
};
const CLUSTER_LIMIT: Limit = Limit {
    rotations: 300,
    window: Duration::from_hours(1),
};
const _: () = assert!(
    CLUSTER_LIMIT.rotations as u64 * 24 < raft::EVENTS_MAX,
    "the audit log must keep the rotations of a day"
);

/// A number of rotations in a sliding window.
struct Limit {
    rotations: usize,
    window: Duration,
}

impl Limit {
    /// Returns the time until one more rotation fits, or zero if it fits now. `earlier` begins with
    /// the newest rotation.
    fn wait<'e>(&self, mut earlier: impl Iterator<Item = &'e Event>, now: Timestamp) -> Duration {
        match earlier.nth(self.rotations - 1) {
            Some(event) => (Timestamp::from_millis(event.at_ms) + self.window).since(now),
            None => Duration::ZERO,
        }
    }
}

/// See [`Cluster::rotate_key`](policy::cluster::Cluster::rotate_key).
pub(super) async fn rotate(
    node: &Node,
    request: RotationRequest,
) -> Result<RotatedKey, RotationError> {
    let cluster = node.cluster.get().ok_or(RotationError::Unavailable)?;
    let consensus = &cluster.consensus;
    // An entry that is appended without a quorum could be committed after its client has left.
    if consensus.read_barrier(QUORUM_TIMEOUT).await.is_err() {
        return Err(RotationError::Unavailable);
    }

    let config = consensus.config().borrow().clone();
    let credential = tokens::issue_key();
    let succession = plan(&config, &request, &credential)?;
    let consumer = &succession.new.consumer;
    let history = consensus.past().history;
    let events = history.events().map(|event| &**event);
    let edit = to_edit(&config, &request, &succession);
    let team = config.team_of_change(&edit.ops);
    check_limits(events, consumer, team.as_ref(), Timestamp::now())?;

    let revision = read_outcome(consensus.change(edit, TIMEOUT).await)?;
    let id = &succession.id;
    let old = &request.key;
    tracing::info!(target: "audit", author = AUTHOR, %consumer, %old, %id, %revision, "rotated");

    // The client gets its key even after the timeout, because nobody could show it later.
    let mut installed = node.installed.clone();
    let installing = async {
        let _ = installed.wait_for(|installed| *installed >= revision).await;
    };
    if tokio::time::timeout(TIMEOUT, installing).await.is_err() {
        tracing::warn!(%revision, "a customer has got a key that this node does not accept yet");
    }

    Ok(RotatedKey {
        id: succession.id,
        credential: Secret(credential),
        expires_at: succession.new.expires_at_s.map(Timestamp::from_secs),
        old_expires_at: succession.old.expires_at_s.map(Timestamp::from_secs),
        revision,
    })
}

/// Decides whether `config` allows a rotation, and which keys it writes.
fn plan(
    config: &Config,
    request: &RotationRequest,
    credential: &str,
) -> Result<Succession, RotationError> {
    let secrets = config.cluster_secrets.as_deref();
    let secrets = secrets.ok_or(RotationError::Unavailable)?;
    let old = config
        .keys
        .get(&request.key)
        .filter(|key| config.grants_access(Kind::Consumer, &key.consumer))
        .ok_or(RotationError::Invalid)?;

    let issued = tokens::new_key(
        secrets,
        credential,
        old.consumer.clone(),
        String::new(),
        None,
    );
    let planned = config
        .keys
        .plan_succession(old.id(), issued, request.overlap);
    planned.map_err(|error| match error {
        SuccessionError::Invalid => RotationError::Invalid,
        SuccessionError::Rotated => RotationError::Rotated,
    })
}

/// Fails if the consumer, its team or the cluster is at its limit. `events` begins with the newest.
fn check_limits<'e>(
    events: impl Iterator<Item = &'e Event>,
    consumer: &Name,
    team: Option<&Name>,
    now: Timestamp,
) -> Result<(), RotationError> {
    // An admin token can have any label, but its events have a role.
    let rotations: Vec<&Event> = events
        .take_while(|event| Timestamp::from_millis(event.at_ms) + CONSUMER_LIMIT.window > now)
        .filter(|event| event.author == AUTHOR && event.action.is_by_cluster())
        .collect();
    let of_consumer = rotations.iter().copied().filter(|event| {
        let mut keys = event.objects.iter();
        keys.any(|key| key.consumer.as_ref() == Some(consumer))
    });

    let of_team = rotations
        .iter()
        .copied()
        .filter(|event| team.is_some() && event.action.team.as_ref() == team);

    let team_wait = TEAM_LIMIT.wait(of_team, now);
    let consumer_wait = CONSUMER_LIMIT.wait(of_consumer, now);
    let cluster_wait = CLUSTER_LIMIT.wait(rotations.iter().copied(), now);
    let wait = consumer_wait.max(team_wait).max(cluster_wait);
    if !wait.is_zero() {
        return Err(RotationError::Limited(wait));
    }
    Ok(())
}

/// Returns the edit for a rotation. It conflicts with each later change that would have refused it.
fn to_edit(config: &Config, request: &RotationRequest, succession: &Succession) -> Edit {
    let Succession {
        id,
        new,
        old,
        superseded,
        expected,
    } = succession;
    let mut ops = vec![tokens::put_op(id, new)];
    ops.extend(
        new.replaces
            .iter()
            .map(|old_id| tokens::put_op(old_id, old)),
    );
    ops.extend(superseded.iter().map(|name| Op::Delete {
        kind: Kind::Key,
        name: name.clone(),
    }));

    let expect = expected.iter().map(|(name, changed)| Expect {
        kind: Kind::Key,
        name: name.clone(),
        changed: Some(*changed),
    });
    let mut unrevoked = config.revocable_objects(&ops);
    unrevoked.push((Kind::Consumer, new.consumer.clone()));
    let message = format!("{} has rotated its key {}", new.consumer, request.key);
    Edit {
        ops,
        expect: expect.collect(),
        unrevoked,
        author: AUTHOR.to_owned(),
        action: Some(Action {
            request_id: request.request_id.clone(),
            ..Action::of_cluster(&request.request, message)
        }),
        ..Edit::default()
    }
}

/// Returns the revision of a rotation. The client learns no detail of an error, such as the reason
/// of a freeze.
fn read_outcome(outcome: Result<Outcome, raft::Error>) -> Result<Revision, RotationError> {
    match outcome {
        Ok(Outcome::Applied(revision)) => Ok(revision),
        Ok(Outcome::Unchanged(_) | Outcome::Conflict(_)) => Err(RotationError::Unavailable),
        Err(raft::Error::Conflict { .. }) => Err(RotationError::Rotated),
        Err(error) => {
            tracing::debug!(%error, "a customer can't rotate its key");
            Err(RotationError::Unavailable)
        }
    }
}

#[cfg(test)]
mod tests {
    use model::{cluster::Role, config::Secrets, document, event::Subject};
    use serde_json::{Value, json};

    use super::*;

    const NOW: Timestamp = Timestamp::from_secs(1_000_000);

    fn name(text: &str) -> Name {
        Name::new(text).unwrap()
    }

    fn put_consumer(spec: &Value) -> Op {
        Op::Put {
            kind: Kind::Consumer,
            name: name("acme"),
            doc: document::canonical(spec),
        }
    }

    /// Returns a config with the consumer `acme` and its key `k1`.
    fn config() -> Config {
        let secrets = Secrets::single([1; 32]);
        let key = tokens::new_key(&secrets, "first", name("acme"), String::new(), None);
        let ops = [put_consumer(&json!({})), tokens::put_op(&name("k1"), &key)];
        let mut config = Config::default().with_ops(&ops);
        config.cluster_secrets = Some(secrets.into());
        config
    }

    fn request() -> RotationRequest {
        RotationRequest {
            key: "k1".to_owned(),
            overlap: Duration::from_hours(1),
            request: "POST /.auth/me/rotate".to_owned(),
            request_id: String::new(),
        }
    }

    fn rotation(consumer: &str, age: Duration) -> Event {
        let key = Subject {
            consumer: Some(name(consumer)),
            ..Subject::object(Kind::Key, &name("k1"))
        };
        Event {
            number: 1,
            at_ms: (NOW - age).as_millis(),
            author: AUTHOR.to_owned(),
            action: Action::of_cluster("", String::new()),
            objects: vec![key],
            objects_total: 1,
            revision: None,
        }
    }

    #[test]
    fn a_deleted_key_or_a_disabled_consumer_gets_no_rotation() {
        let delete = |kind, text| Op::Delete {
            kind,
            name: name(text),
        };
        for revocation in [
            delete(Kind::Key, "k1"),
            delete(Kind::Consumer, "acme"),
            put_consumer(&json!({"disabled": true})),
        ] {
            let revoked = config().with_ops(&[revocation]);
            let refused = plan(&revoked, &request(), &tokens::issue_key());
            assert_eq!(refused.unwrap_err(), RotationError::Invalid);
        }
    }

    #[test]
    fn the_leader_checks_the_keys_and_the_consumer_again_and_gets_no_credential() {
        let mut config = config();
        for expected in [&["k1"][..], &["k1", "k1-r1"]] {
            let credential = tokens::issue_key();
            let succession = plan(&config, &request(), &credential).unwrap();
            let edit = to_edit(&config, &request(), &succession);
            let names: Vec<&str> = edit.expect.iter().map(|key| key.name.as_str()).collect();
            assert_eq!(names, expected);
            assert!(edit.unrevoked.contains(&(Kind::Consumer, name("acme"))));
            assert!(!format!("{edit:?}{succession:?}").contains(&credential));
            config = config.with_ops(&edit.ops);
        }

        let ids: Vec<&str> = config.keys.iter().map(|key| key.id()).collect();
        assert_eq!(ids, ["k1", "k1-r2"]);
    }

    #[test]
    fn a_consumer_has_ten_rotations_a_day() {
        let check = |count, age_h, consumer| {
            let events = vec![rotation("acme", Duration::from_hours(age_h)); count];
            check_limits(events.iter(), &name(consumer), None, NOW)
        };
        let limited = RotationError::Limited(Duration::from_hours(4));
        assert_eq!(check(10, 20, "acme"), Err(limited));
        assert_eq!(check(9, 20, "acme"), Ok(()));
        assert_eq!(check(10, 24, "acme"), Ok(()));
        assert_eq!(check(10, 20, "bob"), Ok(()));
    }

    #[test]
    fn a_team_leaves_rotations_for_the_other_owners() {
        let mut event = rotation("pay.acme", Duration::from_mins(50));
        event.action.team = Some(name("pay"));
        let events = vec![event; 100];
        for (team, is_limited) in [(Some("pay"), true), (Some("web"), false), (None, false)] {
            let result = check_limits(events.iter(), &name("bob"), team.map(name).as_ref(), NOW);
            assert_eq!(result.is_err(), is_limited, "{team:?}");
        }
    }

    #[test]
    fn the_cluster_has_300_rotations_an_hour_besides_those_of_operators() {
        let check = |count, age_min, role| {
            let mut event = rotation("acme", Duration::from_mins(age_min));
            event.action.role = role;
            check_limits(vec![event; count].iter(), &name("bob"), None, NOW)
        };
        let limited = RotationError::Limited(Duration::from_mins(10));
        assert_eq!(check(300, 50, None), Err(limited));
        assert_eq!(check(299, 50, None), Ok(()));
        assert_eq!(check(300, 60, None), Ok(()));
        assert_eq!(check(300, 50, Some(Role::Admin)), Ok(()));
    }
}
