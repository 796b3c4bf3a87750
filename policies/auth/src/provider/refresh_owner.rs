//! Lets one node refresh the tokens of each login session, so that the provider sees a refresh
//! token only once ([ADR 0042](../../../docs/adr/0042-one-node-refreshes-a-session.md)).

use std::time::Duration;

use model::NodeId;
use policies_auth::{RefreshJob, Refreshed, TokenAnswer, TokenRefresh};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

use crate::cluster::{
    member::{Member, Membership},
    peer_service,
    questions::Question,
};

/// The maximum number of refreshes that wait. This node does further ones itself.
pub(crate) const WAITING_MAX: usize = 1_024;
/// How long the responsible node may take. It waits up to 5 s for the provider.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(5_500);

/// Asks a node to refresh the tokens of a login session.
#[derive(Serialize, Deserialize)]
pub(crate) struct RefreshTokens(pub(crate) TokenRefresh);

impl Question for RefreshTokens {
    const NAME: &'static str = "refresh_tokens";
    /// `None` if the provider does not answer.
    type Answer = Option<TokenAnswer>;
}

/// Finds the responsible node for each session, and asks that node.
pub(crate) async fn keep(membership: Membership, mut jobs: mpsc::Receiver<RefreshJob>) {
    while let Some((refresh, sender)) = jobs.recv().await {
        let membership = membership.clone();
        tokio::spawn(panics::contain(panics::Operation::Background, async move {
            // The request may have ended.
            let _ = sender.send(ask(&membership, refresh).await);
        }));
    }
}

async fn ask(membership: &Membership, refresh: TokenRefresh) -> Refreshed {
    let member = membership.read().await;
    let Some(member) = &*member else { return Refreshed::Here };
    let id = responsible(member, &refresh.id());
    if id == member.identity.node_id {
        return Refreshed::Here;
    }
    let question = RefreshTokens(refresh);
    let asked = peer_service::ask(&member.consensus, &member.identity, id, &question, ANSWER_TIMEOUT).await;
    match asked {
        Ok(Some(answer)) => Refreshed::Elsewhere(answer),
        Ok(None) => Refreshed::Unreachable,
        Err(error) => {
            tracing::debug!(node = %id, %error, "the node that refreshes the tokens of a session does not answer");
            Refreshed::Unreachable
        }
    }
}

/// Returns the node that refreshes a session: the reachable node with the highest rank (rendezvous
/// hashing).
fn responsible(member: &Member, session: &[u8; 32]) -> NodeId {
    let peers = member.gossip.peers();
    let others = peers.iter().filter(|peer| peer.health.is_reachable()).map(|peer| peer.node_id);
    let me = member.identity.node_id;
    others.chain([me]).max_by_key(|node| rank(*node, session)).unwrap_or(me)
}

fn rank(node: NodeId, session: &[u8; 32]) -> [u8; 32] {
    crate::identity::sha256(&[&session[..], &node.0.to_be_bytes()].concat())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn sessions_are_divided_among_the_nodes() {
        let mut counts = BTreeMap::<u64, u32>::new();
        for session in 0..300_u32 {
            let session = crate::identity::sha256(&session.to_be_bytes());
            let node = (1..=3).map(NodeId).max_by_key(|node| rank(*node, &session)).unwrap();
            *counts.entry(node.0).or_default() += 1;
        }
        assert!(counts.len() == 3 && counts.values().all(|count| *count > 60), "{counts:?}");
    }
}
