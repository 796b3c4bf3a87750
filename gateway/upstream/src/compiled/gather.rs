//! Builds the endpoints of an upstream from its targets: one for each address, with DNS names
//! resolved.

use std::{collections::HashMap, sync::Arc};

use model::{
    Name, Upstream, Violation,
    upstream::{Balance, Target},
};

use super::{CompileContext, CompiledUpstream, TargetHost, drained::Drained};
use crate::{
    endpoint::{Endpoint, Endpoints, Rank, state::TargetState},
    sources::{DnsQuery, Resolution, ResolvedAddress, WatchedSource},
};

/// The maximum number of endpoints of an upstream. Further addresses are ignored.
const ENDPOINTS_MAX: usize = 10_000;

/// The endpoints of an upstream, and the DNS names that they depend on.
#[derive(Debug)]
pub(crate) struct GatheredEndpoints {
    pub(crate) endpoints: Endpoints,
    pub(crate) drained: Drained,
    /// The DNS names of the targets, each with the version of the result that was used.
    pub(crate) names: Box<[(Arc<WatchedSource>, u64)]>,
    /// True if there are no endpoints yet, because no DNS query was answered.
    pub(crate) is_resolving: bool,
}

/// Builds the endpoints of an upstream. Endpoints that are also in `old` keep their state.
pub(crate) fn gather(
    upstream: &Name,
    spec: &Upstream,
    old: Option<&CompiledUpstream>,
    context: &CompileContext,
) -> Result<GatheredEndpoints, Vec<Violation>> {
    let known_states = old.into_iter().flat_map(|old| old.endpoints.all().iter().chain(old.drained.all()));
    let known_states = known_states.map(|endpoint| (&*endpoint.label, &endpoint.state)).collect();
    let mut collector = Collector { known_states, all: Vec::with_capacity(spec.targets.len()) };
    let (mut names, mut violations) = (Vec::new(), Vec::new());
    let mut is_any_pending = false;
    for (index, target) in spec.targets.iter().enumerate() {
        let Some(host) = TargetHost::parse(&target.address) else {
            violations.push(Violation {
                path: format!("upstreams.{upstream}.targets[{index}].address"),
                message: TargetHost::error_message(&target.address),
            });
            continue;
        };
        let is_other_zone = context.zone.is_some() && target.zone != context.zone;
        let rank = Rank { priority: target.priority, srv_priority: 0, is_other_zone };
        let query = match host {
            TargetHost::Address(_) | TargetHost::Dns(..)
                if context.proxied.contains(upstream)
                    && context.connector.proxy_for(&target.address, spec.tls.is_some()).is_some() =>
            {
                collector.add(tunneled_endpoint(target, rank, context));
                continue;
            }
            TargetHost::Address(address) => {
                let (label, weight) = (Box::<str>::from(target.address.as_str()), target.weight.into());
                let (authority, state) = (label.clone(), TargetState::new().into());
                collector.add(Endpoint { label, authority, address, tunnel: None, weight, state, rank });
                continue;
            }
            TargetHost::Dns(host, _) => DnsQuery::Host(host),
            TargetHost::Service(name) => DnsQuery::Service(name),
        };
        let name = context.sources.watch(query);
        let (resolution, version) = name.resolution();
        match resolution {
            Resolution::Pending => is_any_pending |= target.weight > 0,
            Resolution::Failed => {}
            Resolution::Resolved(addresses) => {
                addresses
                    .iter()
                    .filter_map(|address| resolved_endpoint(target, rank, address))
                    .for_each(|one| collector.add(one));
            }
        }
        names.push((name, version));
    }
    if !violations.is_empty() {
        return Err(violations);
    }
    if collector.all.len() == ENDPOINTS_MAX && !names.is_empty() {
        tracing::warn!(%upstream, limit = ENDPOINTS_MAX, "the names of targets have more addresses than an upstream can use");
    }
    let drains = context.drains.get(upstream).cloned().unwrap_or_default();
    let drained = Drained::take_from(&mut collector.all, spec, drains, old);
    let is_resolving = is_any_pending && collector.all.is_empty();
    let is_hashed = matches!(spec.balance, Balance::Maglev(_));
    let endpoints =
        Endpoints::new(collector.all, is_hashed, spec.panic_percent > 0, old.map(|old| &old.endpoints));
    Ok(GatheredEndpoints { endpoints, drained, names: names.into(), is_resolving })
}

struct Collector<'o> {
    known_states: HashMap<&'o str, &'o Arc<TargetState>>,
    all: Vec<Endpoint>,
}

impl Collector<'_> {
    fn add(&mut self, mut endpoint: Endpoint) {
        if let Some(state) = self.known_states.get(&*endpoint.label) {
            endpoint.state = Arc::clone(state);
        }
        if self.all.len() < ENDPOINTS_MAX {
            self.all.push(endpoint);
        }
    }
}

/// Returns the endpoint for a target behind the HTTP proxy, which resolves its name. Its label differs
/// from that of a direct endpoint, so a route never inherits its connections.
fn tunneled_endpoint(target: &Target, rank: Rank, context: &CompileContext) -> Endpoint {
    Endpoint {
        label: format!("{}/http_proxy", target.address).into(),
        authority: target.address.as_str().into(),
        address: ([0, 0, 0, 0], 0).into(),
        tunnel: Some(context.connector.clone()),
        weight: target.weight.into(),
        state: TargetState::new().into(),
        rank,
    }
}

/// Returns the endpoint for one address of a target's DNS name.
fn resolved_endpoint(target: &Target, mut rank: Rank, resolved: &ResolvedAddress) -> Option<Endpoint> {
    let weight = u32::from(target.weight);
    let (port, authority, weight) = match &resolved.record {
        None => (target.address.rsplit_once(':')?.1.parse().ok()?, target.address.as_str().into(), weight),
        Some(record) => {
            rank.srv_priority = record.priority;
            let authority = format!("{}:{}", record.host.trim_end_matches('.'), record.port);
            // A record with weight 0 still gets a very small share (RFC 2782).
            (record.port, authority.into(), weight * u32::from(record.weight.max(1)))
        }
    };
    let address = (resolved.ip, port).into();
    let label = format!("{}/{address}", target.address).into();
    Some(Endpoint { label, authority, address, tunnel: None, weight, state: TargetState::new().into(), rank })
}
