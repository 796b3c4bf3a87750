//! Translates configs of Traefik, and labels in Compose files.
//!
//! Traefik ignores the case of option names, so all keys are converted to lower case when read. A
//! *qualified* name includes its provider, as in `auth@file`.
//!
//! Among others, these close a route:
//!
//! - `forwardAuth` with `authResponseHeadersRegex`, `forwardBody`, `preserveRequestMethod` or
//!   certificates, or after a change of the path or of headers
//! - `ipAllowList` and limits with `ipStrategy`, `parentRefs`, and middlewares of services
//! - `minVersion: VersionTLS13` in other TLS options than the default ones, or in a config without
//!   certificates
//! - `cipherSuites` and `curvePreferences`, if nodes accept further ones
//! - entry points that refuse `encodedCharacters`, have `maxHeaderBytes` below 64 KiB, or redirect
//!   other than from HTTP to HTTPS

mod entry_point;
mod env_file;
mod health;
mod labels;
mod middleware;
mod path;
mod redirect;
mod repeats;
mod rule;
mod sources;
mod tls;
mod unread;
mod variables;

use model::Kind;
use serde_json::{Value, json};

use self::{
    entry_point::{EntryPoint, Exposure},
    rule::Alternative,
    sources::{Sources, qualify, unqualified},
};
use crate::{
    Effect, Error, Imported, Options, SourcePosition,
    address::Address,
    listener::{INTERNAL, how_to_keep_port},
    node::Node,
    order,
    output::{Output, Source},
    rule::Rule,
};

/// The response timeout of imported routes. Traefik has none.
const RESPONSE_TIMEOUT: &str = "1h";

/// The advice for routers in `tcp` and `udp`.
const TCP_ADVICE: &str = "only routers for HTTP are imported. For TCP, see `gwctl tcp-route add`";
/// The advice for references to unknown objects.
const MISSING_ADVICE: &str = "Name its file too: `gwctl import traefik FILE FILE`";
/// The key of a synthetic field. An object from labels gets it if it uses a variable that is not
/// set. The value is the name of that variable.
const UNSET_VARIABLE_KEY: &str = "unset variable";
/// The key of a synthetic field. An object gets it if a different object has the same name.
const CONFLICT_KEY: &str = "defined twice";

/// The state of a translation.
struct Traefik<'t> {
    sources: &'t Sources,
    output: Output,
}

/// Translates Compose files with labels for Traefik, dynamic configs and the static config. `files`
/// has the name and the text of each. Variables come from `environment`, or else from the nearest
/// file with the name `.env`.
///
/// # Errors
///
/// Fails if a file can't be parsed, or if no file has a router.
pub fn traefik(
    files: &[(&str, &str)],
    environment: &dyn Fn(&str) -> Option<String>,
    options: &Options,
) -> Result<Imported, Error> {
    // The name of the input in messages.
    let file = files
        .iter()
        .map(|(file, _)| *file)
        .find(|file| !variables::is_env_file(file))
        .unwrap_or("the folder");
    let mut output = Output::new(file, options);
    let sources = Sources::read(files, environment, &mut output)?;
    output.requires_tls13 = tls::requires_tls13(&sources);

    let mut traefik = Traefik {
        sources: &sources,
        output,
    };
    let rules = translate_routers(&mut traefik);
    let rules = order::settle(rules, &mut traefik.output);
    traefik.output.add_rules(rules, Source::Traefik);

    if traefik.output.is_empty() {
        let message = "this config has no routers in `http`, and no labels of Traefik";
        return Err(Error::in_file(file, message));
    }
    Ok(traefik.output.finish(&sources.leftovers()))
}

/// Returns the rules of all public routers in the order in which Traefik tries them.
fn translate_routers(traefik: &mut Traefik<'_>) -> Vec<Rule> {
    let sources = traefik.sources;
    let routers: Vec<_> = sources
        .http
        .entries("routers")
        .map(|(name, router)| (name, router, Exposure::new(router, &sources.settings)))
        .collect();
    let has_http_router = routers.iter().any(|(.., exposure)| exposure.accepts_http());
    let is_internal =
        |router: &Node| entry_point::is_internal(router, &sources.http, &sources.settings);
    let has_public_router = routers
        .iter()
        .any(|(_, router, exposure)| !exposure.entry_points.is_empty() && !is_internal(router));
    if has_public_router {
        entry_point::report_redirections(&sources.settings, &mut traefik.output);
    }

    let mut rules: Vec<(i64, Rule)> = Vec::new();
    for (name, router, mut exposure) in routers {
        // A router is reported as a whole, or each of its unread options is.
        router.dismiss();
        if exposure.is_redirected {
            let text = "the router is not needed, because its entry point redirects all requests";
            traefik.output.findings.add_route(
                Effect::Changed,
                &router.position,
                text,
                unqualified(name),
            );
            continue;
        }

        // If no entry point looks public, assume that clients use the unusual ones.
        if exposure.entry_points.is_empty() && !has_public_router {
            exposure = Exposure::unrecognised(router, &sources.settings);
        }
        if exposure.entry_points.is_empty() || is_internal(router) {
            let text = format!(
                "this router {INTERNAL}. To open it, import a static config in which its entry \
                 point has the address `:80` or `:443`. Add `ipAllowList` unless it is for all \
                 clients{}",
                how_to_keep_port(&entry_point::known_listeners(router, &sources.settings))
            );
            traefik
                .output
                .skip(&router.position, unqualified(name), &text);
            continue;
        }

        let priority = priority(router);
        let translated = traefik.translate_router(name, router, &exposure, has_http_router);
        rules.extend(translated.into_iter().map(|rule| (priority, rule)));
    }

    rules.sort_by_key(|(priority, _)| std::cmp::Reverse(*priority));
    repeats::remove(rules.into_iter().map(|(_, rule)| rule), &mut traefik.output)
}

/// Returns the priority of a router. The default is the length of its rule.
fn priority(router: &Node) -> i64 {
    let length = router.text("rule").map_or(0, str::len);
    match router.text("priority").map(str::parse::<i64>) {
        Some(Ok(priority)) if priority != 0 => priority,
        _ => i64::try_from(length).unwrap_or(0),
    }
}

/// Explains why the rule of a router can't be read. `part` is the error of the parser.
fn describe_unreadable_rule(router: &Node, part: &str) -> String {
    if let Some((_, text)) = unset_variable(router) {
        return text;
    }
    if router.get("rule").is_none() {
        return "the router has no `rule`. Give it one".to_owned();
    }
    format!(
        "{part} in the rule of the router has no equivalent. Set its variables, or write the rule \
         without it"
    )
}

/// Returns the position and the message for a variable in the object that is not set.
fn unset_variable(object: &Node) -> Option<(&SourcePosition, String)> {
    let variable = object.get(UNSET_VARIABLE_KEY)?;
    let name = variable.as_text()?;
    let text = if name.starts_with(variables::RESERVED_PREFIX) {
        format!(
            "the variable `{name}` is not read, because its name is reserved for Phalanx. Rename it"
        )
    } else {
        format!("the variable `{name}` is not set. Set it in the environment or in `.env`")
    };
    Some((&variable.position, text))
}

/// Returns a list of strings. In labels, lists are comma-separated.
fn texts(node: &Node, key: &str) -> Vec<String> {
    let texts = node.texts(key);
    let parts = texts
        .iter()
        .flat_map(|text| text.split(','))
        .map(|text| text.trim().to_owned());
    parts.filter(|text| !text.is_empty()).collect()
}

impl<'t> Traefik<'t> {
    /// Returns the object of the section `http` with this qualified name. Closes the rule if the
    /// object is missing or uses a variable that is not set.
    fn find_or_close(&self, kind: &str, name: &str, rule: &mut Rule) -> Option<&'t Node> {
        let Some(object) = self.sources.http.at(&[kind, name]) else {
            rule.close_itself(format!(
                "`{name}` is not among the `{kind}`. {MISSING_ADVICE}"
            ));
            return None;
        };
        if let Some((position, text)) = unset_variable(object) {
            rule.close(position, text);
            return None;
        }

        if let Some(other) = object.get(CONFLICT_KEY) {
            let text = format!("two different `{kind}` have the name `{name}`. Rename one");
            rule.close_without_fallback(&other.position, text);
            return None;
        }
        if kind == "services" && !object.list("middlewares").is_empty() {
            let text = "the `middlewares` of a service are not translated. Move them to the router";
            rule.close_without_fallback(&object.position, text);
        }
        Some(object)
    }

    /// Returns a rule for each alternative of a router. `name` includes the provider.
    fn translate_router(
        &mut self,
        name: &str,
        router: &Node,
        exposure: &Exposure<'_>,
        has_http_router: bool,
    ) -> Vec<Rule> {
        let mut base = Rule::new(unqualified(name), &router.position);
        let alternatives = match rule::parse(router.text("rule").unwrap_or_default()) {
            Ok(alternatives) => alternatives,
            Err(part) => {
                let text = describe_unreadable_rule(router, &part);
                self.output.skip(&router.position, &base.name, &text);
                return self.placeholders(name, router, exposure);
            }
        };
        if let Some((position, text)) = unset_variable(router) {
            base.close(position, text);
        }
        if let Some(other) = router.get(CONFLICT_KEY) {
            let text = "two different `routers` have the same name. Rename one";
            base.close_without_fallback(&other.position, text);
        }
        exposure.report_listeners(&self.sources.settings, &base, &mut self.output);
        let listeners = entry_point::known_listeners(router, &self.sources.settings);
        self.output
            .add_site(listeners, &router.position, Some(base.origin()));

        let mut scheme = exposure.scheme;
        // No router serves plain HTTP, so such requests can be redirected instead of getting 404.
        if scheme == Some("https") && !has_http_router {
            scheme = None;
            base.treatment.https_redirect = true;
        }
        self.check_tls(name, router, exposure, &mut base);

        let middlewares = self.middleware_names(name, router, exposure, &base);
        for entry_point in &exposure.entry_points {
            if let Some(config) = entry_point.config {
                self.check_entry_point(config, &mut base);
            }
        }

        let mut rules: Vec<Rule> = Vec::new();
        for mut alternative in alternatives {
            if exposure.has_certificate_resolver() {
                self.output
                    .order_certificate(&alternative.hosts, &router.position);
            }

            let mut rule = Rule {
                is_synthetic: !rules.is_empty(),
                ..base.clone()
            };
            alternative.condition.scheme = scheme;
            self.set_conditions(alternative, router, &mut rule);
            self.set_treatment(name, router, &middlewares, &mut rule);
            rules.push(rule);
        }

        for rule in &mut rules {
            self.check_protection("the router", router, rule);
        }
        rules
    }

    /// Returns the placeholders for a router whose rule can't be read, if it may be protected.
    fn placeholders(&mut self, name: &str, router: &Node, exposure: &Exposure<'_>) -> Vec<Rule> {
        // This rule only collects the reasons for which the router would be closed.
        let mut probe = Rule::new(unqualified(name), &router.position);
        self.check_tls(name, router, exposure, &mut probe);
        if let Some(service) = router.text("service")
            && !service.ends_with("@internal")
        {
            self.find_or_close("services", &qualify(service, name), &mut probe);
        }
        let middlewares = self.middleware_names(name, router, exposure, &probe);
        let has_parents = router.get("parentrefs").is_some();
        if middlewares.is_empty() && probe.problems.is_empty() && !has_parents {
            return Vec::new();
        }

        let mut rules = Vec::new();
        for mut alternative in rule::parse_widened(router.text("rule").unwrap_or_default()) {
            alternative.condition.scheme = exposure.scheme;
            rules.push(Rule::placeholder(
                &probe.name,
                &router.position,
                alternative.hosts,
                alternative.condition,
            ));
        }
        rules
    }

    /// Returns the qualified names of the middlewares of the entry points, and then of the router.
    fn middleware_names(
        &mut self,
        name: &str,
        router: &Node,
        exposure: &Exposure<'_>,
        base: &Rule,
    ) -> Vec<String> {
        let mut entry_point_lists: Vec<_> = exposure
            .entry_points
            .iter()
            .map(EntryPoint::middlewares)
            .collect();
        entry_point_lists.dedup();
        if entry_point_lists.len() > 1 {
            let text =
                "the `middlewares` of all entry points of the router apply to both HTTP and HTTPS";
            self.output
                .report(Effect::Breaking, &router.position, text, base);
        }

        entry_point_lists
            .concat()
            .into_iter()
            .chain(texts(router, "middlewares"))
            .map(|middleware| qualify(&middleware, name))
            .collect()
    }

    /// Restricts a rule to the requests of an alternative.
    fn set_conditions(&mut self, alternative: Alternative, router: &Node, rule: &mut Rule) {
        rule.hosts = alternative.hosts;
        rule.conditions = vec![alternative.condition];
        for path in alternative.excluded {
            rule.refused.extend(path.to_expression());
            rule.excluded.push(path);
            let text = "paths that the rule excludes with `!` get 403, unless a route names them";
            self.output
                .report(Effect::Changed, &router.position, text, rule);
        }

        if rule.hosts.iter().any(|host| host.contains('*')) {
            let text = "`HostRegexp` has become a wildcard, which takes all subdomains";
            self.output
                .report(Effect::Changed, &router.position, text, rule);
        }
        if !alternative.addresses.is_empty() {
            let text = "`ClientIP` in the rule of the router: use the policy `ip`";
            rule.close_without_fallback(&router.position, text);
        }
    }

    /// Applies the service and the middlewares of a router to a rule with one condition.
    fn set_treatment(
        &mut self,
        name: &str,
        router: &Node,
        middlewares: &[String],
        rule: &mut Rule,
    ) {
        // Remember which problems come from the service, because they may turn out not to matter.
        let earlier_problems = rule.problems.len();
        if let Some(service) = router.text("service") {
            self.translate_service(&qualify(service, name), rule);
        }
        let service_problems = earlier_problems..rule.problems.len();

        self.apply_middlewares(middlewares.to_vec(), rule);
        // No request reaches the service of a router that only redirects.
        if rule.treatment.responds_directly() && rule.conditions[0].scheme == Some("http") {
            rule.problems.drain(service_problems);
        }

        if rule.treatment.https_redirect {
            let text = "requests over HTTP are redirected to HTTPS with status 308";
            self.output
                .report(Effect::Changed, &router.position, text, rule);
        }
        if rule.treatment.action.is_empty() && rule.problems.is_empty() {
            rule.close(&router.position, "the router has no service");
        }
        if !rule.treatment.responds_directly() {
            rule.treatment.request.set_client_headers();
            let text = "targets no longer get `X-Forwarded-Server`, the host name of Traefik";
            self.output
                .report(Effect::Changed, &router.position, text, rule);
        }
    }

    /// Makes the rule forward to the service with this qualified name.
    fn translate_service(&mut self, name: &str, rule: &mut Rule) {
        if name.ends_with("@internal") {
            // `noop` is the placeholder service of routers that only redirect.
            if name != "noop@internal" {
                rule.close_itself(format!("`{name}` is a part of Traefik itself"));
            }
            return;
        }
        let Some(service) = self.find_or_close("services", name, rule) else {
            return;
        };

        if let Some(weighted) = service.get("weighted") {
            let upstreams = self.translate_weighted(name, weighted, rule);
            rule.treatment
                .action
                .insert("upstreams".to_owned(), upstreams.into());
            self.report_unread("the service", service, &[], rule);
        } else if let Some(upstream) = self.ensure_upstream(name, service, rule) {
            rule.treatment.forward_to(&upstream);
        }
    }

    /// Returns an entry of `upstreams` for each member of the weighted service `name`.
    fn translate_weighted(&mut self, name: &str, weighted: &Node, rule: &mut Rule) -> Vec<Value> {
        let mut upstreams = Vec::new();
        for member in weighted.list("services") {
            let member_name = qualify(member.text("name").unwrap_or_default(), name);
            let weight = member.number("weight").unwrap_or(1);
            let Some(service) = self.find_or_close("services", &member_name, rule) else {
                continue;
            };
            if let Some(upstream) = self.ensure_upstream(&member_name, service, rule) {
                upstreams.push(json!({"upstream": upstream, "weight": weight}));
            }
        }
        upstreams
    }

    /// Adds the upstream for a service, and returns its name. Closes the rule and returns `None` if
    /// the service has no valid load balancer.
    fn ensure_upstream(&mut self, name: &str, service: &Node, rule: &mut Rule) -> Option<String> {
        let Some(balancer) = service.get("loadbalancer") else {
            rule.close(
                &service.position,
                "this kind of service: use `mirror` of a route, or `priority` of targets",
            );
            return None;
        };

        let servers = balancer.list("servers");
        let addresses: Vec<Address> = servers
            .iter()
            .filter_map(|server| Address::parse(server.text("url")?))
            .collect();
        if addresses.is_empty() || addresses.len() != servers.len() {
            let text = "the `url` of a server can't be read. Replace variables before the import";
            rule.close(&balancer.position, text);
            return None;
        }
        // All targets of an upstream share the scheme, so the first server determines it.
        let first = &addresses[0];

        let transport = match balancer.text("serverstransport") {
            None | Some("default@internal") => self.sources.settings.get("serverstransport"),
            Some(transport) => {
                self.find_or_close("serverstransports", &qualify(transport, name), rule)
            }
        };
        let skips_verification =
            transport.is_some_and(|transport| transport.is_on("insecureskipverify"));
        let mut upstream = first.upstream(!skips_verification);
        upstream["targets"] = addresses
            .iter()
            .zip(servers)
            .map(|(address, server)| translate_target(address, server))
            .collect();
        upstream["timeout"] = json!({"response": RESPONSE_TIMEOUT});
        if let Some(transport) = transport {
            self.report_unread("`serversTransport`", transport, &[], rule);
        }

        if let Some(check) = balancer.get("healthcheck") {
            upstream["health"] = json!({"active": health::translate(check, first)});
        }
        if let Some(cookie) = balancer.at(&["sticky", "cookie"]) {
            let name = cookie.text("name").unwrap_or("phalanx-target");
            upstream["sticky"] = json!({"cookie": name});
        }
        if balancer.flag("passhostheader") == Some(false) {
            rule.treatment.host = Some(first.authority());
        }

        // Without this option, Traefik ignores the path in a URL.
        if servers.iter().any(|server| server.is_on("preservepath")) {
            rule.close(
                &balancer.position,
                "`preservePath` has no equivalent. Use `request.path` of the route",
            );
        }

        self.report_unread("the service", service, &[], rule);
        Some(self.output.share(
            Kind::Upstream,
            unqualified(name),
            upstream,
            &service.position,
        ))
    }
}

fn translate_target(address: &Address, server: &Node) -> Value {
    match server.number("weight") {
        Some(weight) => json!({"address": address.target(), "weight": weight}),
        None => json!({"address": address.target()}),
    }
}
