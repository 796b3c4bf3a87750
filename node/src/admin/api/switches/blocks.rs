//! Adds and deletes the blocks of networks.

use std::{sync::Arc, time::Duration};

use base::{address_set::AddressSet, clock::Timestamp};
use futures::future::join_all;
use model::{
    NodeId,
    api::{AddBlocks, DeleteBlocks, ListedBlock, NamedSwitch, SwitchResult},
    switch::{BLOCKS_MAX, Blocks, Network, SwitchChange},
};
use resolver::Resolver;
use tokio::time::timeout;

use super::{commit, objects::fetch_newest_config, parse_networks, read_cause};
use crate::{
    admin::server::{Answer, ApiError, Call},
    cluster::handle::ClusterHandle,
    node::{Node, queries::GetTrustedProxies},
};

/// How long a block waits for the DNS, and for the settings of other nodes. After that, it goes
/// without their answers, because an outage must not keep an admin from stopping an attack. A
/// silent node still spares its own trusted proxies.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(400);

/// Returns the blocks that have not expired.
pub(super) fn list(blocks: &Blocks, now: Timestamp) -> Vec<ListedBlock> {
    let active = blocks.iter().filter(|(_, block)| block.is_active(now));
    active
        .map(|(network, block)| ListedBlock {
            network: network.to_string(),
            by: block.cause.by.clone(),
            reason: block.cause.reason.clone(),
            since_ms: block.since.as_millis(),
            until_ms: (block.until != Timestamp::NEVER).then_some(block.until.as_millis()),
        })
        .collect()
}

pub(super) async fn add_blocks(node: Arc<Node>, call: Call<AddBlocks>) -> Answer<SwitchResult> {
    let networks = read_networks(&call.body.networks)?;
    let cause = read_cause(&call)?;
    let config = fetch_newest_config(&node, &call).await?;
    let cluster = node.cluster()?;
    let vital = Box::pin(find_vital_networks(&cluster)).await;
    check_spares(&networks, &vital).map_err(ApiError::invalid)?;

    let items = name_blocks(&config.switches.blocks, &networks, Timestamp::now());
    let change = SwitchChange::Block {
        networks,
        duration: call.body.duration.0,
        cause,
    };
    commit(&node, &call, Some(change), items, Vec::new()).await
}

pub(super) async fn delete_blocks(
    node: Arc<Node>,
    call: Call<DeleteBlocks>,
) -> Answer<SwitchResult> {
    let networks = read_networks(&call.body.networks)?;
    let config = fetch_newest_config(&node, &call).await?;
    let blocks = &config.switches.blocks;
    let now = Timestamp::now();
    let warnings = check_deletion(blocks, &networks, now).map_err(ApiError::invalid)?;

    let items = name_blocks(blocks, &networks, now);
    let has_effect = items.iter().any(|item| item.was_on);
    let change = has_effect.then_some(SwitchChange::Unblock { networks });
    commit(&node, &call, change, items, warnings).await
}

fn read_networks(texts: &[String]) -> Result<Vec<Network>, ApiError> {
    if texts.is_empty() {
        return Err(ApiError::invalid("networks needs an address or a network"));
    }
    parse_networks("networks", texts, BLOCKS_MAX)
}

fn name_blocks(blocks: &Blocks, networks: &[Network], now: Timestamp) -> Vec<NamedSwitch> {
    let name = |network: &Network| NamedSwitch {
        name: network.to_string(),
        was_on: blocks.get(*network, now).is_some(),
    };
    networks.iter().map(name).collect()
}

/// Returns a warning for each deleted network that a wider block still covers. Fails if only such a
/// block covers a network.
fn check_deletion(
    blocks: &Blocks,
    networks: &[Network],
    now: Timestamp,
) -> Result<Vec<String>, String> {
    let mut remaining = blocks.clone();
    remaining.remove(networks);

    let mut warnings = Vec::new();
    for &network in networks {
        let Some((wider, _)) = remaining.find(network, now) else {
            continue;
        };
        let advice = format!("gwctl block delete {wider}");
        if blocks.get(network, now).is_none() {
            return Err(format!(
                "{network} has no block of its own, but is part of {wider}: {advice}"
            ));
        }
        warnings.push(format!(
            "{network} is still blocked as a part of {wider}: {advice}"
        ));
    }
    Ok(warnings)
}

/// A network that no block may overlap.
struct VitalNetwork {
    network: Network,
    /// The purpose of the network, and an alternative to the block.
    explanation: String,
}

/// Returns the addresses of the members, and the trusted proxies of the nodes that answer.
async fn find_vital_networks(cluster: &ClusterHandle) -> Vec<VitalNetwork> {
    let mut peers = cluster.gossip.peers();
    peers.retain(|peer| !peer.health.is_reachable());
    let down: Vec<NodeId> = peers.iter().map(|peer| peer.node_id).collect();
    let asking = cluster.ask_except(&GetTrustedProxies, ANSWER_TIMEOUT, &down);
    let (mut vital, proxies) = tokio::join!(find_member_addresses(cluster), asking);

    for (id, networks) in proxies.answers {
        let name = cluster.name_of(id);
        vital.extend(networks.into_iter().map(|network| VitalNetwork {
            network,
            explanation: format!(
                "a trusted proxy of node {name}, which applies no block to it. Block the address \
                 of the client, or narrow the node's setting"
            ),
        }));
    }
    vital
}

async fn find_member_addresses(cluster: &ClusterHandle) -> Vec<VitalNetwork> {
    let state = cluster.consensus.cluster().borrow().clone();
    let mut lookups = Vec::new();
    for (id, member) in &state.nodes {
        for address in [&member.address, &member.admin] {
            lookups.push(resolve_member(state.name_of(*id), address));
        }
    }
    join_all(lookups).await.into_iter().flatten().collect()
}

/// Returns the IP addresses for `HOST:PORT` of the member with this name.
async fn resolve_member(name: String, address: &str) -> Vec<VitalNetwork> {
    let resolving = Box::pin(Resolver::system().resolve(address));
    let Ok(Ok(addresses)) = timeout(ANSWER_TIMEOUT, resolving).await else {
        return Vec::new();
    };
    addresses
        .into_iter()
        .filter(|address| !address.ip().is_unspecified())
        .map(|address| VitalNetwork {
            network: address.ip().into(),
            explanation: format!(
                "the address of node {name}. Block narrower networks, or deny this one with an \
                 `ip` policy"
            ),
        })
        .collect()
}

/// Fails if a requested network overlaps a vital network.
fn check_spares(networks: &[Network], vital: &[VitalNetwork]) -> Result<(), String> {
    let to_set = |network: Network| AddressSet::from_iter([network.cidr()]);
    let all_vital: AddressSet = vital.iter().map(|vital| vital.network.cidr()).collect();
    for &network in networks {
        let blocked = to_set(network);
        if all_vital.overlaps(&blocked)
            && let Some(hit) = vital
                .iter()
                .find(|vital| blocked.overlaps(&to_set(vital.network)))
        {
            return Err(format!(
                "nothing was blocked, because {network} overlaps {}, {}",
                hit.network, hit.explanation
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use model::switch::{Block, Cause};

    use super::*;

    fn networks(text: &str) -> Vec<Network> {
        text.split(' ').map(|text| text.parse().unwrap()).collect()
    }

    /// Returns blocks that end at the second 10.
    fn blocks(text: &str) -> Blocks {
        let mut blocks = Blocks::default();
        for network in networks(text) {
            let block = Block {
                cause: Cause::default(),
                since: Timestamp::EPOCH,
                until: Timestamp::from_secs(10),
            };
            blocks.insert(network, block);
        }
        blocks
    }

    #[test]
    fn a_block_may_neither_include_a_vital_network_nor_be_a_part_of_it() {
        let vital = [VitalNetwork {
            network: "10.1.0.0/16".parse().unwrap(),
            explanation: "a proxy".to_owned(),
        }];
        assert_eq!(check_spares(&networks("10.0.0.0/16 ::/0"), &vital), Ok(()));
        for refused in ["10.1.0.7", "10.0.0.0/8", "0.0.0.0/0"] {
            let both = networks(&format!("192.0.2.1 {refused}"));
            let error = check_spares(&both, &vital).unwrap_err();
            let expected = format!("{refused} overlaps 10.1.0.0/16, a proxy");
            assert!(error.ends_with(&expected), "{error}");
        }
    }

    #[test]
    fn a_deletion_names_the_wider_block_that_stays() {
        let blocks = blocks("10.0.0.0/8 10.0.0.7");
        let check = |text: &str| check_deletion(&blocks, &networks(text), Timestamp::EPOCH);
        let advice = "gwctl block delete 10.0.0.0/8";
        assert!(check("10.0.0.8").unwrap_err().ends_with(advice));
        assert!(check("10.0.0.7").unwrap()[0].ends_with(advice));
        assert_eq!(check("10.0.0.8 10.0.0.0/8 192.0.2.1"), Ok(Vec::new()));
    }

    #[test]
    fn an_expired_block_is_not_listed() {
        let blocks = blocks("10.0.0.7");
        let listed = list(&blocks, Timestamp::from_secs(9));
        assert_eq!(listed[0].until_ms, Some(10_000));
        assert!(list(&blocks, Timestamp::from_secs(10)).is_empty());
    }
}
