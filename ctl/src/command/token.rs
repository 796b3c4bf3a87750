//! `gwctl token`: manages tokens for the admin API.

use clap::{Subcommand, ValueEnum};
use model::{
    Name,
    api::{AdminTokenRequest, CreateAdminToken, DeleteAdminToken, ListAdminTokens, NewAdminToken},
    cluster::Role,
};
use serde::Serialize;

use crate::{
    client::{
        self,
        context::{Context, line},
        members,
    },
    command::cluster::status,
    error::CommandError,
    global::Global,
    input::parse_name,
    output,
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

impl From<RoleName> for Role {
    fn from(name: RoleName) -> Self {
        match name {
            RoleName::Registrar => Self::Registrar,
            RoleName::Viewer => Self::Viewer,
            RoleName::Operator => Self::Operator,
            RoleName::Admin => Self::Admin,
        }
    }
}

/// A new token, with an encoded context for setting up gwctl on another machine.
#[derive(Debug, Serialize)]
struct TokenWithContext {
    id: String,
    token: String,
    /// The line for `gwctl context add`.
    context: String,
}

fn format_new_token(created: &TokenWithContext, addresses: &[String]) -> String {
    let mut text = format!(
        "id:    {}\ntoken: {}\nThe token is only shown once. To use it with gwctl on another \
         machine, run there:\n\n\
         echo {} | gwctl context add\n",
        sanitize(&created.id),
        sanitize(&created.token),
        sanitize(&created.context),
    );
    if addresses.iter().all(|address| client::is_loopback(address)) {
        text.push_str(&format!(
            "\nThis works only on this machine: the nodes serve the admin API at {}. To change \
             that, restart them with --admin ADDRESS:9000. Then update your context, and create a \
             new token:\n\n\
             gwctl cluster status --address ADDRESS:9000\n",
            sanitize(&addresses.join(", "))
        ));
    }
    text
}

/// Commands for admin tokens.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Create a token, which is shown only once. With --team, it is limited to that team.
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
    pub(crate) async fn run(self, global: &Global) -> Result<(), CommandError> {
        match self {
            Self::Create {
                role,
                upstream,
                label,
                ttl,
            } => {
                let request = AdminTokenRequest {
                    role: role.into(),
                    upstream,
                    team: global.team.clone(),
                    label,
                    ttl,
                };
                create(global, &request).await
            }
            Self::List => {
                let tokens = global.client()?.call(&ListAdminTokens {}).await?;
                output::print(global.output, &tokens, |tokens| {
                    output::tokens::format_table(&tokens.items)
                })
            }
            Self::Delete { id } => {
                let delete = DeleteAdminToken {
                    id: parse_name(&id)?.to_string(),
                };
                global.client()?.call(&delete).await?;
                output::write(&format!("The admin token {id} was deleted.\n"))
            }
        }
    }
}

async fn create(global: &Global, request: &AdminTokenRequest) -> Result<(), CommandError> {
    // `--team` names the team of the new token, and not of the caller.
    let client = global.client_without_team()?;

    // Fetch the addresses and the CA first. The token is shown only once, so nothing may fail
    // between its creation and its output.
    let status = status::fetch(&client).await?;
    let addresses = client.addresses.updated(&client.addresses.order(), &status);
    let ca = members::fetch_ca(&client).await?;

    let NewAdminToken { id, token } = client.call_with(&CreateAdminToken {}, request).await?;
    let context = line::encode(&Context {
        addresses: addresses.clone(),
        token: token.clone(),
        ca,
        socket: None,
    })?;
    let created = TokenWithContext { id, token, context };
    output::print(global.output, &created, |created| {
        format_new_token(created, &addresses)
    })
}
