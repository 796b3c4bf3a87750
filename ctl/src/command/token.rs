//! `gwctl token`: manages tokens for the admin API.

use base::clock::Timestamp;
use clap::{Subcommand, ValueEnum};
use model::{
    Name,
    api::{
        AdminTokenRequest, CreateAdminToken, DeleteAdminToken, ListAdminTokens, NewAdminToken,
        TokenInfo,
    },
    cluster::Role,
};
use serde::Serialize;

use crate::{
    client::{
        self,
        context::{Context, line},
        members,
    },
    command::{cluster::status, object::parse_name},
    failure::Failure,
    global::Global,
    output::{
        self,
        table::{Columns, optional},
    },
    text::sanitize,
};

/// The role of a token.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum RoleName {
    /// Only register and deregister the targets of `--upstream`.
    Registrar,
    /// Read the config, statistics and the audit log, without credentials.
    Viewer,
    /// Also change the configuration.
    Operator,
    /// Also change the cluster and its tokens, and take backups.
    Admin,
}

/// A new token, with an encoded context for setting up gwctl on another machine.
#[derive(Debug, Serialize)]
struct TokenWithContext {
    id: String,
    token: String,
    /// The line for `gwctl context add`.
    context: String,
}

fn text(made: &TokenWithContext, addresses: &[String]) -> String {
    let mut text = format!(
        "id:    {}\ntoken: {}\nThe token is only shown once. To use it with gwctl on another \
         machine, run there:\n\n\
         echo {} | gwctl context add\n",
        sanitize(&made.id),
        sanitize(&made.token),
        sanitize(&made.context),
    );
    let is_local = |address: &String| {
        client::host(address).is_some_and(|host| {
            host == "localhost"
                || host
                    .parse::<std::net::IpAddr>()
                    .is_ok_and(|ip| ip.is_loopback())
        })
    };
    if addresses.iter().all(is_local) {
        text.push_str(&format!(
            "\nThis works only on this machine: the nodes serve the admin API at {}. To change \
             that, start them with --admin ADDRESS:9000.\n",
            sanitize(&addresses.join(", "))
        ));
    }
    text
}

/// Commands for admin tokens.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Create a token, which is shown only once.
    #[command(visible_alias = "issue")]
    Create {
        /// Role of the token.
        #[arg(long, value_enum)]
        role: RoleName,
        /// For the role registrar: the upstream whose targets the token may register.
        #[arg(long, value_name = "NAME")]
        upstream: Option<Name>,
        /// Name of the owner, for the audit log.
        #[arg(long)]
        label: String,
        /// How long the token is valid, such as `30d`. By default, it never expires.
        #[arg(long, value_name = "DURATION")]
        ttl: Option<String>,
    },
    /// List tokens, without their secrets.
    List,
    /// Delete a token.
    #[command(visible_alias = "revoke")]
    Delete {
        /// Id of the token, as shown by `list`.
        id: String,
    },
}

impl Command {
    /// Runs the command.
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let client = global.client()?;
        match self {
            Self::Create {
                role,
                upstream,
                label,
                ttl,
            } => {
                let role = match role {
                    RoleName::Registrar => Role::Registrar,
                    RoleName::Viewer => Role::Viewer,
                    RoleName::Operator => Role::Operator,
                    RoleName::Admin => Role::Admin,
                };

                // Fetch this before the token is created: if a later request failed, the new token
                // could not be shown.
                let status = status::fetch(&client).await?;
                let addresses = client.addresses.updated(&client.addresses.order(), &status);
                let ca = members::ca(&client).await?;
                let request = AdminTokenRequest {
                    role,
                    upstream,
                    label,
                    ttl,
                };
                let NewAdminToken { id, token } =
                    client.call_with(&CreateAdminToken {}, &request).await?;
                let line = line::encode(&Context {
                    addresses: addresses.clone(),
                    token: token.clone(),
                    ca,
                })?;
                let made = TokenWithContext {
                    id,
                    token,
                    context: line,
                };
                output::print(global.output, &made, |made| text(made, &addresses))
            }
            Self::List => {
                let tokens = client.call(&ListAdminTokens {}).await?;
                output::print(global.output, &tokens, |tokens| format_table(&tokens.items))
            }
            Self::Delete { id } => {
                client
                    .call(&DeleteAdminToken {
                        id: parse_name(&id)?.to_string(),
                    })
                    .await?;
                output::write(&format!("The admin token {id} was deleted.\n"))
            }
        }
    }
}

/// Formats the tokens as a table.
pub(crate) fn format_table(tokens: &[TokenInfo]) -> String {
    Columns::new(tokens)
        .column("ID", |token| &token.id)
        .column("ROLE", |token| optional(format_role(token)))
        .column("LABEL", |token| &token.label)
        .column("USES LEFT", |token| optional(token.uses_left))
        .column("EXPIRES", |token| {
            optional(token.expires_at_ms.map(format_expiry))
        })
        .text()
}

/// Formats the role, for example `viewer` or `registrar (jobs)`.
fn format_role(token: &TokenInfo) -> Option<String> {
    let upstream = token
        .upstream
        .as_ref()
        .map(|name| format!(" ({name})"))
        .unwrap_or_default();
    Some(format!("{:?}", token.role?).to_lowercase() + &upstream)
}

/// Formats the time until `at_ms` (milliseconds since the Unix epoch), for example `in 5m`.
pub(crate) fn format_expiry(at_ms: u64) -> String {
    let left_ms = at_ms.saturating_sub(Timestamp::now().as_millis());
    match left_ms.div_ceil(1_000) {
        0 => "expired".into(),
        left_s => format!("in {}", format_span(left_s)),
    }
}

/// Formats a duration in seconds in its largest sensible unit, for example `5m`.
pub(crate) fn format_span(seconds: u64) -> String {
    match seconds {
        0..=119 => format!("{seconds}s"),
        120..=7199 => format!("{}m", seconds / 60),
        7200..=172_799 => format!("{}h", seconds / 3600),
        _ => format!("{}d", seconds / 86_400),
    }
}
