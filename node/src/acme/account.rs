//! ACME accounts. Certificates with the same directory and binding key share an account. Let's
//! Encrypt allows only ten new accounts per IP address in three hours, and a binding key of Google
//! opens only one.
//!
//! The account of a binding key outlasts a switch to `--chain`, and deleting its last certificate
//! needs `--unprotect`.

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc};

use anyhow::Context;
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use instant_acme::{Account, Error, ExternalAccountKey, NewAccount};
use model::{Acme, Config, Name};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{
    session::{self, Handles, Scope, Session, problem_type},
    stored::{self, AcmeState, Credentials},
};

/// The account that was used last. The lock is held while an account is created, so that
/// concurrent orders create only one.
type Slot = Arc<tokio::sync::Mutex<Option<Credentials>>>;

/// The accounts that this process uses, by directory and binding key.
#[derive(Default)]
pub(super) struct Accounts(Mutex<BTreeMap<(String, String), Slot>>);

/// The account for an order.
pub(super) struct Chosen {
    pub(super) credentials: Credentials,
    /// True if the account was created for this order.
    pub(super) is_new: bool,
}

impl Accounts {
    /// Returns a known account that is not among the `gone` ones, or creates one.
    pub(super) async fn find_or_create(
        &self,
        session: &Session,
        gone: &[Credentials],
    ) -> anyhow::Result<Chosen> {
        let acme = &*session.acme;
        let slot = self.find_or_add_slot(acme);
        let mut last = slot.lock_owned().await;
        let config = session.handles.cluster.config();

        if last.as_ref().is_none_or(|account| gone.contains(account)) {
            let mut accounts = find_stored(&config, acme).into_iter();
            *last = accounts.find(|account| !gone.contains(account));
        }
        if let Some(credentials) = &*last {
            return Ok(Chosen {
                credentials: credentials.clone(),
                is_new: false,
            });
        }

        // The task outlasts a cancelled order, because its request may spend the binding key.
        let external = external_key(&config, acme)?;
        let session = session.clone();
        let creating = tokio::spawn(Box::pin(async move {
            let credentials = create(&session, external.as_ref()).await?;
            *last = Some(credentials.clone());
            anyhow::Ok(credentials)
        }));
        Ok(Chosen {
            credentials: creating.await??,
            is_new: true,
        })
    }

    fn find_or_add_slot(&self, acme: &Acme) -> Slot {
        let key = (acme.directory.clone(), stored::binding(acme).to_owned());
        let mut slots = self.0.lock();
        slots.entry(key).or_default().clone()
    }
}

async fn create(
    session: &Session,
    external: Option<&ExternalAccountKey>,
) -> anyhow::Result<Credentials> {
    let acme = &*session.acme;
    let contact = contact(acme);
    let contact: Vec<&str> = contact.as_deref().into_iter().collect();
    let new_account = NewAccount {
        contact: &contact,
        terms_of_service_agreed: true,
        only_return_existing: false,
    };
    let builder = session.builder(Scope::NewAccount);
    let error = match builder
        .create(&new_account, acme.directory.clone(), external)
        .await
    {
        Ok((_, created)) => return Ok(Credentials::new(&created, acme)?),
        Err(error) => error,
    };

    let may_concern_key = matches!(
        problem_type(&error),
        Some("unauthorized" | "malformed" | "externalAccountRequired")
    );
    if external.is_some() && may_concern_key {
        return Err(error).context(
            "the binding key may be wrong, or single-use and spent (get a new one from the \
             authority)",
        );
    }
    Err(error.into())
}

/// Returns the stored accounts for these settings. The accounts of recently changed certificates
/// come first, because they are the least likely to be gone.
pub(super) fn find_stored(config: &Config, acme: &Acme) -> Vec<Credentials> {
    let mut entries: Vec<_> = config.certificates.values().collect();
    entries.sort_by_key(|entry| Reverse(entry.changed));
    entries
        .into_iter()
        .filter_map(|entry| AcmeState::read(&entry.spec))
        .flat_map(AcmeState::into_accounts)
        .filter(|account| account.fits(acme))
        .collect()
}

/// Opens an account for requests of this scope.
pub(super) async fn open(
    session: &Session,
    scope: Scope<'_>,
    credentials: &Credentials,
) -> anyhow::Result<Account> {
    let builder = session.builder(scope);
    let credentials = credentials.to_library()?;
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
    credentials: Credentials,
    /// `None` if the account must stay active.
    acme: Option<&'a Acme>,
    certificates: Vec<Name>,
}

/// Returns the accounts of the config, by their URLs.
fn stored_accounts(config: &Config) -> BTreeMap<String, StoredAccount<'_>> {
    let mut accounts = BTreeMap::new();
    for (name, entry) in &config.certificates {
        let Some(state) = AcmeState::read(&entry.spec) else {
            continue;
        };
        for credentials in state.into_accounts() {
            let url = credentials.id.clone();
            let acme = entry.spec.acme.as_ref().filter(|_| !credentials.is_bound());
            let empty = StoredAccount {
                credentials,
                acme,
                certificates: Vec::new(),
            };
            let account = accounts.entry(url).or_insert(empty);
            account.certificates.push(name.clone());
        }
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
    for account in stored_accounts(config).into_values() {
        let StoredAccount {
            credentials,
            acme,
            certificates,
        } = account;
        deactivations.push(async move {
            let Some(acme) = acme else {
                return certificates;
            };
            let session = Session::new(handles, acme, 0);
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

    let mut remaining = futures::future::join_all(deactivations).await.concat();
    remaining.sort();
    remaining.dedup();
    remaining
}

async fn deactivate(
    session: &Session,
    credentials: &Credentials,
    deadline: Instant,
) -> anyhow::Result<()> {
    let deactivating = async {
        let account = open(session, Scope::Deactivation, credentials).await?;
        match account.deactivate().await {
            Err(error) if !is_refusal_of_account(&error) => Err(error.into()),
            _ => Ok(()),
        }
    };
    tokio::time::timeout_at(deadline, deactivating)
        .await
        .context("wait for the authority")?
}

/// True if a request has failed with `error` because the account is unknown or deactivated.
///
/// `unauthorized` can also concern the hosts or the order. Only a deactivated account gets that
/// error for its own URL (RFC 8555, section 7.3.6).
pub(super) async fn is_gone(account: &Account, error: &Error) -> bool {
    if problem_type(error) != Some("unauthorized") {
        return is_refusal_of_account(error);
    }
    // This is the library's only POST-as-GET for a given URL. An account does not parse as an
    // order, but that error is no refusal.
    let answer = Box::pin(account.order(account.id().to_owned())).await;
    answer.is_err_and(|error| is_refusal_of_account(&error))
}

/// True for the errors that an unknown or deactivated account gets (RFC 8555, section 6.7).
fn is_refusal_of_account(error: &Error) -> bool {
    matches!(
        problem_type(error),
        Some("accountDoesNotExist" | "unauthorized")
    )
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
