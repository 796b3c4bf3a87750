//! Resolves the DNS names of targets, and reports changes.
//!
//! A separate thread sends the DNS queries; workers never wait for them. Compiling an
//! upstream starts to watch its names, and the upstream is compiled again when a name resolves to
//! other addresses.

mod answers;
mod failure;
mod lookup;
mod query;
pub(crate) mod schedule;

use std::{
    collections::HashMap,
    net::IpAddr,
    sync::{
        Arc, Weak,
        atomic::{
            AtomicU64,
            Ordering::{AcqRel, Acquire},
        },
    },
};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, watch};

use self::{failure::LookupStatus, schedule::Schedule};

pub use answers::SourceAnswers;
pub use lookup::{DnsMetrics, start};
pub use resolver::LookupFailure;

/// A DNS query.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DnsQuery {
    /// For the addresses of a host (A and AAAA records).
    Host(Box<str>),
    /// For the hosts and ports of a service (SRV records, RFC 2782), and their addresses.
    Service(Box<str>),
}

impl DnsQuery {
    fn name(&self) -> &str {
        match self {
            Self::Host(name) | Self::Service(name) => name,
        }
    }
}

/// One address that a name resolves to.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ResolvedAddress {
    /// The IP address.
    pub ip: IpAddr,
    /// The SRV record from which it comes, for services.
    pub(crate) record: Option<SrvRecord>,
}

/// The contents of an SRV record.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct SrvRecord {
    /// The host name.
    pub(crate) host: Box<str>,
    /// The port.
    pub(crate) port: u16,
    /// Lower values are preferred.
    pub(crate) priority: u16,
    /// The relative share among records of the same priority.
    pub(crate) weight: u16,
}

/// The result of resolving a name.
#[derive(Debug, Clone, Default)]
pub enum Resolution {
    /// The first query is not answered yet.
    #[default]
    Pending,
    /// The name could not be resolved.
    Failed,
    /// The addresses, sorted. There is at least one.
    Resolved(Arc<[ResolvedAddress]>),
}

/// A name that at least one upstream uses.
#[derive(Debug)]
pub struct WatchedSource {
    pub(crate) query: DnsQuery,
    resolution: Mutex<Resolution>,
    /// Increases with each change of the answer.
    version: AtomicU64,
    /// When the name is resolved again.
    pub(crate) schedule: Arc<Schedule>,
    status: Mutex<LookupStatus>,
}

impl WatchedSource {
    /// Returns the current result and its version.
    pub(crate) fn resolution(&self) -> (Resolution, u64) {
        let resolution = self.resolution.lock();
        (resolution.clone(), self.version.load(Acquire))
    }

    /// Returns the version of the current result.
    pub(crate) fn version(&self) -> u64 {
        self.version.load(Acquire)
    }

    /// Stores a new result. Returns `false` if nothing has changed. After a failure, the known
    /// addresses stay in use.
    fn update(&self, new: Resolution) -> bool {
        let mut resolution = self.resolution.lock();
        let has_changed = match (&*resolution, &new) {
            (Resolution::Resolved(old), Resolution::Resolved(new)) => old != new,
            (Resolution::Resolved(_) | Resolution::Failed, Resolution::Failed) | (_, Resolution::Pending) => {
                false
            }
            _ => true,
        };
        if has_changed {
            *resolution = new;
            self.version.fetch_add(1, AcqRel);
        }
        has_changed
    }
}

/// All names that upstreams use.
#[derive(Debug)]
pub struct Sources {
    known: Mutex<HashMap<DnsQuery, Weak<WatchedSource>>>,
    unresolved: mpsc::UnboundedSender<Weak<WatchedSource>>,
    changed: watch::Sender<()>,
}

impl Sources {
    /// Returns an empty registry, and the receiver of names that must be resolved.
    pub fn new() -> (Arc<Self>, mpsc::UnboundedReceiver<Weak<WatchedSource>>) {
        let (unresolved, receiver) = mpsc::unbounded_channel();
        (Arc::new(Self { known: Mutex::default(), unresolved, changed: watch::Sender::new(()) }), receiver)
    }

    /// Returns the entry for a name. The name is resolved periodically while the entry is
    /// referenced.
    pub(crate) fn watch(&self, query: DnsQuery) -> Arc<WatchedSource> {
        let mut known = self.known.lock();
        if let Some(watched) = known.get(&query).and_then(Weak::upgrade) {
            return watched;
        }
        let watched = Arc::new(WatchedSource {
            query: query.clone(),
            resolution: Mutex::default(),
            version: AtomicU64::new(0),
            schedule: Arc::default(),
            status: Mutex::default(),
        });
        known.insert(query, Arc::downgrade(&watched));
        // Fails only if the lookup thread has ended. The name then stays unresolved.
        let _ = self.unresolved.send(Arc::downgrade(&watched));
        watched
    }

    /// Notified when a name resolves to other addresses.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    /// Stores the result of a query, and notifies the receivers if it has changed.
    fn store(&self, watched: &WatchedSource, new: Resolution) {
        if watched.update(new) {
            self.changed.send_replace(());
        }
    }

    /// Removes the names that no upstream uses any more.
    fn remove_unused(&self) {
        self.known.lock().retain(|_, watched| watched.strong_count() > 0);
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Answers a query like a DNS server.
    pub(crate) fn answer(sources: &Sources, query: DnsQuery, addresses: &[ResolvedAddress]) {
        let watched = sources.watch(query);
        sources.store(&watched, Resolution::Resolved(addresses.into()));
    }

    /// Answers a query with a failure.
    pub(crate) fn fail(sources: &Sources, query: DnsQuery) {
        let watched = sources.watch(query);
        sources.store(&watched, Resolution::Failed);
    }

    fn address(ip: &str) -> ResolvedAddress {
        ResolvedAddress { ip: ip.parse().unwrap(), record: None }
    }

    #[test]
    fn upstreams_share_a_name_and_the_last_one_removes_it() {
        let (sources, mut receiver) = Sources::new();
        let query = DnsQuery::Host("a".into());
        let (one, two) = (sources.watch(query.clone()), sources.watch(query.clone()));
        assert!(Arc::ptr_eq(&one, &two));
        let received = receiver.try_recv().unwrap();
        assert!(receiver.try_recv().is_err());
        drop((one, two));
        assert!(received.upgrade().is_none());
        let again = sources.watch(query.clone());
        sources.remove_unused();
        assert!(Arc::ptr_eq(&again, &sources.watch(query)), "a name that is in use again stays");
        drop(again);
        sources.remove_unused();
        assert!(sources.known.lock().is_empty());
    }

    #[test]
    fn only_new_addresses_count_as_a_change_and_failures_keep_the_old_ones() {
        let (sources, _asked) = Sources::new();
        let mut changes = sources.changes();
        let watched = sources.watch(DnsQuery::Host("a".into()));
        let mut changed = |answer: Resolution| {
            let before = watched.version();
            sources.store(&watched, answer);
            let (is_notified, is_new) = (changes.has_changed().unwrap(), watched.version() != before);
            changes.mark_unchanged();
            assert_eq!(is_notified, is_new);
            is_notified
        };
        assert!(changed(Resolution::Failed));
        assert!(!changed(Resolution::Failed));
        assert!(changed(Resolution::Resolved([address("10.0.0.1")].into())));
        assert!(!changed(Resolution::Resolved([address("10.0.0.1")].into())));
        assert!(!changed(Resolution::Failed));
        assert!(changed(Resolution::Resolved([address("10.0.0.1"), address("10.0.0.2")].into())));
        assert!(matches!(watched.resolution(), (Resolution::Resolved(addresses), 3) if addresses.len() == 2));
    }
}
