//! Records the requests of clients and the answers they got, and checks that this history is
//! possible.
//!
//! Each answer to a write says which revision it made, and each read says which revision it saw. So
//! the order of revisions is the order of events. A search is needed only for writes with an
//! unknown outcome (see `replay`). The check is for strict serialisability (Herlihy and Wing,
//! "Linearizability", 1990, with the whole config as one object), and that a write answered with
//! "nothing was changed" really changed nothing.

use std::collections::BTreeMap;

use model::Revision;

/// An object: the revision that last changed it, and its value.
pub(crate) type Object = (Revision, String);
/// The objects in a config, by name.
pub(crate) type Contents = BTreeMap<String, Object>;

/// The answer to a request, as the client understands it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Answer {
    /// The write made this revision, or the read saw it.
    Done(Revision),
    /// The write had nothing to change at this revision.
    Unchanged(Revision),
    /// The request failed and changed nothing.
    Refused,
    /// The write may have happened, or may still happen.
    Unknown,
}

/// An atomic write.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Write {
    /// Object names with their new values, or `None` to delete the object. No two writes use the
    /// same value.
    pub(crate) ops: Vec<(String, Option<String>)>,
    /// The write is only valid if no upstream has changed since this revision.
    pub(crate) base: Option<Revision>,
    /// The write is only valid if this object was last changed in this revision, or does not exist
    /// if the revision is `None`.
    pub(crate) expect: Option<(String, Option<Revision>)>,
}

/// A request of a client. Times are milliseconds of the simulation.
#[derive(Debug, Clone)]
pub(crate) struct ClientRequest {
    pub(crate) from_ms: u64,
    pub(crate) to_ms: u64,
    /// `None` for a read.
    pub(crate) write: Option<Write>,
    pub(crate) answer: Answer,
}

impl ClientRequest {
    /// The revision that the request made or saw, if it is known.
    fn at(&self) -> Option<Revision> {
        match self.answer {
            Answer::Done(revision) | Answer::Unchanged(revision) => Some(revision),
            Answer::Refused | Answer::Unknown => None,
        }
    }
}

/// All requests, and all configs that were seen.
#[derive(Default)]
pub(crate) struct History {
    pub(crate) requests: Vec<ClientRequest>,
    /// The config at each revision that any node was seen to have.
    pub(crate) seen: BTreeMap<Revision, Contents>,
}

impl History {
    /// Records the config of a node. Returns an error if another node had a different config at the
    /// same revision.
    pub(crate) fn record(&mut self, revision: Revision, contents: &Contents) -> Result<(), String> {
        match self.seen.get(&revision) {
            Some(other) if other != contents => Err(format!(
                "two configs at revision {revision}: {other:?} and {contents:?}"
            )),
            Some(_) => Ok(()),
            None => {
                self.seen.insert(revision, contents.clone());
                Ok(())
            }
        }
    }

    /// Returns all contradictions in the history.
    pub(crate) fn check(&self) -> Vec<String> {
        let mut wrong = Vec::new();
        self.check_order(&mut wrong);
        self.check_writes(&mut wrong);
        if wrong.is_empty() {
            wrong.extend(self.replay().err());
        }
        wrong
    }

    /// The newest revision that some client knew before `request` was sent.
    pub(super) fn known_before(&self, request: &ClientRequest) -> Revision {
        let before = self
            .requests
            .iter()
            .filter(|earlier| earlier.to_ms < request.from_ms);
        before
            .filter_map(ClientRequest::at)
            .max()
            .unwrap_or_default()
    }

    /// Checks that a request sent after the answer to another one sees its effect.
    fn check_order(&self, wrong: &mut Vec<String>) {
        for request in &self.requests {
            let Some(revision) = request.at() else {
                continue;
            };
            let newest = self.known_before(request);
            let made = request.write.is_some() && matches!(request.answer, Answer::Done(_));
            if revision < newest || (revision == newest && made) {
                wrong.push(format!(
                    "{request:?} was sent after revision {newest} was known"
                ));
            }
        }
    }

    /// Checks that each acknowledged write exists and made a revision of its own, and that no
    /// rejected write exists.
    fn check_writes(&self, wrong: &mut Vec<String>) {
        let newest = self.seen.keys().next_back().copied().unwrap_or_default();
        let mut made = BTreeMap::new();
        for request in &self.requests {
            let Some(write) = &request.write else {
                continue;
            };
            match request.answer {
                Answer::Done(revision) => {
                    if let Some(other) = made.insert(revision, request) {
                        wrong.push(format!("{request:?} and {other:?} made the same revision"));
                    }
                    if revision > newest {
                        wrong.push(format!(
                            "{request:?} is lost: the newest revision is {newest}"
                        ));
                    }
                }
                Answer::Refused => {
                    let is_present = |(name, value): &(String, Option<String>)| {
                        let value = value.as_ref();
                        let mut seen = self.seen.values().filter_map(|contents| contents.get(name));
                        value.is_some() && seen.any(|(_, seen)| Some(seen) == value)
                    };
                    if write.ops.iter().any(is_present) {
                        wrong.push(format!(
                            "{request:?} was rejected, but its value is in a config"
                        ));
                    }
                }
                Answer::Unchanged(_) | Answer::Unknown => {}
            }
        }
    }
}
