//! Reports the directives that apply to a route and have no translation.

use super::{
    Nginx, Scope,
    directives::{self, Handling},
    include, site,
    syntax::Directive,
    value,
};
use crate::{Effect, report::Leftover, rule::Rule, text::quote_all};

/// The headers that applications need, or that protect them. Losing one is a breaking change.
const VITAL_HEADERS: &str = "*authorization *authenticate *cookie *-key *-token *-user *-cert \
    x-auth* x-ssl-* location content-* strict-transport-security x-frame-options cross-origin-* \
    cache-control";

/// The blocks that contain directives, and not data such as the entries of a `map`.
const CONTEXTS: &str = "events server location if limit_except";

/// Returns the directives at any depth that have no translation, and that no route has reported.
pub(super) fn leftovers(block: &[Directive]) -> Vec<Leftover> {
    let mut found = Vec::new();
    for directive in block {
        let name = &directive.name;
        if directives::is_listed(CONTEXTS, name) {
            found.extend(leftovers(&directive.block));
        } else if !directive.is_read.get() && directives::look_up(name) != Handling::Accepted {
            found.push(Leftover {
                path: name.clone(),
                position: directive.position.clone(),
            });
        }
    }
    found
}

/// Returns the directives at any depth that only tune nginx, and that no code has read.
fn find_tuning(block: &[Directive]) -> Vec<&Directive> {
    let mut found = Vec::new();
    for directive in block {
        let name = &directive.name;
        if name == "upstream" || directives::is_listed(CONTEXTS, name) {
            found.extend(find_tuning(&directive.block));
        } else if !directive.is_read.get() && directives::is_tuning(name) {
            found.push(directive);
        }
    }
    found
}

/// True if the directive has a value that needs no translation.
fn is_neutral(directive: &Directive) -> bool {
    match directive.name.as_str() {
        "proxy_pass_request_headers" | "proxy_pass_request_body" | "merge_slashes" => {
            directive.first() == "on"
        }
        "include" => false,
        // `on` becomes a policy of the whole server.
        "ssl_verify_client" => matches!(directive.first(), "on" | "off"),
        "proxy_redirect" => matches!(directive.first(), "off" | "default"),
        _ => directive.first() == "off",
    }
}

/// True if the directive needs a translation, and no inner block overrides it.
fn is_in_effect(directive: &Directive, scope: &Scope<'_>) -> bool {
    !is_neutral(directive) && scope.all(&directive.name).contains(&directive)
}

/// True if the directive makes a subrequest or an internal redirect to this path prefix.
fn refers_to_path(directive: &Directive, path: &str) -> bool {
    let can_refer = directives::is_listed(
        "auth_request error_page try_files rewrite mirror",
        &directive.name,
    );
    can_refer
        && directive
            .arguments
            .iter()
            .any(|argument| argument.starts_with(path))
}

impl Nginx<'_> {
    /// Lists all tuning directives in one finding. `main` has the directives outside of `http`.
    pub(super) fn report_tuning(&mut self, main: &[Directive]) {
        let mut found = find_tuning(main);
        found.extend(find_tuning(self.http.all));
        if let Some(first) = found.first() {
            let names = quote_all(found.iter().map(|directive| &directive.name));
            let text = format!("these directives tune nginx, and have no effect here: {names}");
            self.output.report_change(&first.position, text);
        }
    }

    /// Reports how a directive affects a route.
    pub(super) fn report(
        &mut self,
        effect: Effect,
        directive: &Directive,
        text: &str,
        rule: &Rule,
    ) {
        self.output.report(effect, &directive.position, text, rule);
    }

    /// Reports a header that is left out, and ranks the loss by the header's name.
    pub(super) fn report_lost_header(
        &mut self,
        directive: &Directive,
        name: &str,
        text: &str,
        rule: &Rule,
    ) {
        // `more_set_headers` has the name and the value in one argument.
        let name = name
            .split(':')
            .next()
            .unwrap_or_default()
            .to_ascii_lowercase();
        let is_cors = name.starts_with("access-control-");
        let is_vital = is_cors || directives::is_listed(VITAL_HEADERS, &name);
        let effect = if is_vital {
            Effect::Breaking
        } else {
            Effect::Changed
        };
        let advice = if is_cors {
            ". Use the policy `cors`"
        } else {
            ""
        };
        self.report(effect, directive, &format!("{text}{advice}"), rule);
    }

    /// Closes the rule for each directive without a translation that may restrict access or change
    /// the request. `exempt` lists the directives that the caller handles, or that have no effect.
    pub(super) fn close_for_unsupported(&self, rule: &mut Rule, scope: &Scope<'_>, exempt: &str) {
        for directive in scope.blocks().flatten() {
            if directives::is_listed(exempt, &directive.name) {
                continue;
            }
            let Some(text) = self.describe_blocker(directive, scope) else {
                continue;
            };

            // A route can have several locations, which inherit the same directives.
            let is_known = rule
                .problems
                .iter()
                .any(|problem| problem.position == directive.position && problem.text == text);
            if is_known {
                continue;
            }
            if directive.name.starts_with("ssl_") {
                // The old gateway would not see the client's handshake.
                rule.close_without_fallback(&directive.position, text);
            } else {
                rule.close(&directive.position, text);
            }
        }
    }

    /// Returns the reason why a directive closes the routes in its scope, if it does.
    fn describe_blocker(&self, directive: &Directive, scope: &Scope<'_>) -> Option<String> {
        let name = directive.name.as_str();
        match directives::look_up(name) {
            // In `http`, a glob stands for further sites, and often matches nothing.
            _ if name == include::MISSING && self.http.settings.contains(directive) => None,
            _ if name == include::MISSING || name == "include" => Some(format!(
                "the file `{}` is missing. Import the output of `nginx -T`",
                directive.first()
            )),
            Handling::Unsupported(Effect::Closed, advice) if is_in_effect(directive, scope) => {
                Some(format!("`{name}` has no equivalent. {advice}"))
            }
            Handling::Unknown if !is_neutral(directive) => Some(format!(
                "`{name}` is not known, and might decide who may send requests. If it does not, \
                 remove it and import again"
            )),
            _ => None,
        }
    }

    /// Reports each directive that is neither translated nor harmless. Closes the rule if the
    /// directive may restrict access or change the request.
    pub(super) fn report_unsupported(&mut self, rule: &mut Rule, scope: &Scope<'_>) {
        self.close_for_unsupported(rule, scope, "");
        for directive in scope.blocks().flatten() {
            let name = directive.name.as_str();
            let handling = directives::look_up(name);
            if handling != Handling::Accepted {
                directive.mark_read();
            }
            if let Handling::Unsupported(effect, advice) = handling
                && effect != Effect::Closed
                && is_in_effect(directive, scope)
            {
                let text = format!("`{name}` is left out. {advice}");
                self.report(effect, directive, &text, rule);
            }
        }

        let serves_files = site::find_folder(scope).is_some();
        for page in scope.all("error_page") {
            if !(serves_files && site::is_not_found_page(page)) {
                self.report_error_page(page, rule);
            }
        }
        self.report_ignored_parameters(rule, scope);
    }

    fn report_ignored_parameters(&mut self, rule: &Rule, scope: &Scope<'_>) {
        for (name, ignored) in directives::IGNORED_PARAMETERS {
            for directive in scope.all(name) {
                for word in &directive.arguments {
                    if directives::is_listed(ignored, word) {
                        let text = format!("`{word}` of `{name}` is left out");
                        self.report(Effect::Changed, directive, &text, rule);
                    }
                }
            }
        }
    }

    /// Reports each directive of a translated block that no code has read, unless it can't have an
    /// effect there. A closed route needs no such findings, because it answers no request.
    pub(super) fn report_unread(&mut self, block: &[Directive], rule: &Rule) {
        if !rule.problems.is_empty() {
            return;
        }

        let forwards = rule.treatment.action.contains_key("upstream");
        for directive in block {
            if directive.is_read.get() || is_neutral(directive) {
                continue;
            }

            let name = directive.name.as_str();
            let argument = directive.first();
            let subject = match name {
                // Setting a built-in variable changes what nginx does. Custom variables are
                // expanded or reported where they are used.
                "set" if argument != "$limit_rate" && value::translate(argument).is_none() => {
                    continue;
                }
                // Locations for paths have their own rules.
                "location" if !argument.starts_with('@') => continue,
                "set" | "location" => format!("{name} {argument}"),
                "include" | include::MISSING => format!("include {argument}"),
                _ if directives::can_have_effect(name, forwards) => name.to_owned(),
                _ => continue,
            };
            let text = format!("`{subject}` is left out: it is not translated here");
            match name {
                "add_header" | "more_set_headers" => {
                    self.report_lost_header(directive, argument, &text, rule)
                }
                "set" | "rewrite" | "set_real_ip_from" => {
                    self.report(Effect::Breaking, directive, &text, rule);
                }
                _ => self.report(Effect::Changed, directive, &text, rule),
            }
        }
    }

    /// Reports the directives that nginx applies to the response of a `return` with this status.
    pub(super) fn report_for_reply(&mut self, status: u16, rule: &Rule, scope: &Scope<'_>) {
        for page in scope.all("error_page") {
            if page.has(&status.to_string()) {
                self.report_error_page(page, rule);
            }
        }

        for name in [
            "more_set_headers",
            "more_clear_headers",
            "expires",
            "charset",
        ] {
            if let Some(directive) = scope.one(name).filter(|directive| !is_neutral(directive)) {
                let text = format!(
                    "`{name}` is left out for `return`. Use `response.headers` of the route"
                );
                self.report_lost_header(directive, directive.first(), &text, rule);
            }
        }
    }

    /// Reports an `error_page` that is left out.
    pub(super) fn report_error_page(&mut self, page: &Directive, rule: &Rule) {
        // A new status, a named location or a URL replaces the response, and not only its body.
        let replaces_response =
            |word: &String| word.starts_with(['=', '@']) || base::url::split_scheme(word).is_some();
        let is_forward_auth = |policy: &String| self.output.has_policy(policy, "forward-auth");
        let is_login = page.has("401") && rule.treatment.policies.iter().any(is_forward_auth);
        if is_login {
            let text = "`error_page` is left out, so clients get 401 instead of the login page. \
                        Set `path` of the policy `forward-auth` to an endpoint that redirects to \
                        that page, such as the service's endpoint for Traefik";
            self.report(Effect::Breaking, page, text, rule);
        } else if page.arguments.iter().any(replaces_response) {
            let text = "`error_page` is left out, so clients get the error instead of another \
                        response. Let the target handle the error";
            self.report(Effect::Breaking, page, text, rule);
        } else {
            let text = "`error_page` is left out. Copy the page into a policy `error-pages`";
            self.report(Effect::Changed, page, text, rule);
        }
    }

    /// Reports an `internal` location that only the header `X-Accel-Redirect` can reach.
    pub(super) fn report_internal(&mut self, location: &Directive, rule: &Rule, scope: &Scope<'_>) {
        let path = location.arguments.last().map_or("", String::as_str);
        let refers_to_location = |directive: &Directive| refers_to_path(directive, path);
        let server = scope.server().local_block();
        let is_referenced = self.http.settings.iter().any(refers_to_location)
            || server
                .iter()
                .any(|directive| directive.contains(&refers_to_location));
        if !is_referenced {
            let text = "no directive refers to this `internal` location, so a target probably \
                        sends `X-Accel-Redirect`. Clients get that header and an empty body. Let \
                        the target send the content, or keep nginx as the upstream of the routes \
                        that cause it";
            self.report(Effect::Breaking, location, text, rule);
        }
    }
}
