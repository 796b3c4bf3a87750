//! Fields of policies that take addresses, such as `[10.0.0.0/8, {list: drop}]`.
//!
//! Such a field is a `Vec` of [`AddressItem`]. A type passes it to [`references`] in
//! [`PolicyType::references`](crate::PolicyType::references), and compiles it to [`Addresses`].

use std::{borrow::Cow, collections::BTreeMap, fmt, iter, net::IpAddr, sync::Arc};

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
                AddressItem::Network(text) => match parse_network(text, config) {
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

    /// True if the field is known to have all addresses of `other`.
    pub fn covers(&self, other: &Self) -> bool {
        !other.is_incomplete && other.sets().all(|set| self.covers_set(set))
    }

    /// Like [`covers`](Self::covers), but a list of `old` may be refreshed: the same name is
    /// enough, unless the list [is halved](AddressSet::is_halved_in).
    pub fn keeps(&self, old: &Self) -> bool {
        let keeps_list = |(name, list): (&Name, &Arc<AddressSet>)| {
            let refreshed = self.lists.get(name);
            refreshed.is_some_and(|new| Arc::ptr_eq(list, new) || !list.is_halved_in(new))
                || self.covers_set(list)
        };
        !old.is_incomplete && self.covers_set(&old.networks) && old.lists.iter().all(keeps_list)
    }

    fn sets(&self) -> impl Iterator<Item = &AddressSet> {
        iter::once(&self.networks).chain(self.lists.values().map(|list| &**list))
    }

    fn covers_set(&self, other: &AddressSet) -> bool {
        if self.sets().any(|set| std::ptr::eq(set, other)) {
            return true;
        }
        let mut rest = other.without(&self.networks);
        for list in self.lists.values() {
            rest = rest.without(list);
        }
        rest.is_empty()
    }
}

fn parse_network(text: &str, config: Option<&Config>) -> Result<Cidr, String> {
    text.parse::<Cidr>().map_err(|error| {
        if config.is_some_and(|config| config.address_lists.contains_key(text)) {
            format!("{text} is an address list: write {{list: {text}}}")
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
