//! Selects the targets and the mappings between which a change can open a bypass.
//!
//! A requirement holds by the host and the path of a request, whichever route takes it. So there is
//! no bypass between two routes that send their paths unchanged, if each host pattern in the
//! requirements contains the hosts of both or of neither. Such routes are in the same *class*.

use std::collections::{BTreeMap, BTreeSet};

use gateway_routes::{CompiledConfig, index::may_alias_pages};
use model::{HostPattern, Kind, Name, Route};

use crate::{protection::losses::Selection, search::upstream_mapping::UpstreamMapping};

/// The host patterns of requirements that contain all hosts of a route.
type Class<'c> = Vec<&'c str>;

/// The targets of a config with requirements.
pub(super) struct Targets<'c> {
    compiled: &'c CompiledConfig,
    /// The host patterns that requirements name.
    named_hosts: BTreeSet<&'c str>,
}

impl<'c> Targets<'c> {
    pub(super) fn new(compiled: &'c CompiledConfig) -> Self {
        let requirements = compiled.config.requirements.values();
        let host_prefixes = requirements.flat_map(|entry| entry.spec.listed_host_prefixes());
        let hosts = host_prefixes.map(|host_prefix| host_prefix.host);
        Self {
            compiled,
            named_hosts: hosts.filter(|host| !host.is_empty()).collect(),
        }
    }

    /// Returns the upstreams of each target to which a selected object leads, unless only HTTP
    /// routes of one class lead there.
    pub(super) fn select(&self, selection: &Selection<'_>) -> BTreeSet<Vec<&'c Name>> {
        let config = &self.compiled.config;
        let mut touched: BTreeSet<&Name> = BTreeSet::new();
        for &(kind, name) in selection {
            match kind {
                Kind::Upstream => touched.extend([name]),
                Kind::Route if let Some(entry) = config.routes.get(name) => {
                    touched.extend(entry.spec.all_upstreams());
                }
                Kind::TcpRoute if let Some(entry) = config.tcp_routes.get(name) => {
                    let upstreams = entry.spec.weighted_upstreams();
                    touched.extend(upstreams.map(|(upstream, _)| upstream));
                }
                _ => {}
            }
        }

        let mut targets = self.compiled.upstreams_by_target(&touched);
        targets.retain(|upstreams| self.may_have_bypass(upstreams));
        targets
    }

    fn may_have_bypass(&self, upstreams: &[&Name]) -> bool {
        let config = &self.compiled.config;
        let users = |user: Kind| {
            let names = upstreams.iter();
            names.flat_map(move |name| config.users_of(user, Kind::Upstream, name))
        };
        let routes = users(Kind::Route).filter_map(|name| config.routes.get(name));
        users(Kind::TcpRoute).next().is_some()
            || self
                .common_class(routes.map(|entry| &*entry.spec))
                .is_none()
    }

    /// Returns the mappings of one target that need probes, by the start of their paths. A bypass
    /// is reported only with a new mapping or a new TCP route, so an old mapping needs none if all
    /// new ones are in its class.
    pub(super) fn by_start<'m, 'p>(
        &self,
        mappings: impl Iterator<Item = &'m UpstreamMapping<'p>> + Clone,
        is_tcp_new: bool,
    ) -> BTreeMap<&'m str, Vec<&'m UpstreamMapping<'p>>> {
        let new = mappings.clone().filter(|mapping| mapping.is_new);
        let common = self.common_class(new.map(|mapping| mapping.spec));
        let needs_all = is_tcp_new || common.is_none();

        let mut by_start = BTreeMap::<_, Vec<_>>::new();
        for mapping in mappings {
            if needs_all || mapping.is_new || self.class(mapping.spec) != common {
                by_start.entry(mapping.start()).or_default().push(mapping);
            }
        }
        by_start
    }

    fn common_class<'r>(&self, mut routes: impl Iterator<Item = &'r Route>) -> Option<Class<'c>> {
        let first = self.class(routes.next()?)?;
        let is_common = routes.all(|route| self.class(route).as_ref() == Some(&first));
        is_common.then_some(first)
    }

    /// Returns `None` if the route is in no class, so that it may even have a bypass in itself.
    fn class(&self, route: &Route) -> Option<Class<'c>> {
        if may_alias_pages(route) {
            return None;
        }
        let any = route.hosts.is_empty().then_some("");
        let hosts = route.hosts.iter().map(String::as_str).chain(any);

        let mut class = Vec::new();
        for &named in &self.named_hosts {
            let pattern = HostPattern::new(named);
            if hosts.clone().all(|host| pattern.contains(host)) {
                class.push(named);
            } else if hosts.clone().any(|host| pattern.overlaps(host)) {
                return None;
            }
        }
        Some(class)
    }
}

#[cfg(test)]
mod tests {
    use model::Config;
    use serde_json::json;
    use testkit::put;

    use super::*;

    #[test]
    fn a_target_is_searched_unless_the_requirements_treat_its_routes_alike() {
        let plain = json!({"hosts": ["b.x"], "upstream": "u"});
        let with = |field: &str, value| {
            let mut spec = plain.clone();
            spec[field] = value;
            spec
        };
        let rewriting = with("request", json!({"path": {"prefix": "/internal"}}));
        let with_suffix = with("match", json!([{"path": {"exact": "/internal.json"}}]));
        let wider = with("hosts", json!(["*.x"]));
        for (required, route, is_searched) in [
            ("/internal", &plain, false),
            ("*.x/internal", &plain, false),
            ("other.y/internal", &plain, false),
            ("a.x/internal", &plain, true),
            ("c.x/internal", &wider, true),
            ("/internal", &rewriting, true),
            ("/internal", &with_suffix, true),
        ] {
            let upstream = json!({"targets": [{"address": "10.0.0.1:80"}]});
            let requirement = json!({"for": [required], "policies": ["keys"]});
            let config = Config::default().with_ops(&[
                put(Kind::Upstream, "u", &upstream),
                put(Kind::Requirement, "internal", &requirement),
                put(
                    Kind::Route,
                    "a",
                    &json!({"hosts": ["a.x"], "upstream": "u"}),
                ),
                put(Kind::Route, "b", route),
            ]);
            let empty = CompiledConfig::new(policies_standard::standard());
            let compiled = empty.with_routes_of(&config);
            for name in config.routes.keys() {
                let selection = Selection::from([(Kind::Route, name)]);
                let found = Targets::new(&compiled).select(&selection);
                assert_eq!(!found.is_empty(), is_searched, "{required} {route}");
            }
        }
    }
}
