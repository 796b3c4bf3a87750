//! `proxy_cache`.

use serde_json::{Map, Value, json};

use super::{Nginx, Scope, syntax::Directive, upstream::parse_duration_ms};
use crate::{Effect, field::put, rule::Rule, text::milliseconds};

/// The maximum `ttl` of the policy `cache`, in milliseconds: a year.
const TTL_MS_MAX: u64 = 31_536_000_000;
/// The variables that the key of the policy `cache` covers.
const KEY_VARIABLES: [&str; 9] = [
    "scheme",
    "host",
    "http_host",
    "proxy_host",
    "request_method",
    "request_uri",
    "uri",
    "is_args",
    "args",
];

/// Returns a directive that stops nginx from sharing responses that the policy `cache` would
/// share: a bypass rule, or a cache key with additional variables.
fn find_restriction<'n>(scope: &Scope<'n>) -> Option<&'n Directive> {
    let is_covered = |key: &&Directive| {
        let mut variables = key.first().split('$').skip(1);
        variables.all(|name| {
            KEY_VARIABLES.contains(&name.trim_matches(|char: char| !char.is_alphabetic()))
        })
    };
    let exceptions = [scope.all("proxy_no_cache"), scope.all("proxy_cache_bypass")].concat();
    // Upgrades always bypass the cache.
    let exception = exceptions
        .into_iter()
        .find(|exception| exception.arguments != ["$http_upgrade"]);
    exception.or_else(|| scope.one("proxy_cache_key").filter(|key| !is_covered(key)))
}

/// Translates `proxy_cache_valid`. The first time for a status wins.
fn ttl(scope: &Scope<'_>) -> Map<String, Value> {
    let mut ttl = Map::new();
    for valid in scope.all("proxy_cache_valid") {
        let Some((last, statuses)) = valid.arguments.split_last() else {
            continue;
        };
        let Some(ttl_ms) = parse_duration_ms(last) else {
            continue;
        };

        // Round down to whole seconds.
        let ttl_ms = (ttl_ms - ttl_ms % 1_000).min(TTL_MS_MAX);
        let statuses: Vec<&str> = match statuses {
            // The default of nginx.
            [] => vec!["200", "301", "302"],
            _ if valid.has("any") => vec!["2xx", "3xx", "4xx", "5xx"],
            _ => statuses.iter().map(String::as_str).collect(),
        };

        for status in statuses {
            // The policy stores whole responses, and answers ranges and conditions from them.
            if matches!(status, "206" | "304") {
                continue;
            }
            ttl.entry(status)
                .or_insert_with(|| json!(milliseconds(ttl_ms)));
        }
    }
    ttl
}

impl Nginx<'_> {
    /// Translates `proxy_cache` to the policy `cache`, unless that would share more responses.
    pub(super) fn translate_cache(&mut self, rule: &mut Rule, scope: &Scope<'_>) {
        let Some(cache) = scope.enabled("proxy_cache") else {
            return;
        };
        if cache.first().contains('$') {
            let text = "`proxy_cache` is left out because its variable can be `off`. Use the \
                        policy `cache`";
            return self.report(Effect::Changed, cache, text, rule);
        }
        if let Some(restriction) = find_restriction(scope) {
            let name = &restriction.name;
            let text =
                format!("`proxy_cache` is left out because of `{name}`. Use the policy `cache`");
            return self.report(Effect::Changed, cache, &text, rule);
        }

        let mut policy = json!({"type": "cache"});
        put(&mut policy, "ttl", Value::Object(ttl(scope)));
        self.output.attach(rule, "cache", policy, &cache.position);
        let text = "`proxy_cache` became the policy `cache`, with only the times of \
                    `proxy_cache_valid`. See also its fields `public` and `stale`. A route that \
                    sends the client's address or headers in `request.headers` bypasses it. It \
                    adds `Cache-Status`, and may change `Accept-Encoding`";
        self.report(Effect::Changed, cache, text, rule);

        let mut ignored = scope
            .all("proxy_ignore_headers")
            .into_iter()
            .flat_map(|names| &names.arguments);
        if !ignored.any(|name| name.eq_ignore_ascii_case("x-accel-expires")) {
            let text = "the policy `cache` ignores `X-Accel-Expires`, so it can share a response \
                        that nginx did not store. Targets that send `X-Accel-Expires: 0` must add \
                        `Cache-Control: no-store`";
            self.report(Effect::Breaking, cache, text, rule);
        }
    }
}
