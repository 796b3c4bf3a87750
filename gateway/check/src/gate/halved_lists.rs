//! Finds the address lists whose shrinking explains why a policy is weakened.

use std::collections::{BTreeMap, BTreeSet};

use model::{Kind, Name, Op};
use policy::Catalog;

use super::Write;
use crate::affected::{denied_lists, dependent_policies};

/// A halved list for each policy that denies with one, by the name of the policy.
pub(super) type HalvedLists<'w> = BTreeMap<&'w Name, Name>;

/// Returns the lists that deny, and that the write shrinks by half or more.
pub(super) fn find<'w>(catalog: &Catalog, write: Write<'w>) -> HalvedLists<'w> {
    let is_halved = |name: &&Name| {
        let lists = [write.before, write.after].map(|config| config.shared_address_list(name));
        matches!(lists, [Ok(old), Ok(new)] if old.is_halved_in(&new))
    };
    let changed = write.ops.iter().filter(|op| op.kind() == Kind::AddressList);
    let halved: BTreeSet<&Name> = changed.map(Op::name).filter(is_halved).collect();

    let mut found = HalvedLists::new();
    for policy in dependent_policies(catalog, write.after, write.ops, &[Kind::AddressList]) {
        let mut lists = denied_lists(catalog, write.after, policy).into_iter();
        if let Some(list) = lists.find(|list| halved.contains(list)) {
            found.insert(policy, list);
        }
    }
    found
}
