//! Upstreams with their targets and timeouts.
//!
//! An `upstream` block of nginx is called a *pool* here, to tell it from the resulting upstream of
//! Phalanx, which also has the timeouts and retries of a location.
//!
//! `proxy_next_upstream non_idempotent` is left out if the upstream has one target, which would get
//! a POST twice.

use model::Kind;
use serde_json::{Value, json};

use super::{Nginx, Scope, directives, syntax::Directive};
use crate::{
    Effect,
    address::{Address, RETRIES_MAX, TIMEOUT_MS_MAX, split_port},
    field::put,
    rule::Rule,
    text::milliseconds,
};

const DAY_MS: u64 = 86_400_000;
/// The port of a `server` in a pool that names none.
const DEFAULT_TARGET_PORT: u16 = 80;
/// The priority of `backup` servers.
const BACKUP_PRIORITY: u16 = 1;

/// The default idle timeout of Phalanx within a response, in milliseconds.
const DEFAULT_IDLE_MS: u64 = 300_000;
/// The maximum idle timeout of Phalanx, in milliseconds.
const IDLE_MS_MAX: u64 = DAY_MS;
/// The default connect and read timeout of nginx, in milliseconds.
const DEFAULT_TIMEOUT_MS: u64 = 60_000;

/// The directives in `upstream` that are translated or harmless.
const POOL_DIRECTIVES: &str =
    "server least_conn least_time random ip_hash hash sticky keepalive* zone resolver*";

/// Returns the parts of a directive in `upstream` that have no translation: the name of the whole
/// directive, or the names of single parameters of a `server`.
fn untranslated_parts(directive: &Directive) -> Vec<&str> {
    if !directives::is_listed(POOL_DIRECTIVES, &directive.name) {
        return vec![directive.name.as_str()];
    }
    if directive.name != "server" {
        return Vec::new();
    }

    let is_translated = |name: &str| match name {
        "fail_timeout" => directive.option("max_fails").is_some(),
        _ => directives::is_listed("weight max_fails backup down resolve", name),
    };
    directive
        .arguments
        .iter()
        .skip(1)
        .filter_map(|word| word.split('=').next())
        .filter(|name| !is_translated(name))
        .collect()
}

/// Parses a duration such as `30s`, `5m` or `1h 30m` to milliseconds. A bare number means seconds.
pub(super) fn parse_duration_ms(text: &str) -> Option<u64> {
    let mut total_ms = 0_u64;
    let mut rest = text.trim();
    while !rest.is_empty() {
        let digits = rest
            .find(|char: char| !char.is_ascii_digit())
            .unwrap_or(rest.len());
        let (number, after) = rest.split_at(digits);
        let letters = after
            .find(|char: char| !char.is_ascii_alphabetic())
            .unwrap_or(after.len());
        let (unit, after) = after.split_at(letters);

        let unit_ms = match unit {
            "ms" => 1,
            "" | "s" => 1_000,
            "m" => 60_000,
            "h" => 3_600_000,
            "d" => DAY_MS,
            "w" => 7 * DAY_MS,
            "M" => 30 * DAY_MS,
            "y" => 365 * DAY_MS,
            _ => return None,
        };
        let part_ms = number.parse::<u64>().ok()?.checked_mul(unit_ms)?;
        total_ms = total_ms.checked_add(part_ms)?;
        rest = after.trim_start();
    }
    Some(total_ms)
}

impl Nginx<'_> {
    /// Adds the upstream for an address unless an equal one exists, and returns its name.
    pub(super) fn ensure_upstream(
        &mut self,
        address: &Address,
        pass: &Directive,
        rule: &Rule,
        scope: &Scope<'_>,
    ) -> String {
        let mut upstream = address.upstream(scope.is_on("proxy_ssl_verify"));
        let pool = self.http.find_upstream(&address.host);
        if let Some(pool) = pool {
            self.translate_pool(pool, &mut upstream, rule);
        }

        if let Some(name) = scope.one("proxy_ssl_name")
            && !name.first().contains('$')
            && let Some(tls) = upstream.get_mut("tls")
        {
            tls["sni"] = json!(name.first().to_ascii_lowercase());
        }

        upstream["timeout"] = timeouts(pass.name.trim_end_matches("_pass"), scope);
        // nginx tries each target once, but a retry of Phalanx can go to the same target.
        let has_one_target = upstream["targets"][1].is_null();
        put(&mut upstream, "retry", retry(scope, has_one_target));
        if let Some(next_upstream) = scope.one("proxy_next_upstream")
            && next_upstream.has("non_idempotent")
            && has_one_target
        {
            let text = "`non_idempotent` is left out, because the only target would get a POST \
                        twice. If its name has several addresses, set `retry.methods`";
            self.report(Effect::Changed, next_upstream, text, rule);
        }

        let position = pool.map_or(&pass.position, |pool| &pool.position);
        let has_letters = address
            .host
            .contains(|char: char| char.is_ascii_alphabetic());
        // An IP address or `localhost` says little by itself, so its name includes the port.
        let is_descriptive = pool.is_some() || (has_letters && address.host != "localhost");
        let name = if is_descriptive {
            address.host.clone()
        } else {
            address.target()
        };
        self.output.share(Kind::Upstream, &name, upstream, position)
    }

    /// Translates an `upstream` block.
    fn translate_pool(&mut self, pool: &Directive, upstream: &mut Value, rule: &Rule) {
        self.translate_targets(pool, upstream, rule);
        self.report_untranslated_parts(pool, rule);
        self.translate_balancing(pool, upstream, rule);
    }

    fn translate_targets(&mut self, pool: &Directive, upstream: &mut Value, rule: &Rule) {
        let mut targets = Vec::new();
        for server in pool.all("server").filter(|server| !server.has("down")) {
            let Some((host, port)) = split_port(server.first(), DEFAULT_TARGET_PORT) else {
                let text = format!(
                    "the target `{}` is left out: it has no host and port",
                    server.first()
                );
                self.report(Effect::Changed, server, &text, rule);
                continue;
            };

            let mut target = json!({"address": format!("{}:{port}", host.to_ascii_lowercase())});
            let weight = server
                .option("weight")
                .and_then(|weight| weight.parse::<u16>().ok());
            put(&mut target, "weight", weight);
            let priority = server.has("backup").then_some(BACKUP_PRIORITY);
            put(&mut target, "priority", priority);
            targets.push(target);

            // An upstream has one passive check for all targets, so the last one wins.
            if let Some(passive) = passive_check(server) {
                upstream["health"] = json!({"passive": passive});
            }
        }
        upstream["targets"] = Value::Array(targets);
    }

    fn report_untranslated_parts(&mut self, pool: &Directive, rule: &Rule) {
        for directive in &pool.block {
            for name in untranslated_parts(directive) {
                let text = format!("`{name}` of the upstream `{}` is left out", pool.first());
                // Lua code chooses the targets, so the listed servers are placeholders.
                let is_balancer = directive.name.starts_with("balancer_by_lua");
                let effect = if is_balancer {
                    Effect::Breaking
                } else {
                    Effect::Changed
                };
                self.report(effect, directive, &text, rule);
            }
        }
    }

    /// Sets the load balancing method, and reports session affinity that is lost.
    fn translate_balancing(&mut self, pool: &Directive, upstream: &mut Value, rule: &Rule) {
        let balance = pool.block.iter().find_map(balancing_method);
        let affinity = pool
            .block
            .iter()
            .find(|directive| matches!(directive.name.as_str(), "hash" | "sticky"));
        if let Some(directive) = affinity
            && (balance.is_none() || directive.name == "sticky")
        {
            let text = format!(
                "this `{}` is left out. Use `balance` or `sticky` of the upstream",
                directive.name
            );
            self.report(Effect::Changed, directive, &text, rule);
        }
        put(upstream, "balance", balance);
    }
}

/// Translates the timeouts of the module `proxy` or `grpc`.
fn timeouts(module: &str, scope: &Scope<'_>) -> Value {
    let timeout_ms = |name: &str| {
        parse_duration_ms(scope.text(&format!("{module}_{name}_timeout")))
            .filter(|timeout| *timeout > 0)
            .unwrap_or(DEFAULT_TIMEOUT_MS)
    };
    let connect_ms = timeout_ms("connect");
    let read_ms = timeout_ms("read");

    let mut timeouts = json!({
        "connect": milliseconds(connect_ms.min(TIMEOUT_MS_MAX)),
        "response": milliseconds(read_ms.min(TIMEOUT_MS_MAX)),
    });
    // The read timeout of nginx also limits the gaps within a response.
    if read_ms > DEFAULT_IDLE_MS {
        timeouts["idle"] = json!(milliseconds(read_ms.min(IDLE_MS_MAX)));
    }
    timeouts
}

/// Translates `max_fails` and `fail_timeout` of a target.
fn passive_check(server: &Directive) -> Option<Value> {
    let failures: u32 = server.option("max_fails")?.parse().ok()?;
    let eject_ms = server
        .option("fail_timeout")
        .and_then(parse_duration_ms)
        .unwrap_or(0);
    let mut passive = json!({"failures": failures});
    if failures > 0 && eject_ms > 0 {
        passive["eject"] = json!(milliseconds(eject_ms));
    }
    Some(passive)
}

fn balancing_method(directive: &Directive) -> Option<Value> {
    match directive.name.as_str() {
        "least_conn" | "least_time" => Some(json!("least_requests")),
        "random" if directive.has("two") => Some(json!("least_requests")),
        "random" => Some(json!("random")),
        "ip_hash" => Some(json!({"maglev": {"by": "address"}})),
        // Maglev is a consistent hash, so `consistent` needs no translation.
        "hash" => Some(json!({"maglev": {"by": hash_key(directive.first())?}})),
        _ => None,
    }
}

fn hash_key(variable: &str) -> Option<Value> {
    let variable = variable.trim_start_matches('$');
    if matches!(variable, "remote_addr" | "binary_remote_addr") {
        return Some(json!("address"));
    }
    match variable.split_once('_')? {
        ("http", name) => Some(json!({"header": name.replace('_', "-")})),
        ("cookie", name) => Some(json!({"cookie": name})),
        ("arg", name) => Some(json!({"query": name})),
        _ => None,
    }
}

/// Translates `proxy_next_upstream`.
fn retry(scope: &Scope<'_>, has_one_target: bool) -> Option<Value> {
    let next_upstream = scope.one("proxy_next_upstream")?;
    if next_upstream.has("off") {
        return Some(json!({"attempts": 0}));
    }

    let mut triggers = Vec::new();
    for word in &next_upstream.arguments {
        match word.as_str() {
            "error" => triggers.extend([json!("connect"), json!("reset")]),
            "timeout" => triggers.push(json!("timeout")),
            word => {
                if let Some(status) = word.strip_prefix("http_")
                    && let Ok(status) = status.parse::<u16>()
                {
                    triggers.push(json!(status));
                }
            }
        }
    }

    let mut retry = json!({"on": triggers});
    if next_upstream.has("non_idempotent") && !has_one_target {
        retry["methods"] = json!([
            "GET", "HEAD", "PUT", "DELETE", "OPTIONS", "TRACE", "POST", "PATCH"
        ]);
    }

    // nginx also counts the first attempt.
    if let Ok(tries) = scope.text("proxy_next_upstream_tries").parse::<u32>()
        && tries > 0
    {
        retry["attempts"] = json!(u64::from(tries - 1).min(RETRIES_MAX));
    }
    Some(retry)
}

#[cfg(test)]
mod tests {
    #[test]
    fn times_have_units() {
        for (text, ms) in [
            ("30", 30_000),
            ("1h 30m", 5_400_000),
            ("250ms", 250),
            ("7d", 604_800_000),
            ("1h30m", 5_400_000),
        ] {
            assert_eq!(super::parse_duration_ms(text), Some(ms), "{text}");
        }
        assert_eq!(
            (
                super::parse_duration_ms("x"),
                super::parse_duration_ms("1q")
            ),
            (None, None)
        );
    }
}
