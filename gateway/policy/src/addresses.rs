//! Fields of policies that take addresses, such as `[10.0.0.0/8, {list: drop}]`.
//!
//! Such a field is a `Vec` of [`AddressItem`]. A type passes it to [`references`] in
//! [`PolicyType::references`](crate::PolicyType::references), and compiles it to [`Addresses`].

use std::{borrow::Cow, cell::RefCell, collections::BTreeMap, fmt, net::IpAddr, sync::Arc};

use base::{address_set::AddressSet, cidr::Cidr};
use gateway_core::{
    client::client_address::ClientAddress, observe::access::LogField,
    support::violations::Violations,
};
use model::{Config, Kind, Name, Violation, policy::Reference};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{
    Deserialize, Deserializer, Serialize,
    de::{self, MapAccess, Visitor, value::MapAccessDeserializer},
};

use crate::request::exchange::Exchange;

/// The log field with the address lists that have refused a request. Several types may have it.
pub const LOG_FIELD: LogField = LogField::Text("address_list");
/// The maximum number of names in [`LOG_FIELD`].
const LOGGED_LISTS_MAX: usize = 8;

/// An item of a field that takes addresses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub enum AddressItem {
    /// The text of an address or a CIDR range.
    Network(String),
    /// All addresses of an address list.
    List {
        /// The name of the list.
        list: Name,
    },
}

/// All addresses of an address list.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(inline, extend("x-level" = 4))]
struct ListItem {
    /// The name of the address list.
    list: Name,
}

impl AddressItem {
    /// Returns the network, unless the item is a list or is not valid.
    pub fn network(&self) -> Option<Cidr> {
        match self {
            Self::Network(text) => text.parse().ok(),
            Self::List { .. } => None,
        }
    }

    /// Returns the name of the list, if the item is one.
    pub fn list(&self) -> Option<&Name> {
        match self {
            Self::Network(_) => None,
            Self::List { list } => Some(list),
        }
    }
}

// An untagged enum would hide the errors within the map, such as a mistyped field.
impl<'de> Deserialize<'de> for AddressItem {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(ItemVisitor)
    }
}

struct ItemVisitor;

impl<'de> Visitor<'de> for ItemVisitor {
    type Value = AddressItem;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a network such as 10.0.0.0/8, or {list: NAME}")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<AddressItem, E> {
        Ok(AddressItem::Network(text.to_owned()))
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<AddressItem, A::Error> {
        let ListItem { list } = ListItem::deserialize(MapAccessDeserializer::new(map))?;
        Ok(AddressItem::List { list })
    }
}

impl JsonSchema for AddressItem {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        "AddressItem".into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        let list = generator.subschema_for::<ListItem>();
        json_schema!({"anyOf": [{"type": "string"}, list]})
    }
}

/// Returns the references of the field at `path` to address lists.
pub fn references(path: &str, items: &[AddressItem]) -> Vec<Reference> {
    let reference = |(index, item): (usize, &AddressItem)| {
        let name = item.list()?;
        let field = format!("{path}[{index}].list");
        Some(Reference::new(field, Kind::AddressList, name))
    };
    items.iter().enumerate().filter_map(reference).collect()
}

/// True if the address list with this name has other networks in the two configs.
pub fn list_differs(name: &Name, configs: [&Config; 2]) -> bool {
    let [first, second] = configs.map(|config| config.address_lists.get(name)?.spec.digest);
    first != second
}

/// Names the lists that have refused a request in its log line.
pub fn log_lists(exchange: &mut Exchange<'_>, names: &[&str]) {
    if !names.is_empty() {
        let logged = &names[..names.len().min(LOGGED_LISTS_MAX)];
        let fields = &mut exchange.hooks.log_fields;
        fields.set_text(LOG_FIELD, logged.join(","));
    }
}

/// The addresses of a field. It shares its lists with all other policies of the node.
#[derive(Debug, Clone)]
pub struct Addresses {
    /// The networks that the field itself has.
    networks: AddressSet,
    lists: BTreeMap<Name, Arc<AddressSet>>,
    /// True if a list can't be read.
    is_incomplete: bool,
}

impl Addresses {
    /// Compiles the field at `path`, with the lists of `config`. Reports each invalid network, and
    /// each list that can't be read. The policy must not be served after such a violation.
    pub fn compile(
        path: &str,
        items: &[AddressItem],
        config: Option<&Config>,
        violations: &mut Violations,
    ) -> Self {
        let mut networks = Vec::new();
        let mut lists = BTreeMap::new();
        let mut is_incomplete = false;
        for (index, item) in items.iter().enumerate() {
            match item {
                AddressItem::Network(text) => match parse_network(text) {
                    Ok(network) => networks.push(network),
                    Err(message) => violations.add(format!("{path}[{index}]"), message),
                },
                AddressItem::List { list: name } => {
                    match read_list(format!("{path}[{index}].list"), name, config) {
                        Ok(list) => {
                            lists.insert(name.clone(), list);
                        }
                        Err(violation) => {
                            is_incomplete = true;
                            violations.push(violation);
                        }
                    }
                }
            }
        }

        Self {
            networks: networks.into_iter().collect(),
            lists,
            is_incomplete,
        }
    }

    /// Like [`compile`](Self::compile), but ignores errors. The result only serves to compare the
    /// versions of a policy.
    pub fn for_comparison(items: &[AddressItem], config: &Config) -> Self {
        Self::compile("", items, Some(config), &mut Violations::default())
    }

    /// True if a network or a list has the address.
    pub fn contains(&self, address: IpAddr) -> bool {
        self.networks.contains(address) || self.lists.values().any(|list| list.contains(address))
    }

    /// Returns the names of all lists.
    pub fn list_names(&self) -> Vec<&str> {
        self.lists.keys().map(Name::as_str).collect()
    }

    /// Returns the name of a list that has the client's address, or an address that an unlisted
    /// proxy reports.
    pub fn list_with(&self, client: &ClientAddress) -> Option<&str> {
        let (name, _) = self.lists.iter().find(|(_, list)| {
            let mut addresses = client.reported().iter().copied().chain(client.exact());
            addresses.any(|address| list.contains(address))
        })?;
        Some(name.as_str())
    }

    /// True if the field has all addresses of the network.
    pub fn includes(&self, network: Cidr) -> bool {
        self.covers_set(&AddressSet::from_iter([network]))
    }

    fn covers_set(&self, other: &AddressSet) -> bool {
        let mut rest = other.without(&self.networks);
        for list in self.lists.values() {
            rest = rest.without(list);
        }
        rest.is_empty()
    }
}

/// Compares the fields of two configs. Many rules can share a list of a million networks, so it
/// remembers its results by the names of lists. All first arguments must thus be from one config,
/// and all second arguments from the other.
#[derive(Debug, Default)]
pub struct AddressComparer {
    halved: RefCell<BTreeMap<Name, bool>>,
    covered: RefCell<BTreeMap<Coverage, bool>>,
}

/// A list, and the items of a field that may have all its addresses.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Coverage {
    list: Name,
    wider_lists: Vec<Name>,
    wider_networks: String,
}

impl AddressComparer {
    /// True if `wider` is known to have all addresses of `other`.
    pub fn covers(&self, wider: &Addresses, other: &Addresses) -> bool {
        let mut lists = other.lists.iter();
        !other.is_incomplete
            && wider.covers_set(&other.networks)
            && lists.all(|(name, list)| self.covers_list(wider, name, list))
    }

    /// Like [`covers`](Self::covers), but a list of `old` may be refreshed: the same name is
    /// enough, unless the list [is halved](AddressSet::is_halved_in).
    pub fn keeps(&self, new: &Addresses, old: &Addresses) -> bool {
        let mut lists = old.lists.iter();
        !old.is_incomplete
            && new.covers_set(&old.networks)
            && lists.all(|(name, list)| {
                self.refreshes_list(new, name, list) || self.covers_list(new, name, list)
            })
    }

    /// True if `new` has a version of the list that is not halved.
    fn refreshes_list(&self, new: &Addresses, name: &Name, list: &Arc<AddressSet>) -> bool {
        let Some(refreshed) = new.lists.get(name) else {
            return false;
        };
        let is_halved = || !Arc::ptr_eq(list, refreshed) && list.is_halved_in(refreshed);
        let mut known = self.halved.borrow_mut();
        !*known.entry(name.clone()).or_insert_with(is_halved)
    }

    fn covers_list(&self, wider: &Addresses, name: &Name, list: &Arc<AddressSet>) -> bool {
        if wider.lists.values().any(|own| Arc::ptr_eq(own, list)) {
            return true;
        }
        let coverage = Coverage {
            list: name.clone(),
            wider_lists: wider.lists.keys().cloned().collect(),
            wider_networks: wider.networks.to_lines(),
        };
        let mut known = self.covered.borrow_mut();
        *known
            .entry(coverage)
            .or_insert_with(|| wider.covers_set(list))
    }
}

/// The error depends only on the text, so that a team can't probe for the lists of other owners.
fn parse_network(text: &str) -> Result<Cidr, String> {
    text.parse::<Cidr>().map_err(|error| {
        let has_letter = text.bytes().any(|byte| byte.is_ascii_alphabetic());
        if has_letter && Name::new(text).is_ok() {
            format!("{error}. For an address list, write {{list: {text}}}")
        } else {
            error.to_string()
        }
    })
}

fn read_list(
    path: String,
    name: &Name,
    config: Option<&Config>,
) -> Result<Arc<AddressSet>, Violation> {
    let Some(config) = config.filter(|config| config.address_lists.contains_key(name)) else {
        return Err(Violation::missing_object(path, Kind::AddressList, name));
    };
    config
        .shared_address_list(name)
        .map_err(|error| Violation::new(path, format!("{name}: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    const THREE: &str = "192.0.2.1 192.0.2.3 192.0.2.5";
    const ONE: &str = "192.0.2.1";

    fn set(networks: &str) -> AddressSet {
        let networks = networks.split_whitespace();
        networks.map(|text| text.parse::<Cidr>().unwrap()).collect()
    }

    /// Returns a field with one list, which has the networks `listed`.
    fn field(name: &str, listed: &str, networks: &str) -> Addresses {
        Addresses {
            networks: set(networks),
            lists: BTreeMap::from([(Name::new(name).unwrap(), Arc::new(set(listed)))]),
            is_incomplete: false,
        }
    }

    /// A second comparison would notice that the test has exchanged the content of the list.
    #[test]
    fn a_pair_of_lists_is_compared_only_once() {
        let old = field("a", THREE, "");
        for compare in [AddressComparer::keeps, AddressComparer::covers] {
            for name in ["a", "b"] {
                let cut = field(name, ONE, "");
                assert!(!compare(&AddressComparer::default(), &cut, &old));

                let comparer = AddressComparer::default();
                assert!(compare(&comparer, &field(name, THREE, ""), &old));
                assert!(compare(&comparer, &cut, &old));
            }
        }
    }

    #[test]
    fn a_result_is_not_reused_for_a_field_with_other_items() {
        let comparer = AddressComparer::default();
        let old = field("a", THREE, "");
        assert!(comparer.keeps(&field("a", ONE, "192.0.2.0/24"), &old));
        assert!(!comparer.keeps(&field("a", ONE, ""), &old));
        assert!(comparer.keeps(&field("b", THREE, ""), &old));
        assert!(!comparer.keeps(&field("b", THREE, ""), &field("c", "::1", "")));
    }
}
