//! Translates `TLSRoute` and `TCPRoute` to TCP routes.

use kubernetes::ResourceKind;
use serde_json::{Value, json};

use super::{Manifests, NO_COMMON_HOST, fields::to_json, hosts, name, rules::Translator};
use crate::{field::put, node::Node, rule::Rule};

impl<'m> Manifests<'m> {
    /// Adds a TCP route.
    pub(super) fn tcp(&mut self, kind: &str, route: &'m Node) {
        let Some(spec) = route.get("spec") else {
            return;
        };
        let Some(listeners) = self.listeners(route, spec) else {
            return;
        };
        let Some(hosts) = hosts(spec, &listeners) else {
            return self
                .output
                .skip(&route.position, name(route), NO_COMMON_HOST);
        };

        let backends = spec
            .list("rules")
            .iter()
            .flat_map(|rule| rule.list("backendRefs"));
        let backends: Value = backends
            .map(|backend| to_json("backendRefs", backend))
            .collect();
        let node = spec.list("rules").first().unwrap_or(spec);
        let mut rule = Rule::default();
        let mut translator = Translator {
            output: &mut self.output,
            route,
            node,
            rule: &mut rule,
        };
        let action = kubernetes::rule::action(
            ResourceKind::TlsRoute,
            &json!({"backendRefs": backends}),
            &mut translator,
        )
        .map_err(|error| error.to_string());

        // A TCP route can't be closed.
        let mut object = match rule
            .problems
            .pop()
            .map_or(action, |problem| Err(problem.text))
        {
            Ok(action) => action.to_json(),
            Err(error) => return self.output.skip(&route.position, name(route), &error),
        };
        let names: Vec<String> = listeners
            .iter()
            .filter_map(|listener| listener.text("name").map(crate::text::name))
            .collect();
        let is_on_https = kind == "TLSRoute"
            && listeners
                .iter()
                .all(|listener| listener.number("port") == Some(443));
        if !is_on_https && !names.is_empty() {
            object["listeners"] = json!(names);
            let ports = listeners.iter().filter_map(|listener| {
                let name = crate::text::name(listener.text("name")?);
                let port = listener.number("port")?;
                Some(format!("{name}=0.0.0.0:{port}"))
            });
            let ports = ports.collect::<Vec<_>>().join(",");
            let text = format!("each node needs this listener: gwnode run --tcp {ports}");
            self.output.report_step(&route.position, text);
        }

        if kind == "TCPRoute" && names.is_empty() {
            let listener = crate::text::name(name(route));
            let text =
                format!("each node needs this listener: gwnode run --tcp {listener}=0.0.0.0:PORT");
            self.output.report_step(&route.position, text);
            object["listeners"] = json!([listener]);
        }
        put(&mut object, "hosts", hosts);
        self.output
            .add_tcp_route(name(route), object, &route.position);
    }
}
