//! `return`, and redirects.

use serde_json::{Value, json};

use super::{Nginx, Scope, rewrite, syntax::Directive, value};
use crate::{
    Effect,
    address::{Address, split_port},
    field::put,
    path::{self, Path},
    rule::Rule,
    text,
};

/// Variables for the path of the request.
const PATH_VARIABLES: [&str; 2] = ["$request_uri", "$uri"];
/// Variables for the host of the request.
const HOST_VARIABLES: [&str; 3] = ["$host", "$http_host", "$ssl_server_name"];

/// The parts of a URL in a redirect.
struct Target<'t> {
    scheme: Option<&'t str>,
    host: Option<&'t str>,
    path: &'t str,
}

impl<'t> Target<'t> {
    fn parse(url: &'t str) -> Option<Self> {
        let (scheme, rest) = url.split_once("://")?;
        let end = rest.find(['/', '?']).or_else(|| {
            PATH_VARIABLES
                .iter()
                .filter_map(|path| rest.find(path))
                .min()
        });
        let (host, path) = rest.split_at(end.unwrap_or(rest.len()));
        let scheme = match scheme {
            "$scheme" => None,
            "http" | "https" => Some(scheme),
            _ => return None,
        };
        let host = match host.strip_suffix(":443") {
            Some(name) if scheme == Some("https") => name,
            _ => host,
        };
        let host = if HOST_VARIABLES.contains(&host) {
            None
        } else {
            Some(host)
        };
        Some(Self { scheme, host, path })
    }
}

/// Strips trailing query variables from a URL. Also returns whether the URL preserves the request's
/// query.
pub(super) fn without_query(url: &str) -> (&str, bool) {
    let ends = [
        "$is_args$args",
        "$is_args$query_string",
        "?$args",
        "?$query_string",
    ];
    match ends.iter().find_map(|end| url.strip_suffix(end)) {
        Some(stripped) => (stripped, true),
        None => (url, url.ends_with("$request_uri")),
    }
}

/// Returns the status of a `return` or a redirecting `rewrite`, with its URL or body.
pub(super) fn answer(reply: &Directive) -> Option<(u16, String)> {
    match (reply.name.as_str(), &reply.arguments[..]) {
        ("rewrite", _) => rewrite::redirect(reply),
        (_, [url]) if url.contains("://") => Some((302, url.clone())),
        (_, [status, rest @ ..]) => {
            let status = status
                .parse::<u16>()
                .ok()
                .filter(|status| (200..=599).contains(status))?;
            Some((status, rest.first().cloned().unwrap_or_default()))
        }
        _ => None,
    }
}

/// True if a `return` or `rewrite` only redirects to the same URL with HTTPS.
pub(super) fn is_to_https(reply: &Directive) -> bool {
    let Some((_, url)) = answer(reply) else {
        return false;
    };
    let (url, _) = without_query(&url);
    Target::parse(url).is_some_and(|to| {
        to.scheme == Some("https") && to.host.is_none() && PATH_VARIABLES.contains(&to.path)
    })
}

impl Nginx<'_> {
    /// Makes the rule respond like `return` or `rewrite … redirect`. nginx runs these before its
    /// access checks.
    pub(super) fn translate_reply(
        &mut self,
        reply: &Directive,
        rule: &mut Rule,
        scope: &Scope<'_>,
    ) {
        rule.treatment
            .policies
            .retain(|policy| self.output.has_policy(policy, "client-certificate"));
        let Some((mut status, text)) = answer(reply) else {
            let text = format!(
                "this `{}` has no equivalent. Use `redirect` or `respond` of a route",
                reply.name
            );
            return rule.close(&reply.position, text);
        };
        if status == 444 {
            let text = "nginx closes the connection for the status 444. Here clients get 403";
            self.report(Effect::Changed, reply, text, rule);
            status = 403;
        }

        self.report_for_reply(status, rule, scope);
        if reply.name == "rewrite" && text.contains('$') || text.contains("$uri") {
            let text = format!(
                "nginx decodes the path in this `{}`. Here escapes stay",
                reply.name
            );
            self.report(Effect::Changed, reply, &text, rule);
        }

        let text = scope.expand_constants(&text);
        let is_redirect = matches!(status, 301 | 302 | 303 | 307 | 308);
        let action = if is_redirect {
            self.redirect_action(reply, status, &text, rule)
        } else if text.contains('$') {
            None
        } else {
            Some(("respond", respond(status, &text, scope)))
        };
        self.add_reply_headers(rule, scope);

        // Only a redirect that keeps the path gets `raw_path`.
        let is_raw = action
            .as_ref()
            .is_none_or(|(field, to)| *field == "redirect" && to["path"].is_null());
        let is_exact = rule
            .conditions
            .iter()
            .all(|condition| matches!(condition.path, Path::Exact(_)));
        if status < 400 && !is_raw && !is_exact {
            let text = format!(
                "paths with `%2F` or `%5C` get 400 instead of the response of `{}`",
                reply.name
            );
            self.report(Effect::Changed, reply, &text, rule);
        }

        match action {
            Some((field, value)) => {
                // A redirect to an HTTPS URL makes the separate HTTPS redirect unnecessary.
                if value["scheme"] == "https" {
                    rule.treatment.https_redirect = false;
                }
                rule.treatment.answer(field, value);
            }
            None => rule.close(
                &reply.position,
                format!("`{text}` has variables without an equivalent"),
            ),
        }
    }

    /// Returns the name and value of the route's field that redirects to `url`.
    fn redirect_action(
        &mut self,
        reply: &Directive,
        status: u16,
        url: &str,
        rule: &mut Rule,
    ) -> Option<(&'static str, Value)> {
        if !url.contains('$') {
            let respond = json!({"status": status, "headers": {"location": url}});
            return Some(("respond", respond));
        }

        let (base, keeps_query) = without_query(url);
        if let Some(redirect) = redirect(status, base, rule) {
            if !keeps_query {
                let text = "nginx drops the query in this redirect. Here it stays";
                self.report(Effect::Changed, reply, text, rule);
            }
            return Some(("redirect", redirect));
        }

        let location = location_template(url)?;
        rule.treatment
            .response
            .set
            .insert("location".to_owned(), location);
        Some(("respond", json!({"status": status})))
    }

    fn add_reply_headers(&mut self, rule: &mut Rule, scope: &Scope<'_>) {
        for header in scope.all("add_header") {
            let [name, value, ..] = &header.arguments[..] else {
                continue;
            };
            let name = name.to_ascii_lowercase();
            if let Some(value) = self.response_value(header, &name, value, rule, scope) {
                rule.treatment.response.set.insert(name, value);
            }
        }
    }
}

fn respond(status: u16, body: &str, scope: &Scope<'_>) -> Value {
    if body.is_empty() || matches!(status, 204 | 205 | 304) {
        return json!({"status": status});
    }
    let kind = scope
        .one("default_type")
        .map_or("text/plain", Directive::first);
    json!({"status": status, "headers": {"content-type": kind}, "body": body})
}

/// Returns a redirect to a URL with variables. The rule gets a regular expression if the new path
/// needs one.
fn redirect(status: u16, url: &str, rule: &mut Rule) -> Option<Value> {
    let Target { scheme, host, path } = if url.starts_with('/') {
        Target {
            scheme: None,
            host: None,
            path: url,
        }
    } else {
        Target::parse(url)?
    };

    let mut redirect = json!({"status": status});
    put(&mut redirect, "scheme", scheme);
    if let Some(host) = host {
        let (host, port) = split_port(host, 0)?;
        redirect["host"] = json!(host.to_ascii_lowercase());
        put(&mut redirect, "port", (port > 0).then_some(port));
    }
    if PATH_VARIABLES.contains(&path) {
        return Some(redirect);
    }

    let before = PATH_VARIABLES
        .iter()
        .find_map(|same| path.strip_suffix(same));
    let full = match (before, &mut rule.conditions[..]) {
        // The redirect prepends a prefix to the request path.
        (Some(before), [condition]) if path::is_normal(before) && !before.contains('$') => {
            condition.path = Path::Regex(format!("(?<path>{})", condition.path.to_regex()));
            model::template::escape(before.trim_end_matches('/')) + &text::group("path")
        }
        (None, _) if path.is_empty() => "/".to_owned(),
        (None, [condition]) if rewrite::has_groups(&condition.path, path) => {
            text::translate_replacement(path)?
        }
        _ => return None,
    };
    redirect["path"] = json!({"full": full});
    Some(redirect)
}

/// Returns the header `Location` with expressions, for a URL that `redirect` can't express.
fn location_template(url: &str) -> Option<String> {
    // An expression fails if its header or parameter is missing, and then there would be no
    // `Location`.
    let is_optional = |variable: &str| {
        let name = variable.trim_start_matches('{');
        ["arg_", "http_", "content_", "remote_user"]
            .iter()
            .any(|start| name.starts_with(start))
            && !name.starts_with("http_host")
    };

    // A `rewrite` joins its own query and the request's query with `&`.
    let has_two_queries = url.contains('?') && url.ends_with("$is_args$args");
    if has_two_queries || url.split('$').skip(1).any(is_optional) {
        return None;
    }

    let is_path = url.starts_with('/') || PATH_VARIABLES.iter().any(|path| url.starts_with(path));
    let origin = if is_path { "$scheme://$http_host" } else { "" };
    value::translate(&format!("{origin}{url}"))
}

/// Parses the address of `proxy_pass` and similar directives.
pub(super) fn address(url: &str) -> Option<Address> {
    let url = if url.contains("://") {
        url.to_owned()
    } else {
        format!("grpc://{url}")
    };
    Address::parse(&url)
}
