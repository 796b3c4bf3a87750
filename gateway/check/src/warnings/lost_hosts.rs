//! Finds the hosts of routes that have lost their certificate.

use base::clock::Timestamp;
use gateway_routes::CompiledConfig;
use model::{HostPattern, Name};

/// A host of a route that has lost its certificate.
#[derive(Debug)]
pub struct UncoveredHost<'p> {
    /// The former certificate.
    pub certificate: &'p Name,
    /// A sentence about the host, for a warning.
    pub message: String,
    /// The routes that serve the host.
    pub routes: Vec<Name>,
}

/// Returns the hosts of routes that had a certificate in this process and have none now. Unless
/// `since` is the epoch, a client must have asked for the host since that time.
pub fn lost_hosts(
    compiled: &CompiledConfig,
    since: Timestamp,
) -> impl Iterator<Item = UncoveredHost<'_>> {
    compiled
        .certificates
        .lost(since)
        .filter_map(move |(host, lost)| {
            let routes = routes_without_certificate(compiled, host);
            let route = routes.first()?;
            let former = &lost.certificate;
            let message = format!(
                "host {host} of route {route} has lost certificate {former}, and no other \
                 covers it"
            );
            Some(UncoveredHost {
                certificate: former,
                message,
                routes,
            })
        })
}

/// Returns the routes that serve a lost host, and that no other certificate covers.
fn routes_without_certificate(compiled: &CompiledConfig, lost_host: &str) -> Vec<Name> {
    let is_uncovered = |host: &String| {
        HostPattern::new(host).overlaps(lost_host)
            && compiled.certificates.specificity(host).is_none()
    };

    let mut routes = Vec::new();
    for (name, entry) in &compiled.config.routes {
        let hosts = &entry.spec.hosts;
        if hosts.is_empty() || hosts.iter().any(is_uncovered) {
            routes.push(name.clone());
        }
    }
    routes
}

#[cfg(test)]
mod tests {
    use model::{Change, Config, Kind, Op, document};
    use serde_json::{Value, json};

    use super::*;

    fn put(kind: Kind, spec: &Value) -> Op {
        Op::Put {
            kind,
            name: Name::new("shop").unwrap(),
            doc: document::canonical(spec),
        }
    }

    fn certificate(hosts: &[&str]) -> Op {
        let hosts: Vec<String> = hosts.iter().map(ToString::to_string).collect();
        let made = rcgen::generate_simple_self_signed(hosts).unwrap();
        put(
            Kind::Certificate,
            &json!({"chain": made.cert.pem(), "key": made.signing_key.serialize_pem()}),
        )
    }

    #[test]
    fn a_change_warns_if_the_host_of_a_route_loses_its_certificate() {
        let route = json!({"hosts": ["a.example", "plain.example"], "respond": {"status": 200}});
        let ops = vec![
            put(Kind::Route, &route),
            certificate(&["a.example", "unused.example"]),
        ];
        let mut before = Config::default();
        before.apply(&Change {
            base: before.revision,
            ops,
        });

        let compiled = CompiledConfig::new(policies_standard::standard())
            .install(&before)
            .unwrap();
        let warning =
            "host a.example of route shop has lost certificate shop, and no other covers it";
        for (op, expected) in [
            (certificate(&["b.example"]), vec![warning]),
            (
                Op::Delete {
                    kind: Kind::Certificate,
                    name: Name::new("shop").unwrap(),
                },
                vec![warning],
            ),
            (certificate(&["a.example"]), vec![]),
            (certificate(&["*.example"]), vec![]),
        ] {
            let mut after = before.clone();
            let change = Change {
                base: before.revision,
                ops: vec![op],
            };
            after.apply(&change);
            assert_eq!(crate::warnings(&compiled, &after, &change.ops), expected);
            // The node may have installed the change before it looks for warnings.
            let installed = compiled.install(&after).unwrap();
            assert_eq!(crate::warnings(&installed, &after, &change.ops), expected);
            assert_eq!(
                crate::lost_hosts(&installed, Timestamp::from_secs(1)).count(),
                0,
                "no client has asked"
            );
        }
    }
}
