//! Access control, authentication, limits and response changes.

use base::text_file;
use serde_json::{Value, json};

use super::{
    Nginx, Scope, auth_request, site,
    syntax::{Directive, named},
    upstream::parse_duration_ms,
    variable,
};
use crate::{
    Effect,
    rule::Rule,
    text::{self, is_method},
};

/// The default `client_max_body_size` of nginx.
const DEFAULT_MAX_BODY_SIZE: &str = "1m";
/// The default `limit_req_status` and `limit_conn_status` of nginx.
const NGINX_LIMIT_STATUS: &str = "503";
/// The status with which Phalanx refuses a request over a limit, unless the policy sets another.
const PHALANX_LIMIT_STATUS: u16 = 429;

impl<'n> Nginx<'n> {
    /// Translates rules for addresses and credentials.
    pub(super) fn translate_access(&mut self, rule: &mut Rule, scope: &Scope<'n>) {
        self.translate_allow_deny(rule, scope);

        let realm = scope.enabled("auth_basic");
        let request = scope.enabled("auth_request");
        let has_address_rules = scope.blocks().flatten().any(is_address_rule);
        let checks = [has_address_rules, realm.is_some(), request.is_some()];
        if scope.text("satisfy") == "any" && checks.into_iter().filter(|is_on| *is_on).count() > 1 {
            let text = "`satisfy any` accepts an address or a login. Use two routes, or a policy \
                        `authorize` with both";
            let position = scope.position_or("satisfy", &rule.position);
            rule.close_without_fallback(&position, text);
        }

        if let Some(login) = self.find_login_by_address(scope) {
            let text = "this login depends on the client's address. Use two routes, or a policy \
                        `authorize` with both";
            rule.close_without_fallback(&login.position, text);
        } else if let Some(realm) = realm {
            self.translate_auth_basic(realm, rule, scope);
        }

        if let Some(request) = request {
            self.translate_auth_request(request, rule, scope);
        }
    }

    /// Returns the directive by which the client's address turns off `auth_basic`, or chooses its
    /// users.
    pub(super) fn find_login_by_address<'d>(&self, scope: &Scope<'d>) -> Option<&'d Directive> {
        let realm = scope.enabled("auth_basic")?;
        std::iter::once(realm)
            .chain(scope.one("auth_basic_user_file"))
            .find(|directive| variable::depends_on_address(directive.first(), self.http))
    }

    /// True if a location has or inherits a check that may refuse requests.
    pub(super) fn may_refuse(&self, scope: &Scope<'_>) -> bool {
        let has_check = ["auth_basic", "auth_request", "internal", "limit_except"]
            .into_iter()
            .any(|name| scope.enabled(name).is_some());
        let denies =
            find_address_rules(scope).is_some_and(|block| named(block, "deny").next().is_some());
        let mut probe = Rule::default();
        self.close_for_unsupported(&mut probe, scope, "");
        has_check || denies || !probe.problems.is_empty()
    }

    /// Translates `auth_basic`. Only the user names are taken from the htpasswd file.
    fn translate_auth_basic(&mut self, realm: &Directive, rule: &mut Rule, scope: &Scope<'_>) {
        let path = scope.text("auth_basic_user_file");
        let user_files = (self.files)(path);
        let users: Vec<&str> = user_files
            .iter()
            .flat_map(|file| text_file::lines(&file.text))
            .filter_map(|line| line.split_once(':'))
            .map(|(user, _)| user.trim())
            .filter(|user| !user.is_empty() && !user.starts_with('#'))
            .collect();
        let hides_credentials = false;
        self.output
            .add_users(rule, path, &users, hides_credentials, &realm.position);
    }

    /// Translates `limit_except`, which usually denies all other methods.
    pub(super) fn translate_limit_except(&self, rule: &mut Rule, scope: &Scope<'_>) {
        for limit in named(scope.local_block(), "limit_except") {
            limit.mark_read();
            let denies_all =
                |directive: &Directive| directive.name == "deny" && directive.first() == "all";
            if !matches!(&limit.block[..], [only] if denies_all(only)) {
                let text = "`limit_except` with other checks: use another route for these methods";
                if limit.block.iter().any(is_address_rule) {
                    rule.close_without_fallback(&limit.position, text);
                } else {
                    rule.close(&limit.position, text);
                }
                continue;
            }

            // nginx ignores the case here.
            let names = limit.arguments.iter().map(|name| name.to_ascii_uppercase());
            if let Some(name) = names.clone().find(|name| !is_method(name)) {
                rule.close(&limit.position, format!("`{name}` is not a method"));
                continue;
            }

            let mut methods: Vec<String> = names.map(|name| text::literal(&name)).collect();
            // In nginx, allowing GET also allows HEAD.
            if methods.iter().any(|method| method == "'GET'") {
                methods.push("'HEAD'".to_owned());
            }
            rule.refused
                .push(format!("!(request.method in [{}])", methods.join(", ")));
        }
    }

    /// Translates `client_max_body_size`. Its default is a limit too.
    fn translate_body_limit(&mut self, rule: &mut Rule, scope: &Scope<'_>) {
        let size = scope
            .one("client_max_body_size")
            .map_or(DEFAULT_MAX_BODY_SIZE, Directive::first)
            .to_ascii_lowercase();
        let digits = size.trim_end_matches(|char: char| char.is_ascii_alphabetic());
        let unit = match &size[digits.len()..] {
            "k" => "KiB",
            "m" => "MiB",
            "g" => "GiB",
            _ => "B",
        };
        // A size of 0 turns the check off.
        if digits != "0" {
            let policy = json!({"type": "body-limit", "max": format!("{digits}{unit}")});
            let position = scope.position_or("client_max_body_size", &rule.position);
            let name = format!("body-{}", text::name(&size));
            self.output.attach(rule, &name, policy, &position);
        }
    }

    /// Translates rate limits and body size limits. `first` is the scope of the location that a
    /// request matches, and `last` that of the location that forwards it.
    pub(super) fn translate_limits(
        &mut self,
        rule: &mut Rule,
        first: &Scope<'n>,
        last: &Scope<'n>,
    ) {
        // nginx checks `Content-Length` only in the first location.
        last.all("client_max_body_size");
        if let Some(pass_body) = last.one("proxy_pass_request_body")
            && pass_body.first() == "off"
        {
            let text = "`proxy_pass_request_body off` dropped bodies. Here they get 413";
            self.report(Effect::Changed, pass_body, text, rule);
            // The policy does not accept a limit of 0.
            let policy = json!({"type": "body-limit", "max": "1B"});
            self.output
                .attach(rule, "no-body", policy, &pass_body.position);
        } else {
            self.translate_body_limit(rule, first);
        }

        // For each kind of limit, only the first location that has one counts.
        for name in ["limit_req", "limit_conn"] {
            let scope = if first.one(name).is_some() {
                first
            } else {
                last
            };
            self.attach_limits(name, rule, scope);
        }
    }

    /// Translates each `limit_req` or each `limit_conn`.
    fn attach_limits(&mut self, name: &str, rule: &mut Rule, scope: &Scope<'_>) {
        for limit in scope.all(name) {
            match self.translate_limit(limit, rule, scope) {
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

    /// Returns the policy for `limit_req` or `limit_conn`.
    fn translate_limit(
        &mut self,
        limit: &Directive,
        rule: &Rule,
        scope: &Scope<'_>,
    ) -> Option<Value> {
        let zone = self.http.find_zone(limit)?;
        let key = zone.first();
        let by = translate_limit_key(key, scope)?;
        if let Some(difference) = describe_key_difference(key, scope) {
            let text = format!("`{}` by `{key}` now {difference}", limit.name);
            self.report(Effect::Changed, limit, &text, rule);
        }

        let status = scope
            .one(&format!("{}_status", limit.name))
            .map_or(NGINX_LIMIT_STATUS, Directive::first)
            .parse::<u16>()
            .ok()?;
        let mut policy = if limit.name == "limit_conn" {
            let max_connections = limit.arguments.get(1)?.parse::<u32>().ok()?;
            json!({"type": "concurrency", "limit": max_connections})
        } else {
            self.translate_request_rate(limit, zone, rule)?
        };

        policy["by"] = by;
        if scope.is_on(&format!("{}_dry_run", limit.name)) {
            policy["shadow"] = json!(true);
        }
        if status != PHALANX_LIMIT_STATUS {
            policy["refusal"] = json!({"status": status});
        }
        Some(policy)
    }

    /// Returns the policy `rate-limit` for a `limit_req` whose zone has a rate such as `10r/s`.
    fn translate_request_rate(
        &mut self,
        limit: &Directive,
        zone: &Directive,
        rule: &Rule,
    ) -> Option<Value> {
        let (requests, unit) = zone.option("rate")?.split_once("r/")?;
        let excess = limit
            .option("burst")
            .and_then(|burst| burst.parse::<u64>().ok())
            .unwrap_or(0);
        if excess > 0 && !limit.has("nodelay") {
            let text =
                "`limit_req` without `nodelay` delays a burst. Here the target gets it at once";
            self.report(Effect::Changed, limit, text, rule);
        }

        let requests = requests.parse::<u64>().ok()?;
        let period = format!("1{unit}");
        let period_ms = parse_duration_ms(&period)?;
        // nginx counts only the excess requests as the burst, and Phalanx also the first.
        let burst = text::burst(excess.saturating_add(1), requests, period_ms);
        let rate = json!({"requests": requests, "per": period, "burst": burst});
        Some(json!({"type": "rate-limit", "limit": rate}))
    }

    /// Translates changes to responses.
    pub(super) fn translate_response_changes(&mut self, rule: &mut Rule, scope: &Scope<'_>) {
        // A site compresses its files by itself.
        if scope.is_on("gzip") && site::find_folder(scope).is_none() {
            self.translate_gzip(rule, scope);
        }
        self.translate_response_headers(rule, scope);
        if let Some(expires) = scope.enabled("expires") {
            self.translate_expires(expires, rule);
        }
    }

    fn translate_gzip(&mut self, rule: &mut Rule, scope: &Scope<'_>) {
        // nginx always compresses this type.
        let mut types = vec!["text/html"];
        if let Some(listed) = scope.one("gzip_types") {
            for kind in &listed.arguments {
                types.push(if kind == "*" { "*/*" } else { kind.as_str() });
            }
        }
        types.sort_unstable();
        types.dedup();

        let policy = json!({"type": "compress", "encodings": ["gzip"], "types": types});
        let position = scope.position_or("gzip", &rule.position);
        self.output.attach(rule, "compress", policy, &position);
    }

    fn translate_response_headers(&mut self, rule: &mut Rule, scope: &Scope<'_>) {
        let hidden = scope
            .all("proxy_hide_header")
            .into_iter()
            .chain(scope.all("more_clear_headers"))
            .flat_map(|names| &names.arguments)
            .map(|name| name.to_ascii_lowercase());
        rule.treatment.response.remove.extend(hidden);

        for header in [scope.all("more_set_headers"), scope.all("add_header")].concat() {
            let is_added = header.name == "add_header";
            if is_added && auth_request::find_client_header(header, scope).is_some() {
                continue;
            }
            // The route of a site sets this header only for files.
            let is_for_files = header.first().eq_ignore_ascii_case("cache-control")
                && site::find_folder(scope).is_some();
            if is_added && !header.has("always") && !is_for_files {
                let text = "`add_header` without `always` now applies to error responses too";
                self.report(Effect::Changed, header, text, rule);
            }

            // The forms are `add_header Name value` and `more_set_headers "Name: value" ...`.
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
                    self.translate_response_value(header, &name, value.trim(), rule, scope)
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
                    .and_modify(|list| *list = format!("{list}, {value}"))
                    .or_insert(value);
            }
        }
    }

    fn translate_expires(&mut self, expires: &Directive, rule: &mut Rule) {
        let value = match expires.first() {
            // Ten years, as in nginx.
            "max" => Some("max-age=315360000".to_owned()),
            past if past == "epoch" || past.starts_with('-') => Some("no-cache".to_owned()),
            other => parse_duration_ms(other).map(|expires| format!("max-age={}", expires / 1_000)),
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

pub(super) fn is_address_rule(directive: &Directive) -> bool {
    matches!(directive.name.as_str(), "allow" | "deny")
}

/// Returns the block whose `allow` and `deny` apply. They are one list: both are inherited only if
/// a block has neither.
pub(super) fn find_address_rules<'n>(scope: &Scope<'n>) -> Option<&'n [Directive]> {
    scope
        .blocks()
        .find(|block| block.iter().any(is_address_rule))
}

/// Translates the key of a zone to `by` of a policy.
fn translate_limit_key(key: &str, scope: &Scope<'_>) -> Option<Value> {
    Some(match key {
        "$binary_remote_addr" | "$remote_addr" => json!("address"),
        // A constant, because the client chooses the host of a catch-all or wildcard server.
        "$server_name" => {
            let names = named(scope.server().local_block(), "server_name").next();
            json!({"expression": text::literal(names.map_or("", Directive::first))})
        }
        "$host" | "$http_host" => json!({"expression": "request.host"}),
        "$request_uri" | "$uri" => json!({"expression": "request.path"}),
        _ => json!({"header": key.strip_prefix("$http_")?.replace('_', "-")}),
    })
}

/// Describes how the translated key counts differently, as the end of a sentence for the report.
fn describe_key_difference(key: &str, scope: &Scope<'_>) -> Option<&'static str> {
    match key {
        "$server_name" if scope.text("server_name").is_empty() => {
            Some("also counts without a name")
        }
        "$request_uri" => Some("ignores the query"),
        "$http_host" => Some("ignores the port"),
        _ if key.starts_with("$http_") => Some("counts requests without the header by address"),
        _ => None,
    }
}
