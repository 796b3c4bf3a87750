//! Finds the routes that depend on upstreams and policies.

use gateway_proxy::Catalog;
use model::{Config, Dependencies, Kind, Name, Route};

/// The objects that each route of a config uses.
pub(super) struct Dependents<'c> {
    config: &'c Config,
    /// One list for each route, in the order of `config.routes`.
    objects: Vec<Vec<(Kind, Name)>>,
}

impl<'c> Dependents<'c> {
    /// Parses the policies of all routes, so call this only if something is broken.
    pub(super) fn new(catalog: &Catalog, config: &'c Config) -> Self {
        let mut dependencies = Dependencies::new(config, catalog);
        let objects = config
            .routes
            .keys()
            .map(|route| dependencies.objects_of(route.as_str()))
            .collect();
        Self { config, objects }
    }

    /// Returns the HTTP routes that need any of these upstreams or policies. Mirrors don't count.
    pub(super) fn routes(&self, upstreams: &[&Name], policies: &[&Name]) -> Vec<Name> {
        let mut routes = Vec::new();
        for ((name, route), objects) in self.config.routes.iter().zip(&self.objects) {
            let idle = self.idle_upstream(name, &route.spec);
            let is_dependent = objects.iter().any(|(kind, used)| match kind {
                Kind::Upstream => {
                    upstreams.contains(&used)
                        && idle != Some(used)
                        && !has_no_weight(&route.spec, used)
                }
                Kind::Policy => policies.contains(&used),
                _ => false,
            });
            if is_dependent {
                routes.push(name.clone());
            }
        }
        routes
    }

    /// Returns the upstream that gets no requests because the route's canary has failed or passed.
    fn idle_upstream<'r>(&self, name: &Name, route: &'r Route) -> Option<&'r Name> {
        let canary = route.canary.as_deref()?;
        match self.config.canaries.percent(name, canary) {
            0 => Some(&canary.upstream),
            100 => route.upstream.as_ref(),
            _ => None,
        }
    }

    /// True if a TCP route uses the upstream.
    pub(super) fn has_tcp_route(&self, upstream: &Name) -> bool {
        self.config
            .tcp_routes
            .values()
            .flat_map(|route| route.spec.weighted_upstreams())
            .any(|(name, weight)| name == upstream && weight > 0)
    }
}

/// True if the route sends requests to the upstream, directly or in a step.
pub(super) fn calls(route: &Route, upstream: &Name) -> bool {
    !has_no_weight(route, upstream) && route.calls().any(|call| call.upstream == upstream)
}

/// True if the upstream has the weight 0 in the route's traffic split.
fn has_no_weight(route: &Route, upstream: &Name) -> bool {
    route
        .upstreams
        .iter()
        .any(|split| split.upstream.as_ref() == Some(upstream) && split.weight == 0)
}

#[cfg(test)]
mod tests {
    use model::{
        Change, Op, document,
        rollout::{CanaryProgress, Reason},
    };
    use serde_json::json;

    use super::*;

    #[test]
    fn a_route_depends_on_the_upstreams_of_its_policies_but_not_on_mirrors() {
        let objects = [
            (
                Kind::Policy,
                "ask",
                json!({"type": "forward-auth", "upstream": "auth"}),
            ),
            (
                Kind::Requirement,
                "all",
                json!({"policies": ["ask"], "for": ["a.example"]}),
            ),
            (
                Kind::Route,
                "direct",
                json!({"hosts": ["b.example"], "upstream": "auth"}),
            ),
            (
                Kind::Route,
                "guarded",
                json!({"hosts": ["c.example"], "upstream": "app", "policies": ["ask"]}),
            ),
            (
                Kind::Route,
                "mirrored",
                json!({
                    "hosts": ["d.example"],
                    "upstream": "app",
                    "mirror": [{"upstream": "auth"}],
                }),
            ),
            (
                Kind::Route,
                "required",
                json!({"hosts": ["a.example"], "upstream": "app"}),
            ),
        ];
        let ops = objects.map(|(kind, name, spec)| Op::Put {
            kind,
            name: Name::new(name).unwrap(),
            doc: document::canonical(&spec),
        });
        let mut config = Config::default();
        config.apply(&Change {
            base: config.revision,
            ops: ops.into(),
        });

        let routes = Dependents::new(&policies_standard::standard(), &config)
            .routes(&[&Name::new("auth").unwrap()], &[]);
        assert_eq!(
            routes.iter().map(Name::as_str).collect::<Vec<_>>(),
            ["direct", "guarded", "required"]
        );
    }

    #[test]
    fn a_route_depends_on_one_upstream_after_its_canary_has_ended() {
        let [name, stable, canary] = ["shop", "v1", "v2"].map(|name| Name::new(name).unwrap());
        let spec = json!({"hosts": ["a.example"], "upstream": "v1", "canary": {"upstream": "v2"}});
        let put = Op::Put {
            kind: Kind::Route,
            name: name.clone(),
            doc: document::canonical(&spec),
        };
        let mut config = Config::default();
        config.apply(&Change {
            base: config.revision,
            ops: [put].into(),
        });

        let start = CanaryProgress::start(&serde_json::from_value(spec["canary"].clone()).unwrap());
        for (step, failure, expected) in [
            (0, None, [1, 1]),
            (0, Some(Reason::Errors), [1, 0]),
            (3, None, [0, 1]),
        ] {
            config.canaries.insert(
                name.clone(),
                CanaryProgress {
                    step,
                    failure,
                    ..start.clone()
                },
            );
            let dependents = Dependents::new(&policies_standard::standard(), &config);
            assert_eq!(
                [&stable, &canary].map(|one| dependents.routes(&[one], &[]).len()),
                expected
            );
        }
    }
}
