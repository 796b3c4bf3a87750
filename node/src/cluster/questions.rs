//! Questions about what each node has seen itself, such as when API keys were last used. A node asks
//! all members, and adds up the answers.

use std::{
    collections::BTreeMap,
    pin::Pin,
    sync::{Arc, PoisonError, Weak},
    time::Duration,
};

use futures::future::join_all;
use gateway::{ChallengeAnswer, Gateway, MatchedNames, TokenRefresh};
use model::{Name, NodeId, Purge, api::TapFilter};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{
    cluster::{
        member::{Member, others},
        peer_service,
    },
    node::Node,
    tasks::purges,
    traffic::{DaysQuestion, TrafficQuestion, answer_days},
};

/// How long a node waits for the answers of the others.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// A question to a node.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Question {
    /// When were the API keys with these names, or names between them, last used? The answer is
    /// [`KeyUses`].
    KeyUses { first: Name, last: Name },
    /// What have firewalls found in the request with this id? The answer is a list of
    /// [`model::api::AttackReport`].
    Attacks { request_id: String },
    /// Which exceptions would let recent requests pass? The answer is a list of
    /// [`model::api::SuggestedException`].
    WafExceptions { policy: Option<Name> },
    /// How does the node use its cache? The answer is [`model::api::CacheUsage`].
    CacheUsage,
    /// What is stored for this URL? The answer is a list of [`model::api::StoredPage`].
    CachedPages { url: String },
    /// Clients have changed these pages: drop them. The answer is `null`.
    Purge { purges: Vec<Purge> },
    /// Answer when all purges up to this number are applied. The answer is `null`.
    Purged { number: u64 },
    /// What is wrong with the node? The answer is [`crate::doctor::Examined`].
    Problems,
    /// Which requests to the admin API has the node refused? The answer is a list of
    /// [`model::api::RefusedAttempt`].
    Refusals,
    /// An authority will ask for this: remember it. The answer is `null`.
    Challenge(Box<ChallengeAnswer>),
    /// What is the traffic of the node? The answer is a `TrafficAnswer` in `traffic/report.rs`.
    Traffic(TrafficQuestion),
    /// Which days of traffic does the node store? Each kind of question has its own answer.
    Days(DaysQuestion),
    /// Which requests has the node had lately? The answer is a list of [`gateway::RecentRequest`], with
    /// only these headers and parameters.
    RecentRequests(MatchedNames),
    /// Refresh the tokens of a login session. The answer is an `Option<TokenAnswer>`, which is empty if the
    /// provider does not answer.
    RefreshTokens(Box<TokenRefresh>),
    /// Begin this tap or keep it alive. With `takes`, also hand over its requests. The answer is a
    /// `Result<TapBatch, TapError>`. `token_id` is the id of the caller's admin token, and empty for
    /// the local socket.
    Tap {
        id: String,
        filter: TapFilter,
        takes: bool,
        #[serde(default)]
        token_id: String,
    },
    /// End this tap. The answer is `null`.
    CloseTap { id: String },
}

/// When a node has last seen API keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeyUses {
    /// When the node was started, in seconds since the Unix epoch. It does not know of earlier requests.
    pub(crate) since_s: u64,
    /// The times of the last requests, in seconds since the Unix epoch. Keys without a request are missing.
    pub(crate) last_used_s: BTreeMap<Name, u64>,
}

/// The answer in JSON, or the reason why there is none.
pub(crate) type Answer = Result<Vec<u8>, String>;

/// Answers questions of other members.
pub(crate) type Answering =
    Arc<dyn Fn(Question) -> Pin<Box<dyn Future<Output = Answer> + Send>> + Send + Sync>;

/// The answers of all members.
#[derive(Debug)]
pub(crate) struct Answers<T> {
    pub(crate) answers: BTreeMap<NodeId, T>,
    /// The members that have not answered in time, or can't answer the question.
    pub(crate) silent: Vec<NodeId>,
}

/// Returns the function that answers questions to this node.
pub(crate) fn answering(node: &Arc<Node>) -> Answering {
    let node = Arc::downgrade(node);
    Arc::new(move |question| {
        let node = Weak::upgrade(&node);
        Box::pin(async move { answer(&*node.ok_or("the node is stopping")?, question).await })
    })
}

/// A function that answers no question, for tests without a data plane.
#[cfg(test)]
pub(crate) fn unanswered() -> Answering {
    Arc::new(|_| Box::pin(async { Err("there is no data plane".to_owned()) }))
}

/// Fails if an admin token was deleted. The asking node may have missed the deletion.
async fn check_token(node: &Node, token_id: &str) -> Result<(), String> {
    let member = node.member.read().await;
    let member = member.as_ref().ok_or("the node is in no cluster")?;
    let is_known =
        token_id.is_empty() || member.consensus.cluster().borrow().admin_tokens.contains_key(token_id);
    if is_known { Ok(()) } else { Err("the admin token is unknown".to_owned()) }
}

async fn answer(node: &Node, question: Question) -> Answer {
    if let Question::Tap { token_id, .. } = &question {
        check_token(node, token_id).await?;
    }
    let answer = match question {
        Question::KeyUses { first, last } => with_gateway(node, |gateway| {
            let last_used_s = gateway.key_uses(first..=last);
            serde_json::to_vec(&KeyUses { since_s: gateway.started_s(), last_used_s })
        })?,
        Question::Attacks { request_id } => {
            serde_json::to_vec(&with_gateway(node, |gateway| gateway.attacks(&request_id))?)
        }
        Question::WafExceptions { policy } => {
            serde_json::to_vec(&with_gateway(node, |gateway| gateway.waf_exceptions(policy.as_ref()))?)
        }
        Question::CacheUsage => serde_json::to_vec(&with_gateway(node, Gateway::cache_usage)?),
        Question::CachedPages { url } => {
            let looking = with_gateway(node, |gateway| gateway.explain_cache(url))??;
            serde_json::to_vec(&looking.await.map_err(|error| error.to_string())?)
        }
        Question::Purge { purges } => {
            let cache = with_gateway(node, |gateway| gateway.cache().clone())?;
            purges::apply(&cache, &purges);
            serde_json::to_vec(&())
        }
        Question::Purged { number } => {
            let mut purged = node.purged.clone();
            let reached = purged.wait_for(|newest| *newest >= number).await;
            reached.map_err(|_| "the node is stopping")?;
            serde_json::to_vec(&())
        }
        Question::Problems => {
            let member = node.member.read().await;
            let member = member.as_ref().ok_or("the node is in no cluster")?;
            serde_json::to_vec(&node.doctor.examine(node, member).await)
        }
        Question::Refusals => serde_json::to_vec(&node.refusals.list()),
        Question::Challenge(answer) => {
            node.challenges.add(*answer);
            serde_json::to_vec(&())
        }
        Question::Traffic(question) => {
            question.check()?;
            let answering = node.traffic.work(move |traffic| traffic.answer(&question));
            serde_json::to_vec(&answering.await.map_err(|error| error.to_string())?)
        }
        Question::Days(question) => serde_json::to_vec(&answer_days(node, question).await?),
        Question::RecentRequests(names) => serde_json::to_vec(&node.traffic.samples.recent_requests(&names)),
        Question::Tap { id, filter, takes: false, .. } => {
            let opened = with_gateway(node, |gateway| gateway.open_tap(&id, &filter))?.await;
            serde_json::to_vec(&opened.map(|()| gateway::TapBatch::default()))
        }
        Question::Tap { id, filter, takes: true, .. } => {
            let reading = with_gateway(node, |gateway| gateway.read_tap(&id, &filter))?;
            serde_json::to_vec(&reading.await)
        }
        Question::CloseTap { id } => {
            serde_json::to_vec(&with_gateway(node, |gateway| gateway.close_tap(&id))?)
        }
        Question::RefreshTokens(refresh) => {
            let refreshing = with_gateway(node, |gateway| gateway.refresh_tokens(*refresh))?;
            serde_json::to_vec(&refreshing.await)
        }
    };
    answer.map_err(|error| error.to_string())
}

fn with_gateway<T>(node: &Node, look: impl FnOnce(&Gateway) -> T) -> Result<T, String> {
    let gateway = node.gateway.lock().unwrap_or_else(PoisonError::into_inner);
    gateway.as_ref().map(look).ok_or_else(|| "the node is stopping".to_owned())
}

/// Asks all members at the same time, this node included.
pub(crate) async fn ask<T: DeserializeOwned>(
    node: &Node,
    member: &Member,
    question: &Question,
) -> Answers<T> {
    ask_within(node, member, question, ANSWER_TIMEOUT).await
}

/// Like [`ask`], with another time limit.
pub(crate) async fn ask_within<T: DeserializeOwned>(
    node: &Node,
    member: &Member,
    question: &Question,
    limit: Duration,
) -> Answers<T> {
    ask_except(node, member, question, limit, &[]).await
}

/// Like [`ask_within`], but does not wait again for members that have just been `silent`. They count as
/// silent again.
pub(crate) async fn ask_except<T: DeserializeOwned>(
    node: &Node,
    member: &Member,
    question: &Question,
    limit: Duration,
    silent: &[NodeId],
) -> Answers<T> {
    let me = member.identity.node_id;
    let mut asked = others(&member.consensus.cluster().borrow(), me);
    let silent: Vec<NodeId> = asked.extract_if(.., |id| silent.contains(id)).collect();
    let (consensus, identity) = (&member.consensus, &member.identity);
    let asking = asked.into_iter().map(async |id| {
        let answer = peer_service::ask(consensus, identity, id, question, limit).await;
        (id, answer.map_err(|error| error.to_string()))
    });
    let (mut found, own) = futures::join!(join_all(asking), answer(node, question.clone()));
    found.push((me, own));
    let mut answers = Answers { answers: BTreeMap::new(), silent };
    for (id, answer) in found {
        let read = answer.and_then(|json| serde_json::from_slice(&json).map_err(|error| error.to_string()));
        match read {
            Ok(answer) => drop(answers.answers.insert(id, answer)),
            Err(reason) => {
                tracing::debug!(node = %id, reason, "a member has not answered a question");
                answers.silent.push(id);
            }
        }
    }
    answers.silent.sort_unstable();
    answers
}
