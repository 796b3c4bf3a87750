//! Warnings about changes that are accepted: objects that have no effect because of the settings of
//! this node, requests that other teams lose, consumers that stay blocked, and members
//! that were not waited for.

use model::{
    Config, Kind, NodeId, Op, Route, TcpRoute, block, cluster::Cluster, requirement::HostPrefix,
    tcp_route::PROXY_TLS, team::HostPrefixes,
};

use crate::{node::Node, settings::Settings};

/// The maximum number of warnings about one change.
pub(super) const WARNINGS_MAX: usize = 10;

/// Returns the operations of a change that can cause warnings about routes or expressions, or that
/// policies need to compile.
pub(super) fn routing_ops(ops: &[Op]) -> Vec<Op> {
    const KINDS: [Kind; 15] = [
        Kind::Route,
        Kind::TcpRoute,
        Kind::Upstream,
        Kind::Policy,
        Kind::Schema,
        Kind::RuleSet,
        Kind::Site,
        Kind::AddressList,
        Kind::Requirement,
        Kind::Group,
        Kind::Secret,
        Kind::Certificate,
        Kind::Team,
        Kind::Sink,
        Kind::Sso,
    ];

    ops.iter()
        .filter(|op| KINDS.contains(&op.kind()))
        .cloned()
        .collect()
}

/// Returns the warnings about the certificates that these operations change in the config `before`.
pub(super) fn certificates(node: &Node, before: &Config, ops: &[Op]) -> Vec<String> {
    let mut warnings = gateway_check::certificate_warnings(&node.catalog, before, ops);
    warnings.truncate(WARNINGS_MAX);
    warnings
}

/// Rewrites planned operations so that they end no block of a consumer. Returns a warning for each
/// consumer that is blocked against the plan.
pub(super) fn keep_blocks(config: &Config, ops: &mut Vec<Op>) -> Vec<String> {
    let blocked = block::keep(config, ops).into_iter().take(WARNINGS_MAX);
    blocked
        .map(|name| {
            format!(
                "consumer {name} stays blocked. To end the block: gwctl consumer set {name} \
                 --disabled=false"
            )
        })
        .collect()
}

/// Returns a warning for each host prefix of a team that another team gets. `before` is the config
/// without the operations.
pub(super) fn inherited_host_prefixes(before: &Config, ops: &[Op]) -> Vec<String> {
    let team_ops: Vec<Op> = ops
        .iter()
        .filter(|op| op.kind() == Kind::Team)
        .cloned()
        .collect();
    if team_ops.is_empty() {
        return Vec::new();
    }

    let host_prefixes = HostPrefixes::new(&before.with_ops(&team_ops).teams);
    let mut warnings = Vec::new();
    for (team, entry) in &before.teams {
        for HostPrefix { host, prefix } in entry.spec.host_prefixes() {
            if let Some(heir) = host_prefixes.team_of(host, prefix)
                && heir != team
            {
                warnings.push(format!(
                    "the requests for {host}{prefix} pass from team {team} to team {heir}, with \
                     the credentials that clients still send"
                ));
            }
        }
    }
    warnings.truncate(WARNINGS_MAX);
    warnings
}

/// Returns a warning for each stopped member, even if it was stopped to scale the cluster in. It
/// may have restarted without contact to the cluster, and then serves its old config.
pub(super) fn stopped_members(cluster: &Cluster) -> Vec<String> {
    let stopped = cluster
        .nodes
        .keys()
        .filter(|id| cluster.is_stopped(**id))
        .take(WARNINGS_MAX);
    stopped
        .map(|id| cluster.name_of(*id))
        .map(|name| {
            format!(
                "node {name} was shut down, and gets the change when it reaches the cluster again"
            )
        })
        .collect()
}

/// Returns a warning for each member that may lack a revocation: it is `late` or stopped.
pub(super) fn missed_revocation(cluster: &Cluster, late: &[NodeId]) -> Vec<String> {
    let mut warnings = stopped_members(cluster);
    for id in late.iter().filter(|id| !cluster.is_stopped(**id)) {
        let name = cluster.name_of(*id);
        warnings.push(format!(
            "node {name} has not confirmed the revocation, and may grant access until it catches up"
        ));
    }
    warnings.truncate(WARNINGS_MAX);
    warnings
}

/// Returns a warning for each listener that these operations need and this node lacks.
pub(super) fn missing_listeners(settings: &Settings, ops: &[Op]) -> Vec<String> {
    let mut warnings: Vec<String> = ops
        .iter()
        .filter_map(|op| missing_listener(settings, op))
        .collect();
    warnings.sort();
    warnings.dedup();
    warnings.truncate(WARNINGS_MAX);
    warnings
}

/// Returns a warning if the operation writes an object that needs a listener that this node lacks.
fn missing_listener(settings: &Settings, op: &Op) -> Option<String> {
    let Op::Put { kind, name, doc } = op else {
        return None;
    };
    let node = &settings.name;
    match kind {
        Kind::Certificate if settings.proxy_tls.is_empty() => Some(format!(
            "node {node} serves no TLS, so no client gets this certificate: start the node with \
             --proxy-tls 0.0.0.0:8443"
        )),
        Kind::Route => {
            let route: Route = serde_json::from_slice(doc).ok()?;
            let missing = route
                .matches
                .iter()
                .filter_map(|rule| rule.port)
                .find(|port| !may_listen_on(settings, *port))?;
            Some(format!(
                "node {node} does not listen on port {missing}, which route {name} matches: write \
                 the node's own port, match the scheme, or ask an admin of the nodes to add the \
                 port to --proxy or --proxy-tls"
            ))
        }
        Kind::TcpRoute => {
            let route: TcpRoute = serde_json::from_slice(doc).ok()?;
            let missing = route
                .listener_names()
                .find(|listener| !has_listener(settings, listener))?;
            let flag = match missing {
                PROXY_TLS => "--proxy-tls 0.0.0.0:8443".to_owned(),
                listener => format!("--tcp {listener}=0.0.0.0:PORT"),
            };
            Some(format!(
                "node {node} has no listener {missing}, which TCP route {name} needs: start the \
                 node with {flag}"
            ))
        }
        _ => None,
    }
}

/// True if a proxy listener has this port, or port 0, with which the system chooses the port.
fn may_listen_on(settings: &Settings, port: u16) -> bool {
    let mut addresses = settings.proxy.iter().chain(&settings.proxy_tls);
    addresses.any(|address| address.port() == 0 || address.port() == port)
}

fn has_listener(settings: &Settings, listener: &str) -> bool {
    if listener == PROXY_TLS {
        return !settings.proxy_tls.is_empty();
    }
    settings
        .tcp
        .iter()
        .any(|(name, _)| name.as_str() == listener)
}

#[cfg(test)]
mod tests {
    use model::{Name, document};
    use serde_json::json;

    use super::*;
    use crate::settings::RawSettings;

    #[test]
    fn an_object_without_its_listener_is_warned_of() {
        let mut settings = RawSettings::default().check().unwrap();
        let put = |kind, spec| Op::Put {
            kind,
            name: Name::new("a").unwrap(),
            doc: document::canonical(&spec),
        };
        let ops = [
            put(Kind::Certificate, json!({"chain": "", "key": ""})),
            put(Kind::TcpRoute, json!({"upstream": "u"})),
            put(
                Kind::TcpRoute,
                json!({"upstream": "u", "listeners": ["db"]}),
            ),
            put(Kind::Route, json!({"upstream": "u"})),
        ];
        let warnings = missing_listeners(&settings, &ops);
        assert_eq!(warnings.len(), 3, "{warnings:?}");
        assert!(
            warnings.iter().any(|warning| warning.contains("--tcp db=")),
            "{warnings:?}"
        );

        settings.proxy_tls = vec![settings.proxy[0], "0.0.0.0:8448".parse().unwrap()];
        settings.tcp = vec![(Name::new("db").unwrap(), settings.proxy[0])];
        assert_eq!(missing_listeners(&settings, &ops), Vec::<String>::new());

        let on_port = |port: u16| {
            [put(
                Kind::Route,
                json!({"upstream": "u", "match": [{"port": port}]}),
            )]
        };
        assert!(
            missing_listeners(&settings, &on_port(443))
                .concat()
                .contains("port 443")
        );
        for port in [8080, 8448] {
            assert!(missing_listeners(&settings, &on_port(port)).is_empty());
        }
    }

    #[test]
    fn a_host_prefix_that_passes_to_another_team_is_warned_of() {
        let team = |name: &str, owns: &[&str]| Op::Put {
            kind: Kind::Team,
            name: Name::new(name).unwrap(),
            doc: document::canonical(&json!({"owns": owns})),
        };
        let teams = [team("pay", &["a.example/pay"]), team("web", &["a.example"])];
        let before = Config::default().with_ops(&teams);

        let warnings = inherited_host_prefixes(&before, &[team("pay", &[])]).concat();
        assert!(warnings.contains("a.example/pay pass from team pay to team web"));
        assert!(inherited_host_prefixes(&before, &[team("web", &[])]).is_empty());
    }
}
