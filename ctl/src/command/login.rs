//! `gwctl login` and `logout`: get an admin token through single sign-on, and delete it.
//!
//! If `--ca` names another CA than the context of `--context` has, the exit code is 4.

mod code;

use base::secret::Form;
use clap::Args;
use model::api::{GetSession, ListLoginProviders, LogIn, LogOut, LoginProvider, LoginRequest};
use serde_json::json;

use crate::{
    client::{
        Client,
        context::{self, Context, Contexts, line},
        members::{self, is_same_ca},
    },
    command::cluster::status,
    error::CommandError,
    global::Global,
    input::{parse_name, secret},
    output::{self, time::format_expiry},
    text::sanitize,
};

/// The options of `gwctl login`.
#[derive(Debug, Args)]
#[command(before_help = "\
Examples:
  gwctl login --address gw1.corp:9000 --ca ca.pem
  gwctl login --sso corp --no-browser
  gwctl login --team pay
  echo \"$ID_TOKEN\" | gwctl login --jwt-file -

The new token replaces the token in the context of the cluster. To keep that token, name a new
context with --context.")]
pub(crate) struct Login {
    /// Name of the identity provider, if the cluster has several.
    #[arg(long, value_name = "NAME")]
    sso: Option<String>,
    /// Only print the URL of the login page, and open no browser.
    #[arg(long, conflicts_with = "jwt_file")]
    no_browser: bool,
    /// For pipelines: log in with the JWT in this file, or in standard input for `-`.
    #[arg(long, value_name = "FILE|-")]
    jwt_file: Option<String>,
}

impl Login {
    /// Logs in, and stores the token in the context of the cluster.
    pub(crate) async fn run(self, global: &Global) -> Result<(), CommandError> {
        let path = context::path()?;
        let options = global.given_context()?;
        let mut contexts = Contexts::load(&path)?;
        let name = context_name(&contexts, global.context.as_deref(), &options)?;
        let mut context = merge(contexts.contexts.get(&name), &options)?;

        let client = Client::anonymous(&context, global.timeout)?;
        let mut request = self.authenticate(&client).await?;
        request.team.clone_from(&global.team);
        let login = client.call_with(&LogIn {}, &request).await?;

        context.token = login.token;
        // Otherwise the context would have the role admin again after a logout.
        context.socket = None;
        contexts.contexts.insert(name.clone(), context.clone());
        // Later commands with the same options must use this token, and not another cluster's.
        if global.context.is_none() || contexts.current.is_none() {
            contexts.current = Some(name.clone());
        }
        contexts.save(&path)?;

        // Store the addresses of the other nodes too. The login has succeeded even if this fails.
        if let Ok(client) = Client::network(&context, global.timeout)
            && let Ok(status) = status::fetch(&client).await
        {
            members::update_contexts(&client, &status).await;
        }
        if !options.token.is_empty() {
            output::note(
                "warning: unset PHALANX_TOKEN, or other commands use it instead of the new token",
            );
        }

        let label = login.label;
        let role = format!("{:?}", login.role).to_lowercase();
        let mut summary = json!({
            "context": name,
            "label": label,
            "role": role,
            "expires_at_ms": login.expires_at_ms,
        });
        let mut in_team = String::new();
        if let Some(team) = &global.team {
            summary["team"] = json!(team);
            in_team = format!(" in team {team}");
        }
        output::print(global.output, &summary, |_| {
            format!(
                "Logged in as {} with the role {role}{in_team}.\nContext: {}\nExpires: {}\n",
                sanitize(&label),
                sanitize(&name),
                format_expiry(login.expires_at_ms),
            )
        })
    }

    /// Gets the proof of identity: a JWT from a file, or a code from a login in the browser.
    async fn authenticate(&self, client: &Client) -> Result<LoginRequest, CommandError> {
        if let Some(file) = &self.jwt_file {
            return Ok(LoginRequest {
                sso: self.sso.as_deref().map(parse_name).transpose()?,
                jwt: Some(secret(file, Form::Token)?),
                ..LoginRequest::default()
            });
        }

        let providers = client.call(&ListLoginProviders {}).await?.providers;
        let provider = choose_provider(&providers, self.sso.as_deref())?;
        code::authorize(provider, !self.no_browser).await
    }
}

/// Deletes the token of a login, in the cluster and in the context.
pub(crate) async fn log_out(global: &Global) -> Result<(), CommandError> {
    let path = context::path()?;
    let options = global.given_context()?;
    let mut contexts = Contexts::load(&path)?;
    let name = context_name(&contexts, global.context.as_deref(), &options)?;
    let (_, stored) = context::select(&contexts, Some(&name))?;
    let context = merge(Some(stored), &options)?;
    if context.token.is_empty() {
        return output::write(&format!("Context {} is not logged in.\n", sanitize(&name)));
    }

    // If the token has expired or was deleted, the cluster refuses it. Still clear the context.
    let client = Client::network(&context, global.timeout)?;
    if let Err(error) = delete_token(&client).await
        && error.code != "unauthenticated"
    {
        return Err(error);
    }

    if let Some(stored) = contexts.contexts.get_mut(&name) {
        stored.token.clear();
    }
    contexts.save(&path)?;
    output::write(&format!("Context {} was logged out.\n", sanitize(&name)))
}

/// Deletes the token of the client in the cluster. Fails if an admin has created the token: it
/// would stay valid, and the context may have its only copy.
async fn delete_token(client: &Client) -> Result<(), CommandError> {
    // The label of a login is `NAME:EMAIL` or `NAME:SUB`.
    let session = client.call(&GetSession {}).await?;
    let is_from_login = session.name.contains(':');
    if !is_from_login {
        return Err(CommandError::refused("the token of this context is not from a login").hint(
            "`gwctl token delete ID` deletes it in the cluster, and `gwctl context delete NAME` \
             here",
        ));
    }
    client.call(&LogOut {}).await
}

/// Returns the name of the context for the cluster that the options describe. The context may not
/// exist yet. The CA identifies a cluster, so a context with another CA is never returned.
fn context_name(
    contexts: &Contexts,
    explicit_name: Option<&str>,
    options: &Context,
) -> Result<String, CommandError> {
    let stored = &contexts.contexts;
    let has_matching_ca =
        |context: &Context| options.ca.is_empty() || is_same_ca(&context.ca, &options.ca);
    if let Some(name) = explicit_name {
        return match stored.get(name) {
            Some(context) if !has_matching_ca(context) => Err(ca_conflict(name)),
            _ => Ok(name.to_owned()),
        };
    }

    // Prefer the current context, and then any context with this CA.
    if let Some(current) = &contexts.current
        && stored.get(current).is_some_and(has_matching_ca)
    {
        return Ok(current.clone());
    }
    if !options.ca.is_empty()
        && let Some((name, _)) = stored.iter().find(|(_, context)| has_matching_ca(context))
    {
        return Ok(name.clone());
    }

    // A new context gets the first free name.
    std::iter::once("default")
        .chain(options.addresses.iter().map(String::as_str))
        .find(|name| !stored.contains_key(*name))
        .map(str::to_owned)
        .ok_or_else(|| ca_conflict("default"))
}

fn ca_conflict(name: &str) -> CommandError {
    let text = format!("the context {name:?} belongs to a cluster with another CA");
    CommandError::conflict(text).hint(
        "name a new context with --context NAME. If the CA was replaced: gwctl context trust FILE",
    )
}

/// Adds the addresses and the CA of the options to a stored context, or to a new one.
fn merge(stored: Option<&Context>, options: &Context) -> Result<Context, CommandError> {
    let mut context = stored.cloned().unwrap_or_else(|| Context {
        ca: options.ca.clone(),
        ..Context::default()
    });
    // The addresses from the options move to the front, so that they are tried first.
    context
        .addresses
        .retain(|address| !options.addresses.contains(address));
    context.addresses = [options.addresses.clone(), context.addresses].concat();

    if context.addresses.is_empty() || context.ca.is_empty() {
        return Err(CommandError::usage(
            "the first login needs the address and the CA certificate of the cluster",
        )
        .hint(
            "gwctl login --address HOST:PORT --ca FILE; an admin gets FILE with `gwctl cluster ca`",
        ));
    }
    line::check(context)
}

/// Returns the provider with this name, or the only one.
fn choose_provider<'p>(
    providers: &'p [LoginProvider],
    name: Option<&str>,
) -> Result<&'p LoginProvider, CommandError> {
    let names = providers
        .iter()
        .map(|provider| provider.name.as_str())
        .collect::<Vec<_>>()
        .join(", ");
    match (providers, name) {
        ([], _) => Err(
            CommandError::not_found("this cluster has no single sign-on for people")
                .hint("an admin adds it with `gwctl sso set`. Pipelines log in with --jwt-file"),
        ),
        ([only], None) => Ok(only),
        (_, None) => Err(
            CommandError::usage("this cluster has several identity providers")
                .hint(format!("choose one with --sso: {names}")),
        ),
        (_, Some(name)) => providers
            .iter()
            .find(|provider| provider.name.as_str() == name)
            .ok_or_else(|| {
                CommandError::not_found(format!("there is no sso {name:?} for people"))
                    .hint(format!("there are: {names}"))
            }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster(certificate: &str) -> Context {
        let ca = format!("-----BEGIN CERTIFICATE-----\n{certificate}\n-----END CERTIFICATE-----\n");
        Context {
            addresses: vec!["gw:9000".to_owned()],
            token: String::new(),
            ca,
            socket: None,
        }
    }

    #[test]
    fn a_login_never_selects_the_context_of_another_cluster() {
        let one = cluster("AAAA");
        let two = cluster("BBBB");
        let three = cluster("CCCC");
        let mut contexts = Contexts::default();
        assert_eq!(context_name(&contexts, None, &one).unwrap(), "default");

        for (name, context) in [("default", &one), ("mine", &one), ("two", &two)] {
            contexts.contexts.insert(name.to_owned(), context.clone());
        }
        contexts.current = Some("mine".to_owned());
        for (named, given, expected) in [
            (None, &Context::default(), Some("mine")),
            (None, &one, Some("mine")),
            (None, &two, Some("two")),
            (None, &three, Some("gw:9000")),
            (Some("new"), &one, Some("new")),
            (Some("two"), &Context::default(), Some("two")),
            (Some("two"), &one, None),
        ] {
            assert_eq!(
                context_name(&contexts, named, given).ok().as_deref(),
                expected,
                "{named:?}"
            );
        }
    }
}
