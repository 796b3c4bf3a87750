//! ACME accounts. Certificates with the same authority and contact share an account, because Let's
//! Encrypt allows only ten new accounts per IP address in three hours.

use std::collections::BTreeMap;

use anyhow::Context;
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use instant_acme::{Account, Error, ExternalAccountKey, NewAccount};
use model::{Acme, Config, Name, cluster::Secret};
use serde_json::Value;
use tokio::time::Instant;

use super::client::builder;

/// The credentials of an account in JSON, as a certificate stores them.
pub(super) type Credentials = Secret<String>;

/// The accounts that this process has created. The config has an account only after its first
/// successful order.
#[derive(Default)]
pub(super) struct Accounts(Vec<(Acme, Credentials)>);

impl Accounts {
    /// Returns a known account at this authority, or creates one.
    pub(super) async fn open(
        &mut self,
        config: &Config,
        acme: &Acme,
    ) -> anyhow::Result<(Account, Credentials)> {
        let Some(credentials) = self.find(config, acme) else { return self.create(config, acme).await };
        let account = builder(acme)?.from_credentials(serde_json::from_str(&credentials.0)?).await?;
        // An admin may have changed the contact. A failed update must not block the order.
        if let Some(contact) = contact(acme)
            && let Err(error) = account.update_contacts(&[contact.as_str()]).await
        {
            tracing::debug!(%error, "the authority has not accepted the contact");
        }
        Ok((account, credentials))
    }

    fn find(&self, config: &Config, acme: &Acme) -> Option<Credentials> {
        if let Some((_, created)) = self.0.iter().find(|(of, _)| of == acme) {
            return Some(created.clone());
        }
        let others = config.certificates.values().filter(|entry| entry.spec.acme.as_ref() == Some(acme));
        let mut stored = others.filter_map(|entry| entry.spec.acme_account.as_ref());
        stored.find(|credentials| is_at(credentials, acme)).cloned()
    }

    /// Creates an account, which replaces the known ones at this authority.
    pub(super) async fn create(
        &mut self,
        config: &Config,
        acme: &Acme,
    ) -> anyhow::Result<(Account, Credentials)> {
        let contact = contact(acme);
        let contact: Vec<&str> = contact.as_deref().into_iter().collect();
        let new =
            NewAccount { contact: &contact, terms_of_service_agreed: true, only_return_existing: false };
        let external = external_key(config, acme)?;
        let (account, credentials) =
            builder(acme)?.create(&new, acme.directory.clone(), external.as_ref()).await?;
        let credentials = Secret(serde_json::to_string(&credentials)?);
        self.0.retain(|(of, _)| of != acme);
        self.0.push((acme.clone(), credentials.clone()));
        Ok((account, credentials))
    }
}

/// Deactivates the stored accounts at their authorities, because their keys may be compromised (RFC
/// 8555, section 7.3.6). The next order creates a new account. Returns the certificates whose
/// accounts are still active at `deadline`.
///
/// Accounts with an external account binding stay active, because the binding key may be
/// single-use.
pub(crate) async fn deactivate_accounts(config: &Config, deadline: Instant) -> Vec<Name> {
    let mut accounts = BTreeMap::<&str, (Option<&Acme>, Vec<Name>)>::new();
    for (name, entry) in &config.certificates {
        if let Some(credentials) = &entry.spec.acme_account {
            let acme = entry.spec.acme.as_ref().filter(|acme| acme.external_account.is_none());
            accounts.entry(&credentials.0).or_insert((acme, Vec::new())).1.push(name.clone());
        }
    }
    let mut deactivations = Vec::new();
    for (credentials, (acme, certificates)) in accounts {
        deactivations.push(async move {
            let Some(acme) = acme else { return certificates };
            let Err(error) = deactivate(acme, credentials, deadline).await else { return Vec::new() };
            tracing::warn!(
                authority = acme.directory,
                ?certificates,
                error = format!("{error:#}"),
                "an ACME account could not be deactivated: deactivate it at its authority"
            );
            certificates
        });
    }
    futures::future::join_all(deactivations).await.concat()
}

async fn deactivate(acme: &Acme, credentials: &str, deadline: Instant) -> anyhow::Result<()> {
    let deactivating = async {
        let account = builder(acme)?.from_credentials(serde_json::from_str(credentials)?).await?;
        match account.deactivate().await {
            Err(error) if !is_account_gone(&error) => Err(error.into()),
            _ => Ok(()),
        }
    };
    tokio::time::timeout_at(deadline, deactivating).await.context("wait for the authority")?
}

/// True if the account is unknown or deactivated (RFC 8555, sections 6.7 and 7.3.6).
pub(super) fn is_account_gone(error: &Error) -> bool {
    let Error::Api(problem) = error else { return false };
    let kind = problem.r#type.as_deref().and_then(|kind| kind.rsplit(':').next());
    matches!(kind, Some("accountDoesNotExist" | "unauthorized"))
}

/// True if the account is at this authority.
pub(super) fn is_at(credentials: &Credentials, acme: &Acme) -> bool {
    let read = serde_json::from_str::<Value>(&credentials.0);
    read.is_ok_and(|credentials| credentials["directory"] == acme.directory.as_str())
}

/// Returns the key for the external account binding (EAB) of a new account.
fn external_key(config: &Config, acme: &Acme) -> anyhow::Result<Option<ExternalAccountKey>> {
    let Some(account) = &acme.external_account else { return Ok(None) };
    let name = &account.secret;
    let secret = config.secrets.get(name).with_context(|| format!("there is no secret {name}"))?;
    // Normalize the key, because authorities differ in Base64 alphabet and padding.
    let text = secret.spec.value.0.trim().trim_end_matches('=').replace('+', "-").replace('/', "_");
    // Discard the decoder's error, which would reveal a byte of the secret.
    let key = URL_SAFE_NO_PAD.decode(text).ok();
    let key =
        key.with_context(|| format!("secret {name} is not in Base64: store the HMAC key of the authority"))?;
    Ok(Some(ExternalAccountKey::new(account.key_id.clone(), &key)))
}

fn contact(acme: &Acme) -> Option<String> {
    acme.contact.as_ref().map(|contact| format!("mailto:{contact}"))
}
