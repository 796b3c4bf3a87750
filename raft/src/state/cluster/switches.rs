//! The records of switches. There can be many, so a log entry encodes only its changes.
//!
//! A page can be larger than a record. Its parts are records of their own, whose keys sort directly
//! after the key of their maintenance.

use std::collections::BTreeMap;

use model::{
    Name, Switches,
    switch::{Maintenance, MaintenanceScope},
};

use super::{tag, tagged};
use crate::{
    error::BadRecord,
    state::{PART_BYTES, json, part_key, read_json},
};

/// Returns the records that differ in `new`, by key suffix. `None` stands for a deleted record.
pub(crate) fn changed_switch_parts(
    old: &Switches,
    new: &Switches,
) -> BTreeMap<Vec<u8>, Option<Vec<u8>>> {
    let mut parts = BTreeMap::new();
    if old.drains != new.drains {
        for (upstream, address) in old.drains.iter() {
            if !new.drains.contains(upstream, address) {
                parts.insert(drain_part(upstream, address), None);
            }
        }
        for drain @ (upstream, address) in new.drains.iter() {
            if !old.drains.contains(upstream, address) {
                parts.insert(drain_part(upstream, address), Some(json(&drain)));
            }
        }
    }

    for (network, block) in old.blocks.changes(&new.blocks) {
        let value = block.map(|block| json(&(network, block)));
        parts.insert(tagged(tag::BLOCK, network.to_string()), value);
    }

    // A changed maintenance is in both differences. Its new page may have fewer parts.
    for maintenance in old.maintenances.difference(&new.maintenances) {
        for (part, _) in maintenance_parts(maintenance) {
            parts.insert(part, None);
        }
    }
    for maintenance in new.maintenances.difference(&old.maintenances) {
        for (part, value) in maintenance_parts(maintenance) {
            parts.insert(part, Some(value));
        }
    }
    parts
}

fn drain_part(upstream: &Name, address: &str) -> Vec<u8> {
    tagged(tag::DRAIN, format!("{upstream}/{address}"))
}

/// Returns the key suffixes and the values of a maintenance, and of the parts of its page.
fn maintenance_parts(maintenance: &Maintenance) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut head = maintenance.clone();
    if let Some(page) = &mut head.terms.page {
        *page = "".into();
    }
    let head_key = tagged(tag::MAINTENANCE, json(&maintenance.scope));
    let mut parts = vec![(head_key.clone(), json(&head))];

    let mut rest = maintenance.terms.page.as_deref().unwrap_or_default();
    while !rest.is_empty() {
        let (text, after) = rest.split_at(rest.floor_char_boundary(PART_BYTES));
        let key = part_key(&head_key, parts.len());
        parts.push((key, text.as_bytes().to_vec()));
        rest = after;
    }
    parts
}

/// Reads the record of a maintenance, or of a part of its page. `id` is the key after the tag.
pub(super) fn insert_maintenance_part(
    switches: &mut Switches,
    id: &[u8],
    value: &[u8],
) -> Result<(), BadRecord> {
    // JSON has no NUL, so only the key of a part has one.
    let Some(scope_end) = id.iter().position(|byte| *byte == 0) else {
        switches.maintenances.insert(read_json(value)?);
        return Ok(());
    };

    let scope: MaintenanceScope = read_json(&id[..scope_end])?;
    let Some(mut maintenance) = switches.maintenances.get(&scope).cloned() else {
        return Err(BadRecord::payload("a page has no maintenance"));
    };
    let earlier = maintenance.terms.page.as_deref().unwrap_or_default();
    let text = str::from_utf8(value).map_err(BadRecord::payload)?;
    maintenance.terms.page = Some([earlier, text].concat().into());
    switches.maintenances.insert(maintenance);
    Ok(())
}
