//! Refuses an address list that denies private or loopback ranges without saying so. Public lists
//! have such ranges, because these never occur on the internet.

use std::collections::BTreeSet;

use base::{address_set::private_ranges, cidr::Cidr};
use gateway_core::support::violations::Violations;
use model::{Change, Config, Kind, Name};
use policy::Catalog;

use crate::affected::{denied_lists, dependent_policies};

/// Checks the lists that the change puts, and the lists with which a policy begins to deny.
pub(super) fn check(
    catalog: &Catalog,
    [before, after]: [&Config; 2],
    change: &Change,
    violations: &mut Violations,
) {
    if after.address_lists.is_empty() {
        return;
    }
    let put_lists: BTreeSet<&Name> = change.put_names(Kind::AddressList).collect();
    let mut policies = dependent_policies(catalog, after, &change.ops, &[Kind::AddressList]);
    policies.extend(change.put_names(Kind::Policy));

    let mut checked = BTreeSet::new();
    for policy in policies {
        let earlier = denied_lists(catalog, before, policy);
        for list in denied_lists(catalog, after, policy) {
            let is_new = put_lists.contains(&list) || !earlier.contains(&list);
            if is_new
                && checked.insert(list.clone())
                && let Some(example) = find_private_network(after, &list)
            {
                let message = format!(
                    "has private or loopback ranges such as {example}, so policy {policy} may \
                     refuse your own hosts. Drop them with `private: skip`, or deny them with \
                     `private: keep` (--private)"
                );
                violations.add(format!("address_lists.{list}"), message);
            }
        }
    }
}

/// Returns a private network of a list that lacks `private`. Other checks report a list that can't
/// be read.
fn find_private_network(config: &Config, name: &Name) -> Option<Cidr> {
    if config.address_lists.get(name)?.spec.private.is_some() {
        return None;
    }
    let list = config.shared_address_list(name).ok()?;
    let unlisted = private_ranges().without(&list);
    let listed = private_ranges().without(&unlisted);
    listed.networks().next()
}

#[cfg(test)]
mod tests {
    use model::Op;
    use serde_json::{Value, json};
    use testkit::{address_list, put};

    use super::*;

    const BOGONS: &str = "0.0.0.0/8 10.1.0.0/16 192.0.2.0/24";

    fn find_errors(config: &Config, ops: &[Op]) -> Vec<String> {
        let change = Change {
            base: config.revision,
            ops: ops.to_vec(),
        };
        let violations = crate::check(&policies_standard::standard(), config, &change);
        violations.iter().map(ToString::to_string).collect()
    }

    fn ip(field: &str, items: Value) -> Op {
        put(Kind::Policy, "p", &json!({"type": "ip", field: items}))
    }

    #[test]
    fn a_list_with_private_ranges_denies_only_if_it_says_so() {
        let items = json!([{"list": "a"}]);
        let rules = |field: &str| {
            let spec = json!({"type": "authorize", field: [{"addresses": items}]});
            put(Kind::Policy, "p", &spec)
        };
        for (policy, spec, networks, is_refused) in [
            (ip("deny", items.clone()), json!({}), BOGONS, true),
            (rules("deny"), json!({}), BOGONS, true),
            (ip("deny", items.clone()), json!({}), "192.0.2.0/24", false),
            (ip("allow", items.clone()), json!({}), BOGONS, false),
            (rules("allow"), json!({}), BOGONS, false),
            (rules("deny"), json!({"private": "keep"}), BOGONS, false),
        ] {
            let mut config = Config::default();
            let public = address_list(&mut config, "a", json!({}), "198.51.100.0/24");
            let list = address_list(&mut config, "a", spec, networks);

            // Both are new, or the policy comes later, or the list is replaced.
            for (earlier, ops) in [
                (vec![], vec![list.clone(), policy.clone()]),
                (vec![list.clone()], vec![policy.clone()]),
                (vec![public, policy.clone()], vec![list]),
            ] {
                let errors = find_errors(&config.with_ops(&earlier), &ops);
                assert_eq!(errors.len(), usize::from(is_refused), "{errors:?}");
                let start = "address_lists.a: has private or loopback ranges such as 10.1.0.0/16";
                assert!(errors.iter().all(|error| error.starts_with(start)));
            }
        }
    }

    #[test]
    fn a_stored_list_with_private_ranges_stops_no_further_denial() {
        let mut config = Config::default();
        let list = address_list(&mut config, "a", json!({}), BOGONS);
        let config = config.with_ops(&[list, ip("deny", json!([{"list": "a"}]))]);
        let longer = ip("deny", json!([{"list": "a"}, "203.0.113.7"]));
        assert!(find_errors(&config, &[longer]).is_empty());
    }
}
