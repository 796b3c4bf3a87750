//! Checks address lists. The data plane checks how policies use them.

use std::collections::BTreeSet;

use base::address_set::private_ranges;

use super::{Violations, files::check_source};
use crate::{
    AddressList, Change, Config, Kind, Name,
    address_list::{ADDRESS_LISTS_BYTES_MAX, PrivateRanges},
    files::Holder,
};

/// The end of the errors for fields that were changed in an export.
const NEEDS_FROM: &str = "only applies when the file is read: replace digest with from";

/// Checks a list of `after`, also against the version that it had `before`.
pub(super) fn check(
    [before, after]: [&Config; 2],
    name: &Name,
    list: &AddressList,
    violations: &mut Violations,
) {
    let source = (list.from.is_some(), list.digest);
    if check_source(after, name, source, violations).is_none() {
        return;
    }
    let addresses = match after.shared_address_list(name) {
        Ok(addresses) => addresses,
        Err(error) => return violations.add("digest", error.to_string()),
    };

    if list.private == Some(PrivateRanges::Skip) && addresses.overlaps(private_ranges()) {
        violations.add("private", format!("skip {NEEDS_FROM}"));
    }
    if let Some(old) = before.address_lists.get(name)
        && old.spec.digest == list.digest
        && have_other_countries(&old.spec, list)
    {
        violations.add("countries", NEEDS_FROM);
    }
}

/// True if both lists come from a database, but not for the same countries.
fn have_other_countries(old: &AddressList, new: &AddressList) -> bool {
    let [old, new] = [old, new].map(|list| {
        let codes = list.countries.iter();
        BTreeSet::from_iter(codes.map(|code| code.to_ascii_uppercase()))
    });
    !old.is_empty() && !new.is_empty() && old != new
}

/// Limits the memory for the lists of each owner whose lists a change writes.
pub(super) fn check_sizes(after: &Config, change: &Change, violations: &mut Violations) {
    let mut checked = BTreeSet::new();
    for name in change.put_names(Kind::AddressList) {
        let holder = after.holder_of(name);
        if checked.insert(holder.clone()) && total_bytes(after, &holder) > ADDRESS_LISTS_BYTES_MAX {
            let message = format!(
                "does not fit: the address lists of {holder} may have {} MiB in all, which is \
                 about four million IPv4 networks. Delete a list",
                ADDRESS_LISTS_BYTES_MAX >> 20
            );
            violations.set_object(Kind::AddressList, name);
            violations.add("", message);
        }
    }
}

fn total_bytes(config: &Config, holder: &Holder) -> u64 {
    let mut total = 0;
    for (name, _) in &config.address_lists {
        if config.holder_of(name) == *holder
            && let Ok(file) = config.find_networks_file(name)
        {
            total += file.bytes;
        }
    }
    total
}
