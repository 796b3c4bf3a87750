//! `if` blocks that respond directly to some requests.

use serde_json::{Value, json};

use super::{Nginx, Scope, reply, syntax::Directive};
use crate::{
    host,
    path::Path,
    pattern,
    rule::{Condition, Rule},
    text::literal,
};

/// The effect of an `if` on the rule that contains it.
enum Branch {
    /// Requests that match any of the conditions, and the optional host, are handled differently.
    Other(Vec<Condition>, Option<String>),
    /// Requests for which this expression is true are refused.
    Refused(String),
}

impl<'n> Nginx<'n> {
    /// Returns a rule for each `if` in the innermost block, for requests with this path. An `if` without
    /// an equivalent closes `rule`.
    pub(super) fn translate_conditions(
        &mut self,
        rule: &mut Rule,
        path: &Path,
        scope: &Scope<'n>,
    ) -> Vec<Rule> {
        let mut rules = Vec::new();
        for block in scope.own().iter().filter(|directive| directive.name == "if") {
            let is_reply = |directive: &Directive| {
                matches!(directive.name.as_str(), "return" | "add_header" | "rewrite")
            };
            let inner = scope.within(&block.block);
            let reply = inner.own_one("return").or_else(|| inner.own_one("rewrite"));
            let text = block.arguments.join(" ");
            let text = text.strip_prefix('(').unwrap_or(&text);
            let text = text.strip_suffix(')').unwrap_or(text).trim();
            // A `rewrite` has a condition of its own.
            let is_plain = |reply: &&Directive| reply.name == "return" || super::rewrite::is_for_all(reply);
            let reply = reply.filter(is_plain).filter(|_| block.block.iter().all(is_reply));
            let status = reply.and_then(reply::answer).map_or(0, |(status, _)| status);
            match (reply, parse(text, path)) {
                (Some(reply), Some(Branch::Refused(expression))) if status >= 400 => {
                    if status != 403 {
                        let text = format!("clients get 403 instead of {status}");
                        self.output.report_change(&reply.position, text);
                    }
                    rule.refused.push(expression);
                }
                (Some(reply), Some(Branch::Other(conditions, host))) => {
                    // Skip hosts that this server never receives.
                    if host.as_ref().is_some_and(|host| !rule.patterns().any(|own| host::covers(own, host))) {
                        continue;
                    }
                    let mut other = Rule { is_synthetic: true, conditions, ..rule.clone() };
                    other.position = block.position.clone();
                    other.name.push_str("-if");
                    other.hosts = host.map_or(other.hosts, |host| vec![host]);
                    self.reply(reply, &mut other, &inner);
                    rules.push(other);
                }
                _ => {
                    let start: String = text.chars().take(40).collect();
                    let text =
                        format!("`if ({start}…` has no equivalent. Use another route with a condition");
                    rule.close(&block.position, text);
                }
            }
        }
        rules
    }
}

/// Parses a condition such as `$request_method = POST`.
fn parse(text: &str, path: &Path) -> Option<Branch> {
    let mut words = text.splitn(3, ' ');
    let (variable, operator) = (words.next()?.strip_prefix('$')?, words.next()?);
    // `$https` is empty for plain HTTP.
    let (variable, value) = match (variable, words.next().unwrap_or_default()) {
        ("https", "") => ("scheme", "http"),
        ("https", "on") => ("scheme", "https"),
        other => other,
    };
    if value.contains('$') && !operator.contains('~') {
        return None;
    }
    let mut condition = Condition::new(path.clone());
    let (is_negated, operator) =
        operator.strip_prefix('!').map_or((false, operator), |operator| (true, operator));
    if is_negated && variable == "scheme" && value == "https" {
        condition.scheme = Some("http");
        return Some(Branch::Other(vec![condition], None));
    }
    let flags = if operator == "~*" { "(?i)" } else { "" };
    let is_regex = operator.starts_with('~');
    let matcher = || match is_regex {
        true => regex::Regex::new(value).ok().map(|_| json!({"regex": format!("{flags}.*(?:{value}).*")})),
        false => Some(json!({"exact": value})),
    };
    if is_negated {
        let actual = match variable.strip_prefix("http_") {
            _ if variable == "request_method" => "request.method".to_owned(),
            _ if matches!(variable, "host" | "http_host") => "request.host".to_owned(),
            Some(header) => format!("request.headers[?{}].orValue('')", literal(&header.replace('_', "-"))),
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
            return Some(Branch::Other(vec![condition], Some(value.to_ascii_lowercase())));
        }
        "scheme" if value == "http" => condition.scheme = Some("http"),
        "request_method" => {
            let methods = value.trim_matches(['^', '$', '(', ')']).split('|').map(str::to_owned);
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
                    None => condition.query.insert(variable.strip_prefix("arg_")?.to_owned(), matcher),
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
