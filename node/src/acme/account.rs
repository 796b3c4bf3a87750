//! ACME accounts. Certificates with the same authority and contact share an account, because Let's
//! Encrypt allows only ten new accounts per IP address in three hours.

use std::{collections::BTreeMap, sync::Arc};

use anyhow::Context;
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use instant_acme::{Account, Error, ExternalAccountKey, NewAccount};
use model::{Acme, Config, Name, cluster::Secret};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::time::Instant;

use super::session::{self, Handles, Scope, Session};

/// The credentials of an account in JSON, as a certificate stores them.
pub(super) type Credentials = Secret<String>;
/// The account for one set of ACME settings. The lock is held while the account is created, so that
/// concurrent orders create only one.
type Slot = Arc<tokio::sync::Mutex<Option<Credentials>>>;

/// The accounts that this process has created. The config has an account only after its first
/// successful order.
#[derive(Default)]
pub(super) struct Accounts(Mutex<Vec<(Acme, Slot)>>);

impl Accounts {
    /// Returns a known account at the authority, or creates one. `gone` is an account that the
    /// authority has just rejected, and that must not be returned again.
    pub(super) async fn find_or_create(
        &self,
        session: &Session,
        gone: Option<&Credentials>,
    ) -> anyhow::Result<Credentials> {
        let slot = self.find_or_add_slot(&session.acme);
        let acme = &*session.acme;
        let mut created = slot.lock().await;
        let config = session.handles.cluster.config();

        if let Some(credentials) = &*created
            && Some(credentials) != gone
        {
            return Ok(credentials.clone());
        }
        // If an account is gone, the other stored accounts are probably gone as well.
        if gone.is_none()
            && let Some(credentials) = find_stored(&config, acme)
        {
            return Ok(credentials);
        }

        let contact = contact(acme);
        let contact: Vec<&str> = contact.as_deref().into_iter().collect();
        let new_account = NewAccount {
            contact: &contact,
            terms_of_service_agreed: true,
            only_return_existing: false,
        };
        let external = external_key(&config, acme)?;
        let builder = session.builder(Scope::NewAccount);
        let (_, credentials) = builder
            .create(&new_account, acme.directory.clone(), external.as_ref())
            .await?;
        let credentials = Secret(serde_json::to_string(&credentials)?);
        *created = Some(credentials.clone());
        Ok(credentials)
    }

    fn find_or_add_slot(&self, acme: &Acme) -> Slot {
        let mut slots = self.0.lock();
        if let Some((_, slot)) = slots.iter().find(|(settings, _)| settings == acme) {
            return slot.clone();
        }
        let slot = Slot::default();
        slots.push((acme.clone(), slot.clone()));
        slot
    }
}

/// Returns the account of the most recently changed certificate with these settings.
fn find_stored(config: &Config, acme: &Acme) -> Option<Credentials> {
    config
        .certificates
        .values()
        .filter(|entry| entry.spec.acme.as_ref() == Some(acme))
        .filter_map(|entry| Some((entry.changed, entry.spec.acme_account.as_ref()?)))
        .filter(|(_, credentials)| is_at_authority(credentials, acme))
        .max_by_key(|(changed, _)| *changed)
        .map(|(_, credentials)| credentials.clone())
}

/// Opens an account for requests of this scope.
pub(super) async fn open(
    session: &Session,
    scope: Scope<'_>,
    credentials: &Credentials,
) -> anyhow::Result<Account> {
    let builder = session.builder(scope);
    let credentials = serde_json::from_str(&credentials.0)?;
    Ok(builder.from_credentials(credentials).await?)
}

/// Sends the contact, which an admin may have changed. A refusal must not block the order.
pub(super) async fn update_contact(account: &Account, acme: &Acme) -> Result<(), Error> {
    let Some(contact) = contact(acme) else {
        return Ok(());
    };
    match account.update_contacts(&[contact.as_str()]).await {
        Err(error) if session::is_unavailable(&error) => return Err(error),
        Err(error) => tracing::debug!(%error, "the authority has not accepted the contact"),
        Ok(()) => {}
    }
    Ok(())
}

/// An account of the config, with the certificates that share it.
struct StoredAccount<'a> {
    /// `None` if the account must stay active.
    acme: Option<&'a Acme>,
    certificates: Vec<Name>,
}

/// Returns the accounts of the config, by their credentials.
fn stored_accounts(config: &Config) -> BTreeMap<&str, StoredAccount<'_>> {
    let mut accounts = BTreeMap::new();
    for (name, entry) in &config.certificates {
        let Some(Secret(credentials)) = &entry.spec.acme_account else {
            continue;
        };
        let acme = entry.spec.acme.as_ref();
        let empty = StoredAccount {
            acme: acme.filter(|acme| acme.external_account.is_none()),
            certificates: Vec::new(),
        };
        let account = accounts.entry(credentials.as_str()).or_insert(empty);
        account.certificates.push(name.clone());
    }
    accounts
}

/// Deactivates the stored accounts at their authorities, because their keys may be compromised (RFC
/// 8555, section 7.3.6). The next order creates a new account. Returns the certificates whose
/// accounts are still active at `deadline`.
///
/// Accounts with an external account binding stay active, because the binding key may be
/// single-use.
pub(crate) async fn deactivate_accounts(
    handles: &Handles,
    config: &Config,
    deadline: Instant,
) -> Vec<Name> {
    let mut deactivations = Vec::new();
    for (credentials, StoredAccount { acme, certificates }) in stored_accounts(config) {
        deactivations.push(async move {
            let Some(acme) = acme else {
                return certificates;
            };
            let session = Session::new(handles, acme, 0);
            let credentials = Secret(credentials.to_owned());
            let Err(error) = deactivate(&session, &credentials, deadline).await else {
                return Vec::new();
            };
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

async fn deactivate(
    session: &Session,
    credentials: &Credentials,
    deadline: Instant,
) -> anyhow::Result<()> {
    let deactivating = async {
        let account = open(session, Scope::Deactivation, credentials).await?;
        match account.deactivate().await {
            Err(error) if !is_account_gone(&error) => Err(error.into()),
            _ => Ok(()),
        }
    };
    tokio::time::timeout_at(deadline, deactivating)
        .await
        .context("wait for the authority")?
}

/// True if the account is unknown or deactivated (RFC 8555, sections 6.7 and 7.3.6).
pub(super) fn is_account_gone(error: &Error) -> bool {
    let Error::Api(problem) = error else {
        return false;
    };
    // The type is a URN, such as `urn:ietf:params:acme:error:unauthorized`.
    let kind = problem
        .r#type
        .as_deref()
        .and_then(|kind| kind.rsplit(':').next());
    matches!(kind, Some("accountDoesNotExist" | "unauthorized"))
}

/// True if the account is at this authority.
pub(super) fn is_at_authority(credentials: &Credentials, acme: &Acme) -> bool {
    serde_json::from_str::<Value>(&credentials.0)
        .is_ok_and(|credentials| credentials["directory"] == acme.directory.as_str())
}

/// Returns the key for the external account binding (EAB) of a new account.
fn external_key(config: &Config, acme: &Acme) -> anyhow::Result<Option<ExternalAccountKey>> {
    let Some(account) = &acme.external_account else {
        return Ok(None);
    };
    let name = &account.secret;
    let secret = config
        .secrets
        .get(name)
        .with_context(|| format!("there is no secret {name}"))?;

    // Normalize the key, because authorities differ in Base64 alphabet and padding.
    let unpadded = secret.spec.value.0.trim().trim_end_matches('=');
    let text = unpadded.replace('+', "-").replace('/', "_");

    // Discard the decoder's error, which would reveal a byte of the secret.
    let key = URL_SAFE_NO_PAD.decode(text).ok().with_context(|| {
        format!("secret {name} is not in Base64: store the HMAC key of the authority")
    })?;
    Ok(Some(ExternalAccountKey::new(account.key_id.clone(), &key)))
}

fn contact(acme: &Acme) -> Option<String> {
    acme.contact
        .as_ref()
        .map(|contact| format!("mailto:{contact}"))
}
