//! What a node reports to the other nodes, and its encoding.
//!
//! A report is one byte of flags, and then an entry for each address. Numbers are big-endian. 64
//! IPv6 addresses fit into a datagram of 1,500 bytes, except during handovers.
//!
//! | bytes | content of an entry |
//! |---|---|
//! | 1 | bit 7: IPv6; bits 4 to 6: [`Role`]; bits 0 to 3: [`Obstacle`], or 0 |
//! | 4 or 16 | the address |
//! | 4 | the claim number |
//! | 8 | the successor, only for the roles that have one |

use std::{collections::BTreeMap, net::IpAddr};

use serde::{Deserialize, Serialize};

/// The id of a member.
pub type NodeId = u64;

/// The maximum size of a report. It limits what a member can make this node store.
const BYTES_MAX: usize = 4096;
const HAS_MAJORITY: u8 = 1;
const IS_IPV6: u8 = 0x80;
const ROLE_MASK: u8 = 0x70;
const ROLE_SHIFT: u8 = 4;
const OBSTACLE_MASK: u8 = 0x0f;
const NO_OBSTACLE: u8 = 0;

const ROLE_IDLE: u8 = 0;
const ROLE_WITNESS: u8 = 1;
const ROLE_HOLDER: u8 = 2;
const ROLE_LEAVING: u8 = 3;
const ROLE_RELEASED: u8 = 4;

/// Why a node can't hold an address. The discriminant is sent in reports.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, strum::FromRepr,
)]
#[serde(rename_all = "snake_case")]
#[repr(u8)]
pub enum Obstacle {
    /// The node shuts down. It keeps an address until another node can hold it.
    Stopping = 1,
    /// The node is not ready. It keeps an address only for a handover.
    NotReady = 2,
    /// No listener of the node accepts connections to the address.
    NoListener = 3,
    /// The node has no setting `announcer`.
    NoAnnouncer = 4,
    /// The announcer does not answer.
    AnnouncerSilent = 5,
    /// The address is outside the networks that the announcer allows.
    NotAllowed = 6,
    /// No Ethernet interface with a carrier reaches the address without a router.
    NoInterface = 7,
    /// Another program has configured the address on the same machine.
    Configured = 8,
    /// The node can't connect to targets that another node reaches. It keeps an address until
    /// another node can hold it.
    NoTargets = 10,
    /// A system call of the announcer has failed. Also stands for obstacles of newer versions.
    #[serde(other)]
    Failed = 9,
}

/// A node's relation to an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// The node hears no holder.
    Idle,
    /// The node hears a holder.
    Witness,
    /// The node holds the address.
    Holder,
    /// The node still holds the address, and hands it over to this successor.
    Leaving(NodeId),
    /// The node has just given up the address. This successor takes it without a probe.
    Released(NodeId),
}

impl Role {
    /// True if the address is on an interface of the node.
    pub fn holds(self) -> bool {
        matches!(self, Self::Holder | Self::Leaving(_))
    }
}

/// The report about one address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Entry {
    /// `None` if the node can hold the address.
    pub obstacle: Option<Obstacle>,
    /// The node's relation to the address.
    pub role: Role,
    /// The claim number of the holder, or of the node that has released the address. 0 is a
    /// provisional claim. An idle node reports the highest number that it knows.
    pub claim: u32,
}

/// The state of one node. A node that knows no floating IP sends the default.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Report {
    /// True if the node hears a majority of the voters.
    pub has_majority: bool,
    /// The addresses in the node's config.
    pub entries: BTreeMap<IpAddr, Entry>,
}

/// The bytes are not a report.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Malformed;

impl Report {
    /// Appends the encoded report to `out`. The default report is empty.
    pub fn encode(&self, out: &mut Vec<u8>) {
        if *self == Self::default() {
            return;
        }
        out.push(if self.has_majority { HAS_MAJORITY } else { 0 });
        for (ip, entry) in &self.entries {
            let (role, successor) = match entry.role {
                Role::Idle => (ROLE_IDLE, None),
                Role::Witness => (ROLE_WITNESS, None),
                Role::Holder => (ROLE_HOLDER, None),
                Role::Leaving(successor) => (ROLE_LEAVING, Some(successor)),
                Role::Released(successor) => (ROLE_RELEASED, Some(successor)),
            };
            let family = if ip.is_ipv6() { IS_IPV6 } else { 0 };
            let obstacle = entry
                .obstacle
                .map_or(NO_OBSTACLE, |obstacle| obstacle as u8);

            out.push(family | (role << ROLE_SHIFT) | obstacle);
            match ip {
                IpAddr::V4(ip) => out.extend(ip.octets()),
                IpAddr::V6(ip) => out.extend(ip.octets()),
            }
            out.extend(entry.claim.to_be_bytes());
            if let Some(successor) = successor {
                out.extend(successor.to_be_bytes());
            }
        }
    }

    /// Decodes a report.
    ///
    /// # Errors
    /// [`Malformed`] if the report is truncated or too large, or has an unknown role.
    pub fn decode(mut bytes: &[u8]) -> Result<Self, Malformed> {
        if bytes.len() > BYTES_MAX {
            return Err(Malformed);
        }
        let Some(flags) = bytes.split_off_first() else {
            return Ok(Self::default());
        };

        let mut report = Self {
            has_majority: flags & HAS_MAJORITY != 0,
            entries: BTreeMap::new(),
        };
        while let Some(header) = bytes.split_off_first() {
            let ip = match header & IS_IPV6 {
                0 => IpAddr::from(take::<4>(&mut bytes)?),
                _ => IpAddr::from(take::<16>(&mut bytes)?),
            };
            let claim = u32::from_be_bytes(take(&mut bytes)?);
            let role = match (header & ROLE_MASK) >> ROLE_SHIFT {
                ROLE_IDLE => Role::Idle,
                ROLE_WITNESS => Role::Witness,
                ROLE_HOLDER => Role::Holder,
                ROLE_LEAVING => Role::Leaving(NodeId::from_be_bytes(take(&mut bytes)?)),
                ROLE_RELEASED => Role::Released(NodeId::from_be_bytes(take(&mut bytes)?)),
                _ => return Err(Malformed),
            };
            let obstacle = match header & OBSTACLE_MASK {
                NO_OBSTACLE => None,
                code => Some(Obstacle::from_repr(code).unwrap_or(Obstacle::Failed)),
            };
            let entry = Entry {
                obstacle,
                role,
                claim,
            };
            report.entries.insert(ip, entry);
        }
        Ok(report)
    }
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Result<[u8; N], Malformed> {
    bytes
        .split_off(..N)
        .and_then(|taken| taken.try_into().ok())
        .ok_or(Malformed)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn entry() -> impl Strategy<Value = Entry> {
        (0..11_u8, 0..5_usize, any::<NodeId>(), any::<u32>()).prop_map(
            |(obstacle, role, node, claim)| {
                let roles = [
                    Role::Idle,
                    Role::Witness,
                    Role::Holder,
                    Role::Leaving(node),
                    Role::Released(node),
                ];
                Entry {
                    obstacle: Obstacle::from_repr(obstacle),
                    role: roles[role],
                    claim,
                }
            },
        )
    }

    proptest! {
        #[test]
        fn a_report_survives_its_encoding(
            has_majority in any::<bool>(),
            entries in prop::collection::btree_map(any::<IpAddr>(), entry(), 0..=64),
        ) {
            let report = Report {
                has_majority,
                entries,
            };
            let mut bytes = Vec::new();
            report.encode(&mut bytes);
            prop_assert_eq!(Report::decode(&bytes), Ok(report));
        }
    }

    #[test]
    fn a_truncated_or_huge_report_is_refused() {
        assert_eq!(Report::decode(&[0, 0, 192, 0, 2]), Err(Malformed));
        assert!(Report::decode(&[0; 1 + 9 * 64]).is_ok());
        assert_eq!(Report::decode(&[0; 1 + 9 * 1_000]), Err(Malformed));
    }
}
