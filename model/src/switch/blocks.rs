//! Blocked networks. They are in a persistent map, so a log entry stores only the blocks that it
//! changes.
//!
//! A block ends by the clock of each node, so it needs no leader for that. The leader deletes it
//! later.

use std::sync::Arc;

use base::{address_set::AddressSet, clock::Timestamp};
use imbl::{OrdMap, ordmap::DiffItem};
use serde::{Deserialize, Serialize};

use super::{Cause, Network, SwitchLimit};

/// The maximum number of blocked networks.
pub const BLOCKS_MAX: usize = 10_000;

/// The block of a network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Block {
    /// The author and the reason.
    pub cause: Cause,
    /// When the block was last set.
    pub since: Timestamp,
    /// When the block ends, or [`Timestamp::NEVER`].
    pub until: Timestamp,
}

impl Block {
    /// True if the block has not ended at this time.
    pub fn is_active(&self, now: Timestamp) -> bool {
        now < self.until
    }
}

/// The blocks by their networks, which may overlap. Some may have expired.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Blocks(OrdMap<Network, Arc<Block>>);

impl Blocks {
    /// True if there is no block, not even an expired one.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns all blocks, also expired ones, in the order of their addresses.
    pub fn iter(&self) -> impl Iterator<Item = (Network, &Block)> {
        self.0.iter().map(|(network, block)| (*network, &**block))
    }

    /// Returns the addresses of all blocks, also of expired ones. A request path compiles this set
    /// once, and calls [`Self::find`] only for an address in it.
    pub fn addresses(&self) -> AddressSet {
        self.0.keys().map(|network| network.cidr()).collect()
    }

    /// Returns the block of exactly this network, unless it has expired.
    pub fn get(&self, network: Network, now: Timestamp) -> Option<&Block> {
        let block = self.0.get(&network)?;
        block.is_active(now).then_some(&**block)
    }

    /// Returns the narrowest active block that includes an address or a network. This allocates
    /// nothing, and takes at most one lookup for each bit of the prefix.
    pub fn find(&self, network: impl Into<Network>, now: Timestamp) -> Option<(Network, &Block)> {
        let mut candidates = Network::with_wider(network.into());
        candidates.find_map(|candidate| Some((candidate, self.get(candidate, now)?)))
    }

    /// Inserts a block from storage.
    pub fn insert(&mut self, network: Network, block: Block) {
        self.0.insert(network, Arc::new(block));
    }

    /// Gives each of these networks the block. Expired blocks don't count towards the limit.
    pub(super) fn add(&mut self, networks: &[Network], block: Block) -> Result<(), SwitchLimit> {
        let block = Arc::new(block);
        let mut next = self.clone();
        for network in networks {
            next.0.insert(*network, block.clone());
        }

        if next.0.len() > BLOCKS_MAX {
            next.remove_expired(block.since);
        }
        if next.0.len() > BLOCKS_MAX {
            return Err(SwitchLimit::Blocks);
        }
        *self = next;
        Ok(())
    }

    /// Deletes the blocks of exactly these networks.
    pub fn remove(&mut self, networks: &[Network]) {
        for network in networks {
            self.0.remove(network);
        }
    }

    pub(super) fn remove_expired(&mut self, now: Timestamp) {
        let expired = self.iter().filter(|(_, block)| !block.is_active(now));
        let networks: Vec<Network> = expired.map(|(network, _)| network).collect();
        self.remove(&networks);
    }

    /// Returns the networks whose blocks differ in `newer`, each with its new block, or `None` if
    /// that is deleted. The cost is proportional to the differences.
    pub fn changes<'b>(
        &'b self,
        newer: &'b Self,
    ) -> impl Iterator<Item = (Network, Option<&'b Block>)> {
        self.0.diff(&newer.0).map(|item| match item {
            DiffItem::Add(network, block)
            | DiffItem::Update {
                new: (network, block),
                ..
            } => (*network, Some(&**block)),
            DiffItem::Remove(network, _) => (*network, None),
        })
    }
}
