//! Clients that send requests to random nodes and record the answers.

use std::{sync::Arc, time::Duration};

use model::{
    Kind, Name, Op, Outcome, Revision,
    cluster::ClusterChange,
    event::{Action, Tool},
};

use super::{
    history::{Answer, ClientRequest, Write},
    run::{Plant, Simulation, contents},
    runtime::{below, ms, percent},
};
use crate::{Consensus, Edit, Error, Expect};

/// The number of objects that clients write to.
const NAMES: u64 = 6;

fn some_name() -> String {
    format!("u{}", below(NAMES))
}

fn name(name: &str) -> Name {
    Name::new(name).expect("a name")
}

fn op((to, value): &(String, Option<String>)) -> Op {
    let (kind, name) = (Kind::Upstream, name(to));
    match value {
        Some(doc) => Op::Put { kind, name, doc: Arc::from(doc.as_bytes()) },
        None => Op::Delete { kind, name },
    }
}

impl Simulation {
    /// Sends one write or read after the other, each to a random node.
    pub(super) async fn client(&self) {
        while !self.over.get() {
            tokio::time::sleep(ms(1, 400)).await;
            let Some(consensus) = self.random_node() else { continue };
            let timeout = ms(500, 8_000);
            let request = if percent(65) {
                self.write(&consensus, timeout).await
            } else {
                self.read(&consensus, timeout).await
            };
            self.history.borrow_mut().requests.push(request);
        }
    }

    fn some_op(&self) -> (String, Option<String>) {
        let value = self.values.get() + 1;
        self.values.set(value);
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
                Write { ops, base: Some(contents(consensus).0), expect: None }
            }
            2 | 3 => {
                let op = self.some_op();
                let changed = contents(consensus).1.get(&op.0).map(|(changed, _)| *changed);
                Write { expect: Some((op.0.clone(), changed)), ops: vec![op], base: None }
            }
            _ => Write { ops: vec![self.some_op()], ..Write::default() },
        }
    }

    async fn write(&self, consensus: &Consensus, timeout: Duration) -> ClientRequest {
        let write = self.some_write(consensus);
        let expect = write.expect.iter();
        let expect = expect.map(|(object, changed)| Expect {
            kind: Kind::Upstream,
            name: name(object),
            changed: *changed,
        });
        // Operations without an effect make some changes so large that they are uploaded.
        let padding =
            (0..if percent(2) { 600 } else { 0 }).map(|number| op(&(format!("unused-{number:050}"), None)));
        let edit = Edit {
            ops: write.ops.iter().map(op).chain(padding).collect(),
            expect: expect.collect(),
            base: write.base,
            author: "sim".into(),
            idempotency_key: percent(50).then(|| format!("key-{}", self.values.get())),
            action: Some(Action {
                request: "PUT /v1/upstreams".into(),
                tool: Tool::Api,
                role: None,
                token_id: String::new(),
                address: String::new(),
                request_id: self.values.get().to_string(),
                message: String::new(),
            }),
            confirm_within: percent(4).then(|| ms(500, 5_000)),
            reverts_unconfirmed: None,
        };
        let (from_ms, waits) = (self.group.now(), edit.confirm_within.is_some());
        let mut answer = consensus.change(edit.clone(), timeout).await;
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
            answer = Ok(Outcome::Applied(Revision(self.history.borrow().seen.len() as u64 + 1)));
        }
        let result = match &answer {
            Ok(Outcome::Applied(revision)) => Answer::Done(*revision),
            Ok(Outcome::Unchanged(revision)) => Answer::Unchanged(*revision),
            Ok(Outcome::Conflict(_))
            | Err(Error::NoQuorum | Error::Conflict { .. } | Error::Unconfirmed(_)) => Answer::Refused,
            Err(Error::TimedOut(_) | Error::Fatal(_) | Error::Refused { .. }) => Answer::Unknown,
            Err(_) => {
                self.group.violate(format!("{write:?} was answered {answer:?}"));
                Answer::Unknown
            }
        };
        self.group.log(format!("{write:?}: {result:?}"));
        let to_ms = self.group.now();
        if let (Ok(Outcome::Applied(revision)), true) = (&answer, waits) {
            self.confirm(*revision).await;
        }
        ClientRequest { from_ms, to_ms, write: Some(write), answer: result }
    }

    /// Confirms the change that made this revision, after a while. The cluster may have reverted it
    /// until then.
    async fn confirm(&self, revision: Revision) {
        tokio::time::sleep(ms(100, 5_000)).await;
        if let Some(consensus) = self.random_node().filter(|_| percent(60)) {
            let confirm = ClusterChange::Confirm { revision };
            let confirmed = consensus.cluster_change(confirm, "sim", None, ms(500, 8_000)).await;
            self.group.log(format!("confirm {revision}: {confirmed:?}"));
        }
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
        ClientRequest { from_ms, to_ms: self.group.now(), write: None, answer: result }
    }
}
