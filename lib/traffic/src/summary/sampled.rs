//! The part of a summary with the most frequent client addresses and paths.

use prost::Message;

use super::columns::StringColumn;
use crate::{Frequent, Sampled, TopNames};

/// The maximum number of addresses in a summary, and also of paths.
const NAMES_MAX: usize = 200;

/// The columns for [`Sampled`].
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct SampledPart {
    #[prost(message, required, tag = "1")]
    addresses: FrequentColumns,
    #[prost(message, required, tag = "2")]
    paths: FrequentColumns,
}

#[derive(Clone, PartialEq, Eq, Message)]
struct FrequentColumns {
    #[prost(message, required, tag = "1")]
    names: StringColumn,
    #[prost(uint64, repeated, tag = "2")]
    requests: Vec<u64>,
    #[prost(uint64, tag = "3")]
    others: u64,
}

impl FrequentColumns {
    fn new(frequent: &Frequent) -> Self {
        let TopNames { rows, others } = frequent.top(NAMES_MAX);
        let mut names = StringColumn::default();
        for (name, _) in &rows {
            names.push(name);
        }
        Self {
            names,
            requests: rows.iter().map(|(_, requests)| *requests).collect(),
            others,
        }
    }

    fn add_to(&self, frequent: &mut Frequent) {
        for (name, requests) in self.names.iter().zip(&self.requests) {
            frequent.add(name, *requests);
        }
        frequent.add_others(self.others);
    }

    fn is_valid(&self) -> bool {
        self.names.is_valid() && self.names.len() == self.requests.len()
    }
}

impl SampledPart {
    pub(super) fn new(Sampled { addresses, paths }: &Sampled) -> Self {
        Self {
            addresses: FrequentColumns::new(addresses),
            paths: FrequentColumns::new(paths),
        }
    }

    pub(crate) fn add_to(&self, sampled: &mut Sampled) {
        self.addresses.add_to(&mut sampled.addresses);
        self.paths.add_to(&mut sampled.paths);
    }

    pub(super) fn is_valid(&self) -> bool {
        self.addresses.is_valid() && self.paths.is_valid()
    }
}
