//! Explains which TCP route matches a connection, and why the other routes do not.

use gateway_routes::{
    CompiledConfig,
    tcp::{self, CompiledTcpRoute},
};
use model::{
    HostPattern,
    api::{TcpCandidate, TcpExplainRequest, TcpExplanation},
    tcp_route::PROXY_TLS,
};

/// The maximum number of candidates in a response.
const CANDIDATES_MAX: usize = 100;

/// Explains how a connection is routed. It checks every TCP route, so it is too slow for
/// traffic.
pub(crate) fn explain_tcp(
    compiled: &CompiledConfig,
    request: &TcpExplainRequest,
) -> TcpExplanation {
    let listener = request.listener.as_deref().unwrap_or(PROXY_TLS);
    let host = request.host.as_deref().map(tcp::normalise_host);
    let routes = compiled.tcp.for_listener(listener);
    let is_tls = listener == PROXY_TLS;
    let route = if is_tls {
        compiled
            .tcp
            .for_tls(host.as_deref(), &compiled.certificates, &compiled.router)
    } else {
        routes.and_then(|routes| routes.for_host(host.as_deref()))
    };
    let action = match route {
        Some(route) => route.to.describe(),
        None if !is_tls => "close: no TCP route matches".to_owned(),
        None if compiled.certificates.has_any_for(host.as_deref()) => {
            "terminate TLS, and use the HTTP routes for its requests".to_owned()
        }
        None => "refuse: no TCP route and no certificate match the host".to_owned(),
    };

    let (candidates, candidates_left_out) = tcp_candidates(
        compiled,
        listener,
        host.as_deref(),
        route.map(|route| &**route),
    );
    TcpExplanation {
        revision: compiled.revision(),
        has_listener: compiled.has_listener(listener),
        reads_hello: is_tls || routes.is_some_and(|routes| routes.reads_hello()),
        route: route.map(|route| route.name.clone()),
        action,
        candidates,
        candidates_left_out,
        listener: listener.to_owned(),
        host,
    }
}

/// Returns the first candidates in order of precedence, and the number of omitted ones.
fn tcp_candidates(
    compiled: &CompiledConfig,
    listener: &str,
    host: Option<&str>,
    winner: Option<&CompiledTcpRoute>,
) -> (Vec<TcpCandidate>, usize) {
    let mut patterns = Vec::new();
    for route in compiled.tcp.all() {
        if route.spec.listener_names().any(|name| name == listener) {
            patterns.extend(route.spec.host_patterns().map(|pattern| (pattern, route)));
        }
    }

    // Matching patterns first: the exact one, then wildcards by length, then `*`.
    let rank = |pattern: &str| {
        (
            !pattern_matches(pattern, host),
            std::cmp::Reverse(HostPattern::new(pattern).specificity()),
        )
    };
    patterns.sort_by_key(|&(pattern, route)| (rank(pattern), route.rank()));

    let left_out = patterns.len().saturating_sub(CANDIDATES_MAX);
    patterns.truncate(CANDIDATES_MAX);

    let mut is_winner_listed = false;
    let mut candidates = Vec::new();
    for (pattern, route) in patterns {
        let failed = if !pattern_matches(pattern, host) {
            let host = host.unwrap_or("none");
            Some(format!("host: want {pattern}, have {host}"))
        } else if !route.is_attached(host.unwrap_or_default()) {
            Some("not attached to a Gateway's listener that owns the host".to_owned())
        } else if !route.may_take(host.unwrap_or_default(), &compiled.router) {
            Some("its namespace does not own all requests for the host".to_owned())
        } else if !is_winner_listed && winner.is_some_and(|winner| winner.name == route.name) {
            is_winner_listed = true;
            None
        } else {
            Some(match winner {
                Some(winner) if is_winner_listed => format!("outranked by {}", winner.name),
                _ if route.spec.kubernetes.is_some() => {
                    "a certificate or an HTTP route has the host".to_owned()
                }
                _ => "a certificate matches the host more exactly".to_owned(),
            })
        };
        candidates.push(TcpCandidate {
            route: route.name.clone(),
            host: pattern.to_owned(),
            failed,
        });
    }
    (candidates, left_out)
}

/// True if the pattern matches this host.
fn pattern_matches(pattern: &str, host: Option<&str>) -> bool {
    HostPattern::new(pattern).contains(host.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use model::{Config, Kind, Name, Revision, config::StoredObject};

    use super::*;

    fn compiled_config() -> CompiledConfig {
        let mut config = Config::default();
        let mut put = |kind, name: &str, doc: &str| {
            let stored = StoredObject::new(kind, Revision(1), Revision(1), doc.as_bytes().into());
            config.insert(kind, Name::new(name).unwrap(), stored);
        };
        put(
            Kind::Upstream,
            "u",
            r#"{"targets":[{"address":"127.0.0.1:1"}]}"#,
        );
        put(
            Kind::TcpRoute,
            "exact",
            r#"{"hosts":["db.example"],"upstream":"u"}"#,
        );
        put(
            Kind::TcpRoute,
            "wild",
            r#"{"hosts":["*.example"],"upstream":"u"}"#,
        );
        put(
            Kind::TcpRoute,
            "rest",
            r#"{"listeners":["proxy-tls","redis"],"upstream":"u"}"#,
        );

        let made =
            rcgen::generate_simple_self_signed(["www.example".into(), "*.example".into()]).unwrap();
        let certificate =
            serde_json::json!({"chain": made.cert.pem(), "key": made.signing_key.serialize_pem()});
        put(Kind::Certificate, "c", &certificate.to_string());
        config.revision = Revision(3);
        CompiledConfig::new(policies_standard::standard())
            .install(&config)
            .unwrap()
    }

    #[test]
    fn each_rejected_candidate_has_a_reason() {
        let compiled = compiled_config();
        let explain = |listener: Option<&str>, host: Option<&str>| {
            explain_tcp(
                &compiled,
                &TcpExplainRequest {
                    listener: listener.map(str::to_owned),
                    host: host.map(str::to_owned),
                },
            )
        };
        let route =
            |explanation: &TcpExplanation| explanation.route.as_ref().map(|name| name.to_string());
        let explanation = explain(None, Some("DB.example."));
        assert_eq!(
            (route(&explanation).as_deref(), &*explanation.action),
            (Some("exact"), "forward to u")
        );

        let reasons: Vec<_> = explanation
            .candidates
            .iter()
            .map(|one| (&*one.host, one.failed.as_deref()))
            .collect();
        assert_eq!(
            reasons,
            [
                ("db.example", None),
                ("*.example", Some("outranked by exact")),
                ("*", Some("outranked by exact"))
            ]
        );

        // The certificate is for exactly this host. Below, the route is as exact as the
        // certificate.
        let explanation = explain(None, Some("www.example"));
        assert_eq!(route(&explanation), None);
        assert!(
            explanation.action.contains("terminate TLS")
                && explanation.candidates[1].failed.is_some(),
            "{explanation:?}"
        );
        assert_eq!(
            route(&explain(None, Some("x.example"))).as_deref(),
            Some("wild")
        );
        assert_eq!(
            route(&explain(None, Some("example.org"))).as_deref(),
            Some("rest")
        );
        assert_eq!(route(&explain(None, None)).as_deref(), Some("rest"));

        let explanation = explain(Some("redis"), None);
        assert_eq!(
            (route(&explanation).as_deref(), explanation.reads_hello),
            (Some("rest"), false)
        );
        assert!(explain(Some("nope"), None).action.contains("close:"));
    }
}
