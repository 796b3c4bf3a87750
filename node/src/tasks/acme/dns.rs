//! Publishes and deletes the TXT records of DNS-01 challenges (RFC 8555, section 8.4).

mod lookup;
mod update;
mod webhook;

use std::{mem, sync::Arc, time::Duration};

use anyhow::{Context, bail};
use futures::future::join_all;
use gateway::outside::HttpClient;
use model::AcmeDns;
use resolver::{Resolver, proto::rr::Name};
use tokio::{runtime::Handle, time::timeout};

use self::{lookup::Txt, update::Updater, webhook::Webhook};
use super::session::Handles;

/// How long to wait for the name servers, before the authority checks anyway.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(120);
/// The time between two queries to a name server that lacks a record.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long an order waits for the deletion of its records. The deletion then continues in a task.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(30);

/// A change of one TXT value. Other values under the same name stay.
#[derive(Clone, Copy)]
enum Action {
    Add,
    Delete,
}

/// The service that changes the zone.
enum Provider {
    Update(Box<Updater>),
    Webhook(Box<Webhook>),
}

impl Provider {
    fn new(handles: &Handles, dns: &AcmeDns) -> anyhow::Result<Self> {
        let config = handles.cluster.config();
        let read = |name: &model::Name| {
            let secret = config.secrets.get(name).with_context(|| format!("there is no secret {name}"))?;
            anyhow::Ok(secret.spec.value.0.trim().to_owned())
        };
        let secret = dns.secret.as_ref().map(read).transpose()?;
        Ok(match (&dns.webhook, &dns.server, &dns.key, secret.as_deref()) {
            (Some(url), _, _, secret) => {
                let client = HttpClient::new(handles.connector.clone());
                Self::Webhook(Box::new(Webhook::new(url, secret, client)?))
            }
            (None, Some(server), Some(key), Some(secret)) => {
                let key = update::Key::new(key, secret, dns.algorithm.unwrap_or_default())?;
                let resolver = handles.connector.resolver.clone();
                Self::Update(Box::new(Updater { server: server.clone(), key, resolver }))
            }
            _ => bail!("acme.dns needs a webhook, or a server with a key and a secret"),
        })
    }

    async fn apply(&self, action: Action, txt: &Txt) -> anyhow::Result<()> {
        match self {
            Self::Update(updater) => updater.send(action, txt).await,
            Self::Webhook(webhook) => webhook.send(action, txt).await,
        }
    }

    /// Deletes the records, and takes each off the list afterwards. Failures are only logged.
    async fn delete_all(&self, records: &mut Vec<Txt>) {
        while let Some(txt) = records.last() {
            if let Err(error) = self.apply(Action::Delete, txt).await {
                let (name, error) = (txt.name.to_ascii(), format!("{error:#}"));
                tracing::warn!(name, error, "can't delete the TXT record of an ACME challenge");
            }
            records.pop();
        }
    }
}

/// The TXT records of one order. If the order is cancelled, a task deletes them.
pub(super) struct Records {
    provider: Arc<Provider>,
    resolver: Resolver,
    published: Vec<Txt>,
}

impl Records {
    /// # Errors
    /// If the secret is missing or malformed.
    pub(super) fn new(handles: &Handles, dns: &AcmeDns) -> anyhow::Result<Self> {
        let provider = Arc::new(Provider::new(handles, dns)?);
        Ok(Self { provider, resolver: handles.connector.resolver.clone(), published: Vec::new() })
    }

    /// Adds the value for a host. A wildcard has the same record name as its parent.
    pub(super) async fn publish(&mut self, host: &str, value: String) -> anyhow::Result<()> {
        let name = Name::from_ascii(format!("_acme-challenge.{}.", host.trim_start_matches("*.")))?;
        let txt = lookup::locate(&self.resolver, name, value).await?;
        // The record may exist even if the response is lost.
        self.published.push(txt.clone());
        let added = self.provider.apply(Action::Add, &txt).await;
        added.with_context(|| format!("add the TXT record {}", txt.name.to_ascii()))
    }

    /// Waits until all name servers have the values, but at most for [`PROPAGATION_TIMEOUT`].
    pub(super) async fn wait_for_name_servers(&self) {
        let waiting = async {
            for txt in &self.published {
                let servers = txt.name_servers.iter();
                join_all(servers.map(|server| self.wait_for(server, txt))).await;
            }
        };
        if timeout(PROPAGATION_TIMEOUT, waiting).await.is_err() {
            tracing::warn!(
                "a name server lacks a TXT record or can't be reached; the authority checks anyway"
            );
        }
    }

    async fn wait_for(&self, server: &Name, txt: &Txt) {
        while let Err(error) = lookup::confirm(&self.resolver, server, txt).await {
            tracing::debug!(%server, error = format!("{error:#}"), "waiting for a name server");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Deletes the records. The next attempt may get the same values, so it should start afterwards.
    pub(super) async fn delete(mut self) {
        let _ = timeout(CLEANUP_TIMEOUT, self.provider.delete_all(&mut self.published)).await;
    }
}

impl Drop for Records {
    fn drop(&mut self) {
        let (provider, mut records) = (self.provider.clone(), mem::take(&mut self.published));
        if !records.is_empty()
            && let Ok(runtime) = Handle::try_current()
        {
            let deleting = Box::pin(async move { provider.delete_all(&mut records).await });
            runtime.spawn(async move {
                if let Err(panic) = panics::catch_future(deleting).await {
                    panic.report(panics::Operation::Background);
                }
            });
        }
    }
}
