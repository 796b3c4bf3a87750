//! The thread that resolves names, and resolves them again when their schedule says so.

use std::{
    net::SocketAddr,
    rc::Rc,
    sync::{Arc, Weak},
    time::Duration,
};

use base::backoff::Backoff;
use futures::{StreamExt, stream::FuturesUnordered};
use gateway_core::{message::error::Error, observe::metrics::Registry};
use prometheus::{IntCounter, IntGauge};
use resolver::Resolver;
use tokio::{
    sync::{Semaphore, mpsc, watch},
    time::Instant,
};

use super::{Resolution, Source, Sources, WatchedSource, query};

/// How many queries follow the failure of an address, unless the addresses change. A record often
/// changes some seconds after its server has stopped.
const QUERIES_AFTER_FAILURE: u32 = 5;
/// The backoff after a failure.
const BACKOFF: Backoff = Backoff {
    base: Duration::from_secs(1),
    max: Duration::from_secs(30),
};
/// The maximum number of concurrent queries.
const QUERIES_MAX: usize = 64;

/// The metrics of DNS queries.
#[derive(Clone)]
pub struct DnsMetrics {
    lookups: IntCounter,
    failures: IntCounter,
    failing: IntGauge,
}

impl DnsMetrics {
    /// Registers the metrics. Fails if the registry already has them.
    pub fn new(registry: &Registry) -> Result<Self, prometheus::Error> {
        let failures = "DNS queries for names of targets that failed.";
        let metrics = Self {
            lookups: IntCounter::new(
                "phalanx_dns_lookups_total",
                "DNS queries for names of targets.",
            )?,
            failures: IntCounter::new("phalanx_dns_failures_total", failures)?,
            failing: IntGauge::new(
                "phalanx_dns_failing",
                "Names of targets whose last DNS query failed.",
            )?,
        };
        registry.register(Box::new(metrics.lookups.clone()))?;
        registry.register(Box::new(metrics.failures.clone()))?;
        registry.register(Box::new(metrics.failing.clone()))?;
        Ok(metrics)
    }
}

/// Starts the thread. It uses these DNS servers, or the system's servers if the list is empty. It
/// ends when the sender of `ended` is dropped.
pub fn start(
    sources: Arc<Sources>,
    receiver: mpsc::UnboundedReceiver<Weak<WatchedSource>>,
    servers: Vec<SocketAddr>,
    metrics: DnsMetrics,
    mut ended: watch::Receiver<()>,
) -> Result<(), Error> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(Error::Worker)?;
    let thread = std::thread::Builder::new().name("gateway-names".into());
    let work = move || {
        runtime.block_on(async {
            tokio::select! {
                () = run(sources, receiver, servers, metrics) => {}
                _ = ended.changed() => {}
            }
        });
    };
    thread.spawn(work).map_err(Error::Worker)?;
    Ok(())
}

/// The state that all queries share.
struct LookupContext {
    sources: Arc<Sources>,
    resolver: Resolver,
    query_slots: Semaphore,
    metrics: DnsMetrics,
}

async fn run(
    sources: Arc<Sources>,
    mut receiver: mpsc::UnboundedReceiver<Weak<WatchedSource>>,
    servers: Vec<SocketAddr>,
    metrics: DnsMetrics,
) {
    let resolver = Resolver::preferring_ipv4(servers);
    let resolving = Rc::new(LookupContext {
        sources,
        resolver,
        query_slots: Semaphore::new(QUERIES_MAX),
        metrics,
    });
    let mut watched = FuturesUnordered::new();
    loop {
        tokio::select! {
            new = receiver.recv() => match new {
                Some(new) => watched.push(keep_resolved(resolving.clone(), new)),
                None => return,
            },
            Some(()) = watched.next() => {}
        }
    }
}

/// Resolves the name regularly until no upstream uses it.
async fn keep_resolved(resolving: Rc<LookupContext>, watched: Weak<WatchedSource>) {
    let mut failures: u32 = 0;
    let mut urgent_queries: u32 = 0;
    while let Some(name) = watched.upgrade() {
        let began = Instant::now();
        let version = name.version();
        let schedule = name.schedule.clone();
        if schedule.take_failure() {
            urgent_queries = QUERIES_AFTER_FAILURE;
        }

        let resolved = panics::catch_future(resolve(&resolving, &name, &mut failures)).await;
        urgent_queries = if name.version() == version {
            urgent_queries.saturating_sub(1)
        } else {
            0
        };

        let delay = resolved.unwrap_or(BACKOFF.max);
        // Holding the name during the backoff would keep it in use.
        drop(name);
        schedule
            .wait(
                began,
                if urgent_queries > 0 {
                    Duration::ZERO
                } else {
                    delay
                },
            )
            .await;
    }

    resolving.sources.remove_unused();
    if failures > 0 {
        resolving.metrics.failing.dec();
    }
}

/// Resolves the name once. Returns the maximum time until the next query.
async fn resolve(
    resolving: &LookupContext,
    watched: &WatchedSource,
    failures: &mut u32,
) -> Duration {
    let Ok(_slot) = resolving.query_slots.acquire().await else {
        return BACKOFF.max;
    };
    let (before, _) = watched.resolution();
    let Source::Dns(question) = &watched.source else {
        return BACKOFF.max;
    };

    let name = question.name();
    resolving.metrics.lookups.inc();
    match watched
        .observe(Box::pin(query::resolve(
            &resolving.resolver,
            question,
            &before,
        )))
        .await
    {
        Ok(found) => {
            if *failures > 0 {
                resolving.metrics.failing.dec();
                tracing::info!(%name, "a target's name can be resolved again");
            }
            *failures = 0;
            resolving
                .sources
                .store(watched, Resolution::Resolved(found.addresses));
            found.ttl
        }
        Err(error) => {
            resolving.metrics.failures.inc();
            if *failures == 0 {
                resolving.metrics.failing.inc();
                let keeps_addresses = matches!(before, Resolution::Resolved(_));
                tracing::warn!(
                    %name,
                    %error,
                    keeps_addresses,
                    "can't resolve a target's name; known addresses stay in use"
                );
            }

            resolving.sources.store(watched, Resolution::Failed);
            let delay = BACKOFF.delay(*failures);
            *failures = failures.saturating_add(1);
            delay
        }
    }
}
