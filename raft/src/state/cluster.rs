//! The records of the cluster's state besides the config.

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc};

use model::{
    Name, NodeId,
    cluster::{Cluster, ClusterChange, Secret},
    config::Secrets,
    feature::FeatureLevel,
    orders::OrderChange,
};

use super::{json, read_json};
use crate::error::BadRecord;

/// The key of the feature level, which sorts before all other records of the cluster.
const FEATURE_LEVEL: &[u8] = b"a";
/// The maximum length of an id in the key of a record, in bytes.
const ID_BYTES_MAX: usize = 1 << 10;

/// True if the change would create a record with an overlong key. No correct member proposes such a
/// change. With a key of 64 KiB, no node could write a snapshot again.
pub(super) fn has_long_id(change: &ClusterChange) -> bool {
    match change {
        ClusterChange::PutJoinToken { id, .. }
        | ClusterChange::PutAdminToken { id, .. }
        | ClusterChange::LogIn { id, .. }
        | ClusterChange::Drain { address: id, .. }
        | ClusterChange::Order {
            change: OrderChange::Wait { key: id, .. },
        } => id.len() > ID_BYTES_MAX,
        _ => false,
    }
}

/// Returns the key suffix of the record of a login.
pub(super) fn login_part(id: &str) -> Vec<u8> {
    [b"u", id.as_bytes()].concat()
}

/// Returns the key suffix of the record of a lease.
pub(super) fn lease_part(upstream: &Name, address: SocketAddr) -> Vec<u8> {
    format!("h{upstream}/{address}").into_bytes()
}

/// Splits the cluster state into records, by key suffix (the part after the first byte). Logins and
/// leases are left out: there are too many to encode them for each change.
pub(super) fn cluster_parts(cluster: &Cluster) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let mut parts = BTreeMap::new();
    if cluster.feature_level.level > 0 {
        parts.insert(FEATURE_LEVEL.to_vec(), json(&cluster.feature_level));
    }
    if let Some(freeze) = &cluster.freeze {
        parts.insert(b"z".to_vec(), json(freeze));
    }
    if let Some(founding) = &cluster.founding {
        parts.insert(b"f".to_vec(), json(founding));
    }

    for (id, node) in &cluster.nodes {
        parts.insert([b"n".as_slice(), &id.0.to_be_bytes()].concat(), json(node));
    }
    for (id, token) in &cluster.join_tokens {
        parts.insert([b"j", id.as_bytes()].concat(), json(token));
    }
    for (id, token) in &cluster.admin_tokens {
        parts.insert([b"t", id.as_bytes()].concat(), json(token));
    }

    for (name, order) in &cluster.orders.pending {
        parts.insert([b"o", name.as_str().as_bytes()].concat(), json(order));
    }
    for (key, until_s) in &cluster.orders.waits {
        parts.insert([b"w", key.as_bytes()].concat(), json(until_s));
    }

    for drain @ (upstream, address) in cluster.drains.iter() {
        parts.insert(format!("d{upstream}/{address}").into_bytes(), json(&drain));
    }
    if let Some(guard) = &cluster.default_guard {
        parts.insert(b"r".to_vec(), json(guard));
    }
    for canary @ (route, _) in cluster.canaries.iter() {
        parts.insert(format!("c{route}").into_bytes(), json(&canary));
    }

    if !cluster.gossip_keys.is_empty() {
        parts.insert(b"g".to_vec(), json(&cluster.gossip_keys));
    }
    if let Some(secret) = &cluster.ticket_secret {
        parts.insert(b"s".to_vec(), json(secret));
    }
    if !cluster.leaving.is_empty() {
        parts.insert(b"l".to_vec(), json(&cluster.leaving));
    }
    if !cluster.evicted.is_empty() {
        parts.insert(b"e".to_vec(), json(&cluster.evicted));
    }
    if !cluster.old_peppers.is_empty() {
        parts.insert(b"p".to_vec(), json(&cluster.old_peppers));
    }
    parts
}

/// Reads one record into the cluster state. `part` is its key suffix.
pub(super) fn insert_cluster_part(
    cluster: &mut Cluster,
    part: &[u8],
    value: &[u8],
) -> Result<(), BadRecord> {
    let bad = |what: &str| BadRecord::Payload(what.to_owned());
    let text =
        |bytes: &[u8]| String::from_utf8(bytes.to_vec()).map_err(|_| bad("an id is not UTF-8"));

    match part.split_first() {
        _ if part == FEATURE_LEVEL => {
            let needed: FeatureLevel = read_json(value)?;
            needed.check()?;
            cluster.feature_level = needed;
        }
        Some((b'z', [])) => cluster.freeze = Some(read_json(value)?),
        Some((b'f', [])) => cluster.founding = Some(read_json(value)?),
        Some((b'g', [])) => cluster.gossip_keys = read_json(value)?,
        Some((b's', [])) => cluster.ticket_secret = Some(read_json(value)?),
        Some((b'l', [])) => cluster.leaving = read_json(value)?,
        Some((b'e', [])) => cluster.evicted = read_json(value)?,
        Some((b'p', [])) => cluster.old_peppers = read_json(value)?,
        Some((b'o', name)) => {
            let name =
                Name::new(&text(name)?).map_err(|_| bad("a certificate's name is not valid"))?;
            cluster.orders.pending.insert(name, read_json(value)?);
        }
        Some((b'd', _)) => {
            let (upstream, address) = read_json(value)?;
            cluster.drains.insert(upstream, address);
        }
        Some((b'h', _)) => {
            let (upstream, address, lease) = read_json(value)?;
            cluster.leases.insert(upstream, address, lease);
        }
        Some((b'r', [])) => cluster.default_guard = Some(read_json(value)?),
        Some((b'c', _)) => {
            let (route, progress) = read_json(value)?;
            cluster.canaries.insert(route, progress);
        }
        Some((b'w', key)) => {
            cluster.orders.waits.insert(text(key)?, read_json(value)?);
        }
        Some((b'n', id)) => {
            let id = id
                .try_into()
                .map_err(|_| bad("a node's id is not 8 bytes"))?;
            cluster
                .nodes
                .insert(NodeId(u64::from_be_bytes(id)), read_json(value)?);
        }
        Some((b'j', id)) => {
            cluster.join_tokens.insert(text(id)?, read_json(value)?);
        }
        Some((b't', id)) => {
            cluster.admin_tokens.insert(text(id)?, read_json(value)?);
        }
        Some((b'u', id)) => cluster.logins.insert(text(id)?, read_json(value)?),
        _ => return Err(bad("a part of the cluster that this version does not know")),
    }
    Ok(())
}

/// The secrets of the cluster that the data plane uses; `None` before the cluster is formed.
pub(super) fn secrets(cluster: &Cluster) -> Option<Arc<Secrets>> {
    let founding = cluster.founding.as_ref()?;
    let pepper = secret_bytes(&founding.pepper)?;
    Some(Arc::new(Secrets {
        pepper,
        pepper_number: founding.pepper_number,
        old_peppers: cluster
            .old_peppers
            .values()
            .rev()
            .filter_map(secret_bytes)
            .collect(),
        tickets: cluster
            .ticket_secret
            .as_ref()
            .and_then(secret_bytes)
            .unwrap_or(pepper),
    }))
}

/// The 32 bytes that these 64 hexadecimal digits encode.
fn secret_bytes(hex: &Secret<String>) -> Option<[u8; 32]> {
    base::hex::decode(hex.0.get(..64)?)?.try_into().ok()
}
