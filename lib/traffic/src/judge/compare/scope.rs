//! Sums of responses, from which a comparison can leave out single clients.

use std::{collections::BTreeMap, ops::Range};

use crate::judge::{
    Client, Outcomes, Responses, Symptom,
    responses::{CLIENTS_MAX, Key},
};

/// A set of the examined clients, with a bit for each.
pub(super) type Clients = u64;
// A comparison examines the most refused consumers, and the busiest consumers and addresses of
// each outcome on both sides.
const _: () =
    assert!((1 + 2 * 2 * (Symptom::ALL.len() + 1)) * CLIENTS_MAX <= Clients::BITS as usize);

/// A part of the responses.
#[derive(Debug, Clone, Copy)]
pub(super) struct Scope {
    /// If it is not empty, only the responses to this client count.
    pub(super) only: Clients,
    /// The responses to these clients don't count.
    pub(super) ignored: Clients,
    /// The responses to this client count only if it can't have caused them.
    pub(super) suspect: Clients,
}

impl Scope {
    pub(super) const ALL: Self = Self {
        only: 0,
        ignored: 0,
        suspect: 0,
    };

    pub(super) fn only(only: Clients) -> Self {
        Self { only, ..Self::ALL }
    }

    pub(super) fn without(ignored: Clients) -> Self {
        Self {
            ignored,
            ..Self::ALL
        }
    }

    pub(super) fn suspecting(self, suspect: Clients) -> Self {
        Self { suspect, ..self }
    }

    fn contains(self, origin: Origin) -> bool {
        let is_selected = (origin.clients & self.only) == self.only;
        let is_ignored = (origin.clients & self.ignored) != 0;
        let is_from_suspect = (origin.clients & self.suspect) != 0;
        let may_be_self_inflicted = is_from_suspect && !origin.is_unreachable;
        is_selected && !is_ignored && !may_be_self_inflicted
    }
}

/// The clients of a row, and whether its server was unreachable.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Origin {
    clients: Clients,
    is_unreachable: bool,
}

impl Origin {
    fn new(key: &Key, examined: &[Client]) -> Self {
        let mut clients = 0;
        for (index, client) in examined.iter().enumerate() {
            if key.is_from(client) {
                clients |= 1 << index;
            }
        }
        Self {
            clients,
            is_unreachable: matches!(&key.failure, Some(failure) if failure.is_unreachable),
        }
    }
}

/// Responses, added up by their origin.
#[derive(Default)]
pub(super) struct Sums(BTreeMap<Origin, Outcomes>);

impl Sums {
    pub(super) fn new(responses: &Responses, times_s: &Range<u64>, clients: &[Client]) -> Self {
        let mut sums = Self::default();
        for (key, count) in &responses.rows {
            if times_s.contains(&key.at_s) {
                sums.add(key, *count, clients);
            }
        }
        sums
    }

    pub(super) fn add(&mut self, key: &Key, count: u32, clients: &[Client]) {
        let outcomes = self.0.entry(Origin::new(key, clients)).or_default();
        outcomes.add(key.symptom, count);
    }

    pub(super) fn sum(&self, scope: Scope) -> Outcomes {
        let mut sum = Outcomes::default();
        for (origin, outcomes) in &self.0 {
            if scope.contains(*origin) {
                sum += *outcomes;
            }
        }
        sum
    }
}
