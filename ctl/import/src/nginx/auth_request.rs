//! Translates `auth_request` to the policy `forward-auth`.
//!
//! nginx sends a *subrequest*, which finds its location like any other request, but skips the
//! access checks. The auth service may decide by any part of it. So the policy must send the same
//! path and headers, or else the route is closed.
//!
//! So the route is closed if the subrequest has `if`, `rewrite`, another method than GET, or a
//! variable without an equivalent.

use std::collections::BTreeMap;

use model::check::PROTECTED_HEADERS;
use serde_json::{Value, json};

use super::{
    Http, Nginx, Scope, condition, directives,
    listen::listeners,
    proxy, reply,
    search::{self, Kind, Step},
    syntax::Directive,
    upstream::parse_duration_ms,
    value,
};
use crate::{Effect, address::Address, field::put, path, pattern, rule::Rule, text};

/// Directives of the subrequest's location that change the subrequest, or decide about it.
const UNTRANSLATED: &str = "if return rewrite break try_files limit_except limit_req limit_conn";
/// The maximum `timeout` of the policy in milliseconds, which is also nginx's default.
const TIMEOUT_MS_MAX: u64 = 60_000;

/// A directive that the policy can't express.
struct Obstacle<'n> {
    directive: &'n Directive,
    reason: String,
}

impl<'n> Obstacle<'n> {
    fn new(directive: &'n Directive, reason: impl Into<String>) -> Self {
        Self {
            directive,
            reason: reason.into(),
        }
    }
}

/// The subrequest of an `auth_request`.
struct Subrequest<'n> {
    path: &'n str,
    server: &'n Directive,
    /// The location of the subrequest.
    step: Step<'n>,
    /// The scope of that location.
    scope: Scope<'n>,
    /// The directives that the protected location has certainly run before the subrequest.
    earlier: &'n [Directive],
}

impl<'n> Subrequest<'n> {
    /// Finds the location of the subrequest. `scope` belongs to the protected location.
    fn find(
        request: &'n Directive,
        http: &Http<'n>,
        scope: &Scope<'n>,
    ) -> Result<Self, Obstacle<'n>> {
        let path = request.first();
        if !path::is_normal(path) || path.contains(['$', '%']) {
            return Err(Obstacle::new(
                request,
                format!("`{path}` is not a plain path"),
            ));
        }

        let missing = || Obstacle::new(request, format!("the location `{path}` is missing"));
        let mut location_scope = scope.server();
        let server_block = location_scope.local_block();
        let server = http.find_server(server_block).ok_or_else(missing)?;
        let mut chain = search::find(server, path);
        for step in &chain {
            let location = step.location;
            if matches!(step.kind, Kind::Regex { .. }) && !pattern::is_supported(&step.pattern) {
                let reason = format!("the expression `{}` may match `{path}`", step.pattern);
                return Err(Obstacle::new(location, reason));
            }
            location_scope = location_scope.within(&location.block);
        }

        let block = scope.local_block();
        let end = block
            .iter()
            .position(|directive| matches!(directive.name.as_str(), "rewrite" | "break"));
        Ok(Self {
            path,
            server,
            step: chain.pop().ok_or_else(missing)?,
            scope: location_scope,
            earlier: &block[..end.unwrap_or(block.len())],
        })
    }

    /// Fails if a directive changes the subrequest in a way that the policy can't.
    fn check(&self) -> Result<(), Obstacle<'n>> {
        // `set $args` changes the query.
        let sets_built_in = |directive: &Directive| {
            directive.name == "set" && value::translate(directive.first()).is_some()
        };
        let server = self.server;
        let in_server = server
            .block
            .iter()
            .find(|directive| match directive.name.as_str() {
                "rewrite" => search::may_match(directive.first(), false, self.path),
                "if" => condition::matches_uri(directive, self.path),
                _ => sets_built_in(directive),
            });
        let in_location = self.scope.local_block().iter().find(|directive| {
            directives::is_listed(UNTRANSLATED, &directive.name) || sets_built_in(directive)
        });
        let method = self
            .scope
            .one("proxy_method")
            .filter(|method| method.first() != "GET");

        match in_server.or(in_location).or(method) {
            Some(directive) => {
                let reason = format!("`{}` applies to the subrequest", directive.name);
                Err(Obstacle::new(directive, reason))
            }
            None => Ok(()),
        }
    }

    /// Expands the variables that are constant in the subrequest. The remaining ones describe the
    /// client's request.
    fn expand(&self, text: &str) -> String {
        // The subrequest runs the `set` directives of the server again, and then those of its
        // location. It has its own path, and no query.
        let own = self.scope.server().within(self.scope.local_block());
        let mut text = own.expand_constants(text);
        for (name, value) in [
            ("$uri", self.path),
            ("$document_uri", self.path),
            ("$args", ""),
            ("$query_string", ""),
            ("$is_args", ""),
            // The nodes accept no early data.
            ("$ssl_early_data", ""),
        ] {
            text = Scope::new(&[])
                .with_variable(name, value)
                .expand_constants(&text);
        }
        Scope::new(self.earlier).expand_constants(&text)
    }

    /// Returns the address of the service, with the path and query that it gets.
    fn address(&self, pass: &'n Directive) -> Result<Address, Obstacle<'n>> {
        let url = self.expand(pass.first());
        let Some(mut address) = reply::parse_address(&url).filter(|_| !url.contains('$')) else {
            return Err(Obstacle::new(pass, proxy::describe_unusable_url(&url)));
        };

        if address.path.is_empty() {
            self.path.clone_into(&mut address.path);
        } else if !pass.first().contains('$') {
            // Without variables, the path replaces only the part that the location has matched.
            let rest = self.path.strip_prefix(self.step.pattern.as_str());
            address.path.push_str(rest.unwrap_or_default());
        }

        let is_plain = |char: char| char.is_ascii_graphic() && !"#\\\"<>^`|{}".contains(char);
        if !address.path.chars().all(is_plain) {
            let reason = format!("the path `{}` has special characters", address.path);
            return Err(Obstacle::new(pass, reason));
        }
        Ok(address)
    }

    /// Returns the field `service_headers` of the policy.
    fn headers(&self, address: &Address) -> Result<BTreeMap<String, String>, Obstacle<'n>> {
        let authority = address.authority();
        let mut headers = BTreeMap::new();
        for header in self.scope.all("proxy_set_header") {
            let name = header.first().to_ascii_lowercase();
            let value = header.arguments.get(1).map_or("", String::as_str);
            let value = Scope::new(&[])
                .with_variable("$proxy_host", &authority)
                .expand_constants(&self.expand(value));
            // The other protected headers describe the connection or the body.
            let is_framing = name != "host" && PROTECTED_HEADERS.contains(&name.as_str());
            if is_framing || proxy::is_default(&name, &value) {
                continue;
            }

            let Some(template) = self.translate_value(&value) else {
                let reason = format!("the value `{value}` of `{name}` has no equivalent");
                return Err(Obstacle::new(header, reason));
            };
            let previous = headers.insert(name.clone(), template.clone());
            if previous.is_some_and(|previous| previous != template) {
                return Err(Obstacle::new(header, format!("`{name}` has two values")));
            }
        }

        // By default, nginx sends the host of `proxy_pass`.
        headers.entry("host".to_owned()).or_insert(authority);
        Ok(headers)
    }

    /// Translates the value of a header. Returns `None` unless the service gets the same text.
    fn translate_value(&self, value: &str) -> Option<String> {
        if !value.contains('$') {
            return Some(value::escape_braces(value));
        }
        let template = value::translate_header(value, &self.scope)?;
        // nginx neither decodes a parameter, nor verifies `$remote_user`.
        if template.contains("{request.query[") || template.contains("{caller.") {
            return None;
        }

        // In nginx, a missing header is an empty text.
        let lookup = regex::Regex::new(r"request\.headers\[('[^']*')\]").ok()?;
        let template = lookup.replace_all(&template, "request.headers[?${1}].orValue('')");
        // `request.port` comes from `Host`, which the client chooses.
        Some(template.replace("{request.port}", &self.server_port()))
    }

    /// Returns a template for the port on which nginx gets a request.
    fn server_port(&self) -> String {
        let server_listeners = listeners(self.server);
        let port_for = |is_tls: bool| {
            let found = server_listeners
                .iter()
                .find(|listener| listener.is_tls == is_tls);
            found.map(|listener| listener.port)
        };
        match (port_for(true), port_for(false)) {
            (Some(tls), Some(plain)) => {
                format!("{{request.scheme == 'https' ? '{tls}' : '{plain}'}}")
            }
            (tls, plain) => tls.or(plain).unwrap_or_default().to_string(),
        }
    }
}

impl<'n> Nginx<'n> {
    /// Translates `auth_request` to a policy that calls the same auth service, or closes the rule.
    pub(super) fn translate_auth_request(
        &mut self,
        request: &'n Directive,
        rule: &mut Rule,
        scope: &Scope<'n>,
    ) {
        match self.build_auth_policy(request, rule, scope) {
            Ok(policy) => {
                self.output
                    .attach(rule, "forward-auth", policy, &request.position);
                let text = "the service for `auth_request` also gets `X-Forwarded-Uri`, \
                            `X-Forwarded-Method` and the like. Clients get its responses with 3xx \
                            and 4xx, including their headers and bodies";
                self.report(Effect::Changed, request, text, rule);
            }
            Err(Obstacle { directive, reason }) => {
                let text = format!(
                    "`auth_request` has no equivalent: {reason}. Write a policy `forward-auth`"
                );
                rule.close(&directive.position, text);
            }
        }
    }

    fn build_auth_policy(
        &mut self,
        request: &'n Directive,
        rule: &mut Rule,
        scope: &Scope<'n>,
    ) -> Result<Value, Obstacle<'n>> {
        let subrequest = Subrequest::find(request, self.http, scope)?;
        subrequest.check()?;
        let auth_scope = &subrequest.scope;
        self.close_for_unsupported(rule, auth_scope, "proxy_method proxy_pass_request_headers");
        let Some(pass) = auth_scope.find_local("proxy_pass") else {
            let reason = format!("the location for `{}` has no `proxy_pass`", subrequest.path);
            return Err(Obstacle::new(subrequest.step.location, reason));
        };

        let address = subrequest.address(pass)?;
        let headers = subrequest.headers(&address)?;
        let upstream = self.ensure_upstream(&address, pass, rule, auth_scope);
        let timeout_ms = auth_scope
            .one("proxy_read_timeout")
            .and_then(|timeout| parse_duration_ms(timeout.first()))
            .map_or(TIMEOUT_MS_MAX, |timeout_ms| {
                timeout_ms.clamp(1, TIMEOUT_MS_MAX)
            });
        let mut policy = json!({
            "type": "forward-auth",
            "upstream": upstream,
            "path": address.path,
            "service_headers": headers,
            "timeout": text::milliseconds(timeout_ms),
        });
        if auth_scope.text("proxy_pass_request_headers") == "off" {
            policy["send"] = json!([]);
        }
        add_response_headers(&mut policy, scope);
        Ok(policy)
    }
}

/// Returns the header of the auth service's response whose value a `proxy_set_header` or an
/// `add_header` copies, as after `auth_request_set $user $upstream_http_x_user`.
pub(super) fn find_source(header: &Directive, scope: &Scope<'_>) -> Option<String> {
    scope.enabled("auth_request")?;
    let name = header.first().to_ascii_lowercase();
    let can_copy = matches!(header.name.as_str(), "proxy_set_header" | "add_header")
        && !PROTECTED_HEADERS.contains(&name.as_str());
    if !can_copy {
        return None;
    }

    let variable = header.arguments.get(1)?;
    let set = scope
        .all("auth_request_set")
        .into_iter()
        .rfind(|set| set.first() == variable.as_str())?;
    let source = set.arguments.get(1)?.strip_prefix("$upstream_http_")?;
    let source = source.replace('_', "-").to_ascii_lowercase();
    let is_name = source
        .chars()
        .all(|char| char.is_ascii_alphanumeric() || char == '-');
    (is_name && !PROTECTED_HEADERS.contains(&source.as_str())).then_some(source)
}

/// Returns the header that an `add_header` copies from the auth service's response, if it keeps the
/// name.
pub(super) fn find_client_header(header: &Directive, scope: &Scope<'_>) -> Option<String> {
    find_source(header, scope).filter(|source| source.eq_ignore_ascii_case(header.first()))
}

/// Adds the headers that the policy copies from the service's response.
fn add_response_headers(policy: &mut Value, scope: &Scope<'_>) {
    let mut taken = Vec::new();
    let mut renamed = BTreeMap::new();
    for header in scope.all("proxy_set_header") {
        let Some(source) = find_source(header, scope) else {
            continue;
        };
        let name = header.first().to_ascii_lowercase();
        if name != source {
            renamed.insert(name, format!("{{claims['{source}']}}"));
        }
        taken.push(source);
    }
    text::remove_repeats(&mut taken);
    put(policy, "take", taken);
    put(policy, "headers", json!(renamed));

    let for_client: Vec<String> = scope
        .all("add_header")
        .into_iter()
        .filter_map(|header| find_client_header(header, scope))
        .collect();
    put(policy, "client_headers", for_client);
}
