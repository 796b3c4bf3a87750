//! Finds the address lists whose shrinking explains why a policy is weakened.

use std::collections::BTreeMap;

use model::{Config, Kind, Name, Op};
use policy::{Catalog, addresses::list_differs};

use crate::affected::{denied_lists, dependent_policies};

/// A sentence about a halved list for each policy that denies with one, by the name of the policy.
pub(crate) type HalvedLists<'c> = BTreeMap<&'c Name, String>;

/// Describes the lists that deny, and that the operations shrink by half or more.
pub(crate) fn find<'c>(
    catalog: &Catalog,
    [before, after]: [&'c Config; 2],
    ops: &[Op],
) -> HalvedLists<'c> {
    let mut known: BTreeMap<Name, Option<String>> = BTreeMap::new();
    let mut found = HalvedLists::new();
    for policy in dependent_policies(catalog, after, ops, &[Kind::AddressList]) {
        for list in denied_lists(catalog, after, policy) {
            let entry = known.entry(list);
            if let Some(sentence) = entry.or_insert_with_key(|list| describe(list, [before, after]))
            {
                found.insert(policy, sentence.clone());
                break;
            }
        }
    }
    found
}

/// Returns `None` unless the list is halved.
fn describe(name: &Name, configs: [&Config; 2]) -> Option<String> {
    if !list_differs(name, configs) {
        return None;
    }
    let [Ok(old), Ok(new)] = configs.map(|config| config.shared_address_list(name)) else {
        return None;
    };
    if !old.is_halved_in(&new) {
        return None;
    }

    let [before, after] = [old, new].map(|list| list.networks().count());
    Some(format!(
        "address list {name} loses half or more of its networks ({before} before, {after} after). \
         Its download may be cut off"
    ))
}
