//! The records of the cluster's state besides the config.

mod switches;

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc};

use model::{
    Name, NodeId,
    cluster::{Cluster, ClusterChange, Secret},
    config::Secrets,
    feature::FeatureLevel,
    orders::OrderChange,
    switch::SwitchChange,
};

pub(super) use self::switches::changed_switch_parts;
use self::switches::insert_maintenance_part;
use super::{json, read_json};
use crate::error::BadRecord;

/// The key of the feature level, which sorts before all other records of the cluster.
const FEATURE_LEVEL: &[u8] = b"a";
/// The maximum length of an id in the key of a record, in bytes.
const ID_BYTES_MAX: usize = 1 << 10;

/// The first byte of the key suffix of each type of record. These values are stored, and must not
/// change.
mod tag {
    pub(super) const BLOCK: u8 = b'b';
    pub(super) const CANARY: u8 = b'c';
    pub(super) const DRAIN: u8 = b'd';
    pub(super) const EVICTED: u8 = b'e';
    pub(super) const FOUNDING: u8 = b'f';
    pub(super) const GOSSIP_KEYS: u8 = b'g';
    pub(super) const LEASE: u8 = b'h';
    pub(super) const JOIN_TOKEN: u8 = b'j';
    pub(super) const LEAVING: u8 = b'l';
    pub(super) const TEAM_START: u8 = b'm';
    pub(super) const NODE: u8 = b'n';
    pub(super) const ORDER: u8 = b'o';
    pub(super) const OLD_PEPPERS: u8 = b'p';
    pub(super) const RATE_PEPPER: u8 = b'q';
    pub(super) const DEFAULT_GUARD: u8 = b'r';
    pub(super) const TICKET_SECRET: u8 = b's';
    pub(super) const ADMIN_TOKEN: u8 = b't';
    pub(super) const LOGIN: u8 = b'u';
    pub(super) const ORDER_WAIT: u8 = b'w';
    pub(super) const MAINTENANCE: u8 = b'x';
    pub(super) const FREEZE: u8 = b'z';
}

/// Returns the key suffix that consists of `tag` and `id`.
fn tagged(tag: u8, id: impl AsRef<[u8]>) -> Vec<u8> {
    [[tag].as_slice(), id.as_ref()].concat()
}

/// True if the change would create a record with an overlong key. No correct member proposes such a
/// change. With a key of 64 KiB, no node could write a snapshot again.
pub(super) fn has_overlong_id(change: &ClusterChange) -> bool {
    match change {
        ClusterChange::PutJoinToken { id, .. }
        | ClusterChange::PutAdminToken { id, .. }
        | ClusterChange::LogIn { id, .. }
        | ClusterChange::Drain { address: id, .. }
        | ClusterChange::Order {
            change: OrderChange::Wait { key: id, .. },
        } => id.len() > ID_BYTES_MAX,
        ClusterChange::Switch {
            change: SwitchChange::StartMaintenance { scope, .. },
        } => scope.subject.name().len() > ID_BYTES_MAX,
        _ => false,
    }
}

/// Returns the key suffix of the record of a login.
pub(super) fn login_part(id: &str) -> Vec<u8> {
    tagged(tag::LOGIN, id.as_bytes())
}

/// Returns the key suffix of the record of a lease.
pub(super) fn lease_part(upstream: &Name, address: SocketAddr) -> Vec<u8> {
    tagged(tag::LEASE, format!("{upstream}/{address}"))
}

/// Splits the cluster state into records, by key suffix (the part after the first byte). Logins,
/// leases and switches are left out: there are too many to encode them for each change.
pub(super) fn cluster_parts(cluster: &Cluster) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let mut parts = BTreeMap::new();
    if cluster.feature_level.level > 0 {
        parts.insert(FEATURE_LEVEL.to_vec(), json(&cluster.feature_level));
    }
    if let Some(freeze) = &cluster.freeze {
        parts.insert(vec![tag::FREEZE], json(freeze));
    }
    if let Some(founding) = &cluster.founding {
        parts.insert(vec![tag::FOUNDING], json(founding));
    }

    for (id, node) in &cluster.nodes {
        parts.insert(tagged(tag::NODE, id.0.to_be_bytes()), json(node));
    }
    for (id, token) in &cluster.join_tokens {
        parts.insert(tagged(tag::JOIN_TOKEN, id.as_bytes()), json(token));
    }
    for (id, token) in &cluster.admin_tokens {
        parts.insert(tagged(tag::ADMIN_TOKEN, id.as_bytes()), json(token));
    }

    for (name, order) in &cluster.orders.pending {
        parts.insert(tagged(tag::ORDER, name.as_str().as_bytes()), json(order));
    }
    for (key, until_s) in &cluster.orders.waits {
        parts.insert(tagged(tag::ORDER_WAIT, key.as_bytes()), json(until_s));
    }

    if let Some(guard) = &cluster.default_guard {
        parts.insert(vec![tag::DEFAULT_GUARD], json(guard));
    }
    for canary @ (route, _) in cluster.canaries.iter() {
        parts.insert(tagged(tag::CANARY, route.to_string()), json(&canary));
    }
    for start @ (team, _) in &cluster.team_starts_s {
        parts.insert(tagged(tag::TEAM_START, team.as_str()), json(&start));
    }

    if !cluster.gossip_keys.is_empty() {
        parts.insert(vec![tag::GOSSIP_KEYS], json(&cluster.gossip_keys));
    }
    if let Some(secret) = &cluster.ticket_secret {
        parts.insert(vec![tag::TICKET_SECRET], json(secret));
    }
    if !cluster.leaving.is_empty() {
        parts.insert(vec![tag::LEAVING], json(&cluster.leaving));
    }
    if !cluster.evicted.is_empty() {
        parts.insert(vec![tag::EVICTED], json(&cluster.evicted));
    }
    if !cluster.old_peppers.is_empty() {
        parts.insert(vec![tag::OLD_PEPPERS], json(&cluster.old_peppers));
    }
    if let Some(pepper) = &cluster.rate_pepper {
        parts.insert(vec![tag::RATE_PEPPER], json(pepper));
    }
    parts
}

/// Reads one record into the cluster state. `part` is its key suffix.
pub(super) fn insert_cluster_part(
    cluster: &mut Cluster,
    part: &[u8],
    value: &[u8],
) -> Result<(), BadRecord> {
    let invalid = |what: &str| BadRecord::Payload(what.to_owned());
    let read_id =
        |bytes: &[u8]| String::from_utf8(bytes.to_vec()).map_err(|_| invalid("an id is not UTF-8"));

    match part.split_first() {
        _ if part == FEATURE_LEVEL => {
            let needed = read_json::<FeatureLevel>(value)?.upgrade();
            needed.check()?;
            cluster.feature_level = needed;
        }
        Some((&tag::FREEZE, [])) => cluster.freeze = Some(read_json(value)?),
        Some((&tag::FOUNDING, [])) => cluster.founding = Some(read_json(value)?),
        Some((&tag::GOSSIP_KEYS, [])) => cluster.gossip_keys = read_json(value)?,
        Some((&tag::TICKET_SECRET, [])) => cluster.ticket_secret = Some(read_json(value)?),
        Some((&tag::LEAVING, [])) => cluster.leaving = read_json(value)?,
        Some((&tag::EVICTED, [])) => cluster.evicted = read_json(value)?,
        Some((&tag::OLD_PEPPERS, [])) => cluster.old_peppers = read_json(value)?,
        Some((&tag::RATE_PEPPER, [])) => cluster.rate_pepper = Some(read_json(value)?),
        Some((&tag::ORDER, name)) => {
            let name = Name::new(&read_id(name)?)
                .map_err(|_| invalid("a certificate's name is not valid"))?;
            cluster.orders.pending.insert(name, read_json(value)?);
        }
        Some((&tag::DRAIN, _)) => {
            let (upstream, address) = read_json(value)?;
            cluster.switches.drains.insert(upstream, address);
        }
        Some((&tag::BLOCK, _)) => {
            let (network, block) = read_json(value)?;
            cluster.switches.blocks.insert(network, block);
        }
        Some((&tag::MAINTENANCE, id)) => insert_maintenance_part(&mut cluster.switches, id, value)?,
        Some((&tag::LEASE, _)) => {
            let (upstream, address, lease) = read_json(value)?;
            cluster.leases.insert(upstream, address, lease);
        }
        Some((&tag::DEFAULT_GUARD, [])) => cluster.default_guard = Some(read_json(value)?),
        Some((&tag::CANARY, _)) => {
            let (route, progress) = read_json(value)?;
            cluster.canaries.insert(route, progress);
        }
        Some((&tag::TEAM_START, _)) => {
            let (team, start_s) = read_json(value)?;
            cluster.team_starts_s.insert(team, start_s);
        }
        Some((&tag::ORDER_WAIT, key)) => {
            cluster
                .orders
                .waits
                .insert(read_id(key)?, read_json(value)?);
        }
        Some((&tag::NODE, id)) => {
            let id = id
                .try_into()
                .map_err(|_| invalid("a node's id is not 8 bytes"))?;
            cluster
                .nodes
                .insert(NodeId(u64::from_be_bytes(id)), read_json(value)?);
        }
        Some((&tag::JOIN_TOKEN, id)) => {
            cluster.join_tokens.insert(read_id(id)?, read_json(value)?);
        }
        Some((&tag::ADMIN_TOKEN, id)) => {
            cluster.admin_tokens.insert(read_id(id)?, read_json(value)?);
        }
        Some((&tag::LOGIN, id)) => cluster.logins.insert(read_id(id)?, read_json(value)?),
        _ => {
            return Err(invalid(
                "a part of the cluster that this version does not know",
            ));
        }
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
        rate_pepper: cluster
            .rate_pepper
            .as_ref()
            .and_then(secret_bytes)
            .unwrap_or(pepper),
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

#[cfg(test)]
mod tests {
    use model::cluster::Founding;

    use super::*;

    #[test]
    fn the_rate_pepper_has_a_record_once_it_is_pinned_and_is_no_pepper_of_keys() {
        let founding = Founding {
            cluster_id: String::new(),
            epoch: 1,
            ca_certificate: String::new(),
            ca_key: Secret(String::new()),
            pepper: Secret("02".repeat(32)),
            pepper_number: 0,
            restored_revision: 0,
        };
        let mut cluster = Cluster {
            founding: Some(founding),
            ..Cluster::default()
        };
        assert_eq!(cluster_parts(&cluster).len(), 1);
        assert_eq!(secrets(&cluster).unwrap().rate_pepper, [2; 32]);

        cluster.rate_pepper = Some(Secret("01".repeat(32)));
        let mut loaded = Cluster::default();
        for (part, value) in cluster_parts(&cluster) {
            insert_cluster_part(&mut loaded, &part, &value).unwrap();
        }
        let expected = Secrets {
            rate_pepper: [1; 32],
            ..Secrets::single([2; 32])
        };
        assert_eq!(*secrets(&loaded).unwrap(), expected);
    }
}
