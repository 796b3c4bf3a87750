//! Aliases of consumers and groups, such as their ids at an identity provider.

use std::sync::Arc;

use imbl::OrdMap;

use crate::{Config, Consumer, Entry, Name, Objects};

/// The names of objects by their aliases.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Aliases(OrdMap<Arc<str>, Vec<Name>>);

impl Aliases {
    pub(crate) fn insert(&mut self, name: &Name, aliases: &[String]) {
        for alias in aliases {
            let holders = self.0.entry(alias.as_str().into()).or_default();
            if let Err(index) = holders.binary_search(name) {
                holders.insert(index, name.clone());
            }
        }
    }

    pub(crate) fn remove(&mut self, name: &Name, aliases: &[String]) {
        for alias in aliases {
            let Some(holders) = self.0.get_mut(alias.as_str()) else {
                continue;
            };
            holders.retain(|holder| holder != name);
            if holders.is_empty() {
                self.0.remove(alias.as_str());
            }
        }
    }

    /// Returns the names of the objects with this alias. In a valid config, there is at most one.
    pub(crate) fn holders(&self, alias: &str) -> &[Name] {
        self.0.get(alias).map_or(&[], Vec::as_slice)
    }
}

/// Finds an object by its name, or by an alias. The time is logarithmic, and nothing is allocated.
fn find<'c, T: 'static>(
    objects: &'c Objects<T>,
    aliases: &Aliases,
    name_or_alias: &str,
) -> Option<(&'c Name, &'c Entry<T>)> {
    let by_name = objects.get_key_value(name_or_alias);
    by_name.or_else(|| objects.get_key_value(aliases.holders(name_or_alias).first()?))
}

impl Config {
    /// Returns the consumer with this name or alias.
    pub fn consumer(&self, name_or_alias: &str) -> Option<(&Name, &Consumer)> {
        let (name, entry) = find(&self.consumers, &self.consumer_aliases, name_or_alias)?;
        Some((name, &entry.spec))
    }

    /// Returns the name of the group with this name or alias.
    pub fn group(&self, name_or_alias: &str) -> Option<&Name> {
        find(&self.groups, &self.group_aliases, name_or_alias).map(|(name, _)| name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Kind, Revision, config::StoredObject};

    fn put(config: &mut Config, kind: Kind, name: &str, doc: &str) {
        let stored = StoredObject {
            created: Revision(1),
            changed: Revision(1),
            doc: doc.as_bytes().into(),
        };
        config.insert(kind, Name::new(name).unwrap(), stored);
    }

    #[test]
    fn consumers_and_groups_are_found_by_name_and_alias() {
        let mut config = Config::default();
        put(
            &mut config,
            Kind::Consumer,
            "acme",
            r#"{"aliases":["7F9C 2a","x"],"disabled":true}"#,
        );
        put(
            &mut config,
            Kind::Group,
            "ops",
            r#"{"aliases":["Shop Admins"]}"#,
        );

        let consumer =
            |config: &Config, text: &str| config.consumer(text).map(|(name, _)| name.to_string());
        assert_eq!(consumer(&config, "acme").as_deref(), Some("acme"));
        assert_eq!(consumer(&config, "7F9C 2a").as_deref(), Some("acme"));
        assert_eq!(consumer(&config, "7f9c 2a"), None, "aliases are exact");
        assert_eq!(config.group("Shop Admins").map(Name::as_str), Some("ops"));
        assert_eq!(
            config.group("x"),
            None,
            "a consumer has this alias, not a group"
        );

        put(&mut config, Kind::Consumer, "acme", r#"{"aliases":["x"]}"#);
        assert_eq!(
            (
                consumer(&config, "7F9C 2a"),
                consumer(&config, "x").as_deref()
            ),
            (None, Some("acme"))
        );
        config.remove(Kind::Consumer, &Name::new("acme").unwrap());
        assert_eq!(config.consumer_aliases, Aliases::default());
    }

    #[test]
    fn the_order_of_changes_makes_no_difference() {
        let build = |names: [&str; 2]| {
            let mut config = Config::default();
            for name in names {
                put(&mut config, Kind::Group, name, r#"{"aliases":["a"]}"#);
            }
            config
        };
        assert_eq!(build(["x", "y"]), build(["y", "x"]));
        assert_eq!(build(["y", "x"]).group("a").map(Name::as_str), Some("x"));
    }
}
