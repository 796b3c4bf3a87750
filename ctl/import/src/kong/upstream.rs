//! Services, upstreams and targets of Kong.
//!
//! Each service becomes a Phalanx upstream. The host of a service may name one of Kong's own
//! `upstreams`, called a *pool* here, which then supplies the targets.

use std::collections::BTreeSet;

use base::pem::{self, Content};
use model::{Kind, StatusPattern};
use serde_json::{Value, json};

use super::{Kong, identity, is_named, reference};
use crate::{
    Effect,
    address::{self, Address, RETRIES_MAX, TIMEOUT_MS_MAX},
    field::put,
    node::Node,
    rule::Rule,
    text::milliseconds,
};

/// The default connect and read timeout of a service, in milliseconds.
const DEFAULT_TIMEOUT_MS: u64 = 60_000;
/// Kong's default for a service without `url` and `port`, whatever its protocol.
const DEFAULT_SERVICE_PORT: u64 = 80;
const DEFAULT_TARGET_PORT: u16 = 8000;
const DEFAULT_TARGET_WEIGHT: u64 = 100;
/// The maximum number of checks that change the health of a target.
const CHECKS_MAX: u64 = 100;
/// Kong's default statuses of active checks.
const HEALTHY_STATUSES: [u16; 2] = [200, 302];
const UNHEALTHY_STATUSES: [u16; 8] = [404, 429, 500, 501, 502, 503, 504, 505];
/// The usual statuses with which a working target refuses a check.
const REFUSAL_STATUSES: [u16; 4] = [400, 401, 403, 405];

/// Returns the path of a service without trailing slash.
pub(super) fn path(service: &Node) -> String {
    let path = service
        .text("path")
        .or_else(|| url_path(service))
        .unwrap_or_default();
    match path.trim_matches('/') {
        "" => String::new(),
        path => format!("/{path}"),
    }
}

pub(super) fn url_path(service: &Node) -> Option<&str> {
    let (_, after_scheme) = base::url::split_scheme(service.text("url")?)?;
    let (_, path) = base::url::split_authority(after_scheme);
    Some(path)
}

fn timeout(service: &Node, field: &str) -> String {
    let timeout_ms = service.number(field).unwrap_or(DEFAULT_TIMEOUT_MS);
    milliseconds(timeout_ms.clamp(1, TIMEOUT_MS_MAX))
}

/// Returns the address of a service.
fn address(service: &Node) -> Option<Address> {
    let address = if let Some(url) = service.text("url") {
        Address::parse(url)
    } else {
        let protocol = service.text("protocol").unwrap_or("http");
        let port = match service.get("port") {
            Some(_) => service.number("port")?,
            None => DEFAULT_SERVICE_PORT,
        };
        Address::parse(&format!("{protocol}://{}:{port}", service.text("host")?))
    };
    // A variable may stand for `https`.
    address.filter(|address| !address.scheme.contains('$'))
}

/// True if Kong may verify the certificate of a service. Without `tls_verify`, a setting of Kong's
/// nodes decides, and CA certificates suggest that it is on.
fn verifies_certificate(service: &Node) -> bool {
    if service.get("tls_verify").is_some() {
        service.flag("tls_verify") != Some(false)
    } else {
        !service.list("ca_certificates").is_empty()
    }
}

impl<'k> Kong<'k> {
    /// Adds the upstream for a service unless it exists, and returns its name. If the address is
    /// invalid, closes the rule and returns a placeholder.
    pub(super) fn ensure_upstream(&mut self, service: &Node, rule: &mut Rule) -> String {
        self.record_use(service, rule);
        if let Some(pool) = address(service).and_then(|address| self.index.pool(&address.host)) {
            self.record_use(pool, rule);
        }
        if address(service).is_some_and(|address| address::is_tls(&address.scheme)) {
            self.check_verification(service, rule);
        }
        if let Some(name) = self.upstreams.get(&identity(service)) {
            return name.clone();
        }

        let Some(address) = address(service) else {
            let text = "the address of the service can't be read. Set or replace its variables, \
                        and import again";
            rule.close(&service.position, text);
            return "unknown".to_owned();
        };

        let is_verified = address::is_tls(&address.scheme) && verifies_certificate(service);
        let mut upstream = address.upstream(is_verified);
        if let Some(pool) = self.index.pool(&address.host) {
            self.translate_pool(pool, &mut upstream);
        }
        if let Some(tls) = upstream.get_mut("tls") {
            let pem = self.ca_bundle(service);
            put(tls, "ca", (!pem.is_empty()).then_some(pem));
        }

        upstream["timeout"] = json!({
            "connect": timeout(service, "connect_timeout"),
            "response": timeout(service, "read_timeout"),
        });
        if let Some(retries) = service.number("retries") {
            upstream["retry"] = json!({"attempts": retries.min(RETRIES_MAX)});
        }
        if reference(service, "client_certificate").is_some() {
            let text = "the service asks for a client certificate: add it with `gwctl certificate \
                        add`, and name it in `tls.certificate` of the upstream";
            self.output.report_step(&service.position, text);
        }

        let name = service.text("name").unwrap_or(&address.host);
        let comments = vec![service.position.to_string()];
        let name = self.output.add(Kind::Upstream, name, upstream, comments);
        self.upstreams.insert(identity(service), name.clone());
        name
    }

    /// Closes the rule if the upstream would trust a certificate that the service refuses.
    fn check_verification(&mut self, service: &Node, rule: &mut Rule) {
        let position = &service.position;
        if !verifies_certificate(service) {
            if service.get("tls_verify").is_none() {
                let text = "the target's certificate is not verified, because the service has no \
                            `tls_verify`. If Kong verifies by default, remove `tls.verify` from \
                            the upstream";
                self.output.report(Effect::Changed, position, text, rule);
            }
            return;
        }

        let authorities = self.root.list("ca_certificates");
        for id in service.texts("ca_certificates") {
            let has_certificate = |ca: &Node| {
                let text = ca.text("cert").unwrap_or_default();
                is_named(ca, Some(id.as_str())) && pem::read(text, Content::Certificates).is_ok()
            };
            if !authorities.iter().any(has_certificate) {
                let text = format!(
                    "the CA certificate `{id}` is not in this file. Add it to `tls.ca` of the \
                     upstream"
                );
                rule.close(position, text);
            }
        }
        if service.get("tls_verify_depth").is_some() {
            let text = "`tls_verify_depth` has no equivalent. If longer certificate chains are \
                        acceptable, remove it and import again";
            rule.close(position, text);
        }
    }

    /// Returns the CA certificates that a service refers to, as concatenated PEM.
    fn ca_bundle(&self, service: &Node) -> String {
        let ids = service.texts("ca_certificates");
        self.root
            .list("ca_certificates")
            .iter()
            .filter(|ca| ids.iter().any(|id| is_named(ca, Some(id))))
            .filter_map(|ca| Some(ca.text("cert")?.trim().to_owned() + "\n"))
            .collect()
    }

    /// Returns the `Host` that Kong sends to a service.
    pub(super) fn host_of(&self, service: &Node) -> Option<String> {
        let address = address(service)?;
        let Some(pool) = self.index.pool(&address.host) else {
            return Some(address.authority());
        };
        let only_target = || match pool.list("targets") {
            [target] => target.text("target").map(str::to_owned),
            _ => None,
        };
        let host = pool
            .text("host_header")
            .map(str::to_owned)
            .or_else(only_target);
        Some(host.unwrap_or(address.host))
    }

    /// Adds the targets, the load balancing and the health checks of a pool to `upstream`.
    fn translate_pool(&mut self, pool: &Node, upstream: &mut Value) {
        upstream["targets"] = Value::Array(self.targets(pool));
        put(upstream, "balance", balance(pool));

        let mut health = json!({});
        if let Some(active) = pool.at(&["healthchecks", "active"])
            && let Some(check) = active_check(active, pool)
        {
            if check["unhealthy"].is_null() {
                let text = "failed health checks now eject a target. Without \
                            `unhealthy.http_failures`, Kong may keep it";
                self.output.report_change(&active.position, text);
            }
            health["active"] = check;
        }
        put(&mut health, "passive", passive_check(pool));
        put(upstream, "health", health);
    }

    /// Returns the targets of a pool, whether nested or at the top level.
    fn targets(&self, pool: &Node) -> Vec<Value> {
        let top_level = self.index.referrers("targets", "upstream", pool);
        let mut targets: Vec<Value> = pool
            .list("targets")
            .iter()
            .chain(top_level)
            .filter_map(translate_target)
            .collect();

        // Equal weights are redundant, except for 0, which disables a target.
        let has_equal_weights = targets
            .iter()
            .all(|target| target["weight"] == targets[0]["weight"] && target["weight"] != 0);
        if has_equal_weights {
            for target in targets.iter_mut().filter_map(Value::as_object_mut) {
                target.remove("weight");
            }
        }
        targets
    }
}

fn translate_target(target: &Node) -> Option<Value> {
    let (host, port) = target.read("target", |value| {
        address::split_port(value.as_text()?, DEFAULT_TARGET_PORT)
    })?;
    let weight = target.number("weight").unwrap_or(DEFAULT_TARGET_WEIGHT);
    Some(json!({"address": format!("{host}:{port}"), "weight": weight}))
}

/// Returns the field `balance`, or `None` to keep the default. `hash_on` overrides `algorithm`.
fn balance(pool: &Node) -> Option<Value> {
    let setting = |field: &str| pool.text(field).unwrap_or_default();
    let key = match setting("hash_on") {
        "ip" => Some(json!("address")),
        "consumer" => Some(json!({"header": "x-consumer"})),
        "header" => Some(json!({"header": setting("hash_on_header")})),
        "cookie" => Some(json!({"cookie": setting("hash_on_cookie")})),
        "query_arg" => Some(json!({"query": setting("hash_on_query_arg")})),
        _ => None,
    };
    match (key, setting("algorithm")) {
        (Some(key), _) => Some(json!({"maglev": {"by": key}})),
        (None, "least-connections") => Some(json!("least_requests")),
        (None, "latency") => Some(json!("p2c")),
        _ => None,
    }
}

/// Translates passive health checks. Phalanx has one counter, so the lowest threshold counts.
fn passive_check(pool: &Node) -> Option<Value> {
    let unhealthy = pool.at(&["healthchecks", "passive", "unhealthy"])?;
    let failures = ["http_failures", "tcp_failures", "timeouts"]
        .iter()
        .filter_map(|field| unhealthy.number(field))
        .filter(|count| *count > 0)
        .min()?;
    Some(json!({"failures": failures}))
}

/// Converts a number of seconds, which may have a fraction, to milliseconds. Returns `None` unless
/// it is positive.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "the cast saturates"
)]
fn positive_ms(node: &Node, key: &str) -> Option<u64> {
    let seconds = node.read(key, |value| value.as_text()?.parse::<f64>().ok())?;
    (seconds > 0.0).then_some((seconds * 1_000.0) as u64)
}

/// Translates active health checks. They are off while the interval is 0.
fn active_check(active: &Node, pool: &Node) -> Option<Value> {
    let interval_ms = ["healthy", "unhealthy"]
        .into_iter()
        .find_map(|state| positive_ms(active.get(state)?, "interval"))?;

    let path = active.text("http_path").unwrap_or("/");
    let mut http = json!({"path": path, "statuses": passing_statuses(active)});
    let host = pool.text("host_header");
    put(&mut http, "host", host.map(str::to_ascii_lowercase));
    let mut check = match active.text("type") {
        Some("tcp") => json!({"tcp": {}}),
        _ => json!({"http": http}),
    };

    address::set_check_times(&mut check, interval_ms, positive_ms(active, "timeout"));
    for (field, counter) in [("healthy", "successes"), ("unhealthy", "http_failures")] {
        let count = active.get(field).and_then(|node| node.number(counter));
        let count = count.map(|count| count.min(CHECKS_MAX));
        put(&mut check, field, count.filter(|count| *count > 0));
    }
    Some(check)
}

/// Returns the statuses that pass an active check. Kong keeps a target whose status is in neither
/// of its lists.
fn passing_statuses(active: &Node) -> Vec<StatusPattern> {
    let healthy = listed_statuses(active, "healthy", &HEALTHY_STATUSES);
    let unhealthy = listed_statuses(active, "unhealthy", &UNHEALTHY_STATUSES);
    let has_failure = |class: u16| unhealthy.iter().any(|status| status / 100 == class);

    let classes = (2..=5).filter(|class| !has_failure(*class));
    let mut passing: BTreeSet<StatusPattern> = classes.map(StatusPattern::Class).collect();
    let refusals = REFUSAL_STATUSES
        .into_iter()
        .filter(|status| !unhealthy.contains(status));
    for status in healthy.into_iter().chain(refusals) {
        if has_failure(status / 100) {
            passing.insert(StatusPattern::Exact(status));
        }
    }
    Vec::from_iter(passing)
}

/// Returns `http_statuses` of the state `healthy` or `unhealthy`.
fn listed_statuses(active: &Node, state: &str, default: &[u16]) -> Vec<u16> {
    let Some(list) = active.at(&[state, "http_statuses"]) else {
        return default.to_vec();
    };
    list.items()
        .iter()
        .filter_map(|status| status.as_text()?.parse().ok())
        .collect()
}
