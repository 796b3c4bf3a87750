//! Maintenances: hosts and routes whose requests the gateway answers with 503.
//!
//! A maintenance only has the name of its route, so it outlasts that route. Each owner has its own
//! maintenances. A request is refused if any of them covers it, so a team's exception does not open
//! what the platform has closed.

use std::{collections::BTreeMap, fmt, net::IpAddr, sync::Arc, time::Duration};

use base::{address_set::AddressSet, clock::Timestamp};
use imbl::OrdMap;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Cause, Network, SwitchLimit};
use crate::{HostPattern, Name, Route, owner::team_prefix};

/// The maximum number of maintenances of one owner.
pub const MAINTENANCES_MAX: usize = 256;
/// The maximum number of networks that a maintenance exempts.
pub const EXCEPTIONS_MAX: usize = 256;
/// The maximum size of a page, in bytes.
pub const PAGE_BYTES_MAX: usize = 256 << 10;
/// The maximum size of all pages of one owner, in bytes.
pub const PAGES_BYTES_MAX: usize = 4 << 20;
/// The `Retry-After` of a maintenance that names none.
pub const RETRY_AFTER_DEFAULT: Duration = Duration::from_secs(60);

/// The key of the platform in [`Maintenances`]. No team has this name.
const PLATFORM: &str = "";

/// The host or the route of a maintenance.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MaintenanceSubject {
    /// A [`HostPattern`] in lower case, without a port or a final dot.
    Host(String),
    /// The name of an HTTP route, which need not exist any more.
    Route(Name),
}

impl MaintenanceSubject {
    /// Returns `host` or `route`, which is also the name of the option of `gwctl`.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Host(_) => "host",
            Self::Route(_) => "route",
        }
    }

    /// Returns the host pattern or the name of the route.
    pub fn name(&self) -> &str {
        match self {
            Self::Host(host) => host,
            Self::Route(route) => route.as_str(),
        }
    }
}

/// Prints `host api.example` or `route orders`.
impl fmt::Display for MaintenanceSubject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.kind(), self.name())
    }
}

/// The requests that a maintenance covers. This also identifies the maintenance.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct MaintenanceScope {
    /// The team that has started it, or `None` for the platform. The maintenance of a team covers
    /// only routes of that team.
    pub team: Option<Name>,
    /// The host or the route.
    pub subject: MaintenanceSubject,
}

impl MaintenanceScope {
    /// True if the scope covers a request for `host` that `route` takes. `route` is `None` if no
    /// route takes the request.
    pub fn covers(&self, route: Option<&str>, host: &str) -> bool {
        self.has_owner_of(route)
            && match &self.subject {
                MaintenanceSubject::Host(pattern) => HostPattern::new(pattern).contains(host),
                MaintenanceSubject::Route(name) => route == Some(name.as_str()),
            }
    }

    /// True if the scope can cover some requests of this route.
    pub fn concerns(&self, name: &Name, route: &Route) -> bool {
        self.has_owner_of(Some(name.as_str()))
            && match &self.subject {
                MaintenanceSubject::Host(pattern) => {
                    let pattern = HostPattern::new(pattern);
                    route.hosts.is_empty() || route.hosts.iter().any(|host| pattern.overlaps(host))
                }
                MaintenanceSubject::Route(own) => own == name,
            }
    }

    fn has_owner_of(&self, route: Option<&str>) -> bool {
        let team = self.team.as_ref();
        team.is_none_or(|team| route.and_then(team_prefix) == Some(team.as_str()))
    }

    fn owner_key(&self) -> &str {
        self.team.as_ref().map_or(PLATFORM, Name::as_str)
    }

    /// Returns a value that is higher for the maintenance whose response a request gets.
    fn precedence(&self) -> (bool, bool, usize) {
        let (is_route, specificity) = match &self.subject {
            MaintenanceSubject::Host(pattern) => (false, HostPattern::new(pattern).specificity()),
            MaintenanceSubject::Route(_) => (true, 0),
        };
        (self.team.is_none(), is_route, specificity)
    }
}

/// The exceptions and the response of a maintenance.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MaintenanceTerms {
    /// The clients that are served as usual.
    #[serde(serialize_with = "write_networks", deserialize_with = "read_networks")]
    pub except: AddressSet,
    /// The HTML page for browsers, or `None` for the built-in one.
    pub page: Option<Arc<str>>,
    /// The value of `Retry-After`, in whole seconds.
    pub retry_after: Duration,
}

impl Default for MaintenanceTerms {
    fn default() -> Self {
        Self {
            except: AddressSet::default(),
            page: None,
            retry_after: RETRY_AFTER_DEFAULT,
        }
    }
}

impl MaintenanceTerms {
    /// Returns the size of the page in bytes, or 0 if there is none.
    pub fn page_bytes(&self) -> usize {
        self.page.as_deref().map_or(0, str::len)
    }
}

fn write_networks<S: Serializer>(set: &AddressSet, to: S) -> Result<S::Ok, S::Error> {
    to.collect_seq(set.networks().map(Network::from))
}

fn read_networks<'de, D: Deserializer<'de>>(from: D) -> Result<AddressSet, D::Error> {
    let networks = Vec::<Network>::deserialize(from)?;
    Ok(networks.into_iter().map(Network::cidr).collect())
}

/// A running maintenance.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Maintenance {
    /// The requests that it covers.
    pub scope: MaintenanceScope,
    /// Its exceptions and its response.
    pub terms: MaintenanceTerms,
    /// The author of its current terms, and the reason.
    pub cause: Cause,
    /// When it began.
    pub since: Timestamp,
}

/// The maintenances of one owner. There is at least one.
type OwnerMaintenances = BTreeMap<MaintenanceSubject, Arc<Maintenance>>;

/// The running maintenances, by the name of their team.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Maintenances(OrdMap<String, Arc<OwnerMaintenances>>);

impl Maintenances {
    /// True if no maintenance is running.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns all maintenances. The platform's come first.
    pub fn iter(&self) -> impl Iterator<Item = &Maintenance> {
        let stored = self.0.values().flat_map(|owned| owned.values());
        stored.map(|maintenance| &**maintenance)
    }

    /// Returns the maintenance with exactly this scope.
    pub fn get(&self, scope: &MaintenanceScope) -> Option<&Maintenance> {
        let maintenance = self.0.get(scope.owner_key())?.get(&scope.subject)?;
        Some(&**maintenance)
    }

    /// Returns the maintenance that refuses a request of `client` for `host`, which has no port and
    /// no final dot. `route` is `None` if no route takes the request. `client` is `None` if the
    /// address is unknown, so that no exception applies. This allocates nothing.
    ///
    /// Of several, the platform's comes before a team's. Then a route comes before the most
    /// specific host.
    pub fn find(
        &self,
        route: Option<&str>,
        host: &str,
        client: Option<IpAddr>,
    ) -> Option<&Maintenance> {
        let owners = [Some(PLATFORM), route.and_then(team_prefix)];
        owners
            .into_iter()
            .flatten()
            .flat_map(|owner| self.of_owner(owner))
            .filter(|maintenance| {
                maintenance.scope.covers(route, host)
                    && client.is_none_or(|client| !maintenance.terms.except.contains(client))
            })
            .max_by_key(|maintenance| maintenance.scope.precedence())
    }

    fn of_owner<'m>(&'m self, key: &str) -> impl Iterator<Item = &'m Maintenance> + use<'m> {
        let stored = self.0.get(key).into_iter().flat_map(|owned| owned.values());
        stored.map(|maintenance| &**maintenance)
    }

    /// Inserts a maintenance without a look at the limits, as one from storage.
    pub fn insert(&mut self, maintenance: Maintenance) {
        let key = maintenance.scope.owner_key().to_owned();
        let subject = maintenance.scope.subject.clone();
        let owned = self.0.entry(key).or_default();
        Arc::make_mut(owned).insert(subject, Arc::new(maintenance));
    }

    /// Inserts or replaces a maintenance within the limits of its owner.
    pub(super) fn start(&mut self, maintenance: Maintenance) -> Result<(), SwitchLimit> {
        let mut count = 1;
        let mut bytes = maintenance.terms.page_bytes();
        for other in self.of_owner(maintenance.scope.owner_key()) {
            if other.scope != maintenance.scope {
                count += 1;
                bytes += other.terms.page_bytes();
            }
        }
        if count > MAINTENANCES_MAX {
            return Err(SwitchLimit::Maintenances);
        }
        if bytes > PAGES_BYTES_MAX {
            return Err(SwitchLimit::Pages);
        }

        self.insert(maintenance);
        Ok(())
    }

    pub(super) fn remove(&mut self, scope: &MaintenanceScope) {
        let Some(owned) = self.0.get_mut(scope.owner_key()) else {
            return;
        };
        Arc::make_mut(owned).remove(&scope.subject);
        if owned.is_empty() {
            self.0.remove(scope.owner_key());
        }
    }

    /// Stops the maintenances of the teams for which `exists` is false.
    pub fn retain_teams(&mut self, exists: impl Fn(&str) -> bool) {
        let is_gone = |key: &&String| key.as_str() != PLATFORM && !exists(key.as_str());
        let gone: Vec<String> = self.0.keys().filter(is_gone).cloned().collect();
        for team in gone {
            self.0.remove(&team);
        }
    }

    /// Returns the maintenances that `other` lacks, or has with other contents. The cost is small
    /// for the owners whose maintenances have not changed.
    pub fn difference<'m>(&'m self, other: &'m Self) -> impl Iterator<Item = &'m Maintenance> {
        let owners = self.0.iter();
        let changed = owners.filter(move |(key, owned)| other.0.get(key.as_str()) != Some(*owned));
        changed
            .flat_map(|(_, owned)| owned.values())
            .map(|maintenance| &**maintenance)
            .filter(move |maintenance| other.get(&maintenance.scope) != Some(*maintenance))
    }
}
