//! Aliases of consumers and groups, such as their ids at an identity provider.

use std::sync::Arc;

use imbl::OrdMap;

use crate::{Config, Consumer, Entry, Name, Objects, Owner, owner::team_prefix};

/// The names of objects by their aliases, or of certificates by their hosts.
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

    /// Returns the stored copy of an alias.
    pub(super) fn find(&self, alias: &str) -> Option<&str> {
        let (stored, _) = self.0.get_key_value::<str>(alias)?;
        Some(&**stored)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(|alias| &**alias)
    }
}

impl Config {
    /// Returns the consumer of this owner with this name or alias.
    pub fn consumer(&self, owner: Owner<'_>, name_or_alias: &str) -> Option<(&Name, &Consumer)> {
        let (name, entry) = self.find_aliased(
            &self.consumers,
            &self.consumer_aliases,
            owner,
            name_or_alias,
        )?;
        Some((name, &entry.spec))
    }

    /// For the name and the aliases of a consumer, returns each one that is in use in this config,
    /// with the name of the consumer that has it here. Only consumers of the same owner count.
    pub fn holders_of_names<'a>(
        &'a self,
        name: &'a Name,
        consumer: &'a Consumer,
    ) -> impl Iterator<Item = (&'a str, &'a Name)> {
        let owner = self.owner(name.as_str());
        let aliases = consumer.aliases.iter().map(String::as_str);
        aliases.chain([name.as_str()]).filter_map(move |text| {
            let (holder, _) = self.consumer(owner, text)?;
            Some((text, holder))
        })
    }

    /// Like [`Self::consumer`], but returns the name of a group.
    pub fn group(&self, owner: Owner<'_>, name_or_alias: &str) -> Option<&Name> {
        self.find_aliased(&self.groups, &self.group_aliases, owner, name_or_alias)
            .map(|(name, _)| name)
    }

    /// True if the name belongs to this existing team. For any other owner, true if it belongs to
    /// no team. This is faster than [`Self::owner`].
    #[inline]
    pub fn belongs_to(&self, owner: Owner<'_>, name: &str) -> bool {
        match owner.team() {
            Some(team) => team_prefix(name) == Some(team),
            None => self.teams.is_empty() || self.owner(name).team().is_none(),
        }
    }

    /// Finds an object by its name or alias. The time is logarithmic, and nothing is allocated.
    fn find_aliased<'c, T: 'static>(
        &self,
        objects: &'c Objects<T>,
        aliases: &Aliases,
        owner: Owner<'_>,
        name_or_alias: &str,
    ) -> Option<(&'c Name, &'c Entry<T>)> {
        let find = |text: &str| {
            objects
                .get_key_value(text)
                .filter(|(name, _)| self.belongs_to(owner, name.as_str()))
        };
        find(name_or_alias).or_else(|| find(aliases.holders(name_or_alias).first()?.as_str()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Kind, Revision, config::StoredObject};

    fn put(config: &mut Config, kind: Kind, name: &str, doc: &str) {
        let stored = StoredObject::new(kind, Revision(1), Revision(1), doc.as_bytes().into());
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

        let consumer = |config: &Config, text: &str| {
            config
                .consumer(Owner::Platform, text)
                .map(|(name, _)| name.to_string())
        };
        assert_eq!(consumer(&config, "acme").as_deref(), Some("acme"));
        assert_eq!(consumer(&config, "7F9C 2a").as_deref(), Some("acme"));
        assert_eq!(consumer(&config, "7f9c 2a"), None, "aliases are exact");
        assert_eq!(
            config
                .group(Owner::Platform, "Shop Admins")
                .map(Name::as_str),
            Some("ops")
        );
        assert_eq!(
            config.group(Owner::Platform, "x"),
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
    fn a_name_of_a_team_does_not_hide_an_alias_of_the_platform() {
        let mut config = Config::default();
        put(&mut config, Kind::Team, "pay", "{}");
        put(&mut config, Kind::Group, "pay.a", "{}");
        put(&mut config, Kind::Group, "pay.b", "{}");
        put(
            &mut config,
            Kind::Group,
            "ops.eu",
            r#"{"aliases":["pay.a","pay.c"]}"#,
        );

        for (owner, text, expected) in [
            (Owner::Platform, "ops.eu", Some("ops.eu")),
            (Owner::Platform, "pay.a", Some("ops.eu")),
            (Owner::Platform, "pay.b", None),
            (Owner::Team("pay"), "pay.a", Some("pay.a")),
            (Owner::Team("pay"), "pay.c", None),
            (Owner::Team("pay"), "ops.eu", None),
            (Owner::Team("web"), "pay.a", None),
        ] {
            let found = config.group(owner, text).map(Name::as_str);
            assert_eq!(found, expected, "{text} for {owner}");
        }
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
        assert_eq!(
            build(["y", "x"])
                .group(Owner::Platform, "a")
                .map(Name::as_str),
            Some("x")
        );
    }
}
