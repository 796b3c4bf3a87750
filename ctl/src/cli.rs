//! The command line: all commands.

pub(crate) mod complete;
mod help;

use std::{ffi::OsString, path::PathBuf};

use clap::{ArgMatches, CommandFactory, FromArgMatches, Parser, Subcommand};
use model::api::WaitFor;

use crate::{
    command::{
        address_list, apply, audit, cache, certificate, cluster, console, consumer, context,
        doctor, export,
        floating_ip::FloatingIpSpec,
        group::GroupSpec,
        history, import, issuer, key, limits, login,
        object::{Verbs, edit::Edit},
        policy::PolicySpec,
        registry::RegistrySpec,
        request,
        requirement::RequirementSpec,
        revocation, rollout, route, rule_set, schema, secret, sink, site,
        sso::SsoSpec,
        switch::{block, maintenance},
        tap, targets, tcp_route,
        team::TeamSpec,
        token, top, traffic, undo, upstream, usage, waf,
    },
    error::CommandError,
    global::Global,
    output::{self, Format},
};

const EXAMPLES: &str = "\
Examples:
  gwctl cluster status
  gwctl route add orders --host api.example --path /orders --to http://10.0.1.11:8080
  gwctl route list";

const EXIT_CODES: &str = "\
Exit codes: 0 success; 1 refused or invalid; 2 wrong usage; 3 not found; 4 conflict; \
5 unavailable or no quorum;
6 timeout, or unknown whether the change was made; 7 not authenticated or not allowed; \
8 `plan --exit-code` or `doctor` has found something; 9 the guarded change was reverted;
10 it has done harm, but stays.";

/// The command line of a Phalanx cluster.
#[derive(Debug, Parser)]
#[command(
    name = "gwctl",
    version,
    term_width = 100,
    before_help = EXAMPLES,
    after_help = EXIT_CODES
)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) global: Global,
    #[command(subcommand)]
    command: Command,
    /// True for `-o wide`.
    #[arg(skip)]
    is_wide: bool,
    /// The option `--wait`, if the command has it.
    #[arg(skip)]
    wait_text: Option<String>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Routes: which requests the gateway accepts, and where it forwards them.
    #[command(subcommand)]
    Route(route::Command),
    /// TCP routes: TCP connections that the gateway forwards unchanged.
    #[command(subcommand)]
    TcpRoute(tcp_route::Command),
    /// Upstreams: groups of servers to which routes forward requests.
    #[command(subcommand)]
    Upstream(upstream::Command),
    /// Sites: files that routes serve, such as a web app.
    #[command(subcommand)]
    Site(site::Command),
    /// Registries: Kubernetes clusters and Consul datacenters from which upstreams take their
    /// targets.
    #[command(subcommand)]
    Registry(Verbs<RegistrySpec>),
    /// Consumers: clients that have API keys.
    #[command(subcommand)]
    Consumer(consumer::Command),
    /// Policies: authentication, rate limits, quotas, CORS, IP allowlists, caching, token budgets
    /// for LLMs, and rules for MCP tools.
    #[command(subcommand)]
    Policy(Verbs<PolicySpec>),
    /// Groups of consumers, with their own limits.
    #[command(subcommand)]
    Group(Verbs<GroupSpec>),
    /// Requirements: policies that requests need, whichever route matches them.
    #[command(subcommand)]
    Requirement(Verbs<RequirementSpec>),
    /// Sinks: destinations for traces, access logs, the audit log and notifications.
    #[command(subcommand)]
    Sink(sink::Command),
    /// Floating IPs: addresses that move to another node if their node fails.
    #[command(subcommand)]
    FloatingIp(Verbs<FloatingIpSpec>),
    /// API keys of consumers.
    #[command(subcommand)]
    Key(key::Command),
    /// Certificates for TLS connections from clients.
    #[command(subcommand)]
    Certificate(certificate::Command),
    /// Secrets that policies and upstreams refer to, such as client secrets of identity providers.
    #[command(subcommand)]
    Secret(secret::Command),
    /// Revocations: refuse access tokens before they expire.
    #[command(subcommand)]
    Revocation(revocation::Command),
    /// Block IP addresses or consumers at once. No `apply` or revert ends a block.
    #[command(subcommand)]
    Block(block::Command),
    /// Maintenance mode: answer a host or a route with 503 and a page.
    #[command(subcommand)]
    Maintenance(maintenance::Command),
    /// The signing keys of token issuers.
    #[command(subcommand)]
    Issuer(issuer::Command),
    /// Purge and inspect the response cache.
    #[command(subcommand)]
    Cache(cache::Command),
    /// Web application firewall (WAF): findings, and exceptions for false positives.
    #[command(subcommand)]
    Waf(waf::Command),
    /// Open an object in your editor, for example `gwctl edit route orders`.
    Edit(Edit),
    /// Apply a configuration document atomically.
    Apply(apply::Apply),
    /// Show which changes `apply` would make.
    Plan(apply::Plan),
    /// Print the configuration as a document for `apply`.
    Export(export::Export),
    /// Show who changed the configuration, and why.
    #[command(before_help = "\
Examples:
  gwctl history --since 1d
  gwctl history --route orders
  gwctl history --consumer acme
  gwctl history 42")]
    History(history::History),
    /// Show the differences between two revisions.
    #[command(before_help = "\
Examples:
  gwctl diff 41 44
  gwctl diff 41")]
    Diff(history::Diff),
    /// Undo one change, and keep the later ones.
    #[command(before_help = "\
Examples:
  gwctl revert 42
  gwctl revert 42 --yes -m \"the new target was too slow\"")]
    Revert(undo::Undo),
    /// Restore the configuration of an earlier revision, for the platform or one team.
    #[command(before_help = "\
Examples:
  gwctl rollback 41
  gwctl rollback 41 --confirm-within 5m")]
    Rollback(undo::RollBack),
    /// Show the audit log: changes, tokens, backups and refused requests.
    #[command(before_help = "\
Examples:
  gwctl audit --since 7d --by ana
  gwctl audit --refused")]
    Audit(audit::Audit),
    /// Check the cluster for problems, and suggest fixes.
    #[command(before_help = "Examples:\n  gwctl doctor\n  gwctl doctor --accept orders")]
    Doctor(doctor::Doctor),
    /// Keep a change that was made with `--confirm-within` or `--guard`.
    Confirm(undo::ConfirmChange),
    /// Follow a guarded change, and promote, abort or restart canaries.
    #[command(subcommand, before_help = rollout::EXAMPLES)]
    Rollout(rollout::Command),
    /// Translate a config of Kong, nginx or Traefik to a document for `apply`.
    #[command(subcommand)]
    Import(import::Command),
    /// API schemas (OpenAPI, protobuf), for policies that validate or transcode requests.
    #[command(subcommand)]
    Schema(schema::Command),
    /// WAF rule sets, such as the OWASP Core Rule Set.
    #[command(subcommand)]
    RuleSet(rule_set::Command),
    /// Lists of networks or countries, for policies that allow or deny addresses.
    #[command(subcommand)]
    AddressList(address_list::Command),
    /// Show the rate limits that are closest to being reached, or reset them.
    Limits(limits::Limits),
    /// Show the state and the open requests of upstream targets.
    Targets(targets::Targets),
    /// Open the web console, with the role of the current context.
    Console(console::Console),
    /// Watch routes, consumers, upstreams and nodes live.
    Top(top::Top),
    /// Show traffic statistics: requests, errors and latency.
    Traffic(traffic::Traffic),
    /// Stream completed requests from all nodes.
    Tap(tap::Tap),
    /// Show what happened to a failed or refused request, by its id.
    Request(request::Request),
    /// List recent failed and refused requests of all nodes.
    Requests(request::Requests),
    /// Show how much of each quota is used, or the admitted requests of a month.
    Usage(usage::Usage),
    /// The cluster and its members.
    #[command(subcommand)]
    Cluster(cluster::Command),
    /// Teams: owners of objects and requests that share the cluster.
    #[command(subcommand)]
    Team(Verbs<TeamSpec>),
    /// Tokens for the admin API.
    #[command(subcommand)]
    Token(token::Command),
    /// Single sign-on (SSO, OpenID Connect): identity providers for admins and pipelines.
    #[command(subcommand)]
    Sso(Verbs<SsoSpec>),
    /// Log in through an identity provider, and store the token in the context.
    Login(login::Login),
    /// Delete the token of a login, in the cluster and in the context.
    Logout,
    /// Contexts: the addresses and credentials of your clusters.
    #[command(subcommand)]
    Context(context::Command),
    /// Print the completion script of a shell, which also completes names of objects.
    Completions {
        /// Shell to print the script for.
        shell: clap_complete::Shell,
    },
    /// Write the manual pages of all commands into a folder, for packages.
    #[command(hide = true)]
    Manual {
        /// Existing folder for the pages.
        folder: PathBuf,
    },
    /// Print the version.
    Version,
}

impl Cli {
    /// Parses a command line. The first word is the name of the program.
    pub(crate) fn from_line(
        words: impl IntoIterator<Item = impl Into<OsString>>,
    ) -> Result<Self, clap::Error> {
        let words: Vec<OsString> = words.into_iter().map(Into::into).collect();
        let mut root =
            base::command_line::without_empty_variables(help::with_aliases(Self::command()));
        // A variable such as PHALANX_TOKEN counts as an argument, so clap would not show the help.
        if words.len() == 1 {
            root = root.mut_args(|option| option.env(None));
        }
        if help::is_requested(&words) {
            root = help::with_types(root, help::chosen_type(&words));
        }

        let arguments = help::with_overview(root, &words)
            .try_get_matches_from(&words)
            .map_err(|error| help::suggest(&help::with_aliases(Self::command()), &words, error))?;
        Ok(Self {
            is_wide: is_wide(&arguments),
            wait_text: wait_option(&arguments),
            ..Self::from_arg_matches(&arguments)?
        })
    }

    /// Runs the command.
    pub(crate) async fn run(mut self) -> Result<(), CommandError> {
        if self.global.output == Format::Csv && !self.command.has_csv() {
            let hint =
                "use `-o json`; only the tables of `gwctl usage` and `gwctl traffic` have CSV";
            return Err(CommandError::usage("this command can't print CSV").hint(hint));
        }
        if !self.is_wide {
            output::fit::use_terminal_width();
        }
        if let Some(text) = &self.wait_text {
            self.global.wait_for = Some(resolve_wait(&self.global, text).await?);
        }

        let mut result = Box::pin(self.command.run(&self.global)).await;

        // Commands report nodes by their ids, but users know them by their names.
        if let Err(error) = &mut result
            && !error.nodes.is_empty()
        {
            let names = self.global.client()?.node_names().await;
            error.text += &format!(" on node {}", names.list(&error.nodes));
        }
        result
    }
}

/// True for `-o wide`. It is an alias of `table`, so only the raw value shows it.
fn is_wide(arguments: &ArgMatches) -> bool {
    arguments
        .get_raw("output")
        .is_some_and(|mut formats| formats.any(|format| format == "wide"))
}

/// Returns the value of `--wait` of the innermost subcommand.
fn wait_option(arguments: &ArgMatches) -> Option<String> {
    match arguments.subcommand() {
        Some((_, inner)) => wait_option(inner),
        None => arguments.try_get_one::<String>("wait").ok()?.cloned(),
    }
}

/// Parses the value of `--wait`. For the name of a node, queries the cluster for its id.
async fn resolve_wait(global: &Global, text: &str) -> Result<WaitFor, CommandError> {
    if let Ok(wait) = text.parse::<WaitFor>() {
        return Ok(wait);
    }
    let names = global.client()?.node_names().await;
    Ok(WaitFor::Node(names.id(text)?))
}

impl Command {
    fn has_csv(&self) -> bool {
        match self {
            Command::Traffic(traffic) => traffic.has_csv(),
            Command::Usage(usage) => usage.has_csv(),
            _ => false,
        }
    }

    async fn run(self, global: &Global) -> Result<(), CommandError> {
        match self {
            Command::Route(command) => command.run(global).await,
            Command::TcpRoute(command) => command.run(global).await,
            Command::Upstream(command) => command.run(global).await,
            Command::Site(command) => command.run(global).await,
            Command::Registry(verb) => verb.run(global).await,
            Command::Consumer(command) => command.run(global).await,
            Command::Policy(verb) => verb.run(global).await,
            Command::Group(verb) => verb.run(global).await,
            Command::Requirement(verb) => verb.run(global).await,
            Command::Sink(verb) => verb.run(global).await,
            Command::FloatingIp(verb) => verb.run(global).await,
            Command::Key(command) => command.run(global).await,
            Command::Certificate(command) => command.run(global).await,
            Command::Secret(command) => command.run(global).await,
            Command::Revocation(command) => command.run(global).await,
            Command::Block(command) => Box::pin(command.run(global)).await,
            Command::Maintenance(command) => Box::pin(command.run(global)).await,
            Command::Issuer(command) => command.run(global).await,
            Command::Cache(command) => command.run(global).await,
            Command::Waf(command) => command.run(global).await,
            Command::Edit(command) => command.run(global).await,
            Command::Apply(command) => command.run(global).await,
            Command::Plan(command) => command.run(global).await,
            Command::Export(command) => command.run(global).await,
            Command::History(command) => command.run(global).await,
            Command::Diff(command) => command.run(global).await,
            Command::Revert(command) => command.revert(global).await,
            Command::Rollback(command) => command.run(global).await,
            Command::Confirm(command) => command.run(global).await,
            Command::Rollout(command) => command.run(global).await,
            Command::Audit(command) => command.run(global).await,
            Command::Doctor(command) => command.run(global).await,
            Command::Schema(command) => command.run(global).await,
            Command::RuleSet(command) => command.run(global).await,
            Command::AddressList(command) => command.run(global).await,
            Command::Import(command) => command.run(global),
            Command::Limits(limits) => limits.run(global).await,
            Command::Targets(targets) => targets.run(global).await,
            Command::Console(console) => console.run(global).await,
            Command::Top(top) => top.run(global).await,
            Command::Traffic(traffic) => traffic.run(global).await,
            Command::Tap(tap) => tap.run(global).await,
            Command::Request(request) => request.run(global).await,
            Command::Requests(requests) => requests.run(global).await,
            Command::Usage(usage) => usage.run(global).await,
            Command::Cluster(command) => command.run(global).await,
            Command::Team(verb) => verb.run(global).await,
            Command::Token(command) => command.run(global).await,
            Command::Sso(verb) => verb.run(global).await,
            Command::Login(command) => command.run(global).await,
            Command::Logout => login::log_out(global).await,
            Command::Context(command) => command.run(global),
            Command::Completions { shell } => output::write(&complete::script(shell)?),
            Command::Manual { folder } => {
                clap_mangen::generate_to(help::with_types(Cli::command(), None), &folder)
                    .map_err(|error| CommandError::usage(format!("{}: {error}", folder.display())))
            }
            Command::Version => output::write(concat!("gwctl ", env!("CARGO_PKG_VERSION"), "\n")),
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    /// Returns all commands with their subcommands.
    fn commands(command: &clap::Command) -> Vec<&clap::Command> {
        std::iter::once(command)
            .chain(command.get_subcommands().flat_map(commands))
            .collect()
    }

    /// Splits a command into words as a shell does, up to a comment or a file for the standard
    /// input.
    fn words(command: &str) -> Vec<&str> {
        let parts = command
            .split(['<', '#'])
            .next()
            .unwrap_or_default()
            .split('"')
            .enumerate();
        let words = parts.flat_map(|(at, part)| match at % 2 {
            0 => part.split_whitespace().collect(),
            _ => vec![part],
        });
        words.collect()
    }

    #[test]
    fn the_examples_in_help_texts_are_valid() {
        let root = Cli::command();
        let texts = commands(&root)
            .into_iter()
            .filter_map(clap::Command::get_before_help);
        let texts: Vec<String> = texts.map(ToString::to_string).collect();
        let examples: Vec<&str> = texts
            .iter()
            .flat_map(|text| text.lines().skip(1).take_while(|line| !line.is_empty()))
            .collect();
        assert!(examples.len() > 20, "{examples:?}");

        for example in examples {
            assert!(
                example.len() <= 100,
                "this example would be wrapped, and could not be copied: {example}"
            );
            // Other programs can be part of a pipe.
            let own: Vec<&str> = example
                .split('|')
                .filter(|part| part.trim().starts_with("gwctl "))
                .collect();
            assert!(!own.is_empty(), "{example}");
            for part in own {
                let parsed = Cli::try_parse_from(words(part));
                assert!(parsed.is_ok(), "{part}: {:?}", parsed.err());
            }
        }
    }

    #[test]
    fn help_texts_fit_into_100_columns() {
        let mut root = help::with_types(Cli::command(), None);
        root.build();
        for command in commands(&root) {
            let help = format!(
                "{}{}",
                command.clone().render_help(),
                command.clone().render_long_help()
            );
            let is_long = |line: &&str| line.chars().count() > 100 && !line.starts_with("Usage: ");
            assert_eq!(help.lines().find(is_long), None);
        }
    }

    #[test]
    fn help_texts_list_global_options_separately() {
        let mut root = Cli::command();
        root.build();
        let route = root
            .find_subcommand_mut("route")
            .unwrap()
            .find_subcommand_mut("set")
            .unwrap();
        let help = route.render_long_help().to_string();
        let (own, global) = help.split_once("Global options:").unwrap();
        assert!(
            own.starts_with("Examples:\n") && own.contains("--host "),
            "{help}"
        );
        assert!(
            !own.contains("--timeout ") && global.contains("--timeout "),
            "{help}"
        );
    }

    #[test]
    fn wide_is_a_table_that_is_not_fitted() {
        for (line, is_wide) in [
            ("gwctl route list -o wide", true),
            ("gwctl -o wide top", true),
            ("gwctl top", false),
        ] {
            let cli = Cli::from_line(line.split(' ')).unwrap();
            assert_eq!(
                (cli.global.output, cli.is_wide),
                (output::Format::Table, is_wide),
                "{line}"
            );
        }
    }

    #[test]
    fn commands_parse() {
        for line in [
            "route add orders --host api.example --path /orders --to http://10.0.1.11:8080 --to \
             http://10.0.1.12:8080",
            "route explain GET https://api.example/x -H a:b -H c:d",
            "route try POST https://api.example/x -H a:b -d {} --response a.json --response \
             user=b.json --write -f -",
            "route set a --canary b",
            "route set a --respond 404:no",
            "doctor --accept orders",
            "upstream delete a --if-match 3",
            "policy add auth --type api-key --set header=\"x-key\"",
            "key create --consumer acme --ttl 30d",
            "key import - --consumer acme",
            "key delete --consumer acme",
            "key issue --consumer acme",
            "key revoke k1",
            "token revoke t1",
            "cluster token issue",
            "certificate add shop --chain shop.pem --key shop.key --default --wait all",
            "certificate expiry",
            "tcp-route add db --listener postgres --to 10.0.1.11:5432 --set idle_timeout=2h",
            "tcp-route explain db.example --listener proxy-tls",
            "apply -f - --prune --dry-run --wait all",
            "plan -f - --prune --keep consumers,tcp-routes --keep groups --team pay",
            "cache purge --tag a --tag b --url https://api.example/x --soft --wait all",
            "route set a --guard off --detach",
            "route delete a --guard off",
            "upstream edit a --guard 5m --one-node-first --detach",
            "edit route a --confirm-within 5m",
            "revert --one-node-first 42 --guard 5m",
            "cache explain https://api.example/x",
            "cluster join 10.0.0.1:7081 --token gwj1.a.b.c.d",
            "cluster join 10.0.0.1:7081 --token-file -",
            "route list --token-file /run/secrets/gwctl",
            "cluster token create --ttl 1h --uses 2",
            "context use demo",
            "context add",
            "context add prod --address 10.0.0.1:9000,10.0.0.2:9000 --ca ca.pem --token-file -",
            "cluster ca",
            "limits --limit 5 --policy per-client",
            "targets --upstream orders",
            "upstream drain orders 10.0.1.11:8080 --timeout 5m -m deploy",
            "upstream undrain orders 10.0.1.11:8080",
            "upstream register jobs 10.0.5.7:8080 --ttl 30s",
            "upstream deregister jobs 10.0.5.7:8080 --timeout 5m",
            "usage --policy monthly -o json",
            "schema config",
            "waf explain 9c1e04b7d25fa630-18",
            "waf tune --policy shield",
            "schema set shop -f openapi.yaml --wait all",
            "rule-set set crs -f rules -f more.conf",
            "rule-set delete crs",
            "rule-set get crs --to rules",
            "schema set shop -f openapi.yaml --guard 5m",
            "site set shop dist --fallback= --keep 0s --dry-run",
            "import kong kong.yml --audience shop --credentials keys.sh --whole-segments",
            "import openapi - --upstream orders -o json",
            "-o json cluster status --context x",
        ] {
            let words = std::iter::once("gwctl").chain(line.split(' '));
            assert!(Cli::try_parse_from(words).is_ok(), "{line}");
        }
        for line in [
            "",
            "route",
            "route add",
            "route set a --path /a --exact /b",
            "key create",
            "cluster join",
            "cluster join a:1",
            "cache purge --soft",
            "apply -f - --keep consumers",
            "apply -f - --prune --keep keys",
        ] {
            let words =
                std::iter::once("gwctl").chain(line.split(' ').filter(|word| !word.is_empty()));
            assert!(Cli::try_parse_from(words).is_err(), "{line}");
        }
    }
}
