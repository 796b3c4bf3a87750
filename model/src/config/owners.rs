//! Finds the owners of the objects in a config.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use crate::{
    Config, Entry, Kind, Name, Objects, Owner, Visibility,
    controller::KubernetesOrigin,
    owner::{CONTROLLER_PREFIX, controller_of, team_prefix},
    team::HostPrefixes,
};

impl<T: 'static> Objects<T> {
    /// Returns the objects that can belong to these teams: those with the prefix of such a team,
    /// and those of controllers.
    pub fn possibly_of_teams<'n>(
        &self,
        teams: impl IntoIterator<Item = &'n Name>,
    ) -> BTreeMap<&Name, &Entry<T>> {
        let mut objects = BTreeMap::from_iter(self.with_prefix(CONTROLLER_PREFIX));
        for team in teams {
            objects.extend(self.with_prefix(&format!("{team}.")));
        }
        objects
    }
}

impl Config {
    /// Returns the owner of an object with this name, which need not exist. An API key has the
    /// owner of its consumer instead.
    pub fn owner<'n>(&self, name: &'n str) -> Owner<'n> {
        if let Some(registry) = controller_of(name) {
            return Owner::Controller(registry);
        }
        match team_prefix(name) {
            Some(team) if self.teams.contains_key(team) => Owner::Team(team),
            _ => Owner::Platform,
        }
    }

    /// Returns the name under which a policy keeps the counts of its limits. It includes the start
    /// of the policy's team, so that a team continues no count of an earlier owner of its prefix.
    pub fn counts_name(&self, policy: &str) -> String {
        match self.team_start_s(policy) {
            Some(start_s) => format!("{policy}@{start_s}"),
            None => policy.to_owned(),
        }
    }

    /// Returns the start of the team that owns an object with this name. A team that was created
    /// below feature level 4 has none.
    #[inline]
    pub fn team_start_s(&self, name: &str) -> Option<u64> {
        if self.team_starts_s.is_empty() {
            return None;
        }
        let team = self.owner(name).team()?;
        self.team_starts_s.get(team).copied()
    }

    /// Like [`Self::owner`], but also for API keys. An unknown key belongs to the platform.
    pub fn owner_of<'c>(&'c self, kind: Kind, name: &'c Name) -> Owner<'c> {
        if kind != Kind::Key {
            return self.owner(name.as_str());
        }
        self.keys
            .get(name.as_str())
            .map_or(Owner::Platform, |key| self.owner(key.consumer.as_str()))
    }

    /// Returns the team whose requests a route or TCP route gets: its owner, or the team that has
    /// its namespace in Kubernetes.
    pub fn team_of_route(&self, name: &Name, origin: Option<&KubernetesOrigin>) -> Option<&Name> {
        let (team, _) = match self.owner(name.as_str()) {
            Owner::Platform => return None,
            Owner::Team(team) => self.teams.get_key_value(team)?,
            Owner::Controller(registry) => {
                let (namespace, _) = origin?.name.split_once('/')?;
                let mut teams = self.teams.iter();
                teams.find(|(_, entry)| entry.spec.has_namespace(registry, namespace))?
            }
        };
        Some(team)
    }

    /// Returns the host prefixes of all teams.
    pub fn host_prefixes(&self) -> &Arc<HostPrefixes> {
        self.host_prefixes
            .0
            .get_or_init(|| Arc::new(HostPrefixes::new(&self.teams)))
    }

    /// Returns the routes of these teams and of their namespaces.
    pub fn routes_of_teams(&self, teams: &BTreeSet<&Name>) -> Vec<&Name> {
        let mut routes = Vec::new();
        if teams.is_empty() {
            return routes;
        }

        for (name, entry) in self.routes.possibly_of_teams(teams.iter().copied()) {
            let team = self.team_of_route(name, entry.spec.kubernetes.as_deref());
            if team.is_some_and(|team| teams.contains(team)) {
                routes.push(name);
            }
        }
        routes
    }

    /// True if a caller with this visibility may read the object. A team also sees its own
    /// definition.
    pub fn is_visible(&self, visibility: &Visibility, kind: Kind, name: &Name) -> bool {
        match visibility.team() {
            None => true,
            Some(team) if kind == Kind::Team => team == name,
            Some(_) => self.owner_of(kind, name) == visibility.owner(),
        }
    }

    /// True if a path such as `routes.pay.cards.hosts` certainly leads into a visible object.
    pub fn is_visible_path(&self, visibility: &Visibility, path: &str) -> bool {
        let Some(team) = visibility.team() else {
            return true;
        };
        let (plural, rest) = path.split_once('.').unwrap_or_default();
        let Some(kind) = Kind::ALL.into_iter().find(|kind| kind.plural() == plural) else {
            return false;
        };
        let Some(namesake) = self.get(kind, team) else {
            return visibility.includes(rest);
        };

        // `routes.pay.hosts` can also be a field of the platform's route `pay`.
        let field = rest.split(['.', '[']).nth(1).unwrap_or_default();
        let fields: serde_json::Value = serde_json::from_slice(&namesake.doc).unwrap_or_default();
        if fields.get(field).is_some() {
            return false;
        }
        std::iter::successors(Some(rest), |name| Some(name.rsplit_once('.')?.0))
            .filter_map(|name| Name::new(name).ok())
            .any(|name| visibility.includes(name.as_str()) && self.get(kind, &name).is_some())
    }

    /// Returns the sorted names of the objects of this kind that are visible.
    pub fn visible_names<'c>(
        &'c self,
        visibility: &'c Visibility,
        kind: Kind,
    ) -> Box<dyn Iterator<Item = Name> + 'c> {
        match visibility.team() {
            Some(team) if !matches!(kind, Kind::Key | Kind::Team) => {
                Box::new(self.names_with_prefix(kind, team))
            }
            _ => {
                let names = self.names_after(kind, "");
                Box::new(names.filter(move |name| self.is_visible(visibility, kind, name)))
            }
        }
    }

    /// Returns the sorted names that begin with `TEAM.`, whether or not that team exists.
    pub(crate) fn names_with_prefix<'c>(
        &'c self,
        kind: Kind,
        team: &'c Name,
    ) -> impl Iterator<Item = Name> + 'c {
        self.names_after(kind, &format!("{team}."))
            .take_while(|name| team_prefix(name.as_str()) == Some(team.as_str()))
    }

    /// Returns the objects of the platform that the objects of this owner may name.
    pub fn uses(&self, owner: Owner<'_>, kind: Kind) -> &[Name] {
        match owner {
            Owner::Team(team) if let Some(team) = self.teams.get(team) => team.spec.uses.get(kind),
            Owner::Controller(registry)
                if let Some(registry) = self.registries.get(registry)
                    && let Some(api) = &registry.spec.gateway_api =>
            {
                api.uses.get(kind)
            }
            _ => &[],
        }
    }
}
