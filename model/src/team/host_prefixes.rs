//! Finds the team that a request belongs to. A *host prefix* is an entry in a team's `owns`.

use std::{
    fmt,
    sync::{Arc, OnceLock},
};

use ahash::HashMap;

use super::Team;
use crate::{Name, Objects, Owner, requirement::HostPrefix};

/// The path of HTTP-01 challenges (RFC 8555, section 8.3).
const ACME_CHALLENGES: &str = "/.well-known/acme-challenge/";

/// The host prefixes of all teams. The time of a look-up does not depend on their number.
#[derive(Debug, Clone, Default)]
pub struct HostPrefixes {
    /// The host prefixes of exact host names.
    hosts: HashMap<Box<str>, Prefixes>,
    /// The host prefixes of wildcards, by their suffix: `.example` for `*.example`.
    wildcards: HashMap<Box<str>, Prefixes>,
    /// The length of the longest prefix of any host, in bytes.
    prefix_bytes_max: usize,
}

/// The host prefixes of one host pattern.
#[derive(Debug, Clone, Default)]
struct Prefixes {
    /// The team of each prefix. The prefix of the whole host is empty.
    teams: HashMap<Box<str>, Name>,
    /// The length of the longest prefix in bytes. The rest of a path is never read.
    bytes_max: usize,
}

/// The [`HostPrefixes`] of a config. They are indexed at the first use, not once for each loaded
/// team.
#[derive(Clone, Default)]
pub(crate) struct LazyHostPrefixes(pub(crate) Arc<OnceLock<Arc<HostPrefixes>>>);

/// The index follows from the teams, so it makes no difference between configs.
impl PartialEq for LazyHostPrefixes {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl fmt::Debug for LazyHostPrefixes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("LazyHostPrefixes")
    }
}

impl HostPrefixes {
    /// Builds the index.
    pub fn new(teams: &Objects<Team>) -> Self {
        let mut host_prefixes = Self::default();
        for (team, entry) in teams {
            for text in &entry.spec.owns {
                let HostPrefix { host, prefix } = HostPrefix::parse(text);
                let prefixes = match host.strip_prefix('*') {
                    Some(suffix) => host_prefixes.wildcards.entry(suffix.into()).or_default(),
                    None => host_prefixes.hosts.entry(host.into()).or_default(),
                };
                prefixes.teams.insert(prefix.into(), team.clone());
                prefixes.bytes_max = prefixes.bytes_max.max(prefix.len());
                host_prefixes.prefix_bytes_max = host_prefixes.prefix_bytes_max.max(prefix.len());
            }
        }
        host_prefixes
    }

    /// Returns the team with the most specific host prefix, by host and then by path. `host` is in
    /// lower case and has no port, and `path` is normalized.
    ///
    /// A wildcard as `host` stands for the names below it that have no host prefix of their own.
    pub fn team_of(&self, host: &str, path: &str) -> Option<&Name> {
        let team = self.most_specific(host, path)?;
        // The answer to a challenge earns a certificate for all paths of the host.
        if path.starts_with(ACME_CHALLENGES)
            && !self.has_whole_host(Owner::Team(team.as_str()), host)
        {
            return None;
        }
        Some(team)
    }

    fn most_specific(&self, host: &str, path: &str) -> Option<&Name> {
        if let Some(prefixes) = self.hosts.get(host)
            && let Some(team) = prefixes.find_longest(path)
        {
            return Some(team);
        }

        self.wildcards_for(host)
            .find_map(|prefixes| prefixes.find_longest(path))
    }

    /// True if all requests for a host belong to this team, or to no team for other owners.
    pub fn has_whole_host(&self, owner: Owner<'_>, host: &str) -> bool {
        let team = owner.team();
        for prefixes in self
            .hosts
            .get(host)
            .into_iter()
            .chain(self.wildcards_for(host))
        {
            if prefixes
                .teams
                .values()
                .any(|holder| Some(holder.as_str()) != team)
            {
                return false;
            }
            // The host prefix of a whole host leaves no request for less specific patterns.
            if prefixes.teams.contains_key("") {
                return true;
            }
        }
        team.is_none()
    }

    /// Returns the beginning of a path that decides its team: the longest prefix, and one more
    /// byte.
    pub fn deciding_part<'p>(&self, path: &'p str) -> &'p str {
        path.get(..=self.prefix_bytes_max).unwrap_or(path)
    }

    /// Returns the host prefixes of the wildcards that match a host, the most specific first.
    fn wildcards_for(&self, host: &str) -> impl Iterator<Item = &Prefixes> {
        // `*` must match at least one byte.
        let dots = host.match_indices('.').filter(|(offset, _)| *offset > 0);
        dots.filter_map(move |(offset, _)| self.wildcards.get(&host[offset..]))
    }
}

impl Prefixes {
    /// Returns the team with the longest prefix of whole segments.
    fn find_longest(&self, path: &str) -> Option<&Name> {
        let is_end_of_segment =
            |end: &usize| path.as_bytes().get(*end).is_none_or(|byte| *byte == b'/');
        (1..=self.bytes_max.min(path.len()))
            .rev()
            .filter(is_end_of_segment)
            .find_map(|end| self.teams.get(&path[..end]))
            .or_else(|| self.teams.get(""))
    }
}
