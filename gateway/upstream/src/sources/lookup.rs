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
    /// Registers the metrics.
    ///
    /// # Errors
    /// The registry already has them.
    pub fn new(registry: &Registry) -> Result<Self, prometheus::Error> {
        let metrics = Self {
            lookups: IntCounter::new(
                "phalanx_dns_lookups_total",
                "DNS queries for names of targets.",
            )?,
            failures: IntCounter::new(
                "phalanx_dns_failures_total",
                "DNS queries for names of targets that failed.",
            )?,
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
///
/// # Errors
/// The operating system can't create the thread or its runtime.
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
    let context = Rc::new(LookupContext {
        sources,
        resolver,
        query_slots: Semaphore::new(QUERIES_MAX),
        metrics,
    });
    let mut watched = FuturesUnordered::new();
    loop {
        tokio::select! {
            new = receiver.recv() => match new {
                Some(new) => watched.push(keep_resolved(context.clone(), new)),
                None => return,
            },
            Some(()) = watched.next() => {}
        }
    }
}

/// Resolves the name regularly until no upstream uses it.
async fn keep_resolved(context: Rc<LookupContext>, watched: Weak<WatchedSource>) {
    let mut failures: u32 = 0;
    let mut urgent_queries: u32 = 0;
    while let Some(source) = watched.upgrade() {
        let began = Instant::now();
        let version = source.version();
        let schedule = source.schedule.clone();
        if schedule.take_failure() {
            urgent_queries = QUERIES_AFTER_FAILURE;
        }

        let next_query_in = panics::catch_future(resolve(&context, &source, &mut failures)).await;
        urgent_queries = if source.version() == version {
            urgent_queries.saturating_sub(1)
        } else {
            0
        };

        // Even without a delay, the schedule keeps its minimum interval between queries.
        let delay = if urgent_queries > 0 {
            Duration::ZERO
        } else {
            // A panic is treated like a lasting failure.
            next_query_in.unwrap_or(BACKOFF.max)
        };
        // Holding the source during the wait would keep it in use.
        drop(source);
        schedule.wait(began, delay).await;
    }

    context.sources.remove_unused();
    if failures > 0 {
        context.metrics.failing.dec();
    }
}

/// Resolves the name once, and updates the number of consecutive `failures`. Returns the maximum
/// time until the next query.
async fn resolve(context: &LookupContext, watched: &WatchedSource, failures: &mut u32) -> Duration {
    let Ok(_slot) = context.query_slots.acquire().await else {
        return BACKOFF.max;
    };
    let before = watched.resolution();
    let Source::Dns(dns_query) = &watched.source else {
        return BACKOFF.max;
    };

    let name = dns_query.name();
    context.metrics.lookups.inc();
    let lookup = Box::pin(query::resolve(&context.resolver, dns_query, &before));
    match watched.observe(lookup).await {
        Ok(answer) => {
            if *failures > 0 {
                context.metrics.failing.dec();
                tracing::info!(%name, "a target's name can be resolved again");
            }
            *failures = 0;
            context
                .sources
                .store(watched, Resolution::Resolved(answer.addresses));
            answer.ttl
        }
        Err(error) => {
            context.metrics.failures.inc();
            if *failures == 0 {
                context.metrics.failing.inc();
                let keeps_addresses = matches!(before, Resolution::Resolved(_));
                tracing::warn!(
                    %name,
                    %error,
                    keeps_addresses,
                    "can't resolve a target's name; known addresses stay in use"
                );
            }

            context.sources.store(watched, Resolution::Failed);
            let delay = BACKOFF.delay(*failures);
            *failures = failures.saturating_add(1);
            delay
        }
    }
}
