//! Translates the action of a location, such as `proxy_pass`.

use super::{Nginx, Scope, auth_request, reply, rewrite, site, syntax::Directive};
use crate::{
    Effect,
    address::Address,
    path::Path,
    rule::{Rewrite, Rule},
    text,
};

/// Directives that proxy over protocols other than HTTP.
const OTHER_PROTOCOLS: [&str; 4] = ["fastcgi_pass", "uwsgi_pass", "scgi_pass", "memcached_pass"];
/// The advice for features that need a web server.
const WEB_SERVER_ADVICE: &str =
    "Keep nginx for it on another port, and import again with `--old-gateway http://HOST:PORT`";

/// The headers that the gateway adds to each request.
const FORWARDING_HEADERS: [&str; 4] = [
    "x-forwarded-for",
    "x-forwarded-proto",
    "x-forwarded-host",
    "x-request-id",
];

/// The values of `Host` that pass on the client's host.
const CLIENT_HOSTS: [&str; 4] = [
    "$host",
    "$http_host",
    "$host:$server_port",
    "$http_host:$server_port",
];

/// True if the gateway gives a request header this value without any config.
pub(super) fn is_default(name: &str, value: &str) -> bool {
    match name {
        "x-forwarded-for" => value == "$proxy_add_x_forwarded_for",
        "x-forwarded-proto" => value == "$scheme",
        "x-forwarded-host" => value == "$http_host",
        "x-request-id" => value == "$request_id",
        "upgrade" => value == "$http_upgrade",
        // Its values only serve keep-alive and WebSockets, which need no config.
        "connection" => true,
        _ => false,
    }
}

/// Returns the location with a name such as `@app`.
fn find_named_location<'n>(name: &str, scope: &Scope<'n>) -> Option<&'n Directive> {
    let mut locations = scope
        .blocks()
        .flatten()
        .filter(|directive| directive.name == "location");
    locations.find(|location| location.first() == name)
}

/// True if `proxy_pass` has variables and a path. That path replaces the whole request path, even
/// after a `rewrite`.
pub(super) fn has_own_path(scope: &Scope<'_>) -> bool {
    let Some(pass) = scope.find_local("proxy_pass") else {
        return false;
    };
    if !pass.first().contains('$') {
        return false;
    }

    let url = scope.expand_constants(pass.first());
    base::url::split_scheme(&url).is_some_and(|(_, rest)| rest.contains(['/', '$']))
}

/// Explains why the URL of a `proxy_pass` can't become a target.
pub(super) fn describe_unusable_url(url: &str) -> String {
    let reason = if url.contains("unix:") {
        "is a local socket"
    } else if url.contains('$') {
        "has variables"
    } else {
        "has no valid host"
    };
    format!("the address `{url}` {reason}. Name the servers in `targets`")
}

impl<'n> Nginx<'n> {
    /// Translates the directives of a location. `return` runs before the access checks, and these
    /// run before the content handler.
    pub(super) fn translate_content(
        &mut self,
        location: &'n Directive,
        rule: &mut Rule,
        scope: &Scope<'n>,
    ) {
        if let Some(reply) = scope.find_local("return") {
            self.translate_reply(reply, rule, scope);
            // A directive that may skip the `return` closes the rule. The old gateway then needs
            // the node to check the client's address.
            let mut earlier = scope
                .local_block()
                .iter()
                .take_while(|directive| directive.name != "return");
            if earlier.any(rewrite::can_end_script) {
                self.translate_access(rule, scope);
            }
            return;
        }

        if !self.translate_checks(rule, scope) {
            return;
        }
        let Some(fallback) = self.follow_try_files(rule, scope) else {
            self.translate_limits(rule, scope, scope);
            self.translate_response_changes(rule, scope);
            return self.translate_handler(location, rule, scope);
        };

        // A request must pass the checks of both locations.
        let fallback_scope = scope.server().within(&fallback.block);
        self.translate_limit_except(rule, &fallback_scope);
        if self.translate_checks(rule, &fallback_scope) {
            self.translate_limits(rule, scope, &fallback_scope);
            self.translate_response_changes(rule, &fallback_scope);
            self.translate_handler(fallback, rule, &fallback_scope);
        }
        self.report_unread(&fallback.block, rule);

        // Both locations inherit the checks of the server.
        text::remove_repeats(&mut rule.treatment.policies);
    }

    /// Translates the access checks of a location. Returns false if `deny all` has answered.
    fn translate_checks(&mut self, rule: &mut Rule, scope: &Scope<'n>) -> bool {
        self.translate_access(rule, scope);
        if !rule.treatment.action.is_empty() {
            return false;
        }
        self.report_unsupported(rule, scope);
        true
    }

    /// Translates the directive that produces the response. Only files and proxying over HTTP and
    /// gRPC have an equivalent, so any other handler closes the rule.
    fn translate_handler(&mut self, location: &Directive, rule: &mut Rule, scope: &Scope<'n>) {
        let find_local = |name: &str| scope.find_local(name);
        let advice = if self.output.options.old_gateway.is_some() {
            "Keep nginx for it"
        } else {
            WEB_SERVER_ADVICE
        };
        if let Some(pass) = find_local("proxy_pass").or_else(|| find_local("grpc_pass")) {
            // Without the file, nginx refuses the request, or gives it to another location.
            if let Some(files) = find_local("try_files") {
                let text = format!("nginx looks for files first. {advice}");
                rule.close(&files.position, text);
            }
            self.translate_cache(rule, scope);
            self.translate_pass(pass, rule, scope);
        } else if let Some(pass) = OTHER_PROTOCOLS.iter().find_map(|name| find_local(name)) {
            rule.close(
                &pass.position,
                format!("`{}` does not speak HTTP. {advice}", pass.name),
            );
        } else if find_local("stub_status").is_some() {
            rule.close(
                &location.position,
                "nodes have metrics of their own, at `/metrics` of the admin API",
            );
        } else if let Some(folder) = site::find_folder(scope) {
            self.translate_site(location, folder, rule, scope, advice);
        } else if let Some(files) = find_local("try_files") {
            rule.close(
                &files.position,
                format!("nginx looks for files first. {advice}"),
            );
        } else if rule.treatment.action.is_empty() {
            rule.close(
                &location.position,
                format!("nginx serves files here. {advice}"),
            );
        }
    }

    /// Returns the location of `try_files … @name` if it only forwards, and reports that the files
    /// are left out. Returns `None` if the old gateway can serve them.
    fn follow_try_files(&mut self, rule: &Rule, scope: &Scope<'n>) -> Option<&'n Directive> {
        let try_files = scope.find_local("try_files")?;
        let name = try_files
            .arguments
            .last()
            .filter(|name| name.starts_with('@'))?;
        let named_location = find_named_location(name, scope)?;

        let has_logic = ["try_files", "if", "rewrite", "return", "internal"]
            .into_iter()
            .any(|name| named_location.has_child(name));
        let only_forwards = named_location.has_child("proxy_pass") && !has_logic;
        if !only_forwards
            || scope.find_local("proxy_pass").is_some()
            || self.output.options.old_gateway.is_some()
        {
            return None;
        }

        let text = format!(
            "`try_files` is left out, so the target gets the requests for files. \
             {WEB_SERVER_ADVICE}"
        );
        self.report(Effect::Breaking, try_files, &text, rule);
        Some(named_location.mark_read())
    }

    /// Translates `proxy_pass` and similar directives.
    fn translate_pass(&mut self, pass: &Directive, rule: &mut Rule, scope: &Scope<'n>) {
        let url = scope.expand_constants(pass.first());
        let (without_query, keeps_query) = reply::without_query(&url);
        // `http://app$request_uri` forwards the path unchanged, like `http://app`. A path in front
        // of such a variable has no equivalent.
        let before_path_variable = ["$request_uri", "$uri"]
            .iter()
            .find_map(|variable| without_query.strip_suffix(variable));
        let address = reply::parse_address(before_path_variable.unwrap_or(without_query))
            .filter(|address| before_path_variable.is_none() || address.path.is_empty());
        let Some(address) = address else {
            return rule.close(&pass.position, describe_unusable_url(&url));
        };

        if has_own_path(scope) && !keeps_query {
            let text = "nginx drops the query if `proxy_pass` has variables and a path. Here the \
                        target gets it";
            self.report(Effect::Changed, pass, text, rule);
        }
        rule.is_path_decoded = !address.path.is_empty() || without_query.ends_with("$uri");

        let upstream = self.ensure_upstream(&address, pass, rule, scope);
        rule.treatment.forward_to(&upstream);
        rule.treatment.rewrite = self.translate_pass_path(pass, &address.path, rule);
        self.translate_request_headers(&address, rule, scope);

        let keeps_location_header = match scope.text("proxy_redirect") {
            // The directive is absent.
            "" => pass.first().contains('$'),
            value => value == "off",
        };
        if keeps_location_header {
            let text = "with `proxy_redirect off` or variables in `proxy_pass`, nginx does not \
                        change `Location`. Here a link to the target gets the client's scheme and \
                        host";
            self.report(Effect::Changed, pass, text, rule);
        }
    }

    /// Translates the path in the URL of `proxy_pass`. Closes the rule if no rewrite is equivalent.
    fn translate_pass_path(&mut self, pass: &Directive, path: &str, rule: &mut Rule) -> Rewrite {
        let matched = rule.conditions[0].path.clone();
        if path.is_empty() {
            return Rewrite::None;
        }
        if path.contains('$') {
            if let Some(parts) = text::translate_replacement(path)
                && rewrite::has_groups(&matched, path)
            {
                return Rewrite::Parts(parts);
            }
            let text = format!("the path `{path}` has variables. Use `request.path` of the route");
            rule.close(&pass.position, text);
            return Rewrite::None;
        }
        // With variables, the path replaces the whole path of the request.
        if pass.first().contains('$') {
            return Rewrite::Full(path.to_owned());
        }

        match &matched {
            Path::Start(old) | Path::Exact(old) if old == path => Rewrite::None,
            Path::Start(start) if start.ends_with('/') && !path.ends_with('/') => {
                let text = format!(
                    "nginx replaces `{start}` by `{path}`, which joins two segments. Add a `/`"
                );
                rule.close(&pass.position, text);
                Rewrite::None
            }
            Path::Start(start) => {
                if !start.ends_with('/') && path.ends_with('/') {
                    let text = "nginx replaces `/a` by `/b/`, so that `/a/x` becomes `/b//x`. \
                                Here it becomes `/b/x`, and `/a` becomes `/b`";
                    self.report(Effect::Changed, pass, text, rule);
                }
                Rewrite::Prefix(path.trim_end_matches('/').to_owned())
            }
            _ => Rewrite::Full(path.to_owned()),
        }
    }

    /// Translates the upstream request headers.
    fn translate_request_headers(&mut self, address: &Address, rule: &mut Rule, scope: &Scope<'_>) {
        // By default, nginx sends the host of `proxy_pass`.
        rule.treatment.host = Some(address.authority());
        for header in [scope.all("proxy_set_header"), scope.all("grpc_set_header")].concat() {
            let name = header.first().to_ascii_lowercase();
            let value = scope.expand_constants(header.arguments.get(1).map_or("", String::as_str));
            if name == "host" {
                set_host(header, &value, address, rule);
                continue;
            }
            if is_default(&name, &value) || auth_request::find_source(header, scope).is_some() {
                continue;
            }

            // The gateway keeps forwarding headers only if a trusted proxy sent them.
            let is_copy = value
                .strip_prefix("$http_")
                .is_some_and(|from| from.replace('_', "-") == name);
            if is_copy && FORWARDING_HEADERS.contains(&name.as_str()) {
                let text = format!(
                    "`{name}` is passed on only for `trusted_proxies`: set them on each node"
                );
                self.report(Effect::Step, header, &text, rule);
                continue;
            }

            // If the route set the header, the gateway would drop the client's value.
            if is_copy && name.starts_with("x-auth-") {
                let text = format!(
                    "`{name}` is passed on only if it names a credential, such as a token or a \
                     key: otherwise add it to `pass_headers` on each node"
                );
                self.report(Effect::Step, header, &text, rule);
                continue;
            }

            match super::value::translate_header(&value, scope) {
                // nginx omits a header whose value is empty.
                Some(text) if text.is_empty() => rule.treatment.request.remove.push(name),
                Some(text) => {
                    rule.treatment.request.set.insert(name, text);
                }
                None if FORWARDING_HEADERS.contains(&name.as_str()) => {
                    let text = format!(
                        "`{}` is left out: targets get the gateway's own value in `{name}`, and \
                         not `{value}`",
                        header.name
                    );
                    self.report(Effect::Changed, header, &text, rule);
                }
                None => {
                    let text = format!(
                        "`{}` is left out for `{name}`: its value `{value}` has no equivalent",
                        header.name
                    );
                    self.report_lost_header(header, &name, &text, rule);
                    // nginx overwrote the header, so the client's value must not reach the target.
                    rule.treatment.request.remove.push(name);
                }
            }
        }

        rule.treatment.request.remove.sort();
        rule.treatment.request.remove.dedup();
    }
}

/// Translates the value of the header `Host`.
fn set_host(header: &Directive, value: &str, address: &Address, rule: &mut Rule) {
    rule.treatment.host = if CLIENT_HOSTS.contains(&value) {
        None
    } else if value == "$proxy_host" {
        Some(address.authority())
    } else if value.contains('$') {
        let text = format!("the `Host` `{value}` has variables. Use `request.host`");
        rule.close(&header.position, text);
        None
    } else {
        Some(value.to_ascii_lowercase())
    };
}
