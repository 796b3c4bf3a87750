//! Finds the addresses of members.
//!
//! The replicated list of members has an address for each. A member that restarts at another
//! address can't always change that list: without its vote, there may be no leader. So every member
//! also sends its address directly to the others, and they pass it on. A connection is tried at all
//! known addresses of a member. The server's public key proves that it is the right member.

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use futures::{StreamExt, stream::FuturesUnordered};
use model::NodeId;
use parking_lot::Mutex;
use tokio::time::Instant;

/// Maximum length of an address: a DNS name has at most 253 characters.
const ADDRESS_BYTES_MAX: usize = 300;
/// Maximum number of addresses that an operator may suggest: a connection tries all of them within
/// its time limit.
pub(crate) const SUGGESTED_MAX: usize = 6;
/// How often the other members' addresses are also tried for an unreachable member. This is
/// throttled, because the member is dialled many times per second.
const TRY_ALL_INTERVAL: Duration = Duration::from_secs(3);
/// How long to wait for an address before the next one is tried as well.
const HEAD_START: Duration = Duration::from_millis(250);

/// Member addresses learned outside the replicated state. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct Addresses(Arc<Mutex<AddressBook>>);

#[derive(Debug, Default)]
struct AddressBook {
    heard: BTreeMap<NodeId, ReportedAddresses>,
    /// Suggested by an operator, who does not say which member has which address.
    suggested: Vec<String>,
    /// The addresses of other members in the replicated list. Members may have swapped addresses.
    listed: Vec<String>,
}

/// The addresses that were reported for one member.
#[derive(Debug, Default)]
struct ReportedAddresses {
    /// The address that the member itself reported.
    own: Option<String>,
    /// The address that another member reported.
    relayed: Option<String>,
    /// When the listed addresses of other members were last tried for this one.
    tried_all_at: Option<Instant>,
}

impl Addresses {
    /// Stores the addresses in the replicated list of members.
    pub(crate) fn set_listed(&self, addresses: Vec<String>) {
        self.0.lock().listed = addresses;
    }

    /// Stores the address that a member reports for itself.
    pub(crate) fn set_own(&self, node: NodeId, address: &str) {
        if is_host_port(address) {
            self.0.lock().heard.entry(node).or_default().own = Some(address.to_owned());
        }
    }

    /// Stores the address that a member reports for another one.
    pub(crate) fn set_relayed(&self, node: NodeId, address: &str) {
        if is_host_port(address) {
            self.0.lock().heard.entry(node).or_default().relayed = Some(address.to_owned());
        }
    }

    /// Sets the addresses that are tried for every member. Replaces the earlier suggestions.
    pub(crate) fn suggest(&self, addresses: Vec<String>) {
        self.0.lock().suggested = addresses;
    }

    /// Removes the entries of non-members.
    pub(crate) fn retain(&self, is_member: impl Fn(NodeId) -> bool) {
        self.0.lock().heard.retain(|node, _| is_member(*node));
    }

    /// The address that this member has announced for itself, if any.
    pub(crate) fn own(&self, node: NodeId) -> Option<String> {
        self.0.lock().heard.get(&node)?.own.clone()
    }

    /// Returns the candidate addresses of a member, the most likely first. `replicated` is its
    /// address in the replicated list.
    pub(crate) fn candidates(&self, node: NodeId, replicated: &str) -> Vec<String> {
        let mut known = self.0.lock();
        let AddressBook { heard, suggested, listed } = &mut *known;
        let heard = heard.entry(node).or_default();
        let tries_all = heard.tried_all_at.is_none_or(|at| at.elapsed() >= TRY_ALL_INTERVAL);
        if tries_all {
            heard.tried_all_at = Some(Instant::now());
        }
        let listed = listed.iter().filter(|_| tries_all);
        let mut addresses = vec![replicated.to_owned()];
        for address in heard.own.iter().chain(&heard.relayed).chain(&*suggested).chain(listed) {
            if !addresses.contains(address) {
                addresses.push(address.clone());
            }
        }
        addresses
    }
}

/// True if `address` has the form `host:port` and is not too long.
pub(crate) fn is_host_port(address: &str) -> bool {
    let port =
        address.rsplit_once(':').and_then(|(host, port)| port.parse().ok().filter(|_| !host.is_empty()));
    address.len() <= ADDRESS_BYTES_MAX && port.is_some_and(|port: u16| port != 0)
}

/// Connects to the first of these addresses that answers. The next address is tried when the one
/// before fails, or after a short while.
///
/// # Errors
/// The error of the first address that failed, if none answers.
pub(crate) async fn connect_to_any<T, F>(
    addresses: Vec<String>,
    connect: impl Fn(String) -> F,
) -> io::Result<T>
where
    F: Future<Output = io::Result<T>>,
{
    let (mut rest, mut tries) = (addresses.into_iter(), FuturesUnordered::new());
    let mut first_error = None;
    loop {
        if let Some(address) = rest.next() {
            tries.push(connect(address));
        } else if tries.is_empty() {
            return Err(first_error.unwrap_or_else(|| io::ErrorKind::AddrNotAvailable.into()));
        }
        let wait = if rest.len() == 0 { Duration::MAX } else { HEAD_START };
        match tokio::time::timeout(wait, tries.next()).await {
            Ok(Some(Ok(connected))) => return Ok(connected),
            Ok(Some(Err(error))) => drop(first_error.get_or_insert(error)),
            Ok(None) | Err(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_known_address_of_a_member_is_tried() {
        let addresses = Addresses::default();
        assert_eq!(addresses.candidates(NodeId(2), "a:1"), ["a:1"]);
        addresses.set_relayed(NodeId(2), "c:1");
        addresses.set_own(NodeId(2), "b:1");
        assert_eq!(addresses.candidates(NodeId(2), "a:1"), ["a:1", "b:1", "c:1"]);
        assert_eq!(addresses.candidates(NodeId(2), "b:1"), ["b:1", "c:1"]);
        for bad in ["", "b", "b:", ":1", "b:0", "b:99999", &format!("{}:1", "b".repeat(400))] {
            addresses.set_own(NodeId(2), bad);
        }
        assert_eq!(addresses.own(NodeId(2)).as_deref(), Some("b:1"));
        addresses.suggest(vec!["d:1".to_owned()]);
        assert_eq!(addresses.candidates(NodeId(3), "a:1"), ["a:1", "d:1"]);
        addresses.suggest(Vec::new());
        addresses.retain(|node| node != NodeId(2));
        assert_eq!(addresses.candidates(NodeId(2), "a:1"), ["a:1"]);
        addresses.set_listed(vec!["a:1".to_owned(), "e:1".to_owned()]);
        assert_eq!(addresses.candidates(NodeId(4), "a:1"), ["a:1", "e:1"]);
        assert_eq!(addresses.candidates(NodeId(4), "a:1"), ["a:1"], "not with every call");
    }

    #[tokio::test(start_paused = true)]
    async fn an_address_that_does_not_answer_delays_the_next_one_only_briefly() {
        let connect = |address: String| async move {
            match address.as_str() {
                "silent" => std::future::pending().await,
                "refused" => Err(io::Error::from(io::ErrorKind::ConnectionRefused)),
                _ => Ok(address),
            }
        };
        let addresses = |list: &[&str]| list.iter().map(ToString::to_string).collect();
        let any = connect_to_any(addresses(&["silent", "refused", "good"]), connect).await;
        assert_eq!(any.unwrap(), "good");
        let none = connect_to_any(addresses(&["refused", "refused"]), connect).await;
        assert_eq!(none.unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
    }
}
