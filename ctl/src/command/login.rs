//! `gwctl login` and `logout`: get an admin token through single sign-on, and delete it.

mod code;

use base::secret::Form;
use clap::Args;
use model::api::{GetSession, ListLoginProviders, LogIn, LogOut, LoginProvider, LoginRequest};
use serde_json::json;

use crate::{
    client::{
        Client,
        context::{self, Context, Contexts, line},
        members::is_same_ca,
    },
    failure::Failure,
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
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let path = context::path()?;
        let given = global.given_context()?;
        let mut contexts = Contexts::load(&path)?;
        let name = context_name(&contexts, global.context.as_deref(), &given)?;
        let mut context = merge(contexts.contexts.get(&name), &given)?;
        let client = Client::anonymous(&context, global.timeout)?;
        let request = match &self.jwt_file {
            Some(file) => LoginRequest {
                sso: self.sso.as_deref().map(parse_name).transpose()?,
                jwt: Some(secret(file, Form::Token)?),
                ..LoginRequest::default()
            },
            None => {
                let providers = client.call(&ListLoginProviders {}).await?.providers;
                code::authorize(choose(&providers, self.sso.as_deref())?, !self.no_browser).await?
            }
        };
        let login = client.call_with(&LogIn {}, &request).await?;
        context.token = login.token;
        contexts.contexts.insert(name.clone(), context);

        // Later commands with the same options must use this token, and not that of another
        // cluster.
        if global.context.is_none() || contexts.current.is_none() {
            contexts.current = Some(name.clone());
        }
        contexts.save(&path)?;
        if !given.token.is_empty() {
            output::note(
                "warning: unset PHALANX_TOKEN, or other commands use it instead of the new token",
            );
        }

        let label = login.label;
        let role = format!("{:?}", login.role).to_lowercase();
        let shown = json!({
            "context": name,
            "label": label,
            "role": role,
            "expires_at_ms": login.expires_at_ms,
        });
        output::print(global.output, &shown, |_| {
            format!(
                "Logged in as {} with the role {role}.\nContext: {}\nExpires: {}\n",
                sanitize(&label),
                sanitize(&name),
                format_expiry(login.expires_at_ms),
            )
        })
    }
}

/// Deletes the token of a login, in the cluster and in the context.
pub(crate) async fn log_out(global: &Global) -> Result<(), Failure> {
    let path = context::path()?;
    let given = global.given_context()?;
    let mut contexts = Contexts::load(&path)?;
    let name = context_name(&contexts, global.context.as_deref(), &given)?;
    let context = merge(Some(context::select(&contexts, Some(&name))?.1), &given)?;
    if context.token.is_empty() {
        return output::write(&format!("Context {} is not logged in.\n", sanitize(&name)));
    }
    match delete_token(&Client::network(&context, global.timeout)?).await {
        // A token that has expired or was deleted only remains in the context.
        Err(failure) if failure.code != "unauthenticated" => return Err(failure),
        _ => {}
    }
    contexts
        .contexts
        .entry(name.clone())
        .and_modify(|stored| stored.token.clear());
    contexts.save(&path)?;
    output::write(&format!("Context {} was logged out.\n", sanitize(&name)))
}

/// Deletes the token of the client in the cluster. Fails if an admin has created the token: it
/// would stay valid, and the context may have its only copy.
async fn delete_token(client: &Client) -> Result<(), Failure> {
    // The label of a login is `NAME:EMAIL` or `NAME:SUB`.
    if !client.call(&GetSession {}).await?.name.contains(':') {
        return Err(Failure::refused("the token of this context is not from a login").hint(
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
    named: Option<&str>,
    given: &Context,
) -> Result<String, Failure> {
    let fits = |context: &Context| given.ca.is_empty() || is_same_ca(&context.ca, &given.ca);
    let is_fitting = |name: &&str| contexts.contexts.get(*name).is_some_and(fits);
    let is_free = |name: &&str| !contexts.contexts.contains_key(*name);
    let current = contexts.current.as_deref().filter(is_fitting);
    let with_ca = contexts
        .contexts
        .keys()
        .map(String::as_str)
        .find(is_fitting)
        .filter(|_| !given.ca.is_empty());
    let new = ["default"]
        .into_iter()
        .chain(given.addresses.iter().map(String::as_str))
        .find(is_free);
    match named.or(current).or(with_ca).or(new) {
        Some(name) if is_fitting(&name) || is_free(&name) => Ok(name.to_owned()),
        name => Err(Failure::conflict(format!(
            "the context {:?} belongs to a cluster with another CA",
            name.unwrap_or("default")
        ))
        .hint(
            "name a new context with --context NAME. If the CA was replaced: gwctl context trust \
             FILE",
        )),
    }
}

/// Adds the addresses and the CA of the options to a stored context, or to a new one.
fn merge(stored: Option<&Context>, given: &Context) -> Result<Context, Failure> {
    let mut context = stored.cloned().unwrap_or_else(|| Context {
        ca: given.ca.clone(),
        ..Context::default()
    });
    context
        .addresses
        .retain(|address| !given.addresses.contains(address));
    context.addresses = [given.addresses.clone(), context.addresses].concat();
    if context.addresses.is_empty() || context.ca.is_empty() {
        return Err(Failure::usage(
            "the first login needs the address and the CA certificate of the cluster",
        )
        .hint(
            "gwctl login --address HOST:PORT --ca FILE; an admin gets FILE with `gwctl cluster ca`",
        ));
    }
    line::check(context)
}

/// Returns the provider with this name, or the only one.
fn choose<'p>(
    providers: &'p [LoginProvider],
    name: Option<&str>,
) -> Result<&'p LoginProvider, Failure> {
    let names = providers
        .iter()
        .map(|provider| provider.name.as_str())
        .collect::<Vec<_>>()
        .join(", ");
    match (providers, name) {
        ([], _) => Err(
            Failure::not_found("this cluster has no single sign-on for people")
                .hint("an admin adds it with `gwctl sso set`. Pipelines log in with --jwt-file"),
        ),
        ([only], None) => Ok(only),
        (_, None) => Err(
            Failure::usage("this cluster has several identity providers")
                .hint(format!("choose one with --sso: {names}")),
        ),
        (_, Some(name)) => providers
            .iter()
            .find(|provider| provider.name.as_str() == name)
            .ok_or_else(|| {
                Failure::not_found(format!("there is no sso {name:?} for people"))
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
