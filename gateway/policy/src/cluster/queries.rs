//! Typed queries between members for node-local data, such as when API keys were last used.
//!
//! A module that needs a query declares its type, implements [`PeerQuery`], and adds a function
//! to the [`Responders`]. On the wire, a query is the JSON object `{NAME: query}`.
//!
//! A query may have 8 MiB, like an answer. Above 32 KiB it is uploaded in parts, so no caller
//! splits its query.
//!
//! The names of queries must be unique in a catalog. A node that lacks a policy type counts as
//! silent for that type's queries.

use std::{collections::BTreeMap, fmt, sync::Arc};

use futures::future::BoxFuture;
use model::NodeId;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::value::RawValue;

/// A query to a node.
pub trait PeerQuery: Serialize + DeserializeOwned + Send + Sync + 'static {
    /// Identifies the type on the wire. Each type needs its own name.
    const NAME: &'static str;
    /// The answer of one node.
    type Answer: Serialize + DeserializeOwned + Send;
}

/// The answers of all members.
#[derive(Debug)]
pub struct Answers<T> {
    /// The answer of each member.
    pub answers: BTreeMap<NodeId, T>,
    /// The members that have not answered in time, or can't answer the query.
    pub silent: Vec<NodeId>,
}

impl<T, E: fmt::Display> FromIterator<(NodeId, Result<T, E>)> for Answers<T> {
    fn from_iter<I: IntoIterator<Item = (NodeId, Result<T, E>)>>(results: I) -> Self {
        let mut answers = BTreeMap::new();
        let mut silent = Vec::new();
        for (node, result) in results {
            match result {
                Ok(answer) => {
                    answers.insert(node, answer);
                }
                Err(reason) => {
                    tracing::debug!(%node, %reason, "a member has not answered a query");
                    silent.push(node);
                }
            }
        }
        silent.sort_unstable();
        Self { answers, silent }
    }
}

/// Why a query has no answer.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;
/// Resolves to the answer in JSON, or to the reason why there is none.
type PendingAnswer = BoxFuture<'static, Result<Vec<u8>, BoxError>>;
type Responder = dyn Fn(&RawValue) -> serde_json::Result<PendingAnswer> + Send + Sync;

/// The functions with which this node answers queries, by [`PeerQuery::NAME`].
#[derive(Clone, Default)]
pub struct Responders(BTreeMap<&'static str, Arc<Responder>>);

impl fmt::Debug for Responders {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}

impl Responders {
    /// Answers queries of the type `Q` with `respond`, which gets a clone of `state` each time.
    ///
    /// # Panics
    /// If a query with the same name was added before.
    pub fn add<S, Q, F, E>(
        &mut self,
        state: &S,
        respond: impl Fn(S, Q) -> F + Send + Sync + 'static,
    ) where
        S: Clone + Send + Sync + 'static,
        Q: PeerQuery,
        F: Future<Output = Result<Q::Answer, E>> + Send + 'static,
        E: Into<BoxError> + 'static,
    {
        let state = state.clone();
        let responder = move |json: &RawValue| -> serde_json::Result<PendingAnswer> {
            let answer = respond(state.clone(), serde_json::from_str(json.get())?);
            Ok(Box::pin(async move {
                let answer = answer.await.map_err(Into::<BoxError>::into)?;
                serde_json::to_vec(&answer).map_err(BoxError::from)
            }))
        };
        let replaced = self.0.insert(Q::NAME, Arc::new(responder));
        assert!(replaced.is_none(), "two queries have the name {}", Q::NAME);
    }

    /// Starts to answer an encoded query.
    ///
    /// # Errors
    /// Fails if this node does not know the query, for example because its version is older.
    pub fn respond(&self, encoded: &[u8]) -> Result<PendingAnswer, BoxError> {
        let mut named: BTreeMap<String, &RawValue> = serde_json::from_slice(encoded)?;
        let (name, query) = named.pop_first().ok_or("the query has no name")?;
        let responder = self
            .0
            .get(name.as_str())
            .ok_or_else(|| format!("unknown query {name}"))?;
        Ok(responder(query)?)
    }

    /// Answers a query of this node in the same way as a query of another member.
    ///
    /// # Errors
    /// Fails if the query has no responder, or if its responder fails.
    pub async fn ask<Q: PeerQuery>(&self, query: &Q) -> Result<Q::Answer, BoxError> {
        let pending = self.respond(&encode(query)?)?;
        Ok(serde_json::from_slice(&pending.await?)?)
    }
}

/// Encodes a query for the wire.
///
/// # Errors
/// Fails if the query has no JSON form, such as a map whose keys are not strings.
pub fn encode<Q: PeerQuery>(query: &Q) -> serde_json::Result<Vec<u8>> {
    serde_json::to_vec(&BTreeMap::from([(Q::NAME, query)]))
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    #[derive(Serialize, Deserialize)]
    struct Subtract(u8);

    impl PeerQuery for Subtract {
        const NAME: &'static str = "subtract";
        type Answer = u8;
    }

    async fn subtract(from: u8, Subtract(number): Subtract) -> Result<u8, String> {
        from.checked_sub(number)
            .ok_or_else(|| "too large".to_owned())
    }

    #[tokio::test]
    async fn a_query_gets_the_answer_or_the_error_of_its_responder() {
        let mut responders = Responders::default();
        responders.add(&5, subtract);
        assert_eq!(responders.ask(&Subtract(2)).await.unwrap(), 3);
        assert_eq!(
            responders.ask(&Subtract(6)).await.unwrap_err().to_string(),
            "too large"
        );
    }

    #[test]
    fn unknown_and_malformed_queries_are_errors() {
        let mut responders = Responders::default();
        responders.add(&5, subtract);
        assert!(responders.respond(br#"{"subtract":1}"#).is_ok());
        for encoded in [r#"{"add":1}"#, r#"{"subtract":"one"}"#, "{}", "1"] {
            assert!(responders.respond(encoded.as_bytes()).is_err(), "{encoded}");
        }
    }

    #[test]
    #[should_panic(expected = "two queries have the name subtract")]
    fn a_name_has_only_one_responder() {
        let mut responders = Responders::default();
        responders.add(&5, subtract);
        responders.add(&6, subtract);
    }
}
