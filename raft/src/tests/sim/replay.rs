//! Replays the recorded history from the first revision on, to check that the requests of clients
//! explain every config that was seen.
//!
//! A revision that no client knows was made by a write with an unknown outcome. Each such write can
//! have happened at most once. A search finds out which write it was. There are few such revisions
//! between two configs that were seen, so the search is short.

use std::collections::BTreeMap;

use model::Revision;

use super::{
    client::REVOCATION,
    history::{Answer, Contents, History, Object, Write},
};

/// Maximum number of steps of the search. After that, the check fails and says so.
const TRIES_MAX: u32 = 1_000_000;

struct Replay<'a> {
    history: &'a History,
    /// Acknowledged writes, by the revision that they made.
    made: BTreeMap<Revision, &'a Write>,
    /// Writes that changed nothing, with the revision at which they were evaluated.
    unchanged: Vec<(Revision, &'a Write)>,
    /// Writes with an unknown outcome, with the newest revision that was known before they were
    /// sent.
    unknown: Vec<(Revision, &'a Write)>,
    newest: Revision,
    /// The newest revision that the search has reached.
    furthest: Revision,
    tries: u32,
}

/// The config at one revision of the replay.
#[derive(Default)]
struct State {
    revision: Revision,
    contents: Contents,
    /// The last revision that changed an upstream. Revocations conflict with no base, because they
    /// are not in documents.
    oldest_base: Revision,
}

fn upstreams(contents: &Contents) -> impl Iterator<Item = (&String, &Object)> {
    contents
        .iter()
        .filter(|(name, _)| !name.starts_with(REVOCATION))
}

impl Write {
    /// Applies the write to a config. Returns the new contents, and true if they differ. Returns
    /// `None` if the conditions of the write are not met.
    fn apply(&self, state: &State) -> Option<(Contents, bool)> {
        let fits = self.expect.as_ref().is_none_or(|(name, changed)| {
            state.contents.get(name).map(|(changed, _)| changed) == changed.as_ref()
        });
        let valid_bases = state.oldest_base..=state.revision;
        if !fits || self.base.is_some_and(|base| !valid_bases.contains(&base)) {
            return None;
        }

        let mut after = state.contents.clone();
        let mut changed = false;
        for (name, value) in &self.ops {
            match value {
                Some(value) => {
                    after.insert(name.clone(), (state.revision.next(), value.clone()));
                    changed = true;
                }
                None => changed |= after.remove(name).is_some(),
            }
        }
        Some((after, changed))
    }

    /// Applies the write to a config. Returns `None` if that is not possible or changes nothing.
    fn make(&self, state: &State) -> Option<State> {
        let (contents, _) = self.apply(state).filter(|(_, changed)| *changed)?;
        let revision = state.revision.next();
        let oldest_base = if upstreams(&contents).eq(upstreams(&state.contents)) {
            state.oldest_base
        } else {
            revision
        };
        Some(State {
            revision,
            contents,
            oldest_base,
        })
    }
}

impl History {
    /// Returns an error if no order of the requests explains the configs that were seen.
    pub(super) fn replay(&self) -> Result<(), String> {
        let mut replay = Replay {
            history: self,
            made: BTreeMap::new(),
            unchanged: Vec::new(),
            unknown: Vec::new(),
            newest: self.seen.keys().next_back().copied().unwrap_or_default(),
            furthest: Revision::default(),
            tries: 0,
        };
        for request in &self.requests {
            let Some(write) = &request.write else {
                continue;
            };
            match request.answer {
                Answer::Done(revision) => {
                    replay.made.insert(revision, write);
                }
                Answer::Unchanged(revision) => replay.unchanged.push((revision, write)),
                Answer::Unknown => replay.unknown.push((self.known_before(request), write)),
                Answer::Refused => {}
            }
        }

        let mut used = vec![false; replay.unknown.len()];
        if replay.reaches_newest(State::default(), &mut used) {
            return Ok(());
        }

        let next = replay.furthest.next();
        let result = if replay.tries > TRIES_MAX {
            "the search was stopped before it found an"
        } else {
            "there is no"
        };
        Err(format!(
            "{result} order of requests that explains revision {next}: the config is {:?}, the \
             acknowledged write {:?}",
            self.seen.range(next..).next(),
            replay.made.get(&next),
        ))
    }
}

impl Replay<'_> {
    /// True if this config contradicts nothing that nodes or clients saw.
    fn fits(&self, state: &State) -> bool {
        let seen = self
            .history
            .seen
            .get(&state.revision)
            .is_none_or(|seen| *seen == state.contents);
        let mut unchanged = self
            .unchanged
            .iter()
            .filter(|(revision, _)| *revision == state.revision);
        seen && unchanged.all(|(_, write)| write.apply(state).is_some_and(|(_, changed)| !changed))
    }

    /// True if the writes lead from this config to the newest revision.
    fn reaches_newest(&mut self, mut state: State, used: &mut [bool]) -> bool {
        loop {
            if !self.fits(&state) {
                return false;
            }
            self.furthest = self.furthest.max(state.revision);
            if state.revision == self.newest {
                return true;
            }

            let Some(write) = self.made.get(&state.revision.next()) else {
                break;
            };
            let Some(after) = write.make(&state) else {
                return false;
            };
            state = after;
        }
        for one in 0..self.unknown.len() {
            let (known, write) = self.unknown[one];
            if used[one] || known > state.revision || self.tries > TRIES_MAX {
                continue;
            }
            self.tries += 1;
            let Some(after) = write.make(&state) else {
                continue;
            };
            used[one] = true;
            if self.reaches_newest(after, used) {
                return true;
            }
            used[one] = false;
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::sim::history::ClientRequest;

    fn write(from_ms: u64, to_ms: u64, value: &str, answer: Answer) -> ClientRequest {
        let value = Some(value.to_owned()).filter(|value| value != "-");
        let write = Write {
            ops: vec![("a".into(), value)],
            ..Write::default()
        };
        ClientRequest {
            from_ms,
            to_ms,
            write: Some(write),
            answer,
        }
    }

    fn done(revision: u64) -> Answer {
        Answer::Done(Revision(revision))
    }

    fn read(from_ms: u64, to_ms: u64, revision: u64) -> ClientRequest {
        ClientRequest {
            from_ms,
            to_ms,
            write: None,
            answer: done(revision),
        }
    }

    fn on(base: u64, mut request: ClientRequest) -> ClientRequest {
        request.write.as_mut().unwrap().base = Some(Revision(base));
        request
    }

    fn expects(changed: Option<u64>, mut request: ClientRequest) -> ClientRequest {
        request.write.as_mut().unwrap().expect = Some(("a".into(), changed.map(Revision)));
        request
    }

    fn history(requests: Vec<ClientRequest>, seen: &[(u64, &str)]) -> History {
        let mut history = History {
            requests,
            ..History::default()
        };
        for (revision, value) in seen {
            let revision = Revision(*revision);
            let object = ("a".to_owned(), (revision, (*value).to_owned()));
            let contents: Contents = (*value != "-").then_some(object).into_iter().collect();
            history.record(revision, &contents).unwrap();
        }
        history
    }

    #[test]
    fn possible_histories_pass() {
        let requests = vec![
            write(0, 10, "x", done(1)),
            on(1, write(5, 20, "y", done(2))),
            write(15, 30, "z", Answer::Unknown),
            write(15, 30, "never", Answer::Unknown),
            write(40, 50, "w", Answer::Refused),
            read(25, 30, 2),
            read(60, 70, 3),
            write(70, 80, "-", Answer::Unknown),
            write(90, 99, "-", Answer::Unchanged(Revision(4))),
            expects(None, write(90, 99, "v", done(5))),
            expects(Some(5), write(91, 99, "u", done(6))),
        ];
        let seen = [(1, "x"), (2, "y"), (3, "z"), (4, "-"), (6, "u")];
        assert_eq!(
            history(requests.clone(), &seen).check(),
            Vec::<String>::new()
        );
        // The same with only one config seen.
        assert_eq!(history(requests, &[(6, "u")]).check(), Vec::<String>::new());
    }

    #[test]
    fn only_a_revocation_leaves_a_base_valid() {
        for (name, is_valid) in [("revocation-1", true), ("b", false)] {
            let first = Write {
                ops: vec![(name.into(), Some("x".into()))],
                ..Write::default()
            };
            let state = first.make(&State::default()).unwrap();
            let second = on(0, write(0, 10, "y", done(2))).write.unwrap();
            assert_eq!(second.make(&state).is_some(), is_valid, "{name}");
        }
    }

    #[test]
    fn impossible_histories_are_found() {
        let x = || write(0, 10, "x", done(1));
        type Seen<'a> = &'a [(u64, &'a str)];
        let cases: Vec<(&str, Vec<ClientRequest>, Seen<'_>)> = vec![
            ("a stale read", vec![x(), read(20, 30, 0)], &[(1, "x")]),
            (
                "a lost write",
                vec![write(0, 10, "x", done(2))],
                &[(1, "y")],
            ),
            ("another's revision", vec![x()], &[(1, "y")]),
            (
                "a refused write",
                vec![write(0, 10, "x", Answer::Refused)],
                &[(1, "x")],
            ),
            (
                "a refused delete",
                vec![x(), write(20, 30, "-", Answer::Refused)],
                &[(1, "x"), (2, "-")],
            ),
            (
                "one revision for two",
                vec![x(), write(0, 10, "y", done(1))],
                &[(1, "y")],
            ),
            ("a write nobody made", vec![x()], &[(1, "x"), (2, "y")]),
            (
                "a write made twice",
                vec![x(), write(1, 9, "y", Answer::Unknown)],
                &[(1, "x"), (2, "y"), (3, "y")],
            ),
            (
                "a wrong base",
                vec![x(), on(0, write(11, 12, "y", done(2)))],
                &[(2, "y")],
            ),
            (
                "a wrong expectation",
                vec![x(), expects(None, write(11, 12, "y", done(2)))],
                &[(2, "y")],
            ),
            (
                "no change that was one",
                vec![x(), write(11, 12, "-", Answer::Unchanged(Revision(1)))],
                &[(1, "x")],
            ),
            (
                "a change before it was asked",
                vec![x(), write(11, 12, "y", Answer::Unknown)],
                &[(1, "y")],
            ),
        ];
        for (what, requests, seen) in cases {
            assert!(
                !history(requests, seen).check().is_empty(),
                "{what} was not found"
            );
        }
        let mut two = history(Vec::new(), &[(1, "x")]);
        assert!(two.record(Revision(1), &Contents::new()).is_err());
    }
}
