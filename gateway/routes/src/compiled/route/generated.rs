//! The routes that a controller has generated from the Kubernetes Gateway API.

use gateway_core::message::matcher::Head;
use model::controller::KubernetesOrigin;

use super::CompiledRoute;

impl CompiledRoute {
    /// Returns the rule in Kubernetes from which the route was generated.
    #[inline]
    pub fn kubernetes(&self) -> Option<&KubernetesOrigin> {
        // The spec is rarely in the CPU cache, so other routes must not read it.
        if self.rare.as_ref()?.is_generated {
            self.spec.kubernetes.as_deref()
        } else {
            None
        }
    }

    /// Returns the registry and the namespace from which the route was generated.
    pub fn namespace(&self) -> Option<(&str, &str)> {
        let (namespace, _) = self.kubernetes()?.name.split_once('/')?;
        Some((self.name.controller()?, namespace))
    }

    /// False if the request belongs to a listener of a Gateway to which the route is not attached.
    #[inline]
    pub fn is_attached(&self, head: &Head<'_>) -> bool {
        self.kubernetes()
            .is_none_or(|origin| origin.is_attached(head.arrival.listener, head.host))
    }
}

#[cfg(test)]
mod tests {
    use gateway_core::message::matcher::Arrival;
    use http::{HeaderMap, Method};
    use model::{Change, Config, Kind, Op, route::Listener};
    use serde_json::{Value, json};

    use super::*;
    use crate::compiled::CompiledConfig;
    use testkit::put;

    fn apply(config: &mut Config, ops: Vec<Op>) -> CompiledConfig {
        config.apply(&Change {
            base: config.revision,
            ops,
        });
        CompiledConfig::empty().install(config).unwrap()
    }

    /// Returns a route that is attached to a listener for all hosts.
    fn generated(created_s: u64) -> Value {
        let listeners = json!([{"listener": "proxy", "attached": true}]);
        let origin = json!({
            "kind": "HTTPRoute",
            "name": "a/b",
            "created_s": created_s,
            "rule": 0,
            "listeners": listeners,
        });
        json!({"respond": {"status": 200}, "kubernetes": origin})
    }

    fn route_for<'p>(
        compiled: &'p CompiledConfig,
        listener: Listener,
        host: &str,
    ) -> Option<&'p CompiledRoute> {
        let headers = HeaderMap::new();
        let arrival = Arrival {
            listener,
            ..Arrival::PLAIN
        };
        let head = Head {
            method: &Method::GET,
            host,
            path: "/",
            query: None,
            headers: &headers,
            arrival,
        };
        compiled.route(&head).map(|matched| &**matched.route)
    }

    #[test]
    fn a_route_from_gwctl_wins_and_then_the_age_in_kubernetes() {
        let mut config = Config::default();
        let mut redirect = generated(9);
        redirect["respond"] = Value::Null;
        redirect["redirect"] = json!({"scheme": "https"});

        let own = json!({"respond": {"status": 200}});
        for (name, spec) in [
            ("k8s.p.a", redirect),
            ("k8s.p.b", generated(5)),
            ("own", own),
        ] {
            let compiled = apply(&mut config, vec![put(Kind::Route, name, &spec)]);
            assert_eq!(
                route_for(&compiled, Listener::Proxy, "h")
                    .unwrap()
                    .name
                    .as_str(),
                name
            );
        }
    }

    #[test]
    fn a_tls_route_yields_to_a_route_and_a_certificate_from_gwctl() {
        let certificate = |name: &str, host: &str| {
            let made = rcgen::generate_simple_self_signed(vec![host.to_owned()]).unwrap();
            let spec = json!({"chain": made.cert.pem(), "key": made.signing_key.serialize_pem()});
            put(Kind::Certificate, name, &spec)
        };
        let route = |name: &str, mut spec: Value, host: &str| {
            spec["hosts"] = json!([host]);
            put(Kind::Route, name, &spec)
        };
        let own = |name: &str, host: &str| route(name, json!({"respond": {"status": 200}}), host);
        let listeners = json!([{"listener": "proxy-tls", "attached": true}]);
        let origin = json!({
            "kind": "TLSRoute",
            "name": "a/b",
            "created_s": 1,
            "rule": 0,
            "listeners": listeners,
        });
        let tls_route = json!({"hosts": ["a.corp.test"], "upstream": "u", "kubernetes": origin});
        let upstream = put(
            Kind::Upstream,
            "u",
            &json!({"targets": [{"address": "127.0.0.1:1"}]}),
        );
        let mut config = Config::default();
        let mut compiled = apply(
            &mut config,
            vec![upstream, put(Kind::TcpRoute, "k8s.p.t", &tls_route)],
        );
        for (step, op, is_passed_through) in [
            ("no certificate", own("own", "a.corp.test"), true),
            ("both", certificate("corp", "*.corp.test"), false),
            (
                "a hidden certificate",
                certificate("k8s.p.c", "a.corp.test"),
                false,
            ),
            (
                "a route from Kubernetes too",
                route("k8s.p.a", generated(1), "a.corp.test"),
                false,
            ),
            ("a less specific route", own("own", "*.corp.test"), true),
        ] {
            config.apply(&Change {
                base: config.revision,
                ops: vec![op],
            });
            compiled = compiled.install(&config).unwrap();
            let found = compiled.tcp.for_tls(
                Some("a.corp.test"),
                &compiled.certificates,
                &compiled.router,
            );
            assert_eq!(found.is_some(), is_passed_through, "{step}");
        }
    }

    #[test]
    fn the_most_specific_listener_owns_a_request() {
        let mut route = generated(1);
        route["kubernetes"]["listeners"] = json!([
            {"listener": "proxy", "attached": true},
            {"listener": "proxy", "hostname": "*.example"},
            {"listener": "proxy", "hostname": "*.a.example", "attached": true},
            {"listener": "proxy", "hostname": "x.a.example"},
            {"listener": "proxy-tls", "hostname": "a.example", "attached": true},
        ]);

        let compiled = apply(
            &mut Config::default(),
            vec![put(Kind::Route, "k8s.p.a", &route)],
        );
        for (listener, host, is_routed) in [
            (Listener::Proxy, "example", true),
            (Listener::Proxy, "a.example", false),
            (Listener::Proxy, "y.a.example", true),
            (Listener::Proxy, "x.a.example", false),
            (Listener::ProxyTls, "a.example", true),
            (Listener::ProxyTls, "example", false),
        ] {
            assert_eq!(
                route_for(&compiled, listener, host).is_some(),
                is_routed,
                "{listener:?} {host}"
            );
        }
    }

    #[test]
    fn a_route_that_does_not_fit_a_new_requirement_is_closed_and_blocks_nothing() {
        let cors = json!({"type": "cors", "origins": ["https://a.example"]});
        let mut route = generated(1);
        route["policies"] = json!(["k8s.p.cors"]);
        let mut config = Config::default();
        let ops = vec![
            put(Kind::Policy, "k8s.p.cors", &cors),
            put(Kind::Route, "k8s.p.a", &route),
        ];
        apply(&mut config, ops);
        let ops = vec![
            put(Kind::Policy, "cors", &cors),
            put(Kind::Requirement, "all", &json!({"policies": ["cors"]})),
        ];
        let change = Change {
            base: config.revision,
            ops: ops.clone(),
        };
        assert_eq!(
            gateway_check::check(&policies_standard::standard(), &config, &change),
            []
        );

        let after = apply(&mut config, ops);
        assert_eq!(
            route_for(&after, Listener::Proxy, "h")
                .unwrap()
                .action
                .describe(),
            "respond with 500"
        );
    }
}
