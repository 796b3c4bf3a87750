//! The addresses by which chitchat knows the members. They hold a node id and are not routable.
//!
//! Node 7 is always `fd00::7`, port 1, also in chitchat's logs. For chitchat, the address is part
//! of a node's identity, so a node that moves would be a new node. chitchat also supports no DNS
//! names, and would send to any address that another node names. With these addresses, it reaches
//! only listed members. Its list of first contacts is empty, so our own task introduces the
//! members.
//!
//! The transport takes the real address from the list of members, the DNS, or the node's last valid
//! datagram. A received datagram gets the address of the node that sealed it.

use std::net::{Ipv6Addr, SocketAddr};

use model::NodeId;

/// `fd00::/8`: unique local addresses (RFC 4193). The node id fills the low 64 bits.
const PREFIX: u128 = 0xfd << 120;
/// An arbitrary port. Nothing is ever sent to it.
const PORT: u16 = 1;

/// The virtual address that chitchat uses for this node.
pub fn virtual_address(node: NodeId) -> SocketAddr {
    SocketAddr::from((Ipv6Addr::from(PREFIX | u128::from(node.0)), PORT))
}

/// The node with this virtual address.
pub(super) fn node_of(address: SocketAddr) -> Option<NodeId> {
    let SocketAddr::V6(address) = address else {
        return None;
    };
    let bits = u128::from(*address.ip());
    let node = NodeId(u64::try_from(bits & u128::from(u64::MAX)).ok()?);
    (virtual_address(node) == SocketAddr::V6(address)).then_some(node)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn made_up_addresses_hold_the_node_id() {
        for id in [0, 1, 77, u64::MAX] {
            assert_eq!(node_of(virtual_address(NodeId(id))), Some(NodeId(id)));
        }
        assert_eq!(node_of(SocketAddr::from(([127, 0, 0, 1], 1))), None);
        assert_eq!(node_of(SocketAddr::from((Ipv6Addr::LOCALHOST, 1))), None);
    }
}
