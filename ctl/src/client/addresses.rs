//! The admin addresses at which a client tries to reach its cluster.

use std::cell::RefCell;

use model::api::ClusterStatus;

/// Addresses in the order in which they are tried.
#[derive(Default)]
pub(crate) struct Addresses {
    state: RefCell<State>,
}

#[derive(Default)]
struct State {
    order: Vec<String>,
    /// The addresses at which no member responded.
    failed: Vec<String>,
}

impl Addresses {
    pub(super) fn new(order: Vec<String>) -> Self {
        Self {
            state: RefCell::new(State {
                order,
                failed: Vec::new(),
            }),
        }
    }

    pub(crate) fn order(&self) -> Vec<String> {
        self.state.borrow().order.clone()
    }

    /// Records that a node responded at this address. Further requests try this address first.
    pub(super) fn record_success(&self, address: &str) {
        let mut state = self.state.borrow_mut();
        if let Some(position) = state.order.iter().position(|known| known == address) {
            state.order[..=position].rotate_right(1);
        }
    }

    /// Records that no member responded at this address.
    pub(super) fn record_failure(&self, address: &str) {
        self.state.borrow_mut().failed.push(address.to_owned());
    }

    /// Moves the address of a leaving node to the end, and marks it for removal from contexts.
    pub(crate) fn avoid(&self, address: &str) {
        self.record_failure(address);
        // The sort is stable and `false` comes first, so the other addresses keep their order.
        self.state
            .borrow_mut()
            .order
            .sort_by_key(|known| known == address);
    }

    /// Moves the first address to the end, so that the next request goes to another node.
    pub(crate) fn rotate(&self) {
        let mut state = self.state.borrow_mut();
        if !state.order.is_empty() {
            state.order.rotate_left(1);
        }
    }

    /// Removes the address that responded most recently. Returns false if it is the only one.
    pub(crate) fn skip_current(&self) -> bool {
        match self.order().first() {
            Some(current) => self.skip(current),
            None => false,
        }
    }

    /// Removes this address. Returns false, and keeps the address, if there is no other.
    pub(crate) fn skip(&self, address: &str) -> bool {
        let mut state = self.state.borrow_mut();
        if state.order.iter().all(|known| known == address) {
            return false;
        }
        state.order.retain(|known| known != address);
        state.failed.push(address.to_owned());
        true
    }

    /// Merges the `known` addresses of a context with the addresses of all members. The address
    /// that responded comes first.
    ///
    /// An address that failed is removed, unless it belongs to a member. Other addresses are kept,
    /// because they may belong to a tunnel or load balancer.
    pub(crate) fn updated(&self, known: &[String], status: &ClusterStatus) -> Vec<String> {
        let state = self.state.borrow();
        let members: Vec<&String> = status
            .members
            .iter()
            .map(|member| &member.admin)
            .filter(|admin| !admin.is_empty())
            .collect();
        let responding = state
            .order
            .first()
            .filter(|address| known.contains(address) && !state.failed.contains(address));
        let retained = known
            .iter()
            .filter(|address| !state.failed.contains(address) || members.contains(address));

        let mut addresses: Vec<String> = Vec::new();
        for address in responding
            .into_iter()
            .chain(retained)
            .chain(members.iter().copied())
        {
            if !addresses.contains(address) {
                addresses.push(address.clone());
            }
        }
        addresses
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_are_added_and_only_failed_addresses_are_removed() {
        let members = ["n1:9000", "n2:9000", "n3:9000"].map(|admin| {
            serde_json::json!({
                "id": 1,
                "name": "n",
                "address": "a:1",
                "admin": admin,
                "role": "voter",
                "health": "healthy",
            })
        });
        let status: ClusterStatus = serde_json::from_value(serde_json::json!({
            "node_id": 1, "quorum": true, "tolerates": 1, "revision": 7, "members": members,
        }))
        .unwrap();
        let known = ["old:9000", "n1:9000", "n2:9000", "tunnel:1"].map(str::to_owned);
        let addresses = Addresses::new(known.to_vec());
        addresses.record_failure("old:9000");
        addresses.record_failure("n1:9000");
        addresses.record_success("n2:9000");
        assert_eq!(
            addresses.order(),
            ["n2:9000", "old:9000", "n1:9000", "tunnel:1"]
        );

        let learned = addresses.updated(&known, &status);
        assert_eq!(learned, ["n2:9000", "n1:9000", "tunnel:1", "n3:9000"]);
        assert_eq!(
            addresses.updated(&learned, &status),
            learned,
            "nothing changes the second time"
        );
    }

    #[test]
    fn the_last_address_is_never_skipped() {
        let addresses = Addresses::new(vec!["a:1".into(), "b:1".into()]);
        assert!(addresses.skip_current());
        assert!(!addresses.skip_current());
        assert_eq!(addresses.order(), ["b:1"]);
    }
}
