//! Finds the routes that rely on the mTLS of a host, but also take hosts without mTLS.

use std::{cell::LazyCell, collections::BTreeSet};

use gateway_core::message::matcher::Head;
use gateway_routes::Matched;
use model::{
    HostPattern,
    api::{LossCause, Unprotected},
    route::Scheme,
};
use policy::Stage;

use super::losses::{Selection, View};
use crate::search::{Attempt, Search, host_match::HostMatch, path_search::Spelling};

/// Returns an example for each selected route that serves requests without authentication, on hosts
/// with and without mTLS. A route that names each of its hosts does so on purpose.
pub(crate) fn find(
    view: &View<'_>,
    selection: &Selection<'_>,
    search: &Search<'_>,
) -> Vec<Unprotected> {
    let mut losses = Vec::new();
    if view.mtls.is_none() {
        return losses;
    }
    // Only a route with a wildcard or without hosts needs these.
    let mtls_hosts = LazyCell::new(|| {
        let hosts = view.compiled.config.certificate_hosts.patterns_with_mtls();
        Vec::from_iter(hosts.filter(|host| view.requires_certificate(host)))
    });
    let named_hosts = LazyCell::new(|| {
        let routes = view.compiled.routes.values();
        routes
            .flat_map(|route| route.hosts())
            .collect::<BTreeSet<&str>>()
    });

    for host_matches in view
        .host_matches(selection)
        .chunk_by(|a, b| a.route.name == b.route.name)
    {
        let route = host_matches[0].route;
        let wide = host_matches
            .iter()
            .filter(|host_match| !HostPattern::new(host_match.host).is_exact());
        let is_open = wide.clone().next().is_some()
            && !authenticates(view, host_matches[0].matched().stated());
        if !is_open {
            continue;
        }

        // A host that other routes name does not rely on this one.
        let mut hosts = mtls_hosts
            .iter()
            .filter(|host| !named_hosts.contains(**host) || route.hosts().any(|own| own == **host));
        losses.extend(hosts.find_map(|host| {
            let mut guarded = host_matches
                .iter()
                .filter_map(|host_match| host_match.on_hosts(host));
            let mtls_host =
                guarded.find_map(|host_match| find_mtls_host(view, &host_match, search))?;
            // The wildcard of a route covers several labels, and that of a certificate only one.
            let deeper = format!("*.{mtls_host}");
            let open = wide
                .clone()
                .flat_map(|host_match| [Some(host_match.clone()), host_match.on_hosts(&deeper)]);
            open.flatten().find_map(|host_match| {
                search.find(&host_match, Spelling::Exact, &host_match, |head| {
                    attempt(view, &host_match, &mtls_host, head)
                })
            })
        }));
    }
    losses
}

fn authenticates(view: &View<'_>, matched: Matched<'_>) -> bool {
    let mut policies = matched.policies();
    policies.any(|name| view.affected.kinds.enforcing_stage(name) == Some(Stage::Authenticate))
}

/// Returns a host with mTLS on which the host match gets a request.
fn find_mtls_host(
    view: &View<'_>,
    host_match: &HostMatch<'_>,
    search: &Search<'_>,
) -> Option<String> {
    search.find(host_match, Spelling::Exact, host_match, |head| {
        // The host refuses plain HTTP, so no route relies on its mTLS there.
        let is_plain = head.arrival.scheme(head.headers) == Scheme::Http;
        if is_plain || !view.requires_certificate(head.host) {
            return Attempt::Missed;
        }
        host_match.if_winner(head, |_| Attempt::Found(head.host.to_owned()))
    })
}

/// Succeeds if the host match serves the request without any authentication.
fn attempt<'p>(
    view: &View<'p>,
    host_match: &HostMatch<'p>,
    mtls_host: &str,
    head: &Head<'_>,
) -> Attempt<'p, Unprotected> {
    host_match.if_winner(head, |winner| {
        let is_anonymous = !authenticates(view, winner) && !view.requires_certificate(head.host);
        let loss = view
            .routed(mtls_host, winner)
            .loss_with_example(view.routed(head.host, winner), head);
        let Some(loss) = loss.filter(|_| is_anonymous) else {
            return Attempt::Missed;
        };
        let message = format!(
            "host {mtls_host} requires a client certificate, but its route {} also takes host \
             names without mTLS, as in {}",
            loss.to, loss.examples[0]
        );
        let advice = "give the route exact hosts, or a policy of type client-certificate";
        Attempt::Found(loss.explained(LossCause::Bypass, message, advice))
    })
}
