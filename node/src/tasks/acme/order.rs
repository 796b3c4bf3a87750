//! Runs one certificate order (RFC 8555, section 7.4). Challenge responses are sent to all nodes
//! first, because the authority's validation request can arrive at any node.

use std::{sync::Arc, time::Duration};

use anyhow::{Context, bail};
use gateway::{ChallengeAnswer, Challenges};
use instant_acme::{
    AuthorizationStatus, ChallengeType, Identifier, NewOrder, Order, OrderStatus, RetryPolicy,
};
use model::{Acme, cluster::Secret};
use rcgen::{CertificateParams, CustomExtension, KeyPair};
use serde::{Deserialize, Serialize};

use super::account::{Accounts, Credentials, is_account_gone};
use crate::cluster::{
    member::Member,
    questions::{Question, Responders},
};

/// How long an order may take.
const ORDER_TIMEOUT: Duration = Duration::from_secs(300);
/// The polling policy for the order status. Validating a blocked port takes over ten seconds.
const POLLING: RetryPolicy = RetryPolicy::new().backoff(1.3).timeout(Duration::from_secs(120));

/// A certificate that an authority has issued.
#[derive(Clone)]
pub(super) struct Issued {
    pub(super) chain: String,
    pub(super) key: Secret<String>,
    pub(super) account: Credentials,
}

/// Sends a challenge response to a node, before the authority validates it.
#[derive(Serialize, Deserialize)]
struct AddChallenge(ChallengeAnswer);

impl Question for AddChallenge {
    const NAME: &'static str = "add_challenge";
    type Answer = ();
}

/// Adds the responder that stores challenge responses on this node.
pub(crate) fn add_responders(responders: &mut Responders, challenges: &Arc<Challenges>) {
    responders.add(challenges, |challenges, AddChallenge(answer): AddChallenge| async move {
        challenges.add(answer);
        Ok(())
    });
}

/// Orders a certificate for these hosts, which the authority checks with this kind of challenge.
pub(super) async fn order(
    member: &Member,
    accounts: &mut Accounts,
    hosts: &[String],
    acme: &Acme,
    kind: ChallengeType,
) -> anyhow::Result<Issued> {
    let ordering = async {
        let (mut order, account) = create_order(member, accounts, hosts, acme).await?;
        answer_challenges(member, &mut order, kind).await?;
        let status = order.poll_ready(&POLLING).await;
        if !matches!(status, Ok(OrderStatus::Ready)) {
            // Only the challenges say which host has failed, and why.
            if let Some(reason) = failed_challenge(&mut order).await {
                bail!("{reason}");
            }
            bail!("the order is {:?}", status.context("wait for the checks")?);
        }
        let key = order.finalize().await.context("request the certificate")?;
        let chain = order.poll_certificate(&POLLING).await.context("get the certificate")?;
        Ok::<_, anyhow::Error>(Issued { chain, key: Secret(key), account })
    };
    tokio::time::timeout(ORDER_TIMEOUT, ordering).await.context("wait for the authority")?
}

/// Creates the order. Replaces the account if the authority does not accept it any more.
async fn create_order(
    member: &Member,
    accounts: &mut Accounts,
    hosts: &[String],
    acme: &Acme,
) -> anyhow::Result<(Order, Credentials)> {
    let mut hosts = hosts.to_vec();
    hosts.sort();
    hosts.dedup();
    let hosts: Vec<Identifier> = hosts.into_iter().map(Identifier::Dns).collect();
    let config = member.consensus.config().borrow().clone();
    let (account, credentials) = accounts.open(&config, acme).await.context("open an account")?;
    let placed = account.new_order(&NewOrder::new(&hosts)).await;
    if !placed.as_ref().is_err_and(is_account_gone) {
        return Ok((placed.context("place the order")?, credentials));
    }
    let (account, credentials) = accounts.create(&config, acme).await.context("open a new account")?;
    let placed = account.new_order(&NewOrder::new(&hosts)).await;
    Ok((placed.context("place the order")?, credentials))
}

/// Distributes the challenge responses to all nodes, and asks the authority to validate them.
async fn answer_challenges(member: &Member, order: &mut Order, kind: ChallengeType) -> anyhow::Result<()> {
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization.context("get a challenge")?;
        if authorization.status == AuthorizationStatus::Valid {
            continue;
        }
        let host = authorization.identifier().to_string();
        let mut challenge = authorization
            .challenge(kind.clone())
            .with_context(|| format!("the authority does not check {host} by {kind:?}"))?;
        let proof = challenge.key_authorization();
        let answer = match kind {
            ChallengeType::TlsAlpn01 => tls_answer(host, proof.digest().as_ref())?,
            _ => ChallengeAnswer::Http { token: challenge.token.clone(), content: proof.as_str().to_owned() },
        };
        let silent = member.ask(&AddChallenge(answer)).await.silent;
        if !silent.is_empty() {
            tracing::debug!(nodes = ?silent, "some nodes can't answer the authority");
        }
        challenge.set_ready().await.context("start a check")?;
    }
    Ok(())
}

/// Returns the first host whose check has failed, with the reason that the authority gives.
async fn failed_challenge(order: &mut Order) -> Option<String> {
    let mut authorizations = order.authorizations();
    while let Some(Ok(mut authorization)) = authorizations.next().await {
        let state = authorization.refresh().await.ok()?;
        if let Some(problem) = state.challenges.iter().find_map(|challenge| challenge.error.as_ref()) {
            let reason = problem.detail.clone().unwrap_or_else(|| problem.to_string());
            return Some(format!("the authority's check of {} has failed: {reason}", state.identifier()));
        }
    }
    None
}

/// Creates the certificate for a TLS-ALPN-01 challenge (RFC 8737).
fn tls_answer(host: String, digest: &[u8]) -> anyhow::Result<ChallengeAnswer> {
    let mut params = CertificateParams::new([host.clone()])?;
    params.custom_extensions = vec![CustomExtension::new_acme_identifier(digest)];
    let key = KeyPair::generate()?;
    let certificate = params.self_signed(&key)?.der().to_vec();
    Ok(ChallengeAnswer::Tls { host, certificate, key: key.serialize_der() })
}
