//! Decides whether a policy keeps out all callers that another policy keeps out.
//!
//! It does only if it has the same settings or stricter `allow` and `deny` lists, or is a member of
//! the replaced `any-of`.

use std::collections::HashMap;

use base::{address_set::AddressSet, cidr::Cidr};
use model::{AccessList, Config, Kind, Name, ObjectSchema, Policy, PolicyCatalog};
use policy::{Catalog, Stage, addresses::list_differs};
use serde_json::Value;

use super::losses::View;

/// A policy in the place of another one, which is from the same or the other version of the config.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Replacement {
    new: Name,
    old: Name,
    is_same_version: bool,
}

/// True if a request loses nothing with the policy `new` of `new_view`, instead of `old` of
/// `old_view`.
pub(crate) fn replaces(new_view: &View<'_>, new: &Name, old_view: &View<'_>, old: &Name) -> bool {
    if new == old && has_same_policies(new_view, old_view) {
        return true;
    }

    // A policy with members, such as `any-of`, lets in the callers of each member.
    let old_members = members(old_view, old);
    let replaces_member = |new: &Name| {
        old_members
            .iter()
            .any(|old| is_as_strict(new_view, new, old_view, old))
    };
    replaces_member(new)
        || (is_as_strict(new_view, new, old_view, old)
            && members(new_view, new).iter().all(replaces_member))
}

/// False if no other policy replaces this one or is replaced by it, because each has another type,
/// or another value in a field that [`is_as_strict`] needs to be equal.
pub(crate) fn may_have_equal(catalog: &Catalog, config: &Config, name: &Name) -> bool {
    let Some(own) = config.policies.get(name).map(|entry| &entry.spec) else {
        return false;
    };
    let Some(schema) = catalog.schema(&own.kind) else {
        return true;
    };
    let mut settings = Vec::from_iter(&own.body);
    settings.retain(|(field, value)| {
        schema.access_list(field, value).is_none() && !schema.is_default(field, value)
    });

    // Reading the schema is slow, and many policies have the same value in a field.
    let mut is_list: HashMap<(&String, &Value), bool> = HashMap::new();
    let others = config
        .policies_of_type(&own.kind)
        .filter(|other| *other != name);
    let mut entries = others.filter_map(|other| config.policies.get(other));
    entries.any(|entry| {
        settings.iter().all(|&(field, value)| {
            let Some(theirs) = entry.spec.body.get(field) else {
                return false;
            };
            let ask = || schema.access_list(field, theirs).is_some();
            theirs == value || *is_list.entry((field, theirs)).or_insert_with(ask)
        })
    })
}

/// True if both views share their policies, and the address lists that these use.
fn has_same_policies(new_view: &View<'_>, old_view: &View<'_>) -> bool {
    let new = &new_view.compiled.config;
    let old = &old_view.compiled.config;
    new.policies.ptr_eq(&old.policies) && new.address_lists.ptr_eq(&old.address_lists)
}

/// Returns the policies to which a policy leaves the authentication.
fn members(view: &View<'_>, name: &Name) -> Vec<Name> {
    let kinds = &view.affected.kinds;
    let authenticates = |name: &Name| {
        kinds
            .get(name)
            .is_some_and(|kind| kind.stage == Stage::Authenticate)
    };
    let find = || {
        let entry = kinds
            .config
            .policies
            .get(name)
            .filter(|_| authenticates(name));
        let references = entry.and_then(|entry| kinds.catalog.references(&entry.spec));
        let policies = references
            .into_iter()
            .flatten()
            .filter(|used| used.kind == Kind::Policy);
        policies
            .map(|used| used.name)
            .filter(authenticates)
            .collect()
    };
    let mut known = view.members.borrow_mut();
    known.entry(name.clone()).or_insert_with(find).clone()
}

/// Another policy must be equal, apart from stricter lists. An edit of the same policy is what its
/// author means, as long as the policy keeps its lists and checks, still needs a credential, and
/// its type sees no weakening.
fn is_as_strict(
    new_view: &View<'_>,
    new_name: &Name,
    old_view: &View<'_>,
    old_name: &Name,
) -> bool {
    let config = &new_view.compiled.config;
    let entries = config
        .policies
        .get(new_name)
        .zip(old_view.compiled.config.policies.get(old_name));
    let Some((new, old)) = entries.map(|(new, old)| (&new.spec, &old.spec)) else {
        return false;
    };
    // A policy accepts only the keys of its owner's consumers.
    if new.kind != old.kind || config.owner(new_name.as_str()) != config.owner(old_name.as_str()) {
        return false;
    }

    // Comparing address lists is slow, and the searches ask again for each request.
    let is_weakened = || {
        let replacement = Replacement {
            new: new_name.clone(),
            old: old_name.clone(),
            is_same_version: has_same_policies(new_view, old_view),
        };
        let configs = [&old_view.compiled.config, config];
        let ask = || is_weakened_for_type(&new_view.compiled.catalog, old, new, configs);
        let mut known = new_view.weakened.borrow_mut();
        *known.entry(replacement).or_insert_with(ask)
    };
    if new == old {
        let old_lists = &old_view.compiled.config.address_lists;
        return config.address_lists.ptr_eq(old_lists) || !is_weakened();
    }
    let Some(schema) = new_view.compiled.catalog.schema(&new.kind) else {
        return false;
    };

    let is_edit = new_name == old_name;
    let keeps_fields = old.body.keys().chain(new.body.keys()).all(|field| {
        let values = [new, old].map(|spec| {
            let value = spec.body.get(field);
            value.filter(|value| !allows_all(schema, field, value))
        });
        let [new_list, old_list] = values.map(|value| {
            let value = value?;
            Some((schema.access_list(field, value)?, value))
        });
        match (new_list, old_list) {
            (Some((AccessList::Allow, new)), Some((_, old))) => is_edit || includes(old, new),
            (Some((AccessList::Deny, new)), Some((_, old))) => is_edit || includes(new, old),
            (Some((AccessList::Check, new)), old) => {
                is_edit || old.is_some_and(|(_, old)| old == new)
            }
            (Some(_), None) => true,
            (None, Some(_)) => false,
            (None, None) => {
                let [new, old] =
                    values.map(|value| value.filter(|value| !schema.is_default(field, value)));
                is_edit || new == old
            }
        }
    });
    let becomes_optional =
        || is_edit && requires_caller(old_view, old_name) && !requires_caller(new_view, new_name);
    keeps_fields && !new.is_shadow() && !becomes_optional() && !is_weakened()
}

/// Asks the policy's type, if the policy or its address lists differ between the `configs`.
fn is_weakened_for_type(
    catalog: &Catalog,
    old: &Policy,
    new: &Policy,
    configs: [&Config; 2],
) -> bool {
    let uses_changed_list = || {
        let mut references = catalog.references(new).into_iter().flatten();
        references.any(|used| used.kind == Kind::AddressList && list_differs(&used.name, configs))
    };
    let kind = catalog.get(&new.kind);
    (new != old || uses_changed_list())
        && kind.is_some_and(|kind| (kind.is_weakened)(old, new, configs))
}

/// True for `allow: all`, which keeps out as few callers as no list.
fn allows_all(schema: &ObjectSchema, field: &str, value: &Value) -> bool {
    value.as_str() == Some("all") && schema.access_list(field, value) == Some(AccessList::Allow)
}

fn requires_caller(view: &View<'_>, name: &Name) -> bool {
    // An invalid policy lets no request pass.
    view.affected
        .kinds
        .enforcing_stage(name)
        .is_some_and(Stage::controls_access)
        && view
            .affected
            .policy(name)
            .is_none_or(|policy| policy.declaration().requires_caller())
}

/// True if a list, or each list in an object, has all entries of `inner`.
fn includes(outer: &Value, inner: &Value) -> bool {
    let network = |entry: &Value| entry.as_str()?.parse::<Cidr>().ok();
    match (outer, inner) {
        (Value::Object(outer), Value::Object(inner)) => inner
            .iter()
            .all(|(key, inner)| outer.get(key).is_some_and(|outer| includes(outer, inner))),
        (Value::Array(outer), Value::Array(inner)) => {
            let networks: AddressSet = outer.iter().filter_map(network).collect();
            inner.iter().all(|entry| match network(entry) {
                Some(entry) => networks.includes(entry),
                None => outer.contains(entry),
            })
        }
        _ => outer == inner,
    }
}
