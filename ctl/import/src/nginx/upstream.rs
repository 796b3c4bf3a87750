//! Upstreams with their targets and timeouts.

use model::Kind;
use serde_json::{Value, json};

use super::{Nginx, Scope, directives, syntax::Directive};
use crate::{
    Effect,
    address::{Address, TIMEOUT_MS_MAX, split_port},
    field::put,
    rule::Rule,
    text::milliseconds,
};

/// The default idle timeout of Phalanx within a response, in milliseconds.
const IDLE_MS: u64 = 300_000;

/// The directives in `upstream` that are translated or harmless.
const POOL_DIRECTIVES: &str =
    "server least_conn least_time random ip_hash hash sticky keepalive* zone resolver*";

/// Returns the name of a directive in `upstream` if it has no translation, or else the names of
/// such parameters.
fn untranslated_parts(directive: &Directive) -> Vec<&str> {
    if !directives::is_listed(POOL_DIRECTIVES, &directive.name) {
        return vec![directive.name.as_str()];
    }
    let is_translated = |name: &str| match name {
        "fail_timeout" => directive.option("max_fails").is_some(),
        _ => directives::is_listed("weight max_fails backup down resolve", name),
    };
    let parameters = directive
        .arguments
        .iter()
        .skip(1)
        .filter(|_| directive.name == "server");
    parameters
        .filter_map(|word| word.split('=').next())
        .filter(|name| !is_translated(name))
        .collect()
}

/// Parses a duration such as `30s`, `5m` or `1h 30m` to milliseconds. A bare number means seconds.
pub(super) fn time(text: &str) -> Option<u64> {
    let mut total = 0_u64;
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
            "d" => 86_400_000,
            "w" => 604_800_000,
            "M" => 2_592_000_000,
            "y" => 31_536_000_000,
            _ => return None,
        };
        total = total.checked_add(number.parse::<u64>().ok()?.checked_mul(unit_ms)?)?;
        rest = after.trim_start();
    }
    Some(total)
}

impl Nginx<'_> {
    /// Returns the name of the upstream for an address.
    pub(super) fn upstream(
        &mut self,
        address: &Address,
        pass: &Directive,
        rule: &Rule,
        scope: &Scope<'_>,
    ) -> String {
        let mut upstream = address.upstream(scope.is_on("proxy_ssl_verify"));
        let group = self.http.iter().find(|directive| {
            directive.name == "upstream" && directive.first().eq_ignore_ascii_case(&address.host)
        });
        if let Some(group) = group {
            self.translate_pool(group, &mut upstream, rule);
        }

        let name = scope
            .one("proxy_ssl_name")
            .filter(|name| !name.first().contains('$'));
        if let (Some(tls), Some(name)) = (upstream.get_mut("tls"), name) {
            tls["sni"] = json!(name.first().to_ascii_lowercase());
        }

        let module = pass.name.trim_end_matches("_pass");
        let limit = |name: &str| {
            time(scope.text(&format!("{module}_{name}_timeout")))
                .filter(|limit| *limit > 0)
                .unwrap_or(60_000)
        };
        let connect = limit("connect");
        let read = limit("read");
        let capped = |time: u64| milliseconds(time.min(TIMEOUT_MS_MAX));
        let mut timeout = json!({"connect": capped(connect), "response": capped(read)});
        if read > IDLE_MS {
            timeout["idle"] = json!(milliseconds(read.min(86_400_000)));
        }
        upstream["timeout"] = timeout;
        put(&mut upstream, "retry", retry(scope));

        let position = group.map_or(&pass.position, |group| &group.position);
        let is_name = group.is_some()
            || address
                .host
                .contains(|char: char| char.is_ascii_alphabetic())
                && address.host != "localhost";
        let name = if is_name {
            address.host.clone()
        } else {
            address.target()
        };
        self.output.share(Kind::Upstream, &name, upstream, position)
    }

    /// Translates an `upstream` block.
    fn translate_pool(&mut self, group: &Directive, upstream: &mut Value, rule: &Rule) {
        let mut targets = Vec::new();
        for server in group.all("server").filter(|server| !server.has("down")) {
            let Some((host, port)) = split_port(server.first(), 80) else {
                let text = format!(
                    "the target `{}` is left out: it has no host and port",
                    server.first()
                );
                self.report(Effect::Changed, server, &text, rule);
                continue;
            };

            let mut target = json!({"address": format!("{}:{port}", host.to_ascii_lowercase())});
            put(
                &mut target,
                "weight",
                server
                    .option("weight")
                    .and_then(|weight| weight.parse::<u16>().ok()),
            );
            put(&mut target, "priority", server.has("backup").then_some(1));
            targets.push(target);

            let failures = server
                .option("max_fails")
                .and_then(|failures| failures.parse::<u32>().ok());
            let eject = server
                .option("fail_timeout")
                .and_then(time)
                .filter(|time| *time > 0);
            if let Some(failures) = failures {
                let mut passive = json!({"failures": failures});
                put(
                    &mut passive,
                    "eject",
                    eject.filter(|_| failures > 0).map(milliseconds),
                );
                upstream["health"] = json!({"passive": passive});
            }
        }

        for directive in &group.block {
            for name in untranslated_parts(directive) {
                let text = format!("`{name}` of the upstream `{}` is left out", group.first());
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

        upstream["targets"] = Value::Array(targets);
        let balance = group
            .block
            .iter()
            .find_map(|directive| match directive.name.as_str() {
                "least_conn" | "least_time" => Some(json!("least_requests")),
                "random" => Some(json!("random")),
                "ip_hash" => Some(json!({"maglev": {"by": "address"}})),
                "hash" => {
                    let variable = directive.first().trim_start_matches('$');
                    let by = match variable {
                        "remote_addr" | "binary_remote_addr" => json!("address"),
                        _ => {
                            let key = |prefix: &str| {
                                variable
                                    .strip_prefix(prefix)
                                    .map(|name| name.replace('_', "-"))
                            };
                            let header = key("http_").map(|name| json!({"header": name}));
                            let cookie =
                                || Some(json!({"cookie": variable.strip_prefix("cookie_")?}));
                            let query = || Some(json!({"query": variable.strip_prefix("arg_")?}));
                            header.or_else(cookie).or_else(query)?
                        }
                    };
                    Some(json!({"maglev": {"by": by}}))
                }
                _ => None,
            });
        let by_client = group
            .block
            .iter()
            .find(|directive| matches!(directive.name.as_str(), "hash" | "sticky"));
        if let Some(directive) =
            by_client.filter(|directive| balance.is_none() || directive.name == "sticky")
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

/// Translates `proxy_next_upstream`.
fn retry(scope: &Scope<'_>) -> Option<Value> {
    let next = scope.one("proxy_next_upstream")?;
    if next.has("off") {
        return Some(json!({"attempts": 0}));
    }

    let mut on = Vec::new();
    for word in &next.arguments {
        match word.as_str() {
            "error" => on.extend([json!("connect"), json!("reset")]),
            "timeout" => on.push(json!("timeout")),
            word => on.extend(
                word.strip_prefix("http_")
                    .and_then(|status| status.parse::<u16>().ok())
                    .map(Value::from),
            ),
        }
    }

    let mut retry = json!({"on": on});
    if next.has("non_idempotent") {
        retry["methods"] = json!([
            "GET", "HEAD", "PUT", "DELETE", "OPTIONS", "TRACE", "POST", "PATCH"
        ]);
    }

    let tries = scope
        .text("proxy_next_upstream_tries")
        .parse::<u32>()
        .ok()
        .filter(|tries| *tries > 0);
    put(
        &mut retry,
        "attempts",
        tries.map(|tries| (tries - 1).min(10)),
    );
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
            assert_eq!(super::time(text), Some(ms), "{text}");
        }
        assert_eq!((super::time("x"), super::time("1q")), (None, None));
    }
}
