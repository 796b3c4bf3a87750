//! Trials: runs a request through a data plane of its own, which exists only for this request. So
//! it passes the same code as any other request, but no limit counts it and no client notices it.
//!
//! ```text
//! request ──► trial gateway ──► recorder ──► relay gateway ──► targets
//!             the route,        a listener   the upstreams
//!             its policies      for each     of the route
//! ```
//!
//! The recorders record what the route sends. They answer themselves, or pass the request on to
//! a second gateway that has the real upstreams.

mod message;
mod problems;
mod recorder;
mod secrets;

use std::{net::SocketAddr, sync::Arc, time::Duration};

use bytes::Bytes;
use gateway_core::{
    message::{h1, header_map},
    support::{limits::Limits, rate_limits::RateLimits},
};
use gateway_routes::{CompiledConfig, explain::ParsedRequest, protected_headers::ProtectedHeaders};
use http::{HeaderName, Request};
use http_body_util::Full;
use model::{
    Config, Entry, Name, Objects, Revision, Route, Visibility,
    api::{ExplainRequest, ListFailedRequests, Trial, TrialRequest},
    route::{Listener, UpstreamCall, UpstreamCallMut},
    switch::{Blocks, Maintenances},
};
use policy::Catalog;
use serde_json::json;
use tokio::{sync::watch, task::JoinSet};
use upstream::compiled::headers::UpstreamHeaders;

use self::{
    problems::Problems,
    recorder::{Log, Recorder},
    secrets::SecretValues,
};
use super::Gateway;
use crate::settings::Settings;

/// The time limit for a trial.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The header that selects the upstream in the relay gateway.
const RELAY_HEADER: HeaderName = HeaderName::from_static("x-phalanx-trial");

/// Why a trial could not run.
#[derive(Debug, thiserror::Error)]
pub enum TrialError {
    /// The request is not valid.
    #[error("{0}")]
    Request(String),
    /// The config can't be used.
    #[error("{0}")]
    Config(String),
    /// The trial has failed for another reason.
    #[error("the trial has failed: {0}")]
    Failed(String),
}

/// The two gateways of a trial.
#[derive(Clone, Copy)]
enum Hop {
    /// Runs the route and its policies.
    Route,
    /// Forwards the recorded requests to the real upstreams.
    Relay,
}

fn failed(error: impl std::fmt::Display) -> TrialError {
    TrialError::Failed(error.to_string())
}

/// Runs a trial with this config. `settings` belong to the data plane, whose listeners stay
/// untouched.
///
/// # Errors
///
/// Fails if the request or the config is invalid, if nothing can listen on the loopback address, or
/// if the trial times out.
pub async fn run(
    settings: Settings,
    catalog: Catalog,
    config: Config,
    request: &TrialRequest,
) -> Result<Trial, TrialError> {
    tokio::time::timeout(TIMEOUT, run_untimed(settings, catalog, config, request))
        .await
        .unwrap_or_else(|_| Err(failed("it took longer than 60 s")))
}

async fn run_untimed(
    settings: Settings,
    catalog: Catalog,
    config: Config,
    request: &TrialRequest,
) -> Result<Trial, TrialError> {
    let explain_request = ExplainRequest {
        method: request.method.clone(),
        url: request.url.clone(),
        headers: request.headers.clone(),
        body: request.body.clone(),
        ..ExplainRequest::default()
    };
    let (message, is_tls) =
        build_request(&explain_request, &settings.limits).map_err(TrialError::Request)?;
    check_canned_headers(request)?;

    let FoundRoute {
        route,
        file,
        protected,
    } = find_route(&settings, &catalog, config.clone(), explain_request).await?;
    let mut config = config_with_only_route(&config, route.as_ref());
    let secrets = SecretValues::new(&config, &catalog, route.as_ref());

    let log = Log::default();
    let mut recorders = JoinSet::new();
    let start_relay =
        |config: Config| start_gateway(&settings, &catalog, config, &protected, Hop::Relay);
    let relay = match &route {
        Some(route) => {
            divert_to_recorders(
                start_relay,
                &mut config,
                route,
                request,
                &log,
                &mut recorders,
            )
            .await?
        }
        None => None,
    };

    let problems = Problems::default();
    let settings = Settings {
        log: Some(problems.log()),
        ..settings
    };
    let gateway = start_gateway(&settings, &catalog, config, &protected, Hop::Route)?;
    let response = message::exchange(gateway.address(), message, is_tls)
        .await
        .map_err(failed)?;
    let response = message::record_response(response).await.map_err(failed)?;
    recorders.shutdown().await;

    let failures = gateway.server.shared.failures.clone();
    gateway.drain(Duration::ZERO).await;
    // The request has ended now, so its record is complete.
    let failure_record = failures
        .list(&ListFailedRequests::default(), &Visibility::ALL)
        .pop();
    let (policy, cause, reason) = failure_record
        .map(|record| (record.policy, record.cause, record.reason))
        .unwrap_or_default();
    if let Some(relay) = relay {
        relay.drain(Duration::ZERO).await;
    }

    let mut trial = Trial {
        route,
        file: file.filter(|_| reason.is_none()),
        policy,
        cause,
        reason,
        calls: log.into_calls(),
        problems: problems.take(),
        response,
    };
    secrets.hide_in(&mut trial);
    Ok(trial)
}

/// Checks the headers of the canned responses now, because a recorder can't report an error.
fn check_canned_headers(request: &TrialRequest) -> Result<(), TrialError> {
    for response in request.responses.values() {
        header_map::parse(&response.headers, h1::response::HEADERS_MAX)
            .map_err(|error| TrialError::Request(error.to_string()))?;
    }
    Ok(())
}

/// What the whole config says about a request.
struct FoundRoute {
    route: Option<Name>,
    /// The file that the route's site has for the request.
    file: Option<String>,
    /// The protected headers of the whole config, because other routes can set them too.
    protected: ProtectedHeaders,
}

/// Compiles the config on another thread, and returns the route that matches the request.
async fn find_route(
    settings: &Settings,
    catalog: &Catalog,
    config: Config,
    request: ExplainRequest,
) -> Result<FoundRoute, TrialError> {
    let limits = Arc::new(settings.limits.clone());
    let mut empty = CompiledConfig::new(catalog.clone());
    empty.protected_headers.listed = settings.options.pass_headers.as_slice().into();
    let compiling = panics::spawn_blocking(move || {
        let mut compiled = empty
            .install_closing(&config)
            .map_err(|error| TrialError::Config(error.to_string()))?;
        compiled.limits = limits;
        Ok(FoundRoute {
            route: compiled.explain(&request).route,
            file: compiled.explain_file(&request),
            protected: compiled.protected_headers,
        })
    });
    compiling.await.map_err(failed)?
}

/// Returns the request as a client sends it, and `true` if its URL begins with `https`.
fn build_request(
    request: &ExplainRequest,
    limits: &Limits,
) -> Result<(Request<Full<Bytes>>, bool), String> {
    let ParsedRequest {
        method,
        path,
        query,
        headers,
        arrival,
        ..
    } = ParsedRequest::read(request, limits).map_err(|(_, text)| text)?;
    let target = match query {
        Some(query) => format!("{path}?{query}"),
        None => path,
    };

    let mut message = Request::new(Full::from(request.body.clone()));
    *message.uri_mut() = target
        .parse()
        .map_err(|_| format!("{:?} is not a valid URL", request.url))?;
    *message.method_mut() = method;
    *message.headers_mut() = headers;
    Ok((message, arrival.listener == Listener::ProxyTls))
}

/// Returns a copy of the config that contains only this route.
fn config_with_only_route(config: &Config, route: Option<&Name>) -> Config {
    let mut reduced = config.clone();
    reduced.routes = Objects::default();
    reduced.tcp_routes = Objects::default();
    if let Some(name) = route
        && let Some(entry) = config.routes.get(name)
    {
        reduced.routes.insert(name.clone(), entry.clone());
    }
    let entry = route.and_then(|name| config.routes.get(name));
    let site = entry.and_then(|entry| entry.spec.site.as_ref());
    reduced.sites = config.sites.filtered(|name, _| Some(name) == site);
    reduced
}

/// Starts a data plane for this trial. Fails if the config can't be installed.
fn start_gateway(
    settings: &Settings,
    catalog: &Catalog,
    mut config: Config,
    protected: &ProtectedHeaders,
    hop: Hop,
) -> Result<Gateway, TrialError> {
    // A trial is not real traffic, so its traces and log records are not exported.
    config.sinks = Objects::default();
    let settings = trial_settings(settings, hop)?;

    // The config never changes, so the sender is not needed.
    let (_, configs) = watch::channel(Arc::new(config));
    let registry = super::Registry::new();
    let gateway = Gateway::start_with(
        settings,
        catalog.clone(),
        configs,
        &registry,
        protected.clone(),
    )
    .map_err(failed)?;
    let error = gateway.installed().borrow().error.clone();
    match error {
        Some(error) => Err(TrialError::Config(error)),
        None => Ok(gateway),
    }
}

/// Returns the node's settings, changed to one worker on a free port of the loopback address.
fn trial_settings(node_settings: &Settings, hop: Hop) -> Result<Settings, TrialError> {
    let mut settings = node_settings.clone();
    let listen: SocketAddr = ([127, 0, 0, 1], 0).into();
    let loopback = "127.0.0.0/8"
        .parse()
        .map_err(|_| failed("127.0.0.0/8 is a network"))?;

    settings.listen = vec![listen];
    settings.listen_tls.clear();
    settings.options.workers = 1;
    settings.listen_tcp.clear();
    settings.options.proxy_protocol = None;
    settings.access_log = None;

    // Only the relay forwards identity headers, because it gets them from the first gateway.
    settings.options.trusted_identity_proxies = match hop {
        Hop::Route => Vec::new(),
        Hop::Relay => vec![loopback],
    };
    settings.options.trusted_proxies = vec![loopback];

    // The trial must not share this state with the real data plane.
    settings.rate_limits = RateLimits::standalone();
    settings.checks = Arc::default();
    settings.samples = Arc::default();
    settings.is_trial = true;
    Ok(settings)
}

/// Returns the error for a canned response whose step the route does not have. The request of a
/// route without a composition counts as a step with an empty name.
fn unknown_step(route: &Name, steps: &[String], unknown: &str) -> TrialError {
    let named: Vec<&str> = steps
        .iter()
        .map(String::as_str)
        .filter(|step| !step.is_empty())
        .collect();
    let text = match named.as_slice() {
        [first, ..] if unknown.is_empty() => format!(
            "the route {route} has steps: write for which one the response is, as {first}=FILE"
        ),
        [] => format!("the route {route} has no steps: leave out {unknown:?}"),
        _ => format!(
            "the route {route} has no step {unknown:?}: it has {}",
            named.join(", ")
        ),
    };
    TrialError::Request(text)
}

/// Returns 128 random bits in hexadecimal.
fn random_secret() -> Result<String, TrialError> {
    let mut bytes = [0; 16];
    aws_lc_rs::rand::fill(&mut bytes).map_err(failed)?;
    Ok(format!("{:032x}", u128::from_be_bytes(bytes)))
}

/// Redirects the route's upstream requests to recorders. Returns the relay gateway if the recorders
/// forward requests.
async fn divert_to_recorders(
    start_relay: impl FnOnce(Config) -> Result<Gateway, TrialError>,
    config: &mut Config,
    route: &Name,
    request: &TrialRequest,
    log: &Log,
    recorders: &mut JoinSet<()>,
) -> Result<Option<Gateway>, TrialError> {
    let Some(entry) = config.routes.get(route).cloned() else {
        return Ok(None);
    };
    let mut spec = Route::clone(&entry.spec);
    spec.mirror.clear();
    // A trial must give the same result each time, so it uses the stable version.
    spec.canary = None;

    let steps: Vec<String> = spec.calls().map(|call| call.step.to_owned()).collect();
    if let Some(unknown) = request.responses.keys().find(|step| !steps.contains(step)) {
        return Err(unknown_step(route, &steps, unknown));
    }

    let is_relayed = steps
        .iter()
        .any(|step| !request.responses.contains_key(step));
    let secret = random_secret()?;
    let relay = if is_relayed {
        let relay_config = relay_config(config, &spec, &secret)?;
        Some(start_relay(relay_config)?)
    } else {
        None
    };

    for UpstreamCallMut { step, upstream } in spec.calls_mut() {
        let response = request.responses.get(step);
        let real_upstream = config.upstreams.get(upstream).map(|entry| &*entry.spec);
        let target = real_upstream.and_then(|real_upstream| real_upstream.targets.first());
        let headers = real_upstream.and_then(|real_upstream| {
            UpstreamHeaders::compile(upstream, real_upstream, &config.secrets).ok()?
        });
        let recorder = Recorder {
            has_side_effects: step_has_side_effects(&entry.spec, step),
            host: target
                .and_then(|target| base::header_value::from_text(target.address.as_deref()?).ok()),
            headers: headers.map(Arc::from),
            has_token: real_upstream.is_some_and(|real_upstream| real_upstream.token.is_some()),
            step: step.to_owned(),
            upstream: upstream.clone(),
            response: response.cloned(),
            secret: secret.clone(),
            relay: relay.as_ref().map(Gateway::address),
            allows_side_effects: request.write,
            log: log.clone(),
        };
        let address = recorder.start(recorders).await.map_err(failed)?;
        *upstream = add_recorder_upstream(config, address)?;
    }

    let spec = Arc::new(spec);
    config.routes.insert(route.clone(), Entry { spec, ..entry });
    Ok(relay)
}

/// Returns whether a step of a composition has side effects, or `None` if there is no such step.
fn step_has_side_effects(route: &Route, name: &str) -> Option<bool> {
    let step = route.compose.as_ref()?.steps.get(name)?;
    // `safe: true` is not enough, because a document can claim it for any request.
    let has_safe_method = matches!(step.method.as_str(), "GET" | "HEAD");
    Some(!step.is_safe() || !has_safe_method)
}

/// Adds an upstream whose target is the recorder at `address`, and returns its name.
fn add_recorder_upstream(config: &mut Config, address: SocketAddr) -> Result<Name, TrialError> {
    // Each upstream is named after its port, which is unique.
    let name = Name::new(&format!("trial-{}", address.port())).map_err(failed)?;
    let spec = json!({"targets": [{"address": address.to_string()}], "retry": {"attempts": 1}});
    config.upstreams.insert(name.clone(), new_entry(&spec)?);
    Ok(name)
}

/// The value of [`RELAY_HEADER`] for an upstream. The secret keeps other local processes out.
fn relay_header_value(secret: &str, upstream: &Name) -> String {
    format!("{secret} {upstream}")
}

/// The config of the relay gateway: a route for each upstream, which a header selects.
fn relay_config(config: &Config, route: &Route, secret: &str) -> Result<Config, TrialError> {
    let mut relay = config_with_only_route(config, None);
    // The required policies, blocks and maintenances have already applied in the first gateway.
    relay.requirements = Objects::default();
    relay.switches.blocks = Blocks::default();
    relay.switches.maintenances = Maintenances::default();
    for UpstreamCall { upstream, .. } in route.calls() {
        let spec = json!({
            "match": [
                {
                    "headers": {
                        RELAY_HEADER.as_str(): {"exact": relay_header_value(secret, upstream)},
                    },
                },
            ],
            "request": {"headers": {"remove": [RELAY_HEADER.as_str()]}},
            "timeout": route.timeout,
            "upstream": upstream,
        });
        relay
            .routes
            .insert(upstream.clone(), new_entry::<Route>(&spec)?);
    }
    Ok(relay)
}

/// Creates a config entry from JSON. It is never stored, so its revisions are arbitrary.
fn new_entry<T: serde::de::DeserializeOwned>(
    spec: &serde_json::Value,
) -> Result<Entry<T>, TrialError> {
    let doc: Arc<[u8]> = serde_json::to_vec(spec).map_err(failed)?.into();
    let spec = serde_json::from_slice(&doc).map_err(failed)?;
    Ok(Entry {
        created: Revision(1),
        changed: Revision(1),
        doc,
        spec: Arc::new(spec),
    })
}

#[cfg(test)]
mod tests {
    use model::Upstream;

    use super::*;

    #[test]
    fn a_request_needs_a_host() {
        let read = |url: &str| {
            let request = ExplainRequest {
                method: "GET".into(),
                url: url.into(),
                ..ExplainRequest::default()
            };
            build_request(&request, &Limits::default())
                .map(|(message, is_tls)| (message.uri().to_string(), is_tls))
        };
        assert_eq!(read("https://a/b?c").unwrap(), ("/b?c".to_owned(), true));
        assert_eq!(read("http://a").unwrap(), ("/".to_owned(), false));
        assert!(read("/b").unwrap_err().contains("needs a host"));
        assert!(read("http://a b").is_err());
    }

    #[test]
    fn an_upstream_of_a_recorder_is_valid() {
        let spec = json!({"targets": [{"address": "127.0.0.1:1"}], "retry": {"attempts": 1}});
        assert!(new_entry::<Upstream>(&spec).is_ok());
    }
}
