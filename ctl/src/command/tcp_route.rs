//! `gwctl tcp-route`: options for TCP routes, and `explain`.

use clap::{Args, Subcommand};
use model::{
    Kind,
    api::{ExplainTcp, TcpExplainRequest, TcpExplanation},
};
use serde_json::{Value, json};

use crate::{
    command::{
        object::{Spec, Verbs},
        route::{columns::upstreams, parse_weighted},
        upstream::set_tcp_targets,
    },
    error::CommandError,
    global::Global,
    input::field,
    output::{
        self,
        table::{Columns, join_strings, omitted_rows},
    },
    text::sanitize,
};

/// Commands for TCP routes.
#[derive(Debug, Subcommand)]
#[expect(clippy::large_enum_variant, reason = "there is one in a process")]
pub(crate) enum Command {
    #[command(flatten)]
    Object(Verbs<TcpRouteSpec>),
    /// Show which TCP route matches a connection, and why the others don't.
    Explain(Explain),
}

impl Command {
    /// Runs the command.
    pub(crate) async fn run(self, global: &Global) -> Result<(), CommandError> {
        match self {
            Self::Object(verb) => verb.run(global).await,
            Self::Explain(explain) => explain.run(global).await,
        }
    }
}

/// The options for a TCP route.
#[derive(Debug, Args)]
pub(crate) struct TcpRouteSpec {
    /// Replaces all listeners; `--add listeners=NAME` adds one. Listener of the connections: a name
    /// from the nodes' setting `tcp`, or `proxy-tls` (the default).
    #[arg(long, value_name = "NAME")]
    listener: Vec<String>,
    /// Replaces all hosts; `--add hosts=HOST` adds one. TLS server name (SNI) of the connections,
    /// such as `db.example` or `*.example`. By default, the route matches all connections that no
    /// other route matches.
    #[arg(long)]
    host: Vec<String>,
    /// Replaces all targets; `upstream set NAME --add targets=HOST:PORT` adds one. Forward to this
    /// target. Repeat it for several. Creates or changes the upstream that has the same name as the
    /// route.
    #[arg(long, group = "where", value_name = "HOST:PORT")]
    to: Vec<String>,
    /// Replaces all upstreams, so name each one that stays. Forward to this upstream. With weights,
    /// repeat it to distribute the connections: `--upstream db:90 --upstream db2:10`.
    #[arg(long, group = "where", value_name = "NAME[:WEIGHT]")]
    upstream: Vec<String>,
}

impl Spec for TcpRouteSpec {
    const KIND: Kind = Kind::TcpRoute;

    const ADD_EXAMPLES: &'static str = "\
Examples:
  gwctl tcp-route add db --listener postgres --to 10.0.1.11:5432
  gwctl tcp-route add mail --host mail.example --to 10.0.1.12:993";
    const SET_EXAMPLES: &'static str = "\
Examples:
  gwctl tcp-route set db --set idle_timeout=2h
  gwctl tcp-route set db --upstream db:90 --upstream db-new:10";
    const COLUMNS: &'static [&'static str] = &["LISTENERS", "HOSTS", "GOES TO"];

    fn change(&self, name: &str, spec: &mut Value) -> Result<(), CommandError> {
        field::put_option(spec, &["listeners"], &self.listener);
        field::put_option(spec, &["hosts"], &self.host);

        let (action, value) = match &self.upstream[..] {
            // `change_upstream` writes the targets to the upstream with the name of the route.
            _ if !self.to.is_empty() => ("upstream", json!(name)),
            [] => return Ok(()),
            // A single upstream without `:WEIGHT`.
            [upstream] if !upstream.contains(':') => ("upstream", json!(upstream)),
            several => ("upstreams", parse_weighted(several)?),
        };
        field::drop_field(spec, "upstream");
        field::drop_field(spec, "upstreams");
        field::put(spec, &[action], value);
        Ok(())
    }

    fn change_upstream(&self, _spec: &Value, upstream: &mut Value) -> Result<bool, CommandError> {
        set_tcp_targets(upstream, &self.to)?;
        Ok(!self.to.is_empty())
    }

    fn check(spec: &Value) -> Result<(), CommandError> {
        if spec["upstream"].is_null() && spec["upstreams"].is_null() {
            return Err(CommandError::usage("the TCP route has no upstream")
                .hint("use --to HOST:PORT, --upstream NAME or -f FILE"));
        }
        Ok(())
    }

    fn cells(spec: &Value) -> Vec<String> {
        let listeners = match spec["listeners"].as_array() {
            None => model::tcp_route::PROXY_TLS.to_owned(),
            Some(_) => join_strings(&spec["listeners"]),
        };
        vec![listeners, join_strings(&spec["hosts"]), upstreams(spec)]
    }
}

/// The options of `explain`.
#[derive(Debug, Args)]
pub(crate) struct Explain {
    /// TLS server name (SNI). Omit it for a client that sends none.
    host: Option<String>,
    /// Listener that accepts the connection.
    #[arg(long, value_name = "NAME", default_value = model::tcp_route::PROXY_TLS)]
    listener: String,
}

impl Explain {
    async fn run(self, global: &Global) -> Result<(), CommandError> {
        let request = TcpExplainRequest {
            listener: Some(self.listener),
            host: self.host,
        };
        let explanation = global.client()?.call_with(&ExplainTcp {}, &request).await?;
        output::print(global.output, &explanation, format_explanation)
    }
}

fn format_explanation(explanation: &TcpExplanation) -> String {
    let table = Columns::new(&explanation.candidates)
        .column("TCP ROUTE", |candidate| &candidate.route)
        .column("HOST", |candidate| &candidate.host)
        .column("RESULT", |candidate| {
            candidate.failed.as_deref().unwrap_or("matches")
        });
    let host = explanation.host.as_deref().unwrap_or("no host");
    let verdict = match &explanation.route {
        Some(route) => format!("{route} -> {}", explanation.action),
        None => explanation.action.clone(),
    };
    let warning = if explanation.has_listener {
        ""
    } else {
        "this node does not have this listener\n"
    };
    format!(
        "{} on {} at revision {}\n{warning}{}\n\n{}{}",
        sanitize(host),
        sanitize(&explanation.listener),
        explanation.revision,
        sanitize(&verdict),
        table.text(),
        omitted_rows(explanation.candidates_left_out),
    )
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        spec: TcpRouteSpec,
    }

    /// Applies options to the TCP route `db` and its upstream.
    fn change(line: &str, mut route: Value) -> Result<(Value, Value), CommandError> {
        let words = std::iter::once("x").chain(line.split_whitespace());
        let flags = Line::try_parse_from(words).unwrap().spec;
        flags.change("db", &mut route)?;
        TcpRouteSpec::check(&route)?;
        let mut upstream = json!({});
        flags.change_upstream(&route, &mut upstream)?;
        Ok((route, upstream))
    }

    #[test]
    fn options_set_the_fields_of_a_tcp_route() {
        let flags = "--listener postgres --to 10.0.1.11:5432 --to tcp://db2:5432";
        let route = json!({"listeners": ["postgres"], "upstream": "db"});
        let upstream = json!({"targets": [{"address": "10.0.1.11:5432"}, {"address": "db2:5432"}]});
        assert_eq!(change(flags, json!({})), Ok((route.clone(), upstream)));

        let (changed, _) = change("--host db.example --upstream u", route).unwrap();
        let want = json!({
            "listeners": ["postgres"], "hosts": ["db.example"], "upstream": "u",
        });
        assert_eq!(changed, want);
        assert_eq!(
            TcpRouteSpec::cells(&changed),
            ["postgres", "db.example", "u"]
        );

        for bad in ["--host db.example", "--to 10.0.1.11", "--to http://a:1"] {
            assert_eq!(
                change(bad, json!({})).unwrap_err().exit,
                crate::error::USAGE,
                "{bad}"
            );
        }
    }
}
