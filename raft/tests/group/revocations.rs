//! Revocations overtake a change whose check takes long.

use std::sync::mpsc;

use model::event::Action;
use tokio::task::JoinHandle;

use super::*;

/// Holds up the check of each change that has the object `slow`, until the test releases it.
struct SlowCheck {
    started: tokio::sync::mpsc::UnboundedSender<()>,
    released: Mutex<mpsc::Receiver<()>>,
}

impl Admission for SlowCheck {
    fn check(&self, config: &Config, change: &Change) -> Result<Config, Vec<Violation>> {
        if change.ops.iter().any(|op| op.name().as_str() == "slow") {
            self.started.send(()).unwrap();
            self.released.lock().unwrap().recv().unwrap();
        }
        Ok(config.with_ops(&change.ops))
    }
}

/// A leader with a [`SlowCheck`], a follower, and the consumers `a` and `b`.
struct Pair {
    leader: Running,
    follower: Running,
    started: tokio::sync::mpsc::UnboundedReceiver<()>,
    release: mpsc::Sender<()>,
    _dirs: [tempfile::TempDir; 2],
}

impl Pair {
    async fn start() -> Self {
        let ca = Ca::new();
        let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let (notify, started) = tokio::sync::mpsc::unbounded_channel();
        let (release, released) = mpsc::channel();
        let admission = Arc::new(SlowCheck {
            started: notify,
            released: Mutex::new(released),
        });

        let members = PublicKeys::new();
        let leader =
            Running::start_with(&ca, 1, dirs[0].path(), None, members, settings(), admission).await;
        form(&leader).await;
        let follower = join(&ca, &leader, dirs[1].path()).await;

        let consumers = edit_with(vec![put_consumer("a", "{}"), put_consumer("b", "{}")]);
        let revision = applied(leader.consensus.change(consumers, LONG).await);
        follower.until_revision(revision).await;
        Self {
            leader,
            follower,
            started,
            release,
            _dirs: dirs,
        }
    }

    /// Sends a slow edit through the follower, and returns when the leader checks it.
    async fn begin_slow(&mut self, mut slow: Edit) -> JoinHandle<Result<Outcome, Error>> {
        let consensus = self.follower.consensus.clone();
        slow.ops.push(put("slow"));
        slow.unrevoked = consensus.config().borrow().revocable_objects(&slow.ops);
        let changing = tokio::spawn(async move { consensus.change(slow, LONG).await });
        self.started.recv().await.unwrap();
        changing
    }

    async fn revoke(&self, op: Op) -> Revision {
        let revocation = edit_with(vec![op]);
        applied(self.follower.consensus.change(revocation, LONG).await)
    }

    async fn stop(self) {
        self.follower.stop().await;
        self.leader.stop().await;
    }
}

fn edit_with(ops: Vec<Op>) -> Edit {
    Edit {
        ops,
        ..edit("unused")
    }
}

fn put_object(kind: Kind, name: &str, doc: &str) -> Op {
    Op::Put {
        kind,
        name: Name::new(name).unwrap(),
        doc: doc.as_bytes().into(),
    }
}

fn put_consumer(name: &str, doc: &str) -> Op {
    put_object(Kind::Consumer, name, doc)
}

fn delete_consumer(name: &str) -> Op {
    Op::Delete {
        kind: Kind::Consumer,
        name: Name::new(name).unwrap(),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revocations_overtake_a_slow_check_which_is_not_repeated() {
    let mut pair = Pair::start().await;
    let slow = pair.begin_slow(edit("orders")).await;

    pair.revoke(put_consumer("a", r#"{"disabled":true}"#)).await;
    let revoked = pair.revoke(delete_consumer("b")).await;

    pair.release.send(()).unwrap();
    assert_eq!(applied(slow.await.unwrap()), revoked.next());
    assert!(pair.started.try_recv().is_err());
    pair.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_overtaken_change_neither_undoes_a_revocation_nor_uses_a_deleted_object() {
    let mut pair = Pair::start().await;
    let digest = "0".repeat(64);
    let key = format!(r#"{{"consumer":"b","digest":"{digest}","hint":"abcd","issued_at_s":1}}"#);

    for (op, revocation) in [
        (
            put_consumer("a", r#"{"labels":{"plan":"gold"}}"#),
            put_consumer("a", r#"{"disabled":true}"#),
        ),
        (put_object(Kind::Key, "k", &key), delete_consumer("b")),
    ] {
        let slow = pair.begin_slow(edit_with(vec![op])).await;
        let revoked = pair.revoke(revocation).await;
        pair.release.send(()).unwrap();

        let refused = slow.await.unwrap();
        assert!(
            matches!(refused, Err(Error::Conflict { current, .. }) if current == revoked),
            "{refused:?}"
        );
    }
    pair.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retry_gets_the_outcome_of_its_change_even_after_a_revocation() {
    let pair = Pair::start().await;
    let relabel = Edit {
        idempotency_key: Some("once".into()),
        unrevoked: vec![(Kind::Consumer, Name::new("a").unwrap())],
        ..edit_with(vec![put_consumer("a", r#"{"labels":{"plan":"gold"}}"#)])
    };
    let revision = applied(pair.leader.consensus.change(relabel.clone(), LONG).await);
    pair.revoke(delete_consumer("a")).await;

    let retried = pair.leader.consensus.change(relabel, LONG).await;
    assert_eq!(applied(retried), revision);
    pair.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_is_refused_if_its_token_is_deleted_during_its_check() {
    let mut pair = Pair::start().await;
    let token = AdminToken {
        digest: "thief".into(),
        role: Role::Admin,
        upstream: None,
        team: None,
        label: "thief".into(),
        expires_at_ms: None,
    };
    let consensus = pair.follower.consensus.clone();
    let commit = async |change: ClusterChange| {
        let outcome = consensus.cluster_change(change, "test", None, LONG).await;
        assert_eq!(outcome.unwrap(), ClusterOutcome::Done);
    };
    commit(ClusterChange::PutAdminToken {
        id: "t".into(),
        token,
    })
    .await;

    let action = Some(Action {
        token_id: "t".into(),
        ..Action::of_cluster("", String::new())
    });
    let slow = pair
        .begin_slow(Edit {
            action,
            ..edit("orders")
        })
        .await;
    commit(ClusterChange::DeleteAdminToken { id: "t".into() }).await;
    pair.release.send(()).unwrap();

    let refused = slow.await.unwrap().unwrap_err();
    assert_eq!(refused.code(), Code::Unauthenticated, "{refused}");
    pair.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_busy_leader_says_that_it_is_busy_also_through_a_follower() {
    let mut pair = Pair::start().await;
    let slow = pair.begin_slow(edit("orders")).await;

    // The leader's answer has a tenth of the timeout to reach the follower.
    for (node, timeout) in [
        (&pair.leader, Duration::from_millis(500)),
        (&pair.follower, Duration::from_secs(5)),
    ] {
        let refused = node.consensus.change(edit("more"), timeout).await;
        assert!(matches!(refused, Err(Error::Busy)), "{refused:?}");
    }

    pair.release.send(()).unwrap();
    applied(slow.await.unwrap());
    let config = pair.leader.consensus.config().borrow().clone();
    assert!(!config.upstreams.contains_key("more"));
    pair.stop().await;
}
