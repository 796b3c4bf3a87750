//! Access control, authentication, limits and response changes.

use serde_json::{Value, json};

use super::{Nginx, Scope, reply, syntax::Directive, upstream::time};
use crate::{Effect, field::put, rule::Rule, text};

/// The default `client_max_body_size` of nginx.
const BODY_MAX: &str = "1m";

impl<'n> Nginx<'n> {
    /// Translates rules for addresses and credentials.
    pub(super) fn access(&mut self, rule: &mut Rule, scope: &Scope<'n>) {
        self.addresses(rule, scope);
        self.methods(rule, scope);
        let realm = scope
            .one("auth_basic")
            .filter(|realm| realm.first() != "off");
        if scope.text("satisfy") == "any"
            && (realm.is_some() || scope.one("auth_request").is_some())
        {
            let text = "`satisfy any` accepts an address or a login. Use two routes, or a policy \
                        `authorize` with both";
            let position = scope
                .one("satisfy")
                .map_or(&rule.position, |satisfy| &satisfy.position)
                .clone();
            rule.close_without_fallback(&position, text);
        }

        if let Some(realm) = realm {
            let file = scope.text("auth_basic_user_file");
            let texts = (self.files)(file);
            let lines = texts.iter().flat_map(|file| file.text.lines());
            let users = lines
                .filter_map(|line| line.split_once(':'))
                .map(|(user, _)| user.trim());
            let users: Vec<&str> = users
                .filter(|user| !user.is_empty() && !user.starts_with('#'))
                .collect();
            self.output
                .add_users(rule, file, &users, false, &realm.position);
        }

        if let Some(request) = scope
            .one("auth_request")
            .filter(|request| request.first() != "off")
        {
            self.auth_request(request, rule, scope);
        }
    }

    /// Translates `limit_except`, which usually denies all other methods.
    fn methods(&self, rule: &mut Rule, scope: &Scope<'_>) {
        for limit in scope
            .own()
            .iter()
            .filter(|directive| directive.name == "limit_except")
            .map(Directive::mark)
        {
            let denies_all =
                |directive: &Directive| directive.name == "deny" && directive.first() == "all";
            if !matches!(&limit.block[..], [only] if denies_all(only)) {
                rule.close(
                    &limit.position,
                    "`limit_except` with other checks: use another route for these methods",
                );
                continue;
            }

            let mut methods: Vec<String> = limit
                .arguments
                .iter()
                .map(|method| text::literal(method))
                .collect();
            if limit.has("GET") {
                methods.push("'HEAD'".to_owned());
            }
            rule.refused
                .push(format!("!(request.method in [{}])", methods.join(", ")));
        }
    }

    fn addresses(&mut self, rule: &mut Rule, scope: &Scope<'_>) {
        // `allow` and `deny` are one list: both are inherited only if a block has neither.
        let is_rule = |directive: &&Directive| matches!(directive.name.as_str(), "allow" | "deny");
        let lists = scope.blocks().map(|block| {
            block
                .iter()
                .filter(is_rule)
                .map(Directive::mark)
                .collect::<Vec<_>>()
        });
        let Some(list) = lists.into_iter().find(|list| !list.is_empty()) else {
            return;
        };

        let mut allowed = Vec::new();
        let mut denied = Vec::new();
        let mut ends_with_deny = false;
        for directive in &list {
            match (directive.name.as_str(), directive.first()) {
                (name, "all") => {
                    ends_with_deny = name == "deny";
                    break;
                }
                ("allow", range) if range != "unix:" => allowed.push(range),
                ("deny", range) if allowed.is_empty() => denied.push(range),
                // An earlier `allow` may contain this range, and would win.
                ("deny", _) => {
                    let text =
                        "this `deny` follows an `allow`. In a policy `ip`, `deny` always wins";
                    return rule.close_without_fallback(&directive.position, text);
                }
                _ => {}
            }
        }

        let position = &list[0].position;
        if ends_with_deny && allowed.is_empty() {
            rule.treatment.answer("respond", json!({"status": 403}));
            return;
        }
        if ends_with_deny || !denied.is_empty() {
            let mut policy = json!({"type": "ip"});
            put(&mut policy, "allow", ends_with_deny.then_some(allowed));
            put(&mut policy, "deny", denied);
            self.output.attach(rule, "ip", policy, position);
        }
    }

    /// Translates `auth_request` to a policy that calls the same auth service.
    fn auth_request(&mut self, request: &Directive, rule: &mut Rule, scope: &Scope<'n>) {
        let path = request.first();
        let locations = scope
            .blocks()
            .flatten()
            .filter(|directive| directive.name == "location");
        let length = |location: &&Directive| location.arguments.last().map_or(0, String::len);
        let takes = |location: &&Directive| {
            location
                .arguments
                .last()
                .is_some_and(|start| path.starts_with(start.as_str()))
        };
        let location = locations.filter(takes).max_by_key(length);
        let pass = location.and_then(|location| location.all("proxy_pass").last());
        let inner = location.map(|location| scope.within(&location.block));
        let (Some(pass), Some(inner)) = (pass, inner) else {
            let fault = if location.is_some() {
                "has no target in `proxy_pass`"
            } else {
                "is missing"
            };
            return rule.close(
                &request.position,
                format!("the location `{path}` for `auth_request` {fault}"),
            );
        };

        let url = inner.expand_constants(pass.first());
        let Some(address) = reply::address(url.split('$').next().unwrap_or_default()) else {
            return rule.close(
                &pass.position,
                format!("the address `{url}` has variables. Use the policy `forward-auth`"),
            );
        };

        let upstream = self.upstream(&address, pass, rule, &inner);
        // Auth response headers to pass upstream: `auth_request_set $user $upstream_http_x_user`.
        let sets = scope.all("auth_request_set").into_iter().filter_map(|set| {
            let header = set
                .arguments
                .get(1)?
                .strip_prefix("$upstream_http_")?
                .replace('_', "-");
            Some((set.first(), header))
        });
        let sets: Vec<(&str, String)> = sets.collect();
        let is_sent = |variable: &str| {
            scope.all("proxy_set_header").iter().any(|header| {
                header
                    .arguments
                    .get(1)
                    .is_some_and(|value| value == variable)
            })
        };
        let (taken, others): (Vec<_>, Vec<_>) = sets
            .into_iter()
            .partition(|(variable, _)| is_sent(variable));
        let mut policy = json!({"type": "forward-auth", "upstream": upstream});
        policy["path"] = json!(if address.path.is_empty() {
            path
        } else {
            &address.path
        });

        let names = |sets: Vec<(&str, String)>| {
            sets.into_iter()
                .map(|(_, header)| header)
                .collect::<Vec<_>>()
        };
        put(&mut policy, "take", names(taken));
        put(&mut policy, "client_headers", names(others));
        self.output
            .attach(rule, "forward-auth", policy, &request.position);

        let text = "the service for `auth_request` gets other headers: `X-Forwarded-Uri`, \
                    `X-Forwarded-Method` and the like. Its redirects reach clients, but \
                    `error_page 401` is left out";
        self.report(Effect::Changed, request, text, rule);
    }

    /// Translates rate limits and body size limits.
    pub(super) fn limits(&mut self, rule: &mut Rule, scope: &Scope<'_>) {
        let size = scope
            .one("client_max_body_size")
            .map_or(BODY_MAX, Directive::first)
            .to_ascii_lowercase();
        let digits = size.trim_end_matches(|char: char| char.is_ascii_alphabetic());
        let unit = match &size[digits.len()..] {
            "k" => "KiB",
            "m" => "MiB",
            "g" => "GiB",
            _ => "B",
        };
        if digits != "0" {
            let policy = json!({"type": "body-limit", "max": format!("{digits}{unit}")});
            let position = scope
                .one("client_max_body_size")
                .map_or(&rule.position, |size| &size.position)
                .clone();
            let name = format!("body-{}", text::name(&size));
            self.output.attach(rule, &name, policy, &position);
        }

        for limit in scope
            .all("limit_req")
            .into_iter()
            .chain(scope.all("limit_conn"))
        {
            match self.limit(limit, rule, scope) {
                Some(policy) => {
                    let zone = limit.option("zone").unwrap_or(limit.first());
                    self.output.attach(rule, zone, policy, &limit.position);
                }
                None => rule.close(
                    &limit.position,
                    format!(
                        "`{}` has no equivalent. Use the policy `rate-limit`",
                        limit.name
                    ),
                ),
            }
        }
    }

    fn limit(&mut self, limit: &Directive, rule: &Rule, scope: &Scope<'_>) -> Option<Value> {
        let zone = limit.option("zone").unwrap_or(limit.first());
        let http = self.http;
        let zones = http
            .iter()
            .filter(|directive| directive.name == format!("{}_zone", limit.name));
        let mut zones = zones.filter(|directive| {
            directive
                .option("zone")
                .is_some_and(|name| name.split(':').next() == Some(zone))
        });
        let node = zones.next()?;
        let by = match node.first() {
            "$binary_remote_addr" | "$remote_addr" => json!("address"),
            // A constant, because the client chooses the host of a catch-all or wildcard server.
            "$server_name" => {
                let names = scope
                    .server()
                    .own()
                    .iter()
                    .find(|names| names.name == "server_name");
                json!({"expression": text::literal(names.map_or("", Directive::first))})
            }
            "$host" | "$http_host" => json!({"expression": "request.host"}),
            "$request_uri" | "$uri" => json!({"expression": "request.path"}),
            key => json!({"header": key.strip_prefix("$http_")?.replace('_', "-")}),
        };
        let difference = match node.first() {
            "$server_name" if scope.text("server_name").is_empty() => {
                Some("also counts without a name")
            }
            "$request_uri" => Some("ignores the query"),
            "$http_host" => Some("ignores the port"),
            key => key
                .starts_with("$http_")
                .then_some("counts requests without the header by address"),
        };
        if let Some(difference) = difference {
            let text = format!("`{}` by `{}` now {difference}", limit.name, node.first());
            self.report(Effect::Changed, limit, &text, rule);
        }

        let status = scope
            .one(&format!("{}_status", limit.name))
            .map_or("503", Directive::first)
            .parse::<u16>()
            .ok()?;
        let mut policy = if limit.name == "limit_conn" {
            json!({"type": "concurrency", "limit": limit.arguments.get(1)?.parse::<u32>().ok()?})
        } else {
            let (requests, unit) = node.option("rate")?.split_once("r/")?;
            let burst = limit
                .option("burst")
                .and_then(|burst| burst.parse::<u64>().ok())
                .unwrap_or(0);
            if burst > 0 && !limit.has("nodelay") {
                let text =
                    "`limit_req` without `nodelay` delays a burst. Here the target gets it at once";
                self.report(Effect::Changed, limit, text, rule);
            }

            let requests = requests.parse::<u64>().ok()?;
            let per_ms = time(&format!("1{unit}"))?;
            let burst = text::burst(burst.saturating_add(1), requests, per_ms);
            let limit = json!({"requests": requests, "per": format!("1{unit}"), "burst": burst});
            json!({"type": "rate-limit", "limit": limit})
        };
        policy["by"] = by;
        put(
            &mut policy,
            "shadow",
            scope
                .is_on(&format!("{}_dry_run", limit.name))
                .then_some(true),
        );
        put(
            &mut policy,
            "refusal",
            (status != 429).then(|| json!({"status": status})),
        );
        Some(policy)
    }

    /// Translates changes to responses.
    pub(super) fn responses(&mut self, rule: &mut Rule, scope: &Scope<'_>) {
        if scope.is_on("gzip") {
            let mut types = vec!["text/html".to_owned()];
            types.extend(
                scope
                    .one("gzip_types")
                    .into_iter()
                    .flat_map(|types| types.arguments.clone()),
            );
            types
                .iter_mut()
                .filter(|kind| *kind == "*")
                .for_each(|kind| "*/*".clone_into(kind));
            types.sort();
            types.dedup();

            let policy = json!({"type": "compress", "encodings": ["gzip"], "types": types});
            let position = scope
                .one("gzip")
                .map_or(&rule.position, |gzip| &gzip.position)
                .clone();
            self.output.attach(rule, "compress", policy, &position);
        }

        let hidden = [
            scope.all("proxy_hide_header"),
            scope.all("more_clear_headers"),
        ]
        .concat();
        let hidden = hidden
            .iter()
            .flat_map(|names| &names.arguments)
            .map(|name| name.to_ascii_lowercase());
        rule.treatment.response.remove.extend(hidden);
        for header in scope
            .all("more_set_headers")
            .into_iter()
            .chain(scope.all("add_header"))
        {
            let is_added = header.name == "add_header";
            if is_added && !header.has("always") {
                let text = "`add_header` without `always` now applies to error responses too";
                self.report(Effect::Changed, header, text, rule);
            }

            let pairs: Vec<(&str, &str)> = match &header.arguments[..] {
                [name, value, ..] if is_added => vec![(name.as_str(), value.as_str())],
                lines => lines
                    .iter()
                    .filter_map(|line| line.split_once(':'))
                    .collect(),
            };
            for (name, value) in pairs {
                let name = name.trim().to_ascii_lowercase();
                let Some(value) =
                    self.response_value(header, (name.as_str(), value.trim()), rule, scope)
                else {
                    continue;
                };

                let headers = &mut rule.treatment.response;
                let values = if is_added {
                    &mut headers.add
                } else {
                    &mut headers.set
                };

                // Repeated headers are equivalent to one comma-separated list.
                values
                    .entry(name)
                    .and_modify(|all| *all = format!("{all}, {value}"))
                    .or_insert(value);
            }
        }

        let Some(expires) = scope
            .one("expires")
            .filter(|expires| expires.first() != "off")
        else {
            return;
        };

        let value = match expires.first() {
            "max" => Some("max-age=315360000".to_owned()),
            past if past == "epoch" || past.starts_with('-') => Some("no-cache".to_owned()),
            other => time(other).map(|expires| format!("max-age={}", expires / 1_000)),
        };
        match value {
            Some(value) => {
                rule.treatment
                    .response
                    .set
                    .entry("cache-control".to_owned())
                    .or_insert(value);
                let text = "`expires` now sets only `Cache-Control`, and not the header `Expires`";
                self.report(Effect::Changed, expires, text, rule);
            }
            None => self.report(Effect::Changed, expires, "this `expires` is left out", rule),
        }
    }
}
