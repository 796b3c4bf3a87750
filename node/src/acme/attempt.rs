//! One attempt to replace a certificate: records it, runs the order, and stores the result.

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use base::clock::Timestamp;
use instant_acme::ChallengeType;
use model::{
    Certificate, Kind, Op, Outcome, document,
    orders::{Order, OrderChange},
};
use raft::{Edit, Expect};

use super::{
    account::Accounts,
    certificate::ManagedCertificate,
    order::{self, Issued},
    schedule::backoff_s,
    session::{self, AUTHOR, COMMIT_TIMEOUT, Handles, Session},
};

/// The backoff after the cluster could not store a certificate.
const STORE_BACKOFF: Duration = Duration::from_secs(5);
/// The maximum size of a replicated error, in bytes.
const ERROR_BYTES_MAX: usize = 1_000;
/// After an early renewal that the authority has advised, the next one waits for a tenth of the
/// lifetime, but at most this many seconds. An authority that wants each new certificate replaced
/// would otherwise cause a loop.
const EARLY_ORDER_INTERVAL_MAX_S: u64 = 6 * 3_600;

/// Makes the next attempt of an order.
///
/// # Errors
/// If the cluster can't record the attempt. A failure of the order itself is recorded instead.
pub(super) async fn run(
    handles: &Handles,
    accounts: &Accounts,
    certificate: &ManagedCertificate,
    mut order: Order,
) -> Result<(), raft::Error> {
    let name = &certificate.name;
    let session = Session::new(handles, &certificate.acme, order.attempts);
    // The attempt counts before it begins, so that leaders that crash don't flood the authority.
    order.attempts = order.attempts.saturating_add(1);
    let backoff_s = backoff_s(order.attempts, certificate.lifetime_s);
    order.retry_at_s = Timestamp::now().as_secs() + backoff_s;
    let begun = OrderChange::Put {
        name: name.clone(),
        order: order.clone(),
    };
    handles.record(begun).await?;

    let Err(error) = replace(&session, accounts, certificate, &mut order).await else {
        return handles.consensus.read_barrier(COMMIT_TIMEOUT).await;
    };

    let is_unavailable = error
        .downcast_ref::<instant_acme::Error>()
        .is_some_and(session::is_unavailable);
    if !is_unavailable {
        // Try the other challenge next, because the port of this challenge may be blocked.
        order.uses_tls = !order.uses_tls;
    }

    let mut error = format!("{error:#}");
    let now_s = Timestamp::now().as_secs();
    let wait_s = certificate.wait_s(&handles.consensus.cluster().borrow().orders, now_s);
    tracing::warn!(
        certificate = %name, authority = certificate.acme.directory, error,
        "got no certificate; trying again in {}",
        model::duration::format(Duration::from_secs(backoff_s.max(wait_s)))
    );

    // Another leader may have replaced the certificate in the meantime.
    let current = ManagedCertificate::find(&handles.cluster.config(), name);
    if current.is_none_or(|current| current.fingerprint != order.leaf) {
        return Ok(());
    }

    error.truncate(error.floor_char_boundary(ERROR_BYTES_MAX));
    order.error = Some(error);
    order.retry_at_s = now_s + backoff_s;
    let failed = OrderChange::Put {
        name: name.clone(),
        order,
    };
    handles.record(failed).await
}

/// Orders and stores a certificate. If the new one is already due for renewal, that is a failure.
/// `order` then refers to the new certificate, so that its backoff prevents a loop.
async fn replace(
    session: &Session,
    accounts: &Accounts,
    certificate: &ManagedCertificate,
    order: &mut Order,
) -> anyhow::Result<()> {
    let handles = &session.handles;
    let is_early = !order.is_requested && Timestamp::now().as_secs() < certificate.due_at_s;
    let challenge_type = if order.uses_tls {
        ChallengeType::TlsAlpn01
    } else {
        ChallengeType::Http01
    };
    let issued = Box::pin(order::order(session, accounts, certificate, challenge_type)).await?;
    if is_early {
        let interval_s = (certificate.lifetime_s / 10).min(EARLY_ORDER_INTERVAL_MAX_S);
        handles
            .record_wait(certificate.early_order_wait_key.clone(), interval_s)
            .await;
    }

    // Keep the certificate until it is stored, because the authority limits duplicates.
    while let Err(error) = store(handles, certificate, &issued).await {
        if let Some(raft::Error::Invalid(_)) = error.downcast_ref::<raft::Error>() {
            return Err(error);
        }
        tracing::warn!(
            certificate = %certificate.name,
            error = format!("{error:#}"),
            "a new certificate is not stored yet"
        );
        tokio::time::sleep(STORE_BACKOFF).await;
    }

    if let Some(new) = ManagedCertificate::find(&handles.cluster.config(), &certificate.name)
        && new.spec.chain == issued.chain
    {
        if new.due_at_s <= Timestamp::now().as_secs() {
            order.leaf = new.fingerprint;
            bail!(
                "the new certificate lacks a host, or must be renewed already: check the clock of \
                 the node"
            );
        }
        tracing::info!(
            certificate = %certificate.name,
            authority = certificate.acme.directory,
            "the authority has issued a certificate"
        );
    }
    Ok(())
}

/// Stores a certificate, unless the old one or its settings have changed in the meantime.
async fn store(
    handles: &Handles,
    certificate: &ManagedCertificate,
    issued: &Issued,
) -> anyhow::Result<()> {
    let config = handles.cluster.config();
    let name = &certificate.name;
    let Some(current) = ManagedCertificate::find(&config, name) else {
        return Ok(());
    };
    if current.fingerprint != certificate.fingerprint
        || current.settings_digest != certificate.settings_digest
    {
        return Ok(());
    }

    let Issued {
        chain,
        key,
        account,
    } = issued.clone();
    let spec = Certificate {
        chain,
        key,
        acme_account: Some(account),
        ..Certificate::clone(&current.spec)
    };
    let doc = document::canonical(&serde_json::to_value(&spec)?);
    let changed = config.certificates.get(name).map(|entry| entry.changed);
    let edit = Edit {
        ops: vec![Op::Put {
            kind: Kind::Certificate,
            name: name.clone(),
            doc,
        }],
        expect: vec![Expect {
            kind: Kind::Certificate,
            name: name.clone(),
            changed,
        }],
        author: AUTHOR.to_owned(),
        ..Edit::default()
    };

    let outcome = handles
        .consensus
        .change(edit, COMMIT_TIMEOUT)
        .await
        .context("store the certificate")?;
    ensure!(
        !matches!(outcome, Outcome::Conflict(_)),
        "the config has changed in the meantime"
    );

    handles
        .consensus
        .read_barrier(COMMIT_TIMEOUT)
        .await
        .context("read the stored certificate")
}
