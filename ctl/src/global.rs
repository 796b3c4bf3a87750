//! The global options, and the client that they select.
//!
//! `--socket` refuses `--token`, `--token-file` and `--ca`. A context with a socket refuses the CA
//! of another cluster in `--ca` or `PHALANX_CA`, with exit code 4.

use std::{
    io::{self, IsTerminal},
    path::PathBuf,
    sync::{Once, OnceLock},
    time::Duration,
};

use base::{contexts::LocalSocket, secret::Form};
use clap::Args;
use model::{Name, api::WaitFor};

use crate::{
    client::{
        Client,
        context::{self, Context, Contexts},
        local, members,
    },
    error::CommandError,
    input::{clean_secret, pem::read_cluster_ca, secret},
    output::{self, Format},
};

/// Options that all commands have.
#[derive(Debug, Args)]
#[command(next_help_heading = "Global options")]
pub(crate) struct Global {
    /// Use this context instead of the current one.
    #[arg(long, global = true, value_name = "NAME")]
    pub(crate) context: Option<String>,
    /// Admin address to use instead of the context's. Separate several with commas: they are tried
    /// in turn.
    #[arg(
        long,
        global = true,
        env = "PHALANX_ADDRESS",
        value_delimiter = ',',
        value_name = "HOST:PORT"
    )]
    address: Vec<String>,
    /// Admin token to use instead of the context's. Other users can see it in the process list:
    /// prefer --token-file.
    #[arg(long, global = true, env = "PHALANX_TOKEN", hide_env_values = true)]
    token: Option<String>,
    /// File with the admin token, or `-` for a line of standard input.
    #[arg(long, global = true, value_name = "FILE|-")]
    token_file: Option<String>,
    /// CA certificate of the cluster (a file, or PEM text) to use instead of the context's.
    #[arg(long, global = true, env = "PHALANX_CA", hide_env_values = true)]
    ca: Option<String>,
    /// Use the local socket of a node on this machine, which takes no token or CA.
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) socket: Option<PathBuf>,
    /// Act as this team: see and change only its objects. For `token create` and `login`, the team
    /// of the new token.
    #[arg(long, global = true, value_name = "NAME")]
    pub(crate) team: Option<Name>,
    /// Output format. Tables fit the terminal; `wide` shows them whole.
    #[arg(short, long, global = true, value_enum, default_value_t)]
    pub(crate) output: Format,
    /// How long gwctl waits for a node's response. Transfers and work on large changes don't count.
    #[arg(
        long,
        global = true,
        default_value = "30s",
        value_name = "DURATION",
        value_parser = parse_timeout
    )]
    pub(crate) timeout: Duration,
    /// The option `--wait` of the command, with the id instead of the name of a node.
    #[arg(skip)]
    pub(crate) wait_for: Option<WaitFor>,
    /// The content of `token_file`. Standard input has it only once, but each client needs it.
    #[arg(skip)]
    cached_token: OnceLock<String>,
}

/// Parses a timeout, which must be longer than zero.
fn parse_timeout(text: &str) -> Result<Duration, String> {
    match model::duration::parse(text).map_err(|error| error.to_string())? {
        Duration::ZERO => Err("the time limit must be longer than 0 s, for example 30s".to_owned()),
        duration => Ok(duration),
    }
}

/// True if there is a value, and it differs from this environment variable.
fn is_from_option(value: Option<&str>, variable: &str) -> bool {
    value.is_some() && value != std::env::var(variable).ok().as_deref()
}

impl Global {
    /// Returns a client for the node or cluster that the options, environment variables and context
    /// select. If they select none, it uses the node on this machine.
    pub(crate) fn client(&self) -> Result<Client, CommandError> {
        let may_ask = self.output == Format::Table && io::stdin().is_terminal();
        let client = self.client_without_team()?.with_team(self.team.clone());
        Ok(client.with_questions(may_ask))
    }

    /// Like [`Global::client`], but ignores `--team`.
    pub(crate) fn client_without_team(&self) -> Result<Client, CommandError> {
        if let Some(socket) = &self.socket {
            return self.socket_client(socket.clone().into());
        }
        if !self.selects_a_cluster()
            && let Some(socket) = local::socket()
        {
            return Ok(Client::socket(socket, self.timeout));
        }

        let context = self.effective_context()?;
        let needs_network = !context.token.is_empty() || !self.address.is_empty();
        match context.socket {
            Some(socket) if !needs_network => {
                self.check_socket_ca(&context.ca)?;
                Ok(Client::socket(socket, self.timeout))
            }
            _ => Client::network(&context, self.timeout),
        }
    }

    /// Returns a client for a socket that the command line selects. A socket gives the role admin
    /// and checks no CA, so this fails for options with credentials. Variables are often set for
    /// other commands, and only cause a warning.
    pub(crate) fn socket_client(&self, socket: LocalSocket) -> Result<Client, CommandError> {
        static WARNING: Once = Once::new();

        let has_option = self.token_file.is_some()
            || is_from_option(self.token.as_deref(), "PHALANX_TOKEN")
            || is_from_option(self.ca.as_deref(), "PHALANX_CA");
        if has_option {
            let text = "the local socket always gives the role admin, and checks no token or CA";
            let hint = "leave out --token, --token-file and --ca, or use them with --address";
            return Err(CommandError::usage(text).hint(hint));
        }
        if self.has_credentials() {
            let text = "warning: the local socket ignores PHALANX_TOKEN and PHALANX_CA, and gives \
                        the role admin";
            WARNING.call_once(|| output::note(text));
        }
        Ok(Client::socket(socket, self.timeout))
    }

    /// Fails if a given CA belongs to another cluster than the socket of the selected context.
    fn check_socket_ca(&self, ca: &str) -> Result<(), CommandError> {
        if self.ca.is_none() || members::is_same_ca(ca, &self.stored_context()?.ca) {
            return Ok(());
        }
        let text = "--ca or PHALANX_CA is not the CA of the local node that the context uses";
        let hint = "for another cluster, also give its address and a token. If the CA was \
                    replaced: gwctl context trust FILE";
        Err(CommandError::conflict(text).hint(hint))
    }

    /// The name of the context that [`Global::client`] uses. `None` if other options select the
    /// cluster.
    pub(crate) fn context_name(&self) -> Option<String> {
        if self.socket.is_some() || !self.address.is_empty() {
            return None;
        }
        let contexts = Contexts::load(&context::path().ok()?).ok()?;
        let (name, _) = context::select(&contexts, self.context.as_deref()).ok()?;
        Some(name.to_owned())
    }

    fn selects_a_cluster(&self) -> bool {
        let names_a_cluster = self.context.is_some() || !self.address.is_empty();
        names_a_cluster || self.has_credentials() || context::has_stored_contexts()
    }

    fn has_token(&self) -> bool {
        self.token.is_some() || self.token_file.is_some()
    }

    fn has_credentials(&self) -> bool {
        self.has_token() || self.ca.is_some()
    }

    /// Returns the options that are missing for a complete context.
    fn missing_options(&self) -> Vec<&'static str> {
        let mut missing = Vec::new();
        if self.address.is_empty() {
            missing.push("--address HOST:PORT");
        }
        if !self.has_token() {
            missing.push("--token-file FILE");
        }
        if self.ca.is_none() {
            missing.push("--ca FILE");
        }
        missing
    }

    /// Builds a context from the options and environment variables. An address, a token and a CA
    /// together form a complete context. Without a token and a CA, the options override the context
    /// that `fallback` returns.
    pub(crate) fn build_context(
        &self,
        fallback: impl FnOnce() -> Result<Context, CommandError>,
    ) -> Result<Context, CommandError> {
        if !self.has_credentials() {
            return self.override_context(fallback()?);
        }

        let missing = self.missing_options().join(", ");
        if !missing.is_empty() {
            return Err(CommandError::usage(format!("missing: {missing}")).hint(
                "PHALANX_TOKEN and PHALANX_CA are used if they are set: unset them to paste a \
                 line instead",
            ));
        }
        self.override_context(Context::default())
    }

    /// Returns only the parts of a context that the options and environment variables set, for
    /// `login` and `logout`. Fails for `--socket`.
    pub(crate) fn given_context(&self) -> Result<Context, CommandError> {
        match self.socket {
            Some(_) => {
                Err(CommandError::usage("the local socket needs no login")
                    .hint("leave out --socket"))
            }
            None => self.override_context(Context::default()),
        }
    }

    /// Returns the selected context with all overrides. Complete options need no stored context.
    pub(crate) fn effective_context(&self) -> Result<Context, CommandError> {
        if self.context.is_none() && self.missing_options().is_empty() {
            return self.override_context(Context::default());
        }
        self.override_context(self.stored_context()?)
    }

    /// Returns the selected context without overrides.
    fn stored_context(&self) -> Result<Context, CommandError> {
        let contexts = Contexts::load(&context::path()?)?;
        let (_, selected) = context::select(&contexts, self.context.as_deref())?;
        Ok(selected.clone())
    }

    /// Overrides parts of the context with the options and environment variables.
    fn override_context(&self, mut context: Context) -> Result<Context, CommandError> {
        if !self.address.is_empty() {
            context.addresses = self
                .address
                .iter()
                .map(|address| address.trim().to_owned())
                .filter(|address| !address.is_empty())
                .collect();
        }

        // The token file can only be given on the command line, so it has priority over an
        // environment variable.
        if let Some(file) = &self.token_file {
            context.token = self.read_token_once(file)?;
        } else if let Some(token) = &self.token {
            context.token = clean_secret("--token or PHALANX_TOKEN", token, Form::Token)?;
        }

        if let Some(ca) = &self.ca {
            context.ca = read_cluster_ca(ca)?;
        }
        Ok(context)
    }

    fn read_token_once(&self, file: &str) -> Result<String, CommandError> {
        if let Some(token) = self.cached_token.get() {
            return Ok(token.clone());
        }
        let token = secret(file, Form::Token)?;
        Ok(self.cached_token.get_or_init(|| token).clone())
    }
}
