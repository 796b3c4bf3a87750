//! Asks members over TLS for their current session.
//!
//! The session contains the secret that decrypts the member's datagrams. Anyone can send a datagram
//! whose header claims that a member has restarted. So such a datagram only triggers a query to the
//! member: one at a time, and at most four per second for each member.
//!
//! The former session stays valid until the member answers. Clocks play no part in this.

use std::{collections::HashMap, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use model::NodeId;
use tokio::{
    task::JoinSet,
    time::{Instant, timeout},
};

use super::seal::Session;

/// The minimum interval between queries to the same member. After a restart, a node's datagrams are
/// ignored for at most this time.
const ASK_INTERVAL: Duration = Duration::from_millis(250);
/// Time limit for a member that keeps its connection alive but never answers. The connection has
/// shorter timeouts for a member that can't be reached.
const ASK_TIMEOUT: Duration = Duration::from_secs(60);

/// Asks one member over TLS.
pub(crate) type SessionQuery =
    Arc<dyn Fn(NodeId) -> BoxFuture<'static, anyhow::Result<Session>> + Send + Sync>;

/// The pending session queries.
pub(super) struct Confirmations {
    ask: SessionQuery,
    /// When the last query to each member ended, or the deadline of its pending query.
    asked: HashMap<NodeId, Instant>,
    answers: JoinSet<(NodeId, anyhow::Result<Session>)>,
}

impl Confirmations {
    pub(super) fn new(ask: SessionQuery) -> Self {
        Self {
            ask,
            asked: HashMap::new(),
            answers: JoinSet::new(),
        }
    }

    /// Queries this member, unless it was queried recently.
    pub(super) fn request(&mut self, node: NodeId) {
        let now = Instant::now();
        if let Some(asked_at) = self.asked.get(&node)
            && now < *asked_at + ASK_INTERVAL
        {
            return;
        }

        // The deadline is in the future, so it blocks further queries until this one has ended.
        self.asked.insert(node, now + ASK_TIMEOUT);
        let asking = (self.ask)(node);
        self.answers.spawn(async move {
            let answer = timeout(ASK_TIMEOUT, asking)
                .await
                .unwrap_or_else(|_| Err(anyhow::anyhow!("no answer within {ASK_TIMEOUT:?}")));
            (node, answer)
        });
    }

    /// Returns the next answer. This is cancel safe.
    pub(super) async fn next(&mut self) -> (NodeId, Session) {
        loop {
            match self.answers.join_next().await {
                Some(Ok((node, answer))) => {
                    self.asked.insert(node, Instant::now());
                    match answer {
                        Ok(session) => return (node, session),
                        // The member is asked again with its next datagram.
                        Err(error) => {
                            tracing::debug!(%node, %error, "a member did not confirm its start")
                        }
                    }
                }
                Some(Err(error)) => {
                    tracing::error!(%error, "asking a member for its start has failed")
                }
                // No query is pending. The caller cancels this future before it requests another
                // one.
                None => std::future::pending().await,
            }
        }
    }

    /// Forgets former members.
    pub(super) fn retain(&mut self, is_member: impl Fn(NodeId) -> bool) {
        self.asked.retain(|node, _| is_member(*node));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::gossip::LocalBoot;

    #[tokio::test(start_paused = true)]
    async fn a_member_gets_one_query_at_a_time_and_then_a_pause() {
        let mut confirmations = Confirmations::new(Arc::new(|node| {
            Box::pin(async move { Ok(LocalBoot::new(1).session(node)) })
        }));
        let member = NodeId(2);
        confirmations.request(member);
        tokio::time::advance(2 * ASK_INTERVAL).await;
        confirmations.request(member);
        assert_eq!(confirmations.answers.len(), 1);

        confirmations.next().await;
        confirmations.request(member);
        assert!(confirmations.answers.is_empty());

        tokio::time::advance(ASK_INTERVAL).await;
        confirmations.request(member);
        confirmations.request(NodeId(3));
        assert_eq!(confirmations.answers.len(), 2);
    }
}
