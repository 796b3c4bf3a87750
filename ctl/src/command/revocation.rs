//! `gwctl revocation`: refuses tokens before they expire.

use clap::{Args, Subcommand};
use model::{
    Kind,
    api::{Object, RevocationRequest, RevokeTokens},
    revocation::{NEVER_S, RevokedTokens},
};

use crate::{
    client::Call,
    command::{
        object::{delete, list},
        write::WriteOptions,
    },
    error::{CommandError, check_lagging},
    global::Global,
    output::{self, table::Table, time::format_date},
};

/// Commands for revocations.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Refuse tokens that were issued until now. Tokens of later logins are accepted.
    #[command(before_help = "\
Examples:
  gwctl revocation add --issuer https://idp.corp/realms/shop --subject 7f9c2a --wait all
  gwctl revocation add --issuer https://idp.corp/realms/shop --all")]
    Add {
        /// Issuer of the tokens (`iss`), or the name of a policy that has this issuer.
        #[arg(long, value_name = "URL")]
        issuer: String,
        #[command(flatten)]
        tokens: Tokens,
        /// Time until the revocation expires, such as `12h`. By default, it never expires.
        #[arg(long, value_name = "DURATION")]
        ttl: Option<String>,
        #[command(flatten)]
        write_options: WriteOptions,
    },
    /// List all revocations.
    List,
    /// Accept the tokens again.
    Delete {
        /// Id of the revocation.
        id: String,
        #[command(flatten)]
        write_options: WriteOptions,
    },
}

/// The tokens to refuse.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub(crate) struct Tokens {
    /// Refuse the tokens of this person or machine (`sub`).
    #[arg(long, value_name = "ID")]
    subject: Option<String>,
    /// Refuse the tokens of this session (`sid`).
    #[arg(long, value_name = "ID")]
    session: Option<String>,
    /// Refuse the tokens that this client obtained (`client_id` or `azp`).
    #[arg(long, value_name = "ID")]
    client: Option<String>,
    /// Refuse the token with this id (`jti`, or `uti` of Entra).
    #[arg(long, value_name = "ID")]
    token_id: Option<String>,
    /// Refuse all tokens of the issuer.
    #[arg(long)]
    all: bool,
}

impl From<Tokens> for RevokedTokens {
    fn from(tokens: Tokens) -> Self {
        if let Some(subject) = tokens.subject {
            Self::Subject(subject)
        } else if let Some(session) = tokens.session {
            Self::Session(session)
        } else if let Some(client) = tokens.client {
            Self::Client(client)
        } else if let Some(id) = tokens.token_id {
            Self::Token(id)
        } else {
            Self::All
        }
    }
}

impl Command {
    /// Runs the command.
    pub(crate) async fn run(self, global: &Global) -> Result<(), CommandError> {
        let client = global.client()?;
        match self {
            Self::Add {
                issuer,
                tokens,
                ttl,
                write_options,
            } => {
                let request = RevocationRequest {
                    issuer,
                    tokens: tokens.into(),
                    ttl,
                };
                let call = Call::new(
                    &RevokeTokens {},
                    &request,
                    &write_options.parameters(global),
                );
                let created = client.send(call).await?;
                output::print(global.output, &created, |created| {
                    format!("id: {}\n", created.id)
                })?;
                check_lagging(&created.lagging)
            }
            Self::List => {
                let items = list(&client, Kind::Revocation).await?;
                output::print_list(global.output, &items, table)
            }
            Self::Delete { id, write_options } => {
                delete(global, &client, Kind::Revocation, &id, &write_options).await
            }
        }
    }
}

/// Formats the revocations as a table.
fn table(items: &[Object]) -> String {
    let mut table = Table::new(&["ID", "ISSUER", "TOKENS", "ISSUED BEFORE", "EXPIRES"]);
    for item in items {
        // `tokens` is a map with one claim, or a string if all tokens are revoked.
        let claims = item.spec["tokens"].as_object();
        let tokens = match claims.and_then(|claims| claims.iter().next()) {
            Some((claim, value)) => format!("{claim} {}", value.as_str().unwrap_or_default()),
            None => "all".to_owned(),
        };
        let date = |field: &str| match item.spec[field].as_u64() {
            Some(NEVER_S) => "never".to_owned(),
            time_s => time_s.map(format_date).unwrap_or_default(),
        };
        let issuer = item.spec["issuer"].as_str().unwrap_or_default().to_owned();
        table.row([
            item.name.to_string(),
            issuer,
            tokens,
            date("issued_before_s"),
            date("ends_at_s"),
        ]);
    }
    table.text()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revocations_are_listed_with_their_claims() {
        let item = |tokens: &str| -> Object {
            let spec = format!(
                r#"{{"issuer":"https://a","tokens":{tokens},"issued_before_s":951782400,"ends_at_s":951868800}}"#
            );
            let object = format!(
                r#"{{"kind":"revocation","name":"v1","created":1,"changed":1,"spec":{spec}}}"#
            );
            serde_json::from_str(&object).unwrap()
        };
        let mut permanent = item(r#"{"subject":"7f"}"#);
        permanent.spec["ends_at_s"] = NEVER_S.into();
        let text = table(&[permanent, item(r#""all""#)]);
        assert!(text.lines().nth(1).unwrap().ends_with("never"), "{text}");
        let cells: Vec<Vec<&str>> = text
            .lines()
            .map(|line| line.split("  ").collect())
            .collect();
        assert!(
            cells[1].iter().any(|cell| cell.trim() == "subject 7f"),
            "{text}"
        );
        assert!(text.lines().nth(2).unwrap().contains("all"), "{text}");
        assert!(
            text.lines().nth(2).unwrap().ends_with("2000-03-01"),
            "{text}"
        );
    }
}
