//! Compares the states that nodes have after the same log entry.
//!
//! The list of members and the events grow with the cluster. Encoding them for each node and entry
//! would take most of the time of a large run, so they are only encoded if they are not equal.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    convert::Infallible,
    hash::{DefaultHasher, Hash, Hasher},
    sync::Arc,
};

use crate::state::{
    State,
    history::{History, HistoryKey},
};

/// The first state that was seen after each log entry, with its [`partial_digest`].
#[derive(Default)]
pub(super) struct States(BTreeMap<u64, (State, u64)>);

impl States {
    /// Records the state of a node. Returns false if another node had other records after this
    /// entry.
    pub(super) fn record(&mut self, applied: u64, state: &State) -> bool {
        let partial = partial_digest(state);
        let (first, first_partial) = match self.0.entry(applied) {
            Entry::Vacant(entry) => entry.insert((state.clone(), partial)),
            Entry::Occupied(entry) => entry.into_mut(),
        };
        let is_equal = *first_partial == partial
            && first.cluster == state.cluster
            && first.history.events().eq(state.history.events());
        is_equal || digest(first) == digest(state)
    }
}

/// A hash of all records.
fn digest(state: &State) -> u64 {
    let mut hasher = DefaultHasher::new();
    let hashed = state.records(|space, key, payload| {
        (space, key, payload).hash(&mut hasher);
        Ok::<_, Infallible>(())
    });
    let Ok(()) = hashed;
    hasher.finish()
}

/// A hash of all records except the cluster's records and the events.
fn partial_digest(state: &State) -> u64 {
    let mut rest = state.clone();
    rest.cluster = Arc::default();
    rest.history = History::default();
    let mut hasher = DefaultHasher::new();
    digest(&rest).hash(&mut hasher);
    for key in state
        .history
        .keys()
        .filter(|key| !matches!(key, HistoryKey::Event(_)))
    {
        (key.to_bytes(), state.history.payload(&key)).hash(&mut hasher);
    }
    hasher.finish()
}

#[test]
fn a_state_with_other_members_is_found() {
    let mut states = States::default();
    let first = State::default();
    let mut other = State::default();
    Arc::make_mut(&mut other.cluster)
        .nodes
        .insert(model::NodeId(1), model::cluster::ClusterMember::default());
    assert!(states.record(1, &first) && states.record(1, &first) && states.record(2, &other));
    assert!(!states.record(1, &other));
}
