//! `gwctl route`: options for routes.
//!
//! [`RouteSpec`] translates the options to the fields of a route. [`Verbs`] reads and writes the
//! object, as for all other kinds.

pub(crate) mod columns;

use base::url::Url;
use clap::{Args, Subcommand};
use model::Kind;
use serde_json::{Value, json};

use crate::{
    command::{
        explain::{self, Explain},
        object::{Spec, Verbs},
        trial::{self, Try},
        upstream::{PROTOCOLS, UpstreamSpec, remove_default_host},
    },
    error::CommandError,
    global::Global,
    input::field,
};

/// The fields for the action of a route. A route has exactly one action.
const ACTIONS: [&str; 6] = [
    "upstream",
    "upstreams",
    "redirect",
    "respond",
    "compose",
    "site",
];
const DEFAULT_REDIRECT_STATUS: u64 = 302;

/// Commands for routes.
#[derive(Debug, Subcommand)]
#[expect(clippy::large_enum_variant, reason = "there is one in a process")]
pub(crate) enum Command {
    #[command(flatten)]
    Object(Verbs<RouteSpec>),
    /// Show which route matches a request, and why the others don't.
    #[command(before_help = explain::EXAMPLES)]
    Explain(Explain),
    /// Show what a route sends to targets for a request, and what the client gets.
    #[command(before_help = trial::EXAMPLES)]
    Try(Try),
}

impl Command {
    /// Runs the command.
    pub(crate) async fn run(self, global: &Global) -> Result<(), CommandError> {
        match self {
            Self::Object(verb) => verb.run(global).await,
            Self::Explain(explain) => explain.run(global).await,
            Self::Try(request) => request.run(global).await,
        }
    }
}

/// The options for a route with one match. A route needs exactly one action: `--to`, `--upstream`,
/// `--site`, `--redirect` or `--respond`.
#[derive(Debug, Args)]
pub(crate) struct RouteSpec {
    /// Replaces all hosts; `--add hosts=HOST` adds one. Host of the requests, such as `api.example`
    /// or `*.example`. Without it, the route matches all hosts.
    #[arg(long)]
    host: Vec<String>,
    /// Path prefix of the requests: `/orders` also matches `/orders/7`.
    #[arg(long, group = "paths", value_name = "PREFIX")]
    path: Option<String>,
    /// Exact path of the requests.
    #[arg(long, group = "paths", value_name = "PATH")]
    exact: Option<String>,
    /// Regular expression for the whole path.
    #[arg(long, group = "paths")]
    regex: Option<String>,
    /// Path in which `{name}` stands for any one segment, such as `/users/{id}`.
    #[arg(long, group = "paths")]
    template: Option<String>,
    /// Replaces all methods; `--add match.0.methods=METHOD` adds one. Method of the requests.
    /// Without it, the route matches all methods.
    #[arg(long)]
    method: Vec<String>,
    /// Header that requests must have, with this value.
    #[arg(long, value_name = "NAME=VALUE")]
    header: Vec<String>,
    /// Redirect HTTP requests to the same URL over HTTPS. `--https-redirect=false` forwards them
    /// again.
    #[arg(
        long,
        value_name = "BOOL",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "true"
    )]
    https_redirect: Option<bool>,
    /// Write the requests to the access log: `on`, `off`, or an expression that selects some of
    /// them, such as `status >= 500`. By default, each node decides.
    #[arg(long, value_name = "on|off|EXPRESSION", value_parser = parse_access_log)]
    access_log: Option<Value>,
    /// Label by which `gwctl traffic --by label:NAME` groups routes.
    #[arg(long, value_name = "NAME=VALUE")]
    label: Vec<String>,
    /// Replaces all policies; `--add policies=NAME` adds one. Policy to apply to the requests.
    #[arg(long)]
    policy: Vec<String>,
    /// Replaces all targets; `upstream set NAME --add targets=HOST:PORT` adds one. Forward to this
    /// server. Repeat it for several. Creates or changes the upstream that has the same name as the
    /// route. `gwctl upstream set` gives it health checks, retries and timeouts. A single
    /// `https://NAME` also gets NAME as its Host header.
    #[arg(long, group = "action", value_name = "URL")]
    to: Vec<String>,
    /// Replaces all upstreams, so name each one that stays. Forward to this upstream. With weights,
    /// repeat it to distribute the requests.
    #[arg(long, group = "action", value_name = "NAME[:WEIGHT]")]
    upstream: Vec<String>,
    /// Start a canary: move the requests to this upstream in steps, while it is no worse than the
    /// route's upstream. See `gwctl rollout`.
    #[arg(long, value_name = "UPSTREAM")]
    canary: Option<String>,
    /// Protocol of the servers of --to. gRPC needs `http2`.
    #[arg(long, requires = "to", value_parser = PROTOCOLS)]
    protocol: Option<String>,
    /// Serve the files of this site. `gwctl site set` uploads them.
    #[arg(long, group = "action", value_name = "NAME")]
    site: Option<String>,
    /// Redirect to this URL or path.
    #[arg(long, group = "action", value_name = "URL")]
    redirect: Option<String>,
    /// Status of the redirect; 302 by default.
    #[arg(long, value_name = "STATUS")]
    redirect_status: Option<u16>,
    /// Respond with this status and body instead of forwarding the request.
    #[arg(long, group = "action", value_name = "STATUS[:BODY]")]
    respond: Option<String>,
    /// Replace the path prefix of --path by this prefix before forwarding. `/` strips the prefix.
    #[arg(long, value_name = "PREFIX", conflicts_with = "rewrite_path")]
    rewrite_prefix: Option<String>,
    /// Replace the whole path by this path before forwarding.
    #[arg(long, value_name = "PATH")]
    rewrite_path: Option<String>,
    /// Send this Host header to the upstream instead of the client's.
    #[arg(long, value_name = "HOST")]
    host_rewrite: Option<String>,
    /// Set a header of the request. For credentials, use `edit` or --file: other users can see
    /// command line options.
    #[arg(long, value_name = "NAME=VALUE")]
    set_request_header: Vec<String>,
    /// Set a header of the response.
    #[arg(long, value_name = "NAME=VALUE")]
    set_response_header: Vec<String>,
}

impl Spec for RouteSpec {
    const KIND: Kind = Kind::Route;

    const ADD_EXAMPLES: &'static str = "\
Examples:
  gwctl route add orders --host api.example --path /orders --to http://10.0.1.11:8080
  gwctl route add shop --host shop.example --upstream shop:90 --upstream shop-v2:10
  gwctl route add search --host search.example --upstream shop --set timeout.request=5s
  gwctl route add api --host api.example --path /v1 --rewrite-prefix / --upstream shop
  gwctl route add old --host old.example --redirect https://new.example";
    const SET_EXAMPLES: &'static str = "\
Examples:
  gwctl route set orders --path /v2/orders
  gwctl route set orders --add policies=keys --set timeout.request=5s
  gwctl route get orders -o yaml | gwctl route set orders -f -";
    const COLUMNS: &'static [&'static str] = &["HOSTS", "PATHS", "METHODS", "POLICIES", "GOES TO"];
    const OPTIONAL_COLUMNS: &'static [&'static str] = &["METHODS", "POLICIES"];

    fn change(&self, name: &str, spec: &mut Value) -> Result<(), CommandError> {
        field::put_option(spec, &["hosts"], &self.host);
        self.change_match(name, spec)?;
        field::put_option(spec, &["policies"], &self.policy);
        field::put_option(spec, &["canary", "upstream"], &self.canary);
        field::put_option(spec, &["https_redirect"], self.https_redirect);
        field::put_option(spec, &["access_log"], &self.access_log);
        self.change_rewrites(spec);

        for label in &self.label {
            let (key, value) = field::split_option(label)?;
            field::put(spec, &["labels", key], json!(value));
        }
        set_headers(spec, "request", &self.set_request_header)?;
        set_headers(spec, "response", &self.set_response_header)?;

        self.change_action(name, spec)?;
        self.change_redirect_status(spec)
    }

    fn change_upstream(&self, spec: &Value, upstream: &mut Value) -> Result<bool, CommandError> {
        if self.to.is_empty() {
            return Ok(false);
        }

        let options = UpstreamSpec::from_targets(&self.to, self.protocol.clone());
        // The options of an upstream don't use its name.
        options.change("", upstream)?;
        // The host of the upstream would replace the route's host.
        if !spec["request"]["host"].is_null() {
            remove_default_host(upstream);
        }
        Ok(true)
    }

    fn check(spec: &Value) -> Result<(), CommandError> {
        if ACTIONS.into_iter().any(|action| spec.get(action).is_some()) {
            return Ok(());
        }
        let hint = "use --to URL, --upstream NAME, --site NAME, --redirect URL, --respond STATUS \
                    or -f FILE";
        Err(CommandError::usage("the route has no action").hint(hint))
    }

    fn cells(spec: &Value) -> Vec<String> {
        columns::cells(spec)
    }
}

impl RouteSpec {
    /// Returns the condition for the path. clap accepts at most one such option.
    fn path_condition(&self) -> Option<Value> {
        let paths = [
            ("prefix", &self.path),
            ("exact", &self.exact),
            ("regex", &self.regex),
            ("template", &self.template),
        ];
        for (kind, path) in paths {
            if let Some(path) = path {
                return Some(json!({ kind: path }));
            }
        }
        None
    }

    /// Applies the options for the match of the route. Fails if the route has several matches.
    fn change_match(&self, name: &str, spec: &mut Value) -> Result<(), CommandError> {
        let path = self.path_condition();
        if path.is_none() && self.method.is_empty() && self.header.is_empty() {
            return Ok(());
        }

        let mut matches = spec["match"].as_array().cloned().unwrap_or_default();
        if matches.len() > 1 {
            let text = format!(
                "route {name} has {} matches, and these options only work for one",
                matches.len()
            );
            return Err(CommandError::usage(text).hint(format!(
                "use --set 'match[0].path.prefix=/…', or gwctl route edit {name}"
            )));
        }

        let mut matcher = matches.pop().unwrap_or_else(|| json!({}));
        field::put_option(&mut matcher, &["path"], path);
        field::put_option(&mut matcher, &["methods"], &self.method);
        for header in &self.header {
            let (header_name, value) = field::split_option(header)?;
            field::put(
                &mut matcher,
                &["headers", header_name],
                json!({ "exact": value }),
            );
        }
        field::put(spec, &["match"], json!([matcher]));
        Ok(())
    }

    /// Applies the options that rewrite the host and the path of a request.
    fn change_rewrites(&self, spec: &mut Value) {
        field::put_option(spec, &["request", "host"], &self.host_rewrite);
        if let Some(path) = &self.rewrite_path {
            field::put(spec, &["request", "path"], json!({"full": path}));
        } else if let Some(prefix) = &self.rewrite_prefix {
            field::put(spec, &["request", "path"], json!({"prefix": prefix}));
        }
    }

    /// Replaces the action of the route, if an option names one.
    fn change_action(&self, route_name: &str, spec: &mut Value) -> Result<(), CommandError> {
        if !self.to.is_empty() {
            // `change_upstream` writes the targets to the upstream with the name of the route.
            set_action(spec, "upstream", json!(route_name));
        } else if let [upstream] = &self.upstream[..]
            && !has_weight(upstream)
        {
            set_action(spec, "upstream", json!(upstream));
        } else if !self.upstream.is_empty() {
            set_action(spec, "upstreams", parse_weighted(&self.upstream)?);
        } else if let Some(site) = &self.site {
            set_action(spec, "site", json!(site));
        } else if let Some(url) = &self.redirect {
            // Keep the current status of a redirect, unless an option sets a new one.
            let status = spec["redirect"]["status"].as_u64();
            let redirect = parse_redirect(url, status.unwrap_or(DEFAULT_REDIRECT_STATUS))?;
            set_action(spec, "redirect", redirect);
        } else if let Some(text) = &self.respond {
            let response = parse_respond(text, &spec["respond"])?;
            set_action(spec, "respond", response);
        }
        Ok(())
    }

    fn change_redirect_status(&self, spec: &mut Value) -> Result<(), CommandError> {
        let Some(status) = self.redirect_status else {
            return Ok(());
        };
        if spec["redirect"].is_null() {
            return Err(CommandError::usage("--redirect-status needs --redirect"));
        }
        field::put(spec, &["redirect", "status"], json!(status));
        Ok(())
    }
}

/// Sets one of the [`ACTIONS`], and removes the others.
fn set_action(spec: &mut Value, action: &str, value: Value) {
    for previous in ACTIONS {
        field::drop_field(spec, previous);
    }
    field::put(spec, &[action], value);
}

/// Applies `NAME=VALUE` options to the headers of `message`, which is `request` or `response`.
fn set_headers(spec: &mut Value, message: &str, options: &[String]) -> Result<(), CommandError> {
    for option in options {
        let (name, text) = field::split_option(option)?;
        // `{secret: NAME}` refers to a secret. Any other value is text, even if it looks like JSON.
        let value = match field::pair(option) {
            Ok((_, parsed)) if parsed.get("secret").is_some() => parsed,
            _ => Value::from(text),
        };
        field::put(spec, &[message, "headers", "set", name], value);
    }
    Ok(())
}

/// True for `NAME:WEIGHT`, and false for `NAME`.
fn has_weight(upstream: &str) -> bool {
    upstream.contains(':')
}

/// Parses options of the form `NAME[:WEIGHT]`. Either all have a weight, or none.
pub(crate) fn parse_weighted(upstreams: &[String]) -> Result<Value, CommandError> {
    let weighted_count = upstreams
        .iter()
        .filter(|upstream| has_weight(upstream))
        .count();
    if weighted_count != 0 && weighted_count != upstreams.len() {
        return Err(
            CommandError::usage("some upstreams have a weight and others do not")
                .hint("write --upstream NAME:WEIGHT for each"),
        );
    }

    upstreams.iter().map(|text| parse_upstream(text)).collect()
}

/// Parses `NAME[:WEIGHT]`. The default weight is 1.
fn parse_upstream(text: &str) -> Result<Value, CommandError> {
    let (name, weight) = text.split_once(':').unwrap_or((text, "1"));
    let Ok(weight) = weight.parse::<u16>() else {
        return Err(CommandError::usage(format!(
            "{text:?}: the weight must be a number from 0 to 65535"
        )));
    };
    Ok(json!({ "upstream": name, "weight": weight }))
}

/// Parses a fixed response (`STATUS[:BODY]`). Other fields are taken from `before`.
fn parse_respond(text: &str, before: &Value) -> Result<Value, CommandError> {
    let (status, body) = match text.split_once(':') {
        Some((status, body)) => (status, Some(body)),
        None => (text, None),
    };
    let status: u16 = status
        .parse()
        .map_err(|_| CommandError::usage(format!("{status:?} is not a status")))?;

    let mut respond = if before.is_object() {
        before.clone()
    } else {
        json!({})
    };
    field::put(&mut respond, &["status"], json!(status));
    if let Some(body) = body {
        field::put(&mut respond, &["body"], json!(body));
    }
    Ok(respond)
}

/// Parses the destination of a redirect: a URL, or a path on the same host.
fn parse_redirect(url: &str, status: u64) -> Result<Value, CommandError> {
    if url.starts_with('/') {
        return Ok(json!({"status": status, "path": {"full": url}}));
    }

    let invalid = || {
        CommandError::usage(format!("{url:?} is not a URL to redirect to"))
            .hint("write https://HOST/PATH or /PATH")
    };
    let destination = Url::split(url).ok_or_else(invalid)?;
    let (host, port) = destination.host_and_port().map_err(|_| invalid())?;
    let path = destination.rest;
    if path.starts_with(['?', '#']) {
        return Err(invalid());
    }

    let scheme = destination.scheme.as_str();
    let mut redirect = json!({"status": status, "scheme": scheme, "host": host});
    if let Some(port) = port {
        redirect["port"] = json!(port);
    }
    // Without a path in the URL, the redirect keeps the path of the request.
    if !path.is_empty() {
        redirect["path"] = json!({"full": path});
    }
    Ok(redirect)
}

/// Reads `on`, `off` or an expression.
fn parse_access_log(text: &str) -> Result<Value, std::convert::Infallible> {
    Ok(match text.to_ascii_lowercase().as_str() {
        "on" | "true" | "yes" | "1" => Value::Bool(true),
        "off" | "false" | "no" | "0" => Value::Bool(false),
        _ => Value::from(text),
    })
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        spec: RouteSpec,
    }

    #[test]
    fn no_part_of_a_redirect_url_is_dropped() {
        let redirect = parse_redirect("HTTPS://a:8443/to/http://b", 301).unwrap();
        let path = json!({"full": "/to/http://b"});
        let want =
            json!({"status": 301, "scheme": "https", "host": "a", "port": 8443, "path": path});
        assert_eq!(redirect, want);

        for url in [
            "https://u@a",
            "https://a:84430",
            "https://a?b",
            "a/?https://b",
        ] {
            assert!(parse_redirect(url, 301).is_err(), "{url}");
        }
    }

    /// Applies options to the route `orders` and its upstream.
    fn change(
        line: &str,
        mut route: Value,
        mut upstream: Value,
    ) -> Result<(Value, Value), CommandError> {
        let words = std::iter::once("x").chain(line.split_whitespace());
        let flags = Line::try_parse_from(words).unwrap().spec;
        flags.change("orders", &mut route)?;
        RouteSpec::check(&route)?;
        flags.change_upstream(&route, &mut upstream)?;
        Ok((route, upstream))
    }

    fn new(line: &str) -> Result<Value, CommandError> {
        let (route, _) = change(line, json!({}), json!({}))?;
        serde_json::from_value::<model::Route>(route.clone()).unwrap();
        Ok(route)
    }

    #[test]
    fn the_option_to_creates_an_upstream() {
        let flags = "--host api.example --path /orders --to http://10.0.1.11:8080 --to \
                     http://10.0.1.12:8080 --protocol http2";
        let route = json!({
            "hosts": ["api.example"],
            "match": [{"path": {"prefix": "/orders"}}],
            "upstream": "orders",
        });
        let upstream = json!({
            "targets": [{"address": "10.0.1.11:8080"}, {"address": "10.0.1.12:8080"}],
            "protocol": "http2",
        });
        assert_eq!(change(flags, json!({}), json!({})), Ok((route, upstream)));
    }

    #[test]
    fn an_https_target_gets_its_name_as_host_unless_the_route_sets_one() {
        let own_host = json!({"request": {"host": "own.example"}});
        for (route, headers) in [
            (json!({}), json!({"host": "pay.example"})),
            (own_host, Value::Null),
        ] {
            let (_, upstream) = change("--to https://pay.example", route, json!({})).unwrap();
            assert_eq!(upstream["headers"], headers);
        }
    }

    #[test]
    fn all_actions_are_parsed() {
        assert_eq!(
            new("--respond 404:gone"),
            Ok(json!({"respond": {"status": 404, "body": "gone"}}))
        );
        assert_eq!(
            new("--redirect https://new.example:8443/x --redirect-status 301"),
            Ok(json!({
                "redirect": {
                    "status": 301,
                    "scheme": "https",
                    "host": "new.example",
                    "port": 8443,
                    "path": {"full": "/x"},
                },
            }))
        );
        assert_eq!(
            new("--upstream u --exact /a --header a=b --rewrite-path /c"),
            Ok(json!({
                "match": [{"path": {"exact": "/a"}, "headers": {"a": {"exact": "b"}}}],
                "upstream": "u",
                "request": {"path": {"full": "/c"}},
            }))
        );
        assert_eq!(
            new("--upstream u --access-log on"),
            Ok(json!({"access_log": true, "upstream": "u"}))
        );
        assert_eq!(
            new("--upstream u --https-redirect"),
            Ok(json!({"https_redirect": true, "upstream": "u"}))
        );
        assert_eq!(
            new("--upstream u --label v=2"),
            Ok(json!({"labels": {"v": "2"}, "upstream": "u"}))
        );
        assert_eq!(
            new("--upstream orders:90 --upstream orders-v2:10"),
            Ok(json!({"upstreams": [
                {"upstream": "orders", "weight": 90}, {"upstream": "orders-v2", "weight": 10}]}))
        );

        for bad in [
            "--path /a",
            "--upstream a:1 --upstream b",
            "--upstream a:x",
            "--to a:1 --redirect-status 301",
        ] {
            assert_eq!(new(bad).unwrap_err().exit, crate::error::USAGE, "{bad}");
        }
    }

    #[test]
    fn options_keep_all_other_fields() {
        let route = json!({
            "hosts": ["api.example"],
            "match": [
                {"path": {"prefix": "/a"}, "methods": ["GET"], "headers": {"x": {"present": true}}},
            ],
            "https_redirect": true,
            "access_log": true,
            "policies": ["cors"],
            "request": {"headers": {"set": {"a": "1"}, "remove": ["b"]}, "host": "inner"},
            "timeout": {"request": "5s"},
            "redirect": {"status": 308, "path": {"full": "/x"}},
            "field-of-a-newer-version": 7,
        });
        for (flags, pointer, value) in [
            ("--policy keys", "/policies", json!(["keys"])),
            ("--host b --host c", "/hosts", json!(["b", "c"])),
            ("--https-redirect=false", "/https_redirect", json!(false)),
            ("--access-log off", "/access_log", json!(false)),
            (
                "--access-log status>=500",
                "/access_log",
                json!("status>=500"),
            ),
            ("--path /b", "/match/0/path", json!({"prefix": "/b"})),
            ("--method PUT", "/match/0/methods", json!(["PUT"])),
            (
                "--set-request-header a=2",
                "/request/headers/set/a",
                json!("2"),
            ),
            ("--redirect-status 301", "/redirect/status", json!(301)),
            ("--redirect /y", "/redirect/path/full", json!("/y")),
        ] {
            let mut want = route.clone();
            *want.pointer_mut(pointer).unwrap() = value;
            assert_eq!(
                change(flags, route.clone(), json!({})),
                Ok((want, json!({}))),
                "{flags}"
            );
        }

        let (added, _) = change(
            "--header y=1 --set-request-header c=3",
            route.clone(),
            json!({}),
        )
        .unwrap();
        assert_eq!(
            added["match"][0]["headers"],
            json!({"x": {"present": true}, "y": {"exact": "1"}})
        );
        assert_eq!(
            added["request"]["headers"]["set"],
            json!({"a": "1", "c": "3"})
        );

        // A route can only have one action. The existing targets of the upstream keep their
        // weights.
        let pool = json!({
            "targets": [{"address": "a:80", "weight": 2}, {"address": "b:80"}],
            "retry": {"attempts": 1},
        });
        let composed = json!({"compose": {"steps": {"a": {"upstream": "u"}}}});
        let (moved, _) = change("--upstream u", composed, json!({})).unwrap();
        assert_eq!(moved, json!({"upstream": "u"}));

        let (moved, pool) = change("--to a --to c", route, pool).unwrap();
        assert_eq!(
            (&moved["upstream"], moved.get("redirect")),
            (&json!("orders"), None)
        );
        assert_eq!(
            pool["targets"],
            json!([{"address": "a:80", "weight": 2}, {"address": "c:80"}])
        );
        assert_eq!(pool["retry"]["attempts"], 1);

        let two = json!({"match": [{"methods": ["GET"]}, {"methods": ["PUT"]}], "upstream": "u"});
        assert!(
            change("--path /a", two, json!({}))
                .unwrap_err()
                .hint
                .unwrap()
                .contains("match[0]")
        );
    }
}
