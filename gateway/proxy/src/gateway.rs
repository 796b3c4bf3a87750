//! The data plane: starts the server, installs configs, and registers metrics.
//!
//! Workers serve requests with the current [`CompiledConfig`]. A separate thread compiles the next
//! one and swaps it in, when the config changes or a *source* of targets, such as a DNS name, has a
//! new answer.

mod availability;
mod explain;
mod revocations;
pub mod trial;
mod watching;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    ops::RangeInclusive,
    sync::Arc,
    time::Duration,
};

use arc_swap::ArcSwap;
use base::{clock::Timestamp, log_writer::LogWriter};
use gateway_core::{
    message::error::Error,
    observe::metrics::{Count, Metrics, Registry, counter, families, gauge},
    outside::HttpClient,
    support::{limits::Limit, memory::Memory, request_budget::RequestBudget},
    tls::tickets::Tickets,
};
use gateway_routes::{
    CompiledConfig,
    install::CompileError,
    metrics::{self, RouteCounts},
    protected_headers::ProtectedHeaders,
};
use journal::DataDir;
use model::{
    Config, Name, Revision, Violation, Visibility,
    api::{
        ExplainRequest, Explanation, PolicyCounts, TargetHealthReport, TcpExplainRequest,
        TcpExplanation,
    },
    cluster::Role,
    tcp_route::PROXY_TLS,
};
use panics::{Operation, Panic, STACK_BYTES};
use policy::{Catalog, InstalledPolicies, StartContext, StateMap};
use prometheus::{
    IntCounter,
    core::{AtomicU64, GenericGauge},
    proto::MetricType,
};
use tokio::{sync::watch, task::JoinError};
use upstream::{
    compiled::CompileContext,
    health::view,
    sources::{self, Sources},
};

use crate::{
    proxy::services::WorkerCounts,
    server::{Server, tcp::explain::explain_tcp},
    settings::Settings,
};

const INSTALL_THREAD: &str = "gateway-install";

/// The state of the data plane's config.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Installed {
    /// The revision of the config that new requests use.
    pub revision: Revision,
    /// Why a newer config could not be installed. The revision above stays in use until another
    /// config can be installed.
    pub error: Option<String>,
    /// The violations that have caused that error.
    pub violations: Vec<Violation>,
    /// If that error is a panic: its `file:line:column`.
    pub panic_location: Option<String>,
}

impl Installed {
    fn new(revision: Revision) -> Self {
        Self {
            revision,
            error: None,
            violations: Vec::new(),
            panic_location: None,
        }
    }
}

/// The numbers of client connections since the start of the data plane.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ConnectionCounts {
    /// All connections that the listeners have accepted, including the refused ones.
    pub accepted: u64,
    /// The connections that were closed at once because of `connections_max`.
    pub refused: u64,
}

/// A running data plane. Dropping it ends all connections at once; [`Gateway::drain`] ends them
/// gracefully.
#[derive(Debug)]
pub struct Gateway {
    server: Server,
    settings: Arc<Settings>,
    compiled: Arc<ArcSwap<CompiledConfig>>,
    installed: watch::Receiver<Installed>,
    revoked: watch::Receiver<Revision>,
    sources: Arc<Sources>,
    worker_metrics: Vec<Arc<Metrics>>,
    started_at: Timestamp,
    /// Dropping this sender stops the threads that install configs and resolve DNS names.
    _running: watch::Sender<()>,
}

impl Gateway {
    /// Binds all listeners, installs the current config, and starts the workers. When this returns,
    /// the gateway accepts requests.
    ///
    /// # Errors
    ///
    /// Fails if a listener can't be bound, the access log can't be opened, a thread or a policy
    /// type can't start, or a metric is already registered. An invalid config is not an error: see
    /// [`Self::installed`].
    pub fn start(
        settings: Settings,
        catalog: Catalog,
        config: watch::Receiver<Arc<Config>>,
        registry: &Registry,
    ) -> Result<Self, Error> {
        Self::start_with(
            settings,
            catalog,
            config,
            registry,
            ProtectedHeaders::default(),
        )
    }

    /// Like [`Self::start`]. The headers that are set in `protected` count as set by the config.
    fn start_with(
        settings: Settings,
        catalog: Catalog,
        mut config: watch::Receiver<Arc<Config>>,
        registry: &Registry,
        protected: ProtectedHeaders,
    ) -> Result<Self, Error> {
        let (sources, unresolved) = Sources::new();
        let initial = initial_compiled_config(&settings, catalog, sources.clone(), protected);
        let compiled = Arc::new(ArcSwap::from_pointee(initial));
        let first_config = config.borrow_and_update().clone();
        let installer = Installer::new(compiled.clone(), sources.clone(), registry)?;
        let installed = installer.publish.subscribe();
        let revoked = installer.revoked.subscribe();

        let (running, shutdown) = watch::channel(());
        let dns_metrics = sources::DnsMetrics::new(registry)?;
        sources::start(
            sources.clone(),
            unresolved,
            settings.options.dns_servers.clone(),
            dns_metrics,
            shutdown.clone(),
        )?;
        start_policy_types(&compiled, &settings, registry, shutdown.clone())?;

        // Compiling needs the same stack size here as on the installer's thread.
        panics::with_stack(INSTALL_THREAD, STACK_BYTES, || {
            installer.install(&first_config);
            // The config has registered its sources, so they can now take the answers from the
            // settings.
            sources.adopt(&settings.source_answers);
            installer.refresh();
        });

        let settings = Arc::new(settings);
        let mut counts: Vec<WorkerCounts> = (0..settings.worker_count())
            .map(|_| WorkerCounts::default())
            .collect();
        let sink_counts = WorkerCounts::default();
        let server = Server::start(
            settings.clone(),
            compiled.clone(),
            &counts,
            sink_counts.clone(),
        )?;
        counts.push(sink_counts);

        let shared = &server.shared;
        register_counts(registry, &counts, shared.access.clone())?;
        metrics::register(registry, &compiled)?;
        register_body_memory(
            registry,
            shared.body_memory.clone(),
            shared.response_memory.clone(),
        )?;
        register_request_memory(registry, shared.client.request_budget.clone())?;
        installer.spawn(config, shutdown)?;

        let started_at = Timestamp::now();
        let worker_metrics = counts
            .iter()
            .map(|counts| counts.exchanges.clone())
            .collect();
        Ok(Self {
            server,
            settings,
            compiled,
            installed,
            revoked,
            sources,
            worker_metrics,
            started_at,
            _running: running,
        })
    }

    /// Returns the first address for HTTP.
    ///
    /// # Panics
    /// If [`Settings::listen`] was empty.
    pub fn address(&self) -> SocketAddr {
        self.addresses()[0]
    }

    /// Returns the addresses for HTTP.
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.server.addresses.plain
    }

    /// Returns the addresses for TLS.
    pub fn addresses_tls(&self) -> &[SocketAddr] {
        &self.server.addresses.tls
    }

    /// Returns the addresses of the listeners that only have TCP routes.
    pub fn addresses_tcp(&self) -> &[(Name, SocketAddr)] {
        &self.server.addresses.tcp
    }

    /// Returns the state of the config, as a channel that reports changes.
    pub fn installed(&self) -> watch::Receiver<Installed> {
        self.installed.clone()
    }

    /// Returns the newest revision whose revocations took effect before it was installed.
    pub fn revoked(&self) -> watch::Receiver<Revision> {
        self.revoked.clone()
    }

    /// Returns the table of the sources of targets.
    pub fn sources(&self) -> Arc<Sources> {
        self.sources.clone()
    }

    /// Returns the state that the policy types created at startup.
    pub fn policy_state(&self) -> Arc<StateMap> {
        self.compiled.load().policy_state.clone()
    }

    /// Returns the compiled config that new requests use.
    pub fn compiled_config(&self) -> Arc<CompiledConfig> {
        self.compiled.load_full()
    }

    /// Explains which route matches a request, why the other routes do not, and what its policies
    /// decide. If a config is given, it is used instead of the installed one. Values that `role`
    /// may not see are hidden, and so are the objects outside `visibility`.
    ///
    /// The work runs on a blocking thread. The outer error means that this task has failed, and
    /// the inner error means that `config` is invalid.
    pub fn explain(
        &self,
        request: ExplainRequest,
        config: Option<Config>,
        role: Role,
        visibility: Visibility,
    ) -> impl Future<Output = Result<Result<Explanation, CompileError>, JoinError>> + use<> {
        let mut compiled = self.compiled.load_full();
        let settings = self.settings.clone();
        panics::spawn_blocking(move || {
            if let Some(config) = config {
                compiled = Arc::new(compiled.install(&config)?);
            }
            // Unlike client requests, an explained request must not be counted.
            let mut compiled = CompiledConfig::clone(&compiled);
            compiled.is_trial = true;
            Ok(explain::explain(
                &compiled,
                &settings,
                &request,
                role,
                &visibility,
            ))
        })
    }

    /// Returns when the API keys in this range of names were last accepted.
    /// Keys that this process has never accepted are left out.
    pub fn key_uses(&self, names: RangeInclusive<Name>) -> BTreeMap<Name, Timestamp> {
        self.compiled.load().key_uses(names)
    }

    /// Returns the decisions of one policy or of all policies, by name.
    pub fn policy_counts(&self, only: Option<&Name>) -> BTreeMap<String, PolicyCounts> {
        let compiled = self.compiled.load();
        let mut by_policy = BTreeMap::new();
        for (name, stats) in compiled.stats() {
            if only.is_some_and(|only| only != name) {
                continue;
            }
            let [admitted, refused, would_refuse] = stats.sums();
            let reasons = stats
                .reasons()
                .map(|(reason, count)| (reason.as_str().to_owned(), count))
                .collect();
            let counts = PolicyCounts {
                admitted,
                refused,
                would_refuse,
                reasons,
            };
            by_policy.insert(name.to_string(), counts);
        }
        by_policy
    }

    /// Returns the numbers of client connections of all workers.
    pub fn connection_counts(&self) -> ConnectionCounts {
        let refused = Count::sum(&self.worker_metrics, |worker| {
            worker.limit_count(Limit::Connections)
        });
        let accepted = Count::sum(&self.worker_metrics, |worker| &worker.connections_total);
        ConnectionCounts { accepted, refused }
    }

    /// When the gateway was started.
    pub fn started_at(&self) -> Timestamp {
        self.started_at
    }

    /// Explains which TCP route matches a connection, and why the other routes do not.
    pub fn explain_tcp(&self, request: &TcpExplainRequest) -> TcpExplanation {
        explain_tcp(&self.compiled.load(), request)
    }

    /// Returns the state of the targets of this upstream, or of all upstreams, on this node.
    pub fn targets(&self, upstream: Option<&Name>) -> TargetHealthReport {
        self.find_targets(&Visibility::ALL, upstream, None)
    }

    /// Like [`Self::targets`], for the visible upstreams. `target` limits the result to an
    /// address or a DNS name.
    pub fn find_targets(
        &self,
        visibility: &Visibility,
        upstream: Option<&Name>,
        target: Option<&str>,
    ) -> TargetHealthReport {
        let compiled = self.compiled.load_full();
        let mut upstreams: Vec<_> = match upstream {
            Some(name) => compiled.upstream(name).into_iter().collect(),
            None => compiled.upstreams.values().collect(),
        };
        upstreams.retain(|upstream| visibility.includes(upstream.name.as_str()));
        view::targets_health(upstreams.into_iter(), target)
    }

    /// Returns all listening sockets if [`Settings::handovers`] is set. A duplicate of one keeps it
    /// open after [`Self::drain`].
    pub fn listeners(&self) -> &[std::net::TcpListener] {
        &self.server.shared_listeners
    }

    /// Notifies clients that the node will stop soon, so that they open connections to other nodes:
    /// responses say `Connection: close`, and HTTP/2 connections get a GOAWAY. Requests are served
    /// as before.
    pub fn announce_end(&self) {
        self.server.announce_end();
    }

    /// Closes the listeners, waits up to `grace` for requests to finish, then ends the remaining
    /// connections and all threads.
    pub async fn drain(self, grace: Duration) {
        self.server.drain(grace).await;
    }
}

/// Compiles an empty config, with the settings that all later compiled configs inherit.
fn initial_compiled_config(
    settings: &Settings,
    catalog: Catalog,
    sources: Arc<Sources>,
    protected: ProtectedHeaders,
) -> CompiledConfig {
    let mut context = CompileContext::new(sources, settings.options.zone.clone());
    context.connector = Arc::new(settings.options.connector());
    let tickets = Tickets::new(settings.options.tls_tickets);
    let tcp_listeners = settings.listen_tcp.iter().map(|(name, _)| name.to_string());
    let tls_listener = settings.listen_tls.first().map(|_| PROXY_TLS.to_owned());

    let mut compiled = CompiledConfig::with_context(catalog, tickets, context);
    compiled.listeners = Some(Arc::new(tcp_listeners.chain(tls_listener).collect()));
    compiled.route_counts = Arc::new(RouteCounts::new(settings.worker_count()));
    compiled.limits = Arc::new(settings.limits.clone());
    compiled.protected_headers = protected;
    compiled.protected_headers.listed = settings.options.pass_headers.as_slice().into();
    compiled.protected_headers.proxies.addresses = !settings.options.trusted_proxies.is_empty();
    compiled.protected_headers.proxies.identity =
        !settings.options.trusted_identity_proxies.is_empty();
    compiled.is_trial = settings.is_trial;
    compiled
}

/// Starts each policy type, and puts the state that the types have created into the compiled
/// config.
fn start_policy_types(
    compiled: &Arc<ArcSwap<CompiledConfig>>,
    settings: &Settings,
    registry: &Registry,
    shutdown: watch::Receiver<()>,
) -> Result<(), Error> {
    let mut next = CompiledConfig::clone(&compiled.load());
    let mut state = StateMap::default();

    // A weak reference avoids a cycle, because the state in the compiled config may store it.
    let current = Arc::downgrade(compiled);
    let policies = InstalledPolicies::new(move |visit| {
        if let Some(compiled) = current.upgrade() {
            for (name, policy) in &compiled.load().policies {
                visit(name, policy.for_groups(&[]).stats());
            }
        }
    });

    let mut context = StartContext {
        limits: &settings.limits,
        workers: settings.worker_count(),
        http_client: HttpClient::new(settings.options.connector()),
        data: settings.data.as_ref().map(DataDir::path),
        shutdown,
        token_source: None,
        registry,
        policies,
        state: &mut state,
    };
    for policy_type in next.catalog.iter() {
        (policy_type.start)(&mut context)?;
    }

    next.compile_context.tokens = context.token_source;
    next.policy_state = Arc::new(state);
    compiled.store(Arc::new(next));
    Ok(())
}

/// Exports the counts of the workers and of the access log.
fn register_counts(
    registry: &Registry,
    counts: &[WorkerCounts],
    access_log: LogWriter,
) -> Result<(), prometheus::Error> {
    const DROPPED: (&str, &str) = (
        "phalanx_access_log_dropped_total",
        "Access log lines that were dropped.",
    );
    registry.add(MetricType::COUNTER, DROPPED, &[], move || {
        vec![counter(&[], access_log.dropped())]
    })?;

    let exchanges: Vec<_> = counts
        .iter()
        .map(|counts| counts.exchanges.clone())
        .collect();
    registry.add_families(move || families(&exchanges))?;

    let client: Vec<_> = counts.iter().map(|counts| counts.client.clone()).collect();
    registry.add_families(move || upstream::client::metrics::families(&client))
}

/// Exports the usage of the memory budgets for request and response bodies.
fn register_body_memory(
    registry: &Registry,
    requests: Arc<Memory>,
    responses: Arc<Memory>,
) -> Result<(), prometheus::Error> {
    const MEMORY: (&str, &str) = (
        "phalanx_body_memory_bytes",
        "Memory for bodies that are read whole: `requests` (with compositions) or \
         `responses`. If one reaches the setting `body_memory`, clients get 503.",
    );
    registry.add(MetricType::GAUGE, MEMORY, &["budget"], move || {
        vec![
            gauge(&[("budget", "requests")], requests.used_bytes() as f64),
            gauge(&[("budget", "responses")], responses.used_bytes() as f64),
        ]
    })
}

/// Exports the usage of the memory budget for HTTP/2 requests.
fn register_request_memory(
    registry: &Registry,
    budget: RequestBudget,
) -> Result<(), prometheus::Error> {
    const MEMORY: (&str, &str) = (
        "phalanx_request_memory_bytes",
        "Memory of open HTTP/2 requests and their unsent data. From half of the setting \
         `request_memory` on, busy clients are refused.",
    );
    registry.add(MetricType::GAUGE, MEMORY, &[], move || {
        vec![gauge(&[], budget.used_bytes() as f64)]
    })
}

/// Installs new configs and applies the changes of sources.
struct Installer {
    compiled: Arc<ArcSwap<CompiledConfig>>,
    sources: Arc<Sources>,
    /// Reports the result of each installation to [`Gateway::installed`].
    publish: watch::Sender<Installed>,
    /// See [`Gateway::revoked`].
    revoked: watch::Sender<Revision>,
    failures: IntCounter,
    /// The revision that could not be installed, or 0 while the latest config is installed.
    failed_revision: GenericGauge<AtomicU64>,
}

impl Installer {
    fn new(
        compiled: Arc<ArcSwap<CompiledConfig>>,
        sources: Arc<Sources>,
        registry: &Registry,
    ) -> Result<Self, prometheus::Error> {
        let help = "Configs that could not be installed on this node.";
        let failures = IntCounter::new("phalanx_config_failures_total", help)?;
        let help = "The revision that could not be installed; 0 if none.";
        let failed_revision =
            GenericGauge::<AtomicU64>::new("phalanx_config_failed_revision", help)?;
        registry.register(Box::new(failures.clone()))?;
        registry.register(Box::new(failed_revision.clone()))?;

        let publish = watch::Sender::new(Installed::new(compiled.load().revision()));
        Ok(Self {
            compiled,
            sources,
            publish,
            revoked: watch::Sender::new(Revision::default()),
            failures,
            failed_revision,
        })
    }

    /// Runs the installer on its own thread, so that compiling a large config delays no request.
    fn spawn(
        self,
        mut config: watch::Receiver<Arc<Config>>,
        mut shutdown: watch::Receiver<()>,
    ) -> Result<(), Error> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .thread_name(INSTALL_THREAD)
            .thread_stack_size(STACK_BYTES)
            .build()
            .map_err(Error::Worker)?;
        let mut changes = self.sources.changes();
        // Sources may have answered since the last refresh.
        changes.mark_changed();

        let installing = async move {
            loop {
                let delay = self.sources.next_outdated_in();
                tokio::select! {
                    // If the config channel is closed, the last config stays in use.
                    Ok(()) = config.changed() => {
                        let newest = config.borrow_and_update().clone();
                        self.install_while_revoking(newest, &config, CompiledConfig::install_closing).await;
                    }
                    Ok(()) = changes.changed() => self.refresh(),
                    () = tokio::time::sleep(delay.unwrap_or_default()), if delay.is_some() => {
                        self.refresh();
                    }
                    _ = shutdown.changed() => return,
                }
            }
        };

        let thread = std::thread::Builder::new()
            .name(INSTALL_THREAD.into())
            .stack_size(STACK_BYTES);
        thread
            .spawn(move || runtime.block_on(installing))
            .map_err(Error::Worker)?;
        Ok(())
    }

    /// Replaces the compiled config that new requests use. First enforces the drains of each
    /// upstream that has a drain or a lease in either compiled config.
    fn activate(&self, old: &CompiledConfig, new: CompiledConfig) {
        let before = &old.config;
        let after = &new.config;
        let drained_before = before.switches.drains.upstreams();
        let drained = drained_before.chain(after.switches.drains.upstreams());
        let leased = before.leases.upstreams().chain(after.leases.upstreams());
        for upstream in drained.chain(leased).filter_map(|name| new.upstream(name)) {
            upstream.enforce_drains();
        }
        self.compiled.store(Arc::new(new));
    }

    /// Compiles the outdated upstreams again, all in one new compiled config. An upstream is
    /// outdated if one of its sources has a new answer, or if the time to hold on to removed
    /// targets is over. Wakes the requests that wait for the first addresses.
    fn refresh(&self) {
        let outdated = self.sources.take_outdated();
        if !outdated.is_empty() {
            self.refresh_with(&outdated, CompiledConfig::refreshed);
        }
    }

    /// Activates the compiled config that `compile` returns. An upstream for which it panics keeps
    /// its targets and is tried again later, without holding up the others.
    fn refresh_with(
        &self,
        outdated: &BTreeSet<Name>,
        compile: fn(&CompiledConfig, &BTreeSet<Name>) -> CompiledConfig,
    ) {
        const RETRY_DELAY: Duration = Duration::from_secs(5);

        let old = self.compiled.load_full();
        match (panics::catch(|| compile(&old, outdated)), outdated.first()) {
            (Ok(new), _) => {
                self.activate(&old, new);
                for upstream in outdated.iter().filter_map(|name| old.upstream(name)) {
                    upstream.state.resolved.notify_waiters();
                }
            }
            (Err(panic), Some(name)) if outdated.len() == 1 => {
                panic
                    .label("upstream", name.as_str())
                    .report(Operation::Install);
                let due = Timestamp::now() + RETRY_DELAY;
                self.sources.mark_outdated_at(due.as_millis(), name);
            }
            (Err(panic), _) => {
                panic.report(Operation::Install);
                for name in outdated {
                    self.refresh_with(&BTreeSet::from([name.clone()]), compile);
                }
            }
        }
    }

    /// Installs a config. If that fails or panics, the previous compiled config stays in use.
    fn install(&self, config: &Config) {
        let old = self.compiled.load_full();
        self.finish_install(config, panics::catch(|| old.install_closing(config)), None);
    }

    /// Activates the result of compiling `config`, or reports its error. `overtaking` is a config
    /// whose revocations have taken effect in the meantime.
    fn finish_install(
        &self,
        config: &Config,
        result: Result<Result<CompiledConfig, CompileError>, Panic>,
        overtaking: Option<&Config>,
    ) {
        let old = self.compiled.load_full();
        let (error, violations, panic_location) = match result {
            Ok(Ok(new)) => {
                let revision = new.revision();
                for violation in new.violations_since(&old) {
                    tracing::error!(%violation, "an object can't be served; its routes answer 503");
                }
                self.activate(&old, revocations::carry_over(&old, new, overtaking));
                self.failed_revision.set(0);
                self.publish.send_replace(Installed::new(revision));
                return;
            }
            Ok(Err(error)) => (error.to_string(), error.violations, None),
            Err(panic) => {
                let revision = config.revision.to_string();
                let location = panic.location().to_owned();
                panic
                    .label("revision", &revision)
                    .report(Operation::Install);
                let error = format!("compiling revision {revision} has panicked at {location}");
                (error, Vec::new(), Some(location))
            }
        };

        self.failures.inc();
        self.failed_revision.set(config.revision.0);
        tracing::error!(
            revision = %config.revision,
            %error,
            "can't install a config; the previous one stays in use"
        );
        self.publish.send_replace(Installed {
            revision: old.revision(),
            error: Some(error),
            violations,
            panic_location,
        });

        // Even so, callers whose access was revoked must be refused. So install the old config with
        // the callers of the new one.
        let fallback = panics::catch(|| old.install(&old.config().with_callers_of(config)));
        if let Ok(Ok(new)) = fallback {
            self.activate(&old, revocations::carry_over(&old, new, overtaking));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{
        pin::pin,
        task::{Context, Waker},
    };

    use model::Kind;
    use serde_json::json;
    use testkit::put;

    use super::*;

    #[test]
    fn a_panic_in_one_refresh_is_retried_and_holds_up_no_other_upstream() {
        let spec = json!({"targets": [{"address": "10.0.0.1:80"}]});
        let ops = ["bad", "good"].map(|name| put(Kind::Upstream, name, &spec));
        let config = Config::default().with_ops(&ops);
        let compiled = CompiledConfig::new(policies_standard::standard())
            .install(&config)
            .unwrap();
        let [bad, good] = ["bad", "good"].map(|name| Name::new(name).unwrap());
        let upstream = compiled.upstream(&good).unwrap().clone();
        let mut resolved = pin!(upstream.state.resolved.notified());

        let (sources, _unresolved) = Sources::new();
        let compiled = Arc::new(ArcSwap::from_pointee(compiled));
        let installer = Installer::new(compiled, sources.clone(), &Registry::new()).unwrap();
        installer.refresh_with(&BTreeSet::from([bad, good]), |compiled, names| {
            assert!(names.iter().all(|name| name.as_str() != "bad"));
            compiled.refreshed(names)
        });

        let mut cx = Context::from_waker(Waker::noop());
        assert!(resolved.as_mut().poll(&mut cx).is_ready());
        assert!(sources.next_outdated_in().is_some());
    }
}
