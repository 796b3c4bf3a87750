//! Follows the services of a Consul registry with blocking queries. Targets that differ only in
//! their tags share one query.
//!
//! The API takes one kind of request, so it needs no client crate. Consul hides instances from a
//! client without permission, and still answers 200. So an empty answer is a failure if Consul says
//! that ACLs have filtered it, or if the agent's own health endpoint refuses the service with 403.
//! Only new versions say the former, and only to a client with a token. Otherwise a client without
//! `node:read` sees an empty service. The agent is not asked about a token with `datacenter`.
//!
//! An instance that is registered by host name keeps its last address while the DNS fails.

mod agent;
mod health;

use std::{collections::HashMap, sync::Arc, time::Duration};

use base::backoff::Backoff;
use futures::{
    StreamExt,
    stream::{self, AbortHandle, Abortable, BoxStream, SelectAll},
};
use tokio::time::{Instant, sleep, timeout_at};
use upstream::sources::{NoInstance, ServiceError, UsedService};

pub(crate) use self::agent::Agent;
use self::{
    agent::{Access, Subscription},
    health::TaggedInstance,
};
use crate::{context::Context, failures::Reporter};

const BACKOFF: Backoff = Backoff {
    base: Duration::from_millis(250),
    max: Duration::from_secs(5),
};
/// How often the queries for services that are no longer used are ended.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(2);

/// The instances of a service, or the reason why its query has failed.
type Answer = Result<Vec<TaggedInstance>, String>;
/// The answers for one service, each with its name.
type Answers = BoxStream<'static, (String, Answer)>;

/// A service that upstreams use.
struct PolledService {
    /// One entry for each set of tags with which upstreams use the service.
    queries: Vec<UsedService>,
    /// `None` before the first response.
    answer: Option<Answer>,
    reporter: Reporter,
    polling: AbortHandle,
}

impl Drop for PolledService {
    fn drop(&mut self) {
        self.polling.abort();
    }
}

impl PolledService {
    /// Publishes the matching instances for each query, and reports whether the service fails.
    fn publish(&self, context: &Context) {
        let Some(answer) = &self.answer else { return };
        let mut failure = None;
        for UsedService { query, .. } in &self.queries {
            let selected = match answer {
                Ok(instances) => health::select(
                    instances,
                    &query.tags,
                    &context.sources.host_addresses(query),
                ),
                Err(reason) => Err(ServiceError::new(NoInstance::Failure, reason.clone())),
            };
            if let Err(ServiceError {
                cause: NoInstance::Failure,
                reason,
            }) = &selected
            {
                failure = Some(reason.clone());
            }
            context.sources.publish(query, selected);
        }

        match failure {
            Some(reason) => self.reporter.fail(reason),
            None => self.reporter.recover(),
        }
    }
}

/// Publishes the instances of the registry's services. Never returns.
pub(crate) async fn follow(context: Context, agent: Arc<Agent>, token: Option<String>) {
    let access = Arc::new(Access {
        token,
        datacenter: context.registry.datacenter.clone(),
        ca: context.registry.ca.clone(),
    });
    let mut services = HashMap::<String, PolledService>::new();
    let mut answers = SelectAll::<Abortable<Answers>>::new();
    let mut new_services = context.sources.new_services();
    let mut cleanup_at = Instant::now();
    loop {
        tokio::select! {
            _ = timeout_at(cleanup_at, new_services.changed()) => {}
            Some((name, answer)) = answers.next() => {
                record_answer(&context, &mut services, name, answer);
                continue;
            }
        }
        cleanup_at = Instant::now() + CLEANUP_INTERVAL;

        // Stop polling unused services, and start polling new ones.
        let used = context.queries();
        services.retain(|name, _| used.contains_key(name));
        for (name, queries) in used {
            let service = services.entry(name.clone()).or_insert_with(|| {
                let reporter = context
                    .failures
                    .reporter(&context.name, &format!("service {name}"));
                let (polled, polling) = stream::abortable(poll(agent.subscribe(&access, name)));
                answers.push(polled);
                PolledService {
                    queries: Vec::new(),
                    answer: None,
                    reporter,
                    polling,
                }
            });
            service.queries = queries;
            if service.queries.iter().any(|query| !query.is_answered) {
                service.publish(&context);
            }
        }
    }
}

/// Stores and publishes an answer, if its service is still used.
fn record_answer(
    context: &Context,
    services: &mut HashMap<String, PolledService>,
    name: String,
    answer: Answer,
) {
    let Some(service) = services.get_mut(&name) else {
        return;
    };
    service.answer = Some(answer);
    service.publish(context);
}

/// Queries a service again and again, with a backoff after failures. The stream never ends.
fn poll(subscription: Subscription) -> Answers {
    let answers = stream::unfold(
        (subscription, 0_u32),
        |(mut subscription, mut failures)| async move {
            if let Some(retry) = failures.checked_sub(1) {
                sleep(BACKOFF.jittered_delay(retry)).await;
            }
            let answer = subscription.next_answer().await;
            failures = if answer.is_ok() {
                0
            } else {
                failures.saturating_add(1)
            };
            let named_answer = (subscription.service.clone(), answer);
            Some((named_answer, (subscription, failures)))
        },
    );
    answers.boxed()
}
