//! Checks once whether an upstream could serve clients. It need not be in the current config.

use std::{rc::Rc, time::Duration};

use futures::{StreamExt, stream::FuturesUnordered};
use model::upstream::Active;
use tokio::time::{Instant, sleep, timeout};

use super::probe;
use crate::{
    client::{Client, Destination},
    compiled::CompiledUpstream,
};

/// The time limit for the DNS and registries, and then for a target without a health check.
const TIMEOUT: Duration = Duration::from_secs(3);
/// How often the answers of the DNS and of registries are read.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The maximum number of targets that are checked.
const TARGETS_MAX: usize = 16;

/// The check for an upstream that has no active health check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DefaultCheck {
    /// The target must accept a connection.
    Tcp,
    /// The target must respond to a request.
    Http {
        /// The `Host` header that requests of clients would have, if it is known.
        host: Option<String>,
    },
}

/// True if no target of an upstream passes its health check. Without one, `default` is used.
/// `compile` returns the upstream with the current answers of its sources, or `None` if it is
/// invalid.
pub async fn is_down(
    client: &Rc<Client>,
    compile: impl Fn() -> Option<CompiledUpstream>,
    default: &DefaultCheck,
) -> bool {
    let Some(upstream) = resolve(compile).await else {
        return true;
    };

    let endpoints = upstream.endpoints.all();
    let weighted = endpoints.iter().filter(|target| target.weight > 0);
    let mut checks = FuturesUnordered::new();
    for target in weighted.take(TARGETS_MAX) {
        let to = Destination {
            client,
            upstream: &upstream,
            target,
        };
        checks.push(passes(to, default));
    }

    while let Some(has_passed) = checks.next().await {
        if has_passed {
            return false;
        }
    }
    true
}

/// Compiles an upstream until its sources have answered, or the time is over.
async fn resolve(compile: impl Fn() -> Option<CompiledUpstream>) -> Option<CompiledUpstream> {
    let began = Instant::now();
    let mut upstream = compile()?;
    while upstream.has_pending_source && began.elapsed() < TIMEOUT {
        sleep(POLL_INTERVAL).await;
        upstream = compile()?;
    }
    Some(upstream)
}

/// True unless the check of the target fails. A check without a result counts as passed.
async fn passes(to: Destination<'_>, default: &DefaultCheck) -> bool {
    let connection_check = Active {
        timeout: TIMEOUT,
        ..Active::default()
    };
    let active: &Active = match (&to.upstream.spec.health.active, default) {
        (Some(active), _) => active,
        (None, DefaultCheck::Tcp) => &connection_check,
        (None, DefaultCheck::Http { host }) => {
            let responding = Box::pin(probe::responds(to, host.as_deref().unwrap_or_default()));
            return timeout(TIMEOUT, responding).await.unwrap_or(false);
        }
    };
    !matches!(Box::pin(probe::run(to, active)).await, Some(Err(_)))
}
