//! `if` blocks that respond directly to some requests.
//!
//! Phalanx has no branches within a route. So an `if` becomes an additional rule with a narrower
//! match, or an expression that refuses requests. A *passive* directive, such as `add_header`,
//! doesn't influence who answers a request.
//!
//! A condition on `$http_host` closes its route, unless it redirects or refuses one host. Routes
//! ignore the case and the port, as `$host` does.

use base::regex::{Extent, Regex};
use model::HostPattern;
use regex_syntax::hir::Look;
use serde_json::{Value, json};

use super::{
    Http, Nginx, Scope, directives, names, reply, rewrite,
    syntax::Directive,
    variable::{self, is_passive},
};
use crate::{
    Effect, host,
    path::Path,
    pattern,
    rule::{Condition, Rule},
    text::literal,
};

/// The methods that an unanchored regex may name.
const USUAL_METHODS: &str = "GET HEAD POST PUT PATCH DELETE OPTIONS TRACE TRACK CONNECT PURGE";
/// The headers that the nodes remove or replace unless a trusted proxy sends them, as nginx spells
/// them in variables.
const PROXY_HEADERS: &str = "forwarded x_forwarded* *_forwarded_for *client_ip *clientip \
    x_real_ip x_request_id cf_connecting_ip* x_appengine_user_ip x_envoy_external_address \
    x_nf_client_connection_ip x_phalanx_* x_consumer* x_auth_* x_authenticated_* x_authentik_* \
    x_client_cert* client_cert* cf_access_* remote_* x_remote_* x_webauth_* x_amzn_oidc_* \
    x_goog_authenticated_user_* x_goog_iap_* x_ms_client_principal* ssl_client* x_ssl_cert* \
    x_ssl_client* x_tls_client* x_arr_clientcert* x_original_url x_rewrite_url";
/// The usual credentials among [`PROXY_HEADERS`], which every client may send.
const CREDENTIAL_HEADERS: &str = "x_auth_token x_auth_key x_auth_secret x_auth_password \
    x_consumer_key cf_access_client_id cf_access_client_secret";
/// The maximum number of hyphens in a header whose spellings are listed. Each doubles the list.
const HYPHENS_MAX: usize = 3;

/// The effect of an `if` on the rule that contains it.
pub(super) enum Branch {
    /// Requests that match any of the conditions, and the host if there is one, get their own rule.
    Route {
        conditions: Vec<Condition>,
        host: Option<String>,
    },
    /// Requests for which this expression is true are refused.
    Refused(String),
}

impl Branch {
    /// Creates a branch for all hosts of the rule.
    fn for_conditions(conditions: Vec<Condition>) -> Self {
        Self::Route {
            conditions,
            host: None,
        }
    }
}

/// The rules for the `if` blocks of a rule.
#[derive(Default)]
pub(super) struct BranchRules {
    /// These rank before the rule.
    pub(super) before: Vec<Rule>,
    /// These rank after the rule, and serve the hosts that a negated comparison removed from it.
    pub(super) other_hosts: Vec<Rule>,
}

/// A comparison of the host with `!=` or a regex.
struct HostComparison {
    is_negated: bool,
    /// The hosts of the rule that match the value.
    matching: Vec<String>,
}

impl HostComparison {
    /// Returns the host patterns of the rule whose requests enter the `if`.
    fn branch_hosts(&self, rule: &Rule) -> Vec<String> {
        if !self.is_negated {
            return self.matching.clone();
        }
        rule.patterns()
            .map(str::to_owned)
            .filter(|host| !self.matching.contains(host))
            .collect()
    }
}

impl<'n> Nginx<'n> {
    /// Returns a rule for each `if` in the innermost block, for requests with this path. An `if`
    /// without an equivalent closes `rule`. An `if` for all but some hosts restricts `rule` to
    /// these hosts.
    pub(super) fn translate_conditions(
        &mut self,
        rule: &mut Rule,
        path: &Path,
        scope: &Scope<'n>,
    ) -> BranchRules {
        let mut branches = BranchRules::default();
        // nginx never reaches an `if` after a `return`.
        let before_return = scope
            .local_block()
            .iter()
            .take_while(|directive| directive.name != "return");
        let mut may_be_skipped = false;
        for block in before_return {
            let is_skippable = may_be_skipped;
            may_be_skipped |= rewrite::can_end_script(block);
            if block.name != "if" {
                continue;
            }

            block.mark_read();
            let body = &block.block;
            let is_passive_block = body
                .iter()
                .all(|directive| is_passive(directive) || self.is_passive_set(directive));
            let only_logs = body.iter().all(|directive| directive.name.contains("log"));
            if is_skippable && block.all("return").any(reply::is_success) {
                // Requests that skip the `if` must pass the access checks.
                close_for_if(block, &condition_text(block), rule);
            } else if !is_passive_block {
                self.translate_if(block, rule, path, &scope.within(body), &mut branches);
            } else if !only_logs {
                let text = "this `if` is left out, with its changes to responses. For CORS, use \
                            the policy `cors`";
                self.report(Effect::Breaking, block, text, rule);
            }
        }
        branches
    }

    /// Translates an `if` that can decide who answers a request.
    fn translate_if(
        &mut self,
        block: &Directive,
        rule: &mut Rule,
        path: &Path,
        if_scope: &Scope<'n>,
        branches: &mut BranchRules,
    ) {
        let text = condition_text(block);
        if let Some(reason) = describe_hidden_input(block, &text, self.http) {
            return rule.close_without_fallback(&block.position, reason);
        }
        let Some(reply) = find_plain_reply(if_scope) else {
            return close_for_if(block, &text, rule);
        };

        let status = reply::parse_reply(reply).map_or(0, |(status, _)| status);
        let is_redirect = reply::is_redirect(reply);
        if !is_redirect && needs_host_as_sent(&text, status) {
            let text = "`if ($http_host…` depends on the case and the port in `Host`, which \
                        routes ignore. Compare `$host`, and import again";
            return rule.close(&block.position, text);
        }

        if let Some(comparison) = compare_hosts(&text, rule, is_redirect) {
            let hosts = comparison.branch_hosts(rule);
            if hosts.is_empty() {
                return;
            }

            let mut branch = branch_rule(block, vec![Condition::new(path.clone())], rule);
            branch.hosts = hosts.into_iter().filter(|name| name != host::ANY).collect();
            self.translate_reply(reply, &mut branch, if_scope);
            self.report_unread(&block.block, &branch);
            // A route can't match "all hosts except these". So narrow the rule to the exceptions,
            // and let the branch serve the remaining hosts.
            if comparison.is_negated && !comparison.matching.is_empty() {
                rule.hosts = comparison.matching;
                branches.other_hosts.insert(0, branch);
            } else {
                branches.before.push(branch);
            }
            return;
        }

        match parse(&text, path) {
            // A refusal always has the status 403, so it can only replace an error response.
            Some(Branch::Refused(expression)) if status >= 400 => {
                if status != 403 {
                    let text = format!("clients get 403 instead of {status}");
                    self.report(Effect::Changed, reply, &text, rule);
                }
                self.report_unread(&block.block, rule);
                rule.refused.push(expression);
            }
            Some(Branch::Route {
                mut conditions,
                host,
            }) => {
                let reads_underscores = if_scope.is_on("underscores_in_headers")
                    || if_scope.text("ignore_invalid_headers") == "off";
                if status >= 400 && reads_underscores && !add_spellings(&mut conditions) {
                    return close_for_if(block, &text, rule);
                }

                let mut branch = branch_rule(block, conditions, rule);
                if let Some(host) = host {
                    // No `$host` equals a value with capital letters, and `*` is no wildcard here.
                    if reply::is_success(reply) && (host.contains('*') || !text.ends_with(&host)) {
                        return close_for_if(block, &text, rule);
                    }
                    // Skip hosts that this server never receives.
                    if !rule
                        .patterns()
                        .any(|pattern| HostPattern::new(pattern).contains(&host))
                    {
                        return;
                    }
                    branch.hosts = vec![host];
                }
                self.translate_reply(reply, &mut branch, if_scope);
                self.report_unread(&block.block, &branch);
                if status >= 400 {
                    // nginx ignores the case of a parameter's name. A rule in `deny` does so too,
                    // but a match of a route does not.
                    let by_query = branch.conditions.iter().filter(|one| !one.query.is_empty());
                    rule.refused.extend(by_query.map(Condition::to_expression));
                }
                branches.before.push(branch);
            }
            _ => close_for_if(block, &text, rule),
        }
    }
}

/// Returns the reason for closing the rule if an `if` depends on something that neither the route
/// nor the old gateway behind it would see: the client's address, its TLS connection, or a header
/// that is removed.
fn describe_hidden_input(block: &Directive, text: &str, http: &Http<'_>) -> Option<String> {
    let subject = text.split(' ').next()?;
    if variable::depends_on_address(text, http) {
        return Some(format!(
            "`if ({subject}…` has no equivalent. Use the policy `ip`. Behind a proxy, set \
             `trusted_proxies` on each node first"
        ));
    }

    let decides_access =
        rewrite::can_end_script(block) || !block.all("return").all(reply::is_redirect);
    if !decides_access {
        return None;
    }

    let sources = variable::find_sources(text, http);
    // A comparison with the empty text only tests the scheme.
    if text != "$ssl_protocol =" && sources.iter().any(|name| name.starts_with("ssl_")) {
        return Some(format!(
            "`if ({subject}…` depends on the TLS connection, which ends at the node. Use \
             `min_version` of the certificate, or the policy `client-certificate`"
        ));
    }

    let mut headers = sources.iter().filter_map(|name| name.strip_prefix("http_"));
    if headers
        .clone()
        .any(|header| model::check::is_hop_by_hop(&header.replace('_', "-")))
    {
        return Some(format!(
            "`if ({subject}…` depends on a hop-by-hop header, which no route can see. Remove the \
             `if`, and import again"
        ));
    }

    let is_removed = |header: &str| {
        directives::is_listed(PROXY_HEADERS, header)
            && !directives::is_listed(CREDENTIAL_HEADERS, header)
    };
    headers.any(is_removed).then(|| {
        format!(
            "`if ({subject}…` depends on a header that the nodes remove or replace. Name its \
             sender in `trusted_proxies` or `trusted_identity_proxies`, and write a policy `ip` or \
             `authorize`"
        )
    })
}

/// Repeats the first condition for each spelling of its header with `_`, because `$http_a_b` reads
/// both `a-b` and `a_b`. Returns false if there are too many spellings.
fn add_spellings(conditions: &mut Vec<Condition>) -> bool {
    let Some(first) = conditions.first().cloned() else {
        return true;
    };
    for (name, matcher) in &first.headers {
        if name.matches('-').count() > HYPHENS_MAX {
            return false;
        }
        let mut spellings = vec![name.clone()];
        for (offset, _) in name.match_indices('-') {
            for mut spelling in spellings.clone() {
                spelling.replace_range(offset..=offset, "_");
                spellings.push(spelling);
            }
        }
        conditions.extend(spellings.into_iter().skip(1).map(|spelling| Condition {
            headers: [(spelling, matcher.clone())].into(),
            ..first.clone()
        }));
    }
    true
}

/// Returns the condition of an `if` without its parentheses.
pub(super) fn condition_text(block: &Directive) -> String {
    let arguments = block.arguments.join(" ");
    let text = arguments.strip_prefix('(').unwrap_or(&arguments);
    text.strip_suffix(')').unwrap_or(text).trim().to_owned()
}

/// True if an `if` compares `$uri` with something that this path matches.
pub(super) fn matches_uri(block: &Directive, path: &str) -> bool {
    let text = condition_text(block);
    if !text.starts_with("$uri ") && !text.starts_with("$document_uri ") {
        return false;
    }
    let Some(Branch::Route { conditions, .. }) = parse(&text, &Path::ANY) else {
        return false;
    };
    conditions
        .iter()
        .any(|condition| condition.path.matches(path))
}

/// Returns the `return` or `rewrite` of a block that does nothing else, for all of its requests.
fn find_plain_reply<'n>(scope: &Scope<'n>) -> Option<&'n Directive> {
    let reply = scope
        .find_local("return")
        .or_else(|| scope.find_local("rewrite"))?;
    // A `rewrite` has a condition of its own.
    let is_unconditional = reply.name == "return" || rewrite::matches_all_paths(reply);
    let only_replies = scope.local_block().iter().all(|directive| {
        matches!(directive.name.as_str(), "return" | "rewrite" | "break") || is_passive(directive)
    });
    (is_unconditional && only_replies).then_some(reply)
}

fn branch_rule(block: &Directive, conditions: Vec<Condition>, rule: &Rule) -> Rule {
    Rule {
        name: format!("{}-if", rule.name),
        position: block.position.clone(),
        is_synthetic: true,
        conditions,
        ..rule.clone()
    }
}

fn close_for_if(block: &Directive, condition: &str, rule: &mut Rule) {
    const QUOTED_CHARS_MAX: usize = 40;

    let start: String = condition.chars().take(QUOTED_CHARS_MAX).collect();
    let text = format!("`if ({start}…` has no equivalent. Use another route with a condition");
    rule.close(&block.position, text);
}

/// True if an `if` that responds with this status may admit more requests once the case, the port
/// and a final dot are removed from `Host`.
fn needs_host_as_sent(text: &str, status: u16) -> bool {
    let refuses_one_host = status >= 400
        && text
            .strip_prefix("$http_host = ")
            .is_some_and(host::is_valid);
    text.to_ascii_lowercase().starts_with("$http_host ") && !refuses_one_host
}

/// Evaluates a condition such as `$host != example.com` for the hosts of a rule.
/// Returns `None` for other conditions, or if the matching hosts can't be listed.
fn compare_hosts(text: &str, rule: &Rule, is_redirect: bool) -> Option<HostComparison> {
    let rest = text
        .strip_prefix("$host ")
        .or_else(|| text.strip_prefix("$http_host "))?;
    let (operator, value) = rest
        .split_once(' ')
        .filter(|(_, value)| !value.contains(':'))?;
    let regex = match operator.trim_start_matches('!') {
        "=" if operator == "!=" && host::is_valid(value) => format!("^{}$", regex::escape(value)),
        "~" | "~*" => value.to_owned(),
        _ => return None,
    };

    let has_wildcard = rule.patterns().any(|pattern| pattern.starts_with('*'));
    // The list takes an unescaped dot literally, so it lacks some of the matching hosts.
    if has_wildcard && !is_redirect && regex.replace(r"\.", "").contains('.') {
        return None;
    }
    let mut hosts = if has_wildcard {
        list_hosts(&regex, rule)?
    } else {
        rule.hosts.clone()
    };

    let regex = regex::RegexBuilder::new(&regex)
        .case_insensitive(operator.ends_with('*'))
        .build()
        .ok()?;
    hosts.retain(|name| regex.is_match(name));
    Some(HostComparison {
        is_negated: operator.starts_with('!'),
        matching: hosts,
    })
}

/// Lists the hosts that a regex such as `^(a|b)\.example\.com$` names and that the rule serves.
/// Returns `None` unless the regex stands for a finite list of whole hosts.
fn list_hosts(regex: &str, rule: &Rule) -> Option<Vec<String>> {
    let tree = base::regex::parse(regex).ok()?;
    let properties = tree.properties();
    if !properties.look_set_prefix().contains(Look::Start)
        || !properties.look_set_suffix().contains(Look::End)
    {
        return None;
    }
    let listed = names::expand_regex(regex)?;
    let are_exact = listed
        .iter()
        .all(|name| !name.contains('*') && host::is_valid(name));
    if !are_exact {
        return None;
    }

    let hosts = listed
        .iter()
        .map(|name| name.to_ascii_lowercase())
        .filter(|name| {
            rule.patterns()
                .any(|pattern| HostPattern::new(pattern).contains(name))
        })
        .collect();
    Some(hosts)
}

/// Parses a condition such as `$request_method = POST`. Returns `None` if it has no equivalent.
pub(super) fn parse(text: &str, path: &Path) -> Option<Branch> {
    let mut words = text.splitn(3, ' ');
    let variable = words.next()?.strip_prefix('$')?;
    let operator = words.next()?;
    // `$https` and `$ssl_protocol` are empty for plain HTTP.
    let (variable, value) = match (variable, words.next().unwrap_or_default()) {
        ("https" | "ssl_protocol", "") => ("scheme", "http"),
        ("https", "on") => ("scheme", "https"),
        other => other,
    };
    // In a regex, `$` is an anchor.
    let value_has_variable = value.contains('$') && !operator.contains('~');
    if value_has_variable {
        return None;
    }

    let mut condition = Condition::new(path.clone());
    let is_negated = operator.starts_with('!');
    let operator = operator.strip_prefix('!').unwrap_or(operator);
    if is_negated && variable == "scheme" && value == "https" {
        condition.scheme = Some("http");
        return Some(Branch::for_conditions(vec![condition]));
    }

    let is_regex = operator.starts_with('~');
    let comparison = Comparison {
        variable,
        value,
        is_regex,
        flags: if operator == "~*" { "(?i)" } else { "" },
    };
    if is_negated {
        return comparison.negated_expression().map(Branch::Refused);
    }

    match variable {
        "host" | "http_host" if !is_regex && host::is_valid(value) => {
            return Some(Branch::Route {
                conditions: vec![condition],
                host: Some(value.to_ascii_lowercase()),
            });
        }
        "scheme" if value == "http" => condition.scheme = Some("http"),
        "request_method" => {
            // Accept `POST` and `^(GET|HEAD)$`, but no other regex.
            let methods = value
                .trim_matches(['^', '$', '(', ')'])
                .split('|')
                .map(str::to_owned);
            condition.methods = methods.collect();
            let is_word = |method: &String| method.bytes().all(|byte| byte.is_ascii_uppercase());
            // Without anchors, a word can be a part of other methods: `^P` matches `POST`.
            let is_anchored = !is_regex || (value.starts_with('^') && value.ends_with('$'));
            let is_whole =
                |method: &String| is_anchored || directives::is_listed(USUAL_METHODS, method);
            if !condition.methods.iter().all(is_word) || !condition.methods.iter().all(is_whole) {
                return None;
            }
        }
        "request_uri" | "uri" | "document_uri" if *path == Path::ANY => {
            condition.path = comparison.path()?;
        }
        _ => {
            return comparison
                .value_conditions(path)
                .map(Branch::for_conditions);
        }
    }
    Some(Branch::for_conditions(vec![condition]))
}

/// Compares a variable with a value or a regex.
#[derive(Clone, Copy)]
struct Comparison<'c> {
    /// The name without `$`.
    variable: &'c str,
    value: &'c str,
    is_regex: bool,
    /// `(?i)` for a regex that ignores case, and otherwise empty.
    flags: &'static str,
}

impl Comparison<'_> {
    /// Returns the expression for the requests that fail the comparison.
    fn negated_expression(self) -> Option<String> {
        let Self { value, flags, .. } = self;
        let actual = match self.variable {
            // A node refuses a condition whose constant never matches.
            "request_method" if !self.is_regex && !crate::text::is_method(value) => return None,
            "host" if !self.is_regex && !model::check::is_dns_name(value) => return None,
            "request_method" => "request.method".to_owned(),
            "host" => "request.host".to_owned(),
            variable => {
                let header = variable.strip_prefix("http_")?.replace('_', "-");
                format!("request.headers[?{}].orValue('')", literal(&header))
            }
        };

        if self.is_regex {
            Regex::new(value, Extent::Part).ok()?;
            let regex = literal(&format!("{flags}{value}"));
            Some(format!("!{actual}.matches({regex})"))
        } else {
            Some(format!("{actual} != {}", literal(value)))
        }
    }

    /// Translates a comparison of the path.
    fn path(self) -> Option<Path> {
        // `$request_uri` includes the query, so only a literal prefix can be translated.
        // A regex is literal if escaping changes nothing but its hyphens.
        let is_prefix = self
            .value
            .strip_prefix('^')
            .is_some_and(|start| regex::escape(start).replace("\\-", "-") == start);
        if self.variable == "request_uri" && !is_prefix {
            None
        } else if self.is_regex {
            let ignores_case = !self.flags.is_empty();
            pattern::to_full_match(self.value, ignores_case).map(Path::Regex)
        } else {
            Some(Path::Exact(self.value.to_owned()))
        }
    }

    /// Translates a comparison of a header or query parameter.
    fn value_conditions(self, path: &Path) -> Option<Vec<Condition>> {
        let Self { value, flags, .. } = self;
        // nginx compares a parameter in its encoded form. The decoded one can have line breaks.
        let is_parameter = self.variable.starts_with("arg_");
        let plus = if self.is_regex { r"\+" } else { "+" };
        if is_parameter && (value.contains('%') || value.contains(plus)) {
            return None;
        }
        let dot_flag = if is_parameter { "(?s)" } else { "" };

        let (matcher, matches_empty) = if self.is_regex {
            let regex = Regex::new(value, Extent::Part).ok()?;
            (
                json!({"regex": format!("{flags}{dot_flag}.*(?:{value}).*")}),
                regex.is_match(""),
            )
        } else {
            (json!({"exact": value}), value.is_empty())
        };

        let mut conditions = vec![self.value_condition(path, matcher)?];
        // nginx treats a missing value as an empty string.
        if matches_empty {
            conditions.push(self.value_condition(path, json!({"present": false}))?);
        }
        Some(conditions)
    }

    fn value_condition(self, path: &Path, matcher: Value) -> Option<Condition> {
        let mut condition = Condition::new(path.clone());
        if let Some(header) = self.variable.strip_prefix("http_") {
            condition.headers.insert(header.replace('_', "-"), matcher);
        } else {
            let parameter = self.variable.strip_prefix("arg_")?;
            condition.query.insert(parameter.to_owned(), matcher);
        }
        Some(condition)
    }
}
