//! `if` blocks that respond directly to some requests.

use serde_json::{Value, json};

use super::{Nginx, Scope, names, reply, syntax::Directive, variable::is_passive};
use crate::{
    Effect, host,
    path::Path,
    pattern,
    rule::{Condition, Rule},
    text::literal,
};

/// The effect of an `if` on the rule that contains it.
pub(super) enum Branch {
    /// Requests that match any of the conditions, and the optional host, are handled differently.
    Other(Vec<Condition>, Option<String>),
    /// Requests for which this expression is true are refused.
    Refused(String),
}

impl<'n> Nginx<'n> {
    /// Returns a rule for each `if` in the innermost block, for requests with this path. An `if`
    /// without an equivalent closes `rule`. An `if` for all but some hosts restricts `rule` to
    /// these hosts. Its rule is in the second list, which ranks after `rule`.
    pub(super) fn translate_conditions(
        &mut self,
        rule: &mut Rule,
        path: &Path,
        scope: &Scope<'n>,
    ) -> (Vec<Rule>, Vec<Rule>) {
        let mut rules = Vec::new();
        let mut other_hosts = Vec::new();
        for block in scope
            .own()
            .iter()
            .filter(|directive| directive.name == "if")
            .map(Directive::mark)
        {
            if block
                .block
                .iter()
                .all(|directive| is_passive(directive) || self.is_passive_set(directive))
            {
                if block
                    .block
                    .iter()
                    .any(|directive| !directive.name.contains("log"))
                {
                    let text = "this `if` is left out, with its changes to responses. For CORS, \
                                use the policy `cors`";
                    self.report(Effect::Breaking, block, text, rule);
                }
                continue;
            }

            let is_reply = |directive: &Directive| {
                matches!(directive.name.as_str(), "return" | "rewrite" | "break")
                    || is_passive(directive)
            };
            let inner = scope.within(&block.block);
            let reply = inner.own_one("return").or_else(|| inner.own_one("rewrite"));
            let text = block.arguments.join(" ");
            let text = text.strip_prefix('(').unwrap_or(&text);
            let text = text.strip_suffix(')').unwrap_or(text).trim();

            // A `rewrite` has a condition of its own.
            let is_plain =
                |reply: &&Directive| reply.name == "return" || super::rewrite::is_for_all(reply);
            let reply = reply
                .filter(is_plain)
                .filter(|_| block.block.iter().all(is_reply));
            let branch = |conditions: Vec<Condition>, rule: &Rule| Rule {
                name: format!("{}-if", rule.name),
                position: block.position.clone(),
                is_synthetic: true,
                conditions,
                ..rule.clone()
            };
            if let (Some(reply), Some((is_negated, named))) = (reply, compare_hosts(text, rule)) {
                let mut other = branch(vec![Condition::new(path.clone())], rule);
                let is_rest = |own: &&str| !named.iter().any(|name| name == own);
                let rest: Vec<String> =
                    rule.patterns().filter(is_rest).map(str::to_owned).collect();
                let (taken, kept) = if is_negated {
                    (rest, named)
                } else {
                    (named, Vec::new())
                };
                if taken.is_empty() {
                    continue;
                }
                other.hosts = taken.into_iter().filter(|name| name != host::ANY).collect();
                self.reply(reply, &mut other, &inner);
                self.report_unread(&block.block, &other);
                if kept.is_empty() {
                    rules.push(other);
                } else {
                    rule.hosts = kept;
                    other_hosts.insert(0, other);
                }
                continue;
            }

            let status = reply
                .and_then(reply::answer)
                .map_or(0, |(status, _)| status);
            match (reply, parse(text, path)) {
                (Some(reply), Some(Branch::Refused(expression))) if status >= 400 => {
                    if status != 403 {
                        let text = format!("clients get 403 instead of {status}");
                        self.report(Effect::Changed, reply, &text, rule);
                    }
                    self.report_unread(&block.block, rule);
                    rule.refused.push(expression);
                }
                (Some(reply), Some(Branch::Other(conditions, host))) => {
                    // Skip hosts that this server never receives.
                    if host
                        .as_ref()
                        .is_some_and(|host| !rule.patterns().any(|own| host::covers(own, host)))
                    {
                        continue;
                    }
                    let mut other = branch(conditions, rule);
                    other.hosts = host.map_or(other.hosts, |host| vec![host]);
                    self.reply(reply, &mut other, &inner);
                    self.report_unread(&block.block, &other);
                    rules.push(other);
                }
                _ => {
                    let start: String = text.chars().take(40).collect();
                    let text = format!(
                        "`if ({start}…` has no equivalent. Use another route with a condition"
                    );
                    rule.close(&block.position, text);
                }
            }
        }
        (rules, other_hosts)
    }
}

/// Evaluates a comparison of the host with `!=` or a regex. Returns whether it is negated, and the
/// hosts of the rule that match its value. Returns `None` if these hosts can't be listed.
fn compare_hosts(text: &str, rule: &Rule) -> Option<(bool, Vec<String>)> {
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
    let mut hosts = rule.hosts.clone();
    if rule.patterns().any(|own| own.starts_with('*')) {
        // Only a regex for whole hosts tells which hosts of a wildcard match.
        let listed = names::expand_regex(&regex)
            .filter(|_| regex.starts_with('^') && regex.ends_with('$'))?;
        if listed
            .iter()
            .any(|name| name.contains('*') || !host::is_valid(name))
        {
            return None;
        }
        hosts = listed
            .iter()
            .map(|name| name.to_ascii_lowercase())
            .collect();
        hosts.retain(|name| rule.patterns().any(|own| host::covers(own, name)));
    }

    let regex = regex::RegexBuilder::new(&regex)
        .case_insensitive(operator.ends_with('*'))
        .build()
        .ok()?;
    hosts.retain(|name| regex.is_match(name));
    Some((operator.starts_with('!'), hosts))
}

/// Parses a condition such as `$request_method = POST`.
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
    if value.contains('$') && !operator.contains('~') {
        return None;
    }

    let mut condition = Condition::new(path.clone());
    let (is_negated, operator) = operator
        .strip_prefix('!')
        .map_or((false, operator), |operator| (true, operator));
    if is_negated && variable == "scheme" && value == "https" {
        condition.scheme = Some("http");
        return Some(Branch::Other(vec![condition], None));
    }

    let flags = if operator == "~*" { "(?i)" } else { "" };
    let is_regex = operator.starts_with('~');
    let matcher = || match is_regex {
        true => regex::Regex::new(value)
            .ok()
            .map(|_| json!({"regex": format!("{flags}.*(?:{value}).*")})),
        false => Some(json!({"exact": value})),
    };
    if is_negated {
        let actual = match variable.strip_prefix("http_") {
            _ if variable == "request_method" => "request.method".to_owned(),
            _ if matches!(variable, "host" | "http_host") => "request.host".to_owned(),
            Some(header) => format!(
                "request.headers[?{}].orValue('')",
                literal(&header.replace('_', "-"))
            ),
            None => return None,
        };
        regex::Regex::new(value).ok()?;
        return Some(Branch::Refused(match is_regex {
            true => format!("!{actual}.matches({})", literal(&format!("{flags}{value}"))),
            false => format!("{actual} != {}", literal(value)),
        }));
    }

    match variable {
        "host" | "http_host" if !is_regex && host::is_valid(value) => {
            return Some(Branch::Other(
                vec![condition],
                Some(value.to_ascii_lowercase()),
            ));
        }
        "scheme" if value == "http" => condition.scheme = Some("http"),
        "request_method" => {
            let methods = value
                .trim_matches(['^', '$', '(', ')'])
                .split('|')
                .map(str::to_owned);
            condition.methods = methods.collect();
            let is_word = |method: &String| method.bytes().all(|byte| byte.is_ascii_uppercase());
            if !condition.methods.iter().all(is_word) {
                return None;
            }
        }
        "request_uri" | "uri" | "document_uri" if *path == Path::ANY => {
            // `$request_uri` includes the query, so only a literal prefix can be translated.
            let is_prefix = value
                .strip_prefix('^')
                .is_some_and(|start| regex::escape(start).replace("\\-", "-") == start);
            condition.path = match is_regex {
                _ if variable == "request_uri" && !is_prefix => return None,
                true => Path::Regex(pattern::whole(value, !flags.is_empty())?),
                false => Path::Exact(value.to_owned()),
            };
        }
        _ => {
            let with = |matcher: Value| {
                let mut condition = condition.clone();
                match variable.strip_prefix("http_") {
                    Some(header) => condition.headers.insert(header.replace('_', "-"), matcher),
                    None => condition
                        .query
                        .insert(variable.strip_prefix("arg_")?.to_owned(), matcher),
                };
                Some(condition)
            };
            let mut conditions = vec![with(matcher()?)?];

            // nginx treats a missing value as an empty string.
            if value.is_empty() || is_regex && regex::Regex::new(value).ok()?.is_match("") {
                conditions.push(with(json!({"present": false}))?);
            }
            return Some(Branch::Other(conditions, None));
        }
    }
    Some(Branch::Other(vec![condition], None))
}
