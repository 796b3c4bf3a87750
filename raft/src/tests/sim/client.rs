//! Clients that send requests to random nodes and record the answers.

use std::{sync::Arc, time::Duration};

use model::{
    Kind, Name, Op, Outcome, Revision,
    cluster::ClusterChange,
    event::{Action, Tool},
};

use super::{
    guards::{REVERT, message_for},
    history::{Answer, ClientRequest, Write},
    run::{Plant, Simulation, contents},
    runtime::{below, ms, percent},
};
use crate::{Consensus, Edit, Error, Expect};

/// The number of objects that clients write to.
const NAMES: u64 = 6;
/// The prefix of the names of revocations. All other objects are upstreams.
pub(super) const REVOCATION: &str = "revocation-";

fn some_name() -> String {
    format!("u{}", below(NAMES))
}

fn name(name: &str) -> Name {
    Name::new(name).expect("a name")
}

fn op((to, value): &(String, Option<String>)) -> Op {
    let kind = if to.starts_with(REVOCATION) {
        Kind::Revocation
    } else {
        Kind::Upstream
    };
    let name = name(to);
    match value {
        Some(doc) => Op::Put {
            kind,
            name,
            doc: Arc::from(doc.as_bytes()),
        },
        None => Op::Delete { kind, name },
    }
}

fn action(request: &str, message: &str) -> Action {
    Action {
        tool: Tool::Api,
        ..Action::of_cluster(request, message.to_owned())
    }
}

impl Simulation {
    /// Sends one write or read after the other, each to a random node.
    pub(super) async fn client(&self) {
        while !self.over.get() {
            tokio::time::sleep(ms(1, 400)).await;
            let Some(consensus) = self.random_node() else {
                continue;
            };
            let timeout = ms(500, 8_000);
            let request = if percent(65) {
                self.write(&consensus, timeout).await
            } else {
                self.read(&consensus, timeout).await
            };
            self.history.borrow_mut().requests.push(request);
        }
    }

    /// Returns a number that no other request has.
    pub(super) fn next_value(&self) -> u64 {
        self.values.set(self.values.get() + 1);
        self.values.get()
    }

    /// Returns a write that adds a revocation. No other write changes it.
    fn revocation(&self) -> Write {
        let value = self.next_value();
        let doc =
            format!(r#"{{"ends_at_s":{value},"issued_before_s":0,"issuer":"sim","tokens":"all"}}"#);
        Write {
            ops: vec![(format!("{REVOCATION}{value}"), Some(doc))],
            ..Write::default()
        }
    }

    fn some_op(&self) -> (String, Option<String>) {
        let value = self.next_value();
        let doc = format!(r#"{{"targets":[{{"address":"10.0.0.1:{value}"}}]}}"#);
        (some_name(), (!percent(20)).then_some(doc))
    }

    /// Returns a random write: usually one operation without conditions, sometimes several that
    /// require the revision of this node's config, sometimes a write that requires the object to be
    /// unchanged.
    fn some_write(&self, consensus: &Consensus) -> Write {
        match below(10) {
            0 | 1 => {
                let ops = (0..=below(3)).map(|_| self.some_op()).collect();
                Write {
                    ops,
                    base: Some(contents(consensus).0),
                    expect: None,
                }
            }
            2 | 3 => {
                let op = self.some_op();
                let changed = contents(consensus)
                    .1
                    .get(&op.0)
                    .map(|(changed, _)| *changed);
                Write {
                    expect: Some((op.0.clone(), changed)),
                    ops: vec![op],
                    base: None,
                }
            }
            _ => Write {
                ops: vec![self.some_op()],
                ..Write::default()
            },
        }
    }

    /// Returns the edit for a write. A revocation gets nothing that an open change would refuse.
    fn some_edit(&self, write: &Write, revokes: bool) -> Edit {
        let expect = write.expect.iter();
        let expect = expect.map(|(object, changed)| Expect {
            kind: Kind::Upstream,
            name: name(object),
            changed: *changed,
        });

        // Operations without an effect make some changes so large that they are uploaded.
        let padding = (0..if !revokes && percent(2) { 600 } else { 0 })
            .map(|number| op(&(format!("unused-{number:050}"), None)));
        let guard = (!revokes && percent(4)).then(|| self.some_guard());
        let waits = !revokes && percent(if guard.is_some() { 40 } else { 3 });
        let message = message_for(guard.is_some(), waits);
        Edit {
            ops: write.ops.iter().map(op).chain(padding).collect(),
            expect: expect.collect(),
            unrevoked: Vec::new(),
            base: write.base,
            author: "sim".into(),
            idempotency_key: percent(50).then(|| format!("key-{}", self.values.get())),
            action: Some(Action {
                request_id: self.values.get().to_string(),
                ..action("POST /v1/apply", message)
            }),
            confirm_within: waits.then(|| ms(500, 5_000)),
            guard,
            reverts_unconfirmed: None,
            undoes: std::ops::Range::default(),
            intent: model::gate::Intent::default(),
            keep: Vec::new(),
        }
    }

    async fn write(&self, consensus: &Consensus, timeout: Duration) -> ClientRequest {
        let revokes = percent(6);
        let write = if revokes {
            self.revocation()
        } else {
            self.some_write(consensus)
        };
        let edit = self.some_edit(&write, revokes);
        let from_ms = self.group.now();
        let opens = edit.is_tentative();

        // A person must be quick to come before the verdict of a guard.
        let delay_ms_max = if edit.guard.is_some() { 2_000 } else { 5_000 };
        let mut answer = consensus.change(edit.clone(), timeout).await;
        if revokes && matches!(answer, Err(Error::Unconfirmed(_))) {
            self.group
                .violate(format!("an open change has blocked {write:?}"));
        }

        // With an idempotency key, a client may retry at another node if the outcome is unknown.
        if edit.idempotency_key.is_some()
            && matches!(answer, Err(Error::TimedOut(_)))
            && let Some(other) = self.random_node()
        {
            answer = match other.change(edit, timeout).await {
                // This error only says that the second attempt changed nothing.
                Ok(Outcome::Conflict(_))
                | Err(Error::NoQuorum | Error::Conflict { .. } | Error::Unconfirmed(_)) => {
                    Err(Error::TimedOut(timeout))
                }
                other => other,
            };
        }

        if self.plant == Plant::LostAcknowledgement && answer.is_err() {
            answer = Ok(Outcome::Applied(Revision(
                self.history.borrow().seen.len() as u64 + 1,
            )));
        }

        let result = match &answer {
            Ok(Outcome::Applied(revision)) => Answer::Done(*revision),
            Ok(Outcome::Unchanged(revision)) => Answer::Unchanged(*revision),
            Ok(Outcome::Conflict(_))
            | Err(Error::NoQuorum | Error::Conflict { .. } | Error::Unconfirmed(_)) => {
                Answer::Refused
            }
            Err(Error::TimedOut(_) | Error::Fatal(_) | Error::Refused { .. }) => Answer::Unknown,
            Err(_) => {
                self.group
                    .violate(format!("{write:?} was answered {answer:?}"));
                Answer::Unknown
            }
        };
        self.group.log(format!("{write:?}: {result:?}"));

        let to_ms = self.group.now();
        if let (Ok(Outcome::Applied(revision)), true) = (&answer, opens) {
            tokio::time::sleep(ms(100, delay_ms_max)).await;
            self.confirm_or_revert(*revision).await;
        }
        ClientRequest {
            from_ms,
            to_ms,
            write: Some(write),
            answer: result,
        }
    }

    /// May confirm or revert the change that made this revision. The cluster may have ended it
    /// already.
    async fn confirm_or_revert(&self, revision: Revision) {
        let Some(consensus) = self.random_node().filter(|_| percent(70)) else {
            return;
        };
        if percent(65) {
            let confirm = ClusterChange::Confirm { revision };
            let confirmed = consensus
                .cluster_change(confirm, "sim", None, ms(500, 8_000))
                .await;
            self.group.log(format!("confirm {revision}: {confirmed:?}"));
            return;
        }

        let Ok(ops) = consensus.past().revert(revision) else {
            return;
        };
        let edit = Edit {
            ops,
            author: "sim".into(),
            action: Some(action(REVERT, "")),
            reverts_unconfirmed: Some(revision),
            ..Edit::default()
        };
        let reverted = consensus.change(edit, ms(500, 8_000)).await;
        self.group.log(format!("revert {revision}: {reverted:?}"));
    }

    async fn read(&self, consensus: &Consensus, timeout: Duration) -> ClientRequest {
        let from_ms = self.group.now();
        let barrier = match self.plant {
            Plant::StaleRead => Ok(()),
            _ if percent(50) => consensus.background_read_barrier(timeout).await,
            _ => consensus.read_barrier(timeout).await,
        };
        let result = match barrier {
            Ok(()) => {
                let (revision, contents) = contents(consensus);
                if let Err(wrong) = self.history.borrow_mut().record(revision, &contents) {
                    self.group.violate(format!("a read: {wrong}"));
                }
                Answer::Done(revision)
            }
            Err(_) => Answer::Refused,
        };
        self.group.log(format!("read: {result:?}"));
        ClientRequest {
            from_ms,
            to_ms: self.group.now(),
            write: None,
            answer: result,
        }
    }
}
