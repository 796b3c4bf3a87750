//! Finds the upstreams that have a target in common, for the checks of a change. No request uses
//! this index.

use std::collections::BTreeSet;

use compact_str::CompactString;
use imbl::OrdSet;
use model::{Config, Name, Upstream, drain::canonical_address, objects::Diff};

use super::CompiledConfig;

/// Pairs of a target and its upstream. The upstream is `None` only in the lower bound of a range.
/// Clones share their data.
#[derive(Clone, Default)]
pub(super) struct TargetIndex(OrdSet<(CompactString, Option<Name>)>);

impl TargetIndex {
    /// Turns the index of `old` into that of `new`.
    pub(super) fn update(&mut self, old: &Config, new: &Config) {
        for diff in old.upstreams.diff(&new.upstreams) {
            match diff {
                Diff::Removed(name, entry) => self.remove(name, &entry.spec),
                Diff::Put(name, replaced, entry) => {
                    if let Some(replaced) = replaced {
                        self.remove(name, &replaced.spec);
                    }
                    self.insert(name, &entry.spec);
                }
            }
        }
    }

    fn insert(&mut self, name: &Name, upstream: &Upstream) {
        for target in list_targets(name, upstream) {
            self.0.insert((target, Some(name.clone())));
        }
    }

    fn remove(&mut self, name: &Name, upstream: &Upstream) {
        for target in list_targets(name, upstream) {
            self.0.remove(&(target, Some(name.clone())));
        }
    }

    fn upstreams_with(&self, target: &CompactString) -> Vec<&Name> {
        let first = (target.clone(), None);
        self.0
            .range::<_, (CompactString, Option<Name>)>(first..)
            .take_while(|(stored, _)| stored.as_str() == target.as_str())
            .filter_map(|(_, upstream)| upstream.as_ref())
            .collect()
    }
}

impl CompiledConfig {
    /// Returns, for each target of these upstreams, the sorted names of all upstreams that have it.
    pub fn upstreams_by_target(&self, upstreams: &BTreeSet<&Name>) -> BTreeSet<Vec<&Name>> {
        let mut targets = BTreeSet::new();
        for &name in upstreams {
            if let Some(entry) = self.config.upstreams.get(name) {
                targets.extend(list_targets(name, &entry.spec));
            }
        }
        targets
            .iter()
            .map(|target| self.targets.upstreams_with(target))
            .collect()
    }
}

/// Returns a text for each target, which is the same in all upstreams that have the target.
fn list_targets(name: &Name, upstream: &Upstream) -> impl Iterator<Item = CompactString> {
    upstream.targets.iter().map(move |target| {
        CompactString::from(match (&target.address, target.service_query()) {
            (Some(address), _) => canonical_address(address),
            (None, Some(query)) => query.to_string(),
            // Hosts register themselves for one upstream.
            (None, None) => format!("registered for {name}"),
        })
    })
}

#[cfg(test)]
mod tests {
    use model::{Kind, Op};
    use serde_json::json;
    use testkit::put;

    use super::*;

    fn upstream(name: &str, addresses: &[&str]) -> Op {
        let targets = addresses.iter().map(|address| json!({"address": address}));
        let spec = json!({"targets": Vec::from_iter(targets)});
        put(Kind::Upstream, name, &spec)
    }

    fn groups_of_a(compiled: &CompiledConfig) -> Vec<String> {
        let name = Name::new("a").unwrap();
        let groups = compiled.upstreams_by_target(&BTreeSet::from([&name]));
        groups
            .iter()
            .map(|group| group.iter().map(|name| name.as_str()).collect())
            .collect()
    }

    #[test]
    fn the_upstreams_of_a_target_follow_edits_and_deletions() {
        let before = Config::default().with_ops(&[
            upstream("a", &["10.0.0.1:80", "[fd00::1]:80"]),
            upstream("b", &["10.0.0.1:80"]),
            upstream("c", &["[fd00:0::1]:80"]),
            upstream("d", &["10.0.0.1:8080"]),
        ]);
        let compiled = CompiledConfig::empty().install(&before).unwrap();
        assert_eq!(groups_of_a(&compiled), ["ab", "ac"]);

        let after = before.with_ops(&[
            Op::Delete {
                kind: Kind::Upstream,
                name: Name::new("b").unwrap(),
            },
            upstream("c", &["10.0.0.3:80"]),
            upstream("d", &["10.0.0.1:80"]),
        ]);
        assert_eq!(groups_of_a(&compiled.with_routes_of(&after)), ["a", "ad"]);
        assert_eq!(groups_of_a(&compiled.install(&after).unwrap()), ["a", "ad"]);
    }
}
