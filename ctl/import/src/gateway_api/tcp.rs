//! Translates `TLSRoute` and `TCPRoute` to TCP routes.

use serde_json::{Value, json};

use super::{Manifests, hosts, name};
use crate::{field::put, node::Node};

impl<'m> Manifests<'m> {
    /// Adds a TCP route.
    pub(super) fn tcp(&mut self, kind: &str, route: &'m Node) {
        let Some(spec) = route.get("spec") else { return };
        let Some(listeners) = self.listeners(route, spec) else { return };
        let backends = spec.list("rules").iter().flat_map(|rule| rule.list("backendRefs"));
        let upstreams: Vec<Value> = backends
            .map(|backend| {
                json!({"upstream": self.backend(route, backend, None), "weight": backend.number("weight").unwrap_or(1)})
            })
            .collect();
        let mut object = match &upstreams[..] {
            [only] => json!({"upstream": only["upstream"]}),
            _ => json!({"upstreams": upstreams}),
        };
        let names: Vec<String> =
            listeners.iter().filter_map(|listener| listener.text("name").map(crate::text::name)).collect();
        let is_on_https =
            kind == "TLSRoute" && listeners.iter().all(|listener| listener.number("port") == Some(443));
        if !is_on_https && !names.is_empty() {
            object["listeners"] = json!(names);
            let ports = listeners.iter().filter_map(|listener| {
                let (name, port) = (crate::text::name(listener.text("name")?), listener.number("port")?);
                Some(format!("{name}=0.0.0.0:{port}"))
            });
            let ports = ports.collect::<Vec<_>>().join(",");
            let text = format!("each node needs this listener: gwnode run --tcp {ports}");
            self.output.report_step(&route.position, text);
        }
        if kind == "TCPRoute" && names.is_empty() {
            let listener = crate::text::name(name(route));
            let text = format!("each node needs this listener: gwnode run --tcp {listener}=0.0.0.0:PORT");
            self.output.report_step(&route.position, text);
            object["listeners"] = json!([listener]);
        }
        put(&mut object, "hosts", hosts(spec, &listeners));
        self.output.add_tcp_route(name(route), object, &route.position);
    }
}
