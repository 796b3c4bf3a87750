//! Exports DNS answers, and adopts answers from an earlier process or from other nodes.

use std::sync::{Arc, Weak, atomic::Ordering::AcqRel};

use super::{DnsQuery, Resolution, ResolvedAddress, Sources, WatchedSource, query::ADDRESSES_MAX};

/// DNS names with their addresses.
pub type SourceAnswers = Vec<(DnsQuery, Arc<[ResolvedAddress]>)>;

impl WatchedSource {
    /// Uses these addresses if the name has none. Returns `true` in that case.
    fn adopt(&self, addresses: &[ResolvedAddress]) -> bool {
        let mut resolution = self.resolution.lock();
        if addresses.is_empty() || matches!(*resolution, Resolution::Resolved(_)) {
            return false;
        }
        *resolution = Resolution::Resolved(addresses.iter().take(ADDRESSES_MAX).cloned().collect());
        self.version.fetch_add(1, AcqRel);
        true
    }
}

impl Sources {
    /// Returns the result of each name that is in use, sorted by name.
    pub fn resolutions(&self) -> Vec<(DnsQuery, Resolution)> {
        let sources: Vec<_> = self.known.lock().values().filter_map(Weak::upgrade).collect();
        let mut results: Vec<_> =
            sources.iter().map(|name| (name.query.clone(), name.resolution().0)).collect();
        results.sort_unstable_by(|(one, _), (other, _)| one.cmp(other));
        results
    }

    /// Gives these addresses to the names that are in use and have none. The next successful query
    /// replaces them.
    pub fn adopt(&self, answers: &SourceAnswers) {
        let mut has_changed = false;
        for (query, addresses) in answers {
            let name = self.known.lock().get(query).and_then(Weak::upgrade);
            has_changed |= name.is_some_and(|name| name.adopt(addresses));
        }
        if has_changed {
            self.changed.send_replace(());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adopted_addresses_never_replace_known_ones() {
        let (sources, _queries) = Sources::new();
        let query = DnsQuery::Host("a".into());
        let watched = sources.watch(query.clone());
        let addresses = |last: u8| -> Arc<[ResolvedAddress]> {
            [ResolvedAddress { ip: [10, 0, 0, last].into(), record: None }].into()
        };
        let has =
            |last| matches!(watched.resolution().0, Resolution::Resolved(known) if known == addresses(last));
        sources.adopt(&vec![(query.clone(), Vec::new().into()), (query.clone(), addresses(1))]);
        sources.store(&watched, Resolution::Failed);
        assert!(has(1));
        sources.store(&watched, Resolution::Resolved(addresses(2)));
        sources.adopt(&vec![(query, addresses(3)), (DnsQuery::Host("unused".into()), addresses(3))]);
        assert!(has(2) && sources.resolutions().len() == 1);
    }
}
