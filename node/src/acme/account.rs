//! Accounts at authorities. Certificates with the same authority and contact share one, because Let's
//! Encrypt allows only ten new accounts from an address in three hours.

use std::{fs::File, io::Write, os::fd::AsRawFd};

use anyhow::Context;
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use instant_acme::{Account, AccountBuilder, ExternalAccountKey, NewAccount};
use model::{Acme, Config, cluster::Secret};
use serde_json::Value;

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
        // An admin may have changed the contact. That is no reason to get no certificate.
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

/// True if the account is at this authority.
pub(super) fn is_at(credentials: &Credentials, acme: &Acme) -> bool {
    let read = serde_json::from_str::<Value>(&credentials.0);
    read.is_ok_and(|credentials| credentials["directory"] == acme.directory.as_str())
}

/// Returns the key that binds a new account to the customer's account at the authority.
fn external_key(config: &Config, acme: &Acme) -> anyhow::Result<Option<ExternalAccountKey>> {
    let Some(account) = &acme.external_account else { return Ok(None) };
    let name = &account.secret;
    let secret = config.secrets.get(name).with_context(|| format!("there is no secret {name}"))?;
    // Authorities differ in the alphabet and the padding.
    let text = secret.spec.value.0.trim().trim_end_matches('=').replace('+', "-").replace('/', "_");
    // The error of the decoder would show a byte of the secret.
    let key = URL_SAFE_NO_PAD.decode(text).ok();
    let key =
        key.with_context(|| format!("secret {name} is not in Base64: store the HMAC key of the authority"))?;
    Ok(Some(ExternalAccountKey::new(account.key_id.clone(), &key)))
}

fn contact(acme: &Acme) -> Option<String> {
    acme.contact.as_ref().map(|contact| format!("mailto:{contact}"))
}

/// Returns a client that trusts the server of the authority.
fn builder(acme: &Acme) -> anyhow::Result<AccountBuilder> {
    let Some(pem) = &acme.ca else { return Ok(Account::builder()?) };
    // The library reads only files, and a container may have no folder for temporary ones.
    let file = rustix::fs::memfd_create("acme-ca", rustix::fs::MemfdFlags::CLOEXEC)?;
    let mut file = File::from(file);
    file.write_all(pem.as_bytes())?;
    Ok(Account::builder_with_root(format!("/proc/self/fd/{}", file.as_raw_fd()))?)
}
